"""Compares an app's code with the state that its earlier versions left on the cluster.

Without these checks, a worker would silently orphan state, misread it or run without it. They need only
the `Inventory`, and serve the worker and `flowlog app describe` alike.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from itertools import product

from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.refusals import (
    UNDO_OR_REBUILD,
    cannot_backfill,
    state_type_changed,
    unfinished_reset,
)
from flowlog.streams.stored.start_position import steps_moved_ahead
from flowlog.streams.topology.backfill import backfills, is_backfilled, targets_of
from flowlog.streams.topology.compile import in_order
from flowlog.streams.topology.definition import Change, compare, define
from flowlog.streams.topology.names import changelog_topic, definition_topic
from flowlog.streams.topology.nodes import (
    StoreNode,
    source_topics,
)
from flowlog.streams.topology.row_paths import output_topics
from flowlog.streams.topology.topology import (
    Source,
    SubTopology,
    Topology,
    internal_partition_counts,
)

from .history_checks import late_histories
from .inventory import Inventory
from .resync import last_positions
from .state_changes import event_problems, migrated_tables, row_problems


def doubts(topology: Topology, inventory: Inventory) -> Iterator[str]:
    """Changes that may make a table wrong, but may also be intended."""
    moved = {part.topic for part in inventory.foreign_offsets}
    for topic in sorted(moved & topology.stream_topics()):
        yield f"another program has set the offsets of {topic}, so records may be skipped or repeated"
    for node, topic in _backfills_on_foreign_offsets(topology, inventory):
        yield f"if the backfill of {node.name} was not complete, it lacks records: its position was lost with the offsets of {topic}"
    for topic in resumed_topics(topology, inventory):
        yield f"the last version did not write {topic}, so the tables behind it lack the records of that time"
    for name, ahead_ms in sorted(_moved_ahead(topology, inventory).items()):
        yield f"{name} now shares its time with a topic that is {ahead_ms / 1000:.1f} s ahead: its unread records of that time will be late or expired"
    now = define(topology, inventory.topic_ids, inventory.definition)
    if any(inventory.lost_definitions.get(name, now.id) != now.id for name in now.stores):
        yield f"{definition_topic(topology.app)} lacks the app's last definition, so it is unknown which tables were computed by other functions"
    changes = list(compare(inventory.definition, now))
    migrated = migrated_tables(topology, inventory.definition, now)
    changed = {one.store for one in changes if one.kind == "code"} - migrated
    yield from _late_outputs(topology, inventory, [x for x in changes if x.store not in migrated])
    for _, node in topology.stores():
        if node.name not in changed:
            continue
        if node.derived_from:
            yield f"{node.name} has changed: it will be wrong unless the existing rows give the same results"
        else:
            yield f"{node.name} has changed: its existing rows are neither recomputed nor written again"
    for node, topic in _new_on_consumed_topics(topology, inventory):
        yield f"{node.name} is new, and lacks the records of {topic} that the app has already read"

    yield from late_sinks(topology, inventory)


def _late_outputs(
    topology: Topology, inventory: Inventory, changes: Collection[Change]
) -> Iterator[str]:
    """The new output topics of tables. `late_sinks` has those of sinks."""
    of_sinks = {x.topic.name for x in topology.connectors if x.kind == "sink" and x.owns_topic}
    for _, node in topology.tables():
        new = {one.detail for one in changes if (one.store, one.kind) == (node.name, "output")}
        topics = set(output_topics(node))
        if "" in new:
            new = topics - inventory.partition_counts.keys() or topics
        if late := sorted(new - of_sinks - node.backfilled_outputs):
            yield f"{node.name} has a new output, which lacks the table's existing rows until they change: {', '.join(late)}"


def late_sinks(topology: Topology, inventory: Inventory) -> Iterator[str]:
    """The new sinks of steps and tables, in an app that has already processed records."""
    for sink in topology.connectors if inventory.positions else ():
        if (
            sink.kind == "sink"
            and not (sink.table and sink.topic.name in sink.table.backfilled_outputs)
            and sink.node is not None
            and not backfills(sink.node)
            and sink.topic.name not in inventory.partition_counts
        ):
            lacking = (
                "the rows that its table has already, until they change"
                if sink.is_table
                else "the earlier results"
            )
            yield f"sink {sink.name} is new, and lacks {lacking}"


def _moved_ahead(topology: Topology, inventory: Inventory) -> dict[str, int]:
    """See `steps_moved_ahead`; the most in any partition."""
    found: dict[str, int] = {}
    partitions = {partition for _, partition in inventory.positions}
    for sub_topology, partition in product(topology.sub_topologies, partitions):
        positions = {
            topic: position
            for topic in sub_topology.topics
            if (position := inventory.positions.get((topic, partition)))
        }
        for name, ahead_ms in steps_moved_ahead(sub_topology, positions).items():
            found[name] = max(ahead_ms, found.get(name, 0))
    return found


def _new_on_consumed_topics(
    topology: Topology, inventory: Inventory
) -> Iterator[tuple[StoreNode, str]]:
    """The new stores, each with an input that it will not read from the start."""
    consumed = {topic for topic, _ in inventory.positions}
    for _, node in topology.stores():
        is_new = (
            node.name not in inventory.tables
            and topology.changelog_of(node) not in inventory.partition_counts
        )
        topics = source_topics(node)
        topics += [topic for name in topics for topic in topology.topics_matching(name)]
        if is_new and not is_backfilled(node) and (old := consumed.intersection(topics)):
            yield node, min(old)


def resumed_topics(topology: Topology, inventory: Inventory) -> Iterator[str]:
    """The repartition topics whose step was removed from the app, and is now back."""
    consumed = {topic for topic, _ in inventory.positions}
    for sub_topology in topology.sub_topologies:
        sources = {source.topic.name for source in sub_topology.sources}
        if sources & consumed:
            written = {one.topic.name for one in sub_topology.writes}
            yield from sorted((written & consumed) - set(inventory.topics_of_commits(sources)))


def problems(topology: Topology, inventory: Inventory) -> Iterator[FlowlogError]:
    """The errors that would keep a worker from starting, each with a remedy."""
    if inventory.is_resetting:
        yield unfinished_reset(topology.app, inventory.moving_to)
        return
    for topic, owner in sorted(inventory.taken_topics.items())[:1]:
        yield TopologyError(
            f"{topology.app} needs the topic {topic}, which belongs to the app {owner}",
            code="NAME_TAKEN",
            hint="internal topics are named after app and step: rename the step with name=",
        )
    own = {node.name for _, node in topology.stores()}
    renamed = _renamed(topology, own, inventory.tables, inventory.partition_counts)
    if renamed is not None:
        yield renamed
    yield from _deleted(topology, inventory)
    yield from _added(topology, inventory)
    yield from _returned(topology, inventory)
    yield from _not_backfilled(topology, inventory)
    yield from _backfills_without_end(topology, inventory)
    yield from late_histories(topology, inventory)
    yield from _changed(topology, inventory)
    counts = inventory.partition_counts
    if all(topic.name in counts for topic in topology.external_topics):
        read = {topic for topic, _ in inventory.positions}
        try:
            check_partition_counts(topology, counts, counts.keys() - read if read else ())
        except TopologyError as error:
            yield error


def check_partition_counts(
    topology: Topology, counts: Mapping[str, int], unread: Collection[str] = ()
) -> dict[str, int]:
    """How many partitions the internal topics have, or have to have.

    Args:
        counts: partition counts of the existing topics.
        unread: the inputs that are new to the app, and so have not changed.

    Raises:
        TopologyError: a source's partition count changed after the app ran, or see
            `internal_partition_counts`.
    """
    for sub_topology, node in topology.stores():
        own = counts.get(topology.changelog_of(node), 0)
        inputs = [source.topic.name for source in sub_topology.sources if not source.is_repartition]
        for name in inputs if own and not node.is_clock else ():
            if counts.get(name, own) != own and name not in unread:
                raise TopologyError(
                    f"the partition count of {name} is {counts[name]}, but the state of {node.name} has {own}:"
                    " its records would not find their keys' state",
                    code="PARTITIONS_CHANGED",
                    hint="stop the workers, and move the state; APP is the app's code",
                    try_command=f"flowlog app repartition APP {-(-counts[name] // own) * own}",
                )
    wanted = internal_partition_counts(topology, counts)
    for name, count in wanted.items():
        if counts.get(name, count) != count:
            raise TopologyError(
                f"{name} has {counts[name]} partitions, but the app needs {count}",
                code="PARTITIONS_CHANGED",
                hint=UNDO_OR_REBUILD,
                try_command=f"flowlog app reset {topology.app}",
            )
    return wanted


def _renamed(
    topology: Topology, own: Collection[str], known: Collection[str], topics: Collection[str]
) -> StateError | None:
    """Detect a rename: a table is new while a removed table's changelog still exists."""
    new = [name for name in sorted(own) if changelog_topic(topology.app, name) not in topics]
    new = [
        name for name in new if name not in topology.source_topics()
    ]  # These have no other name.
    left = [
        name
        for name in sorted(known)
        if name not in own and changelog_topic(topology.app, name) in topics
    ]
    if not new or not left:
        return None
    keep = next(n.rename_advice for _, n in topology.stores() if n.name == new[0]).format(left[0])
    return StateError(
        f"table {new[0]} is new and the state of table {left[0]} would be left behind",
        code="STORE_RENAMED",
        hint=f"{keep} keeps it; to discard it, delete its changelog",
        try_command=f"flowlog topics delete {changelog_topic(topology.app, left[0])}",
    )


def _deleted(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Topics that the last commits name, that the app needs, and that are gone or were created anew."""
    for sub_topology in topology.sub_topologies:
        sources = {source.topic.name for source in sub_topology.sources}
        needed = {
            topology.changelog_of(node): f"the state of table {node.name}"
            for node in sub_topology.stores
        }
        needed |= {written.topic.name: "the records in flight" for written in sub_topology.writes}
        for name in inventory.topics_of_commits(sources):
            is_gone = name not in inventory.partition_counts
            if name in needed and (is_gone or inventory.is_same_topic(name) is False):
                yield StateError(
                    f"topic {name} was deleted, and with it {needed[name]}",
                    code="TOPIC_DELETED",
                    hint="recompute the app's tables",
                    try_command=f"flowlog app reset {topology.app}",
                )


def _added(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for new tables that are derived from old ones: they would only see later changes."""
    if inventory.has_first_format:
        return  # Its commits name too few tables; this is checked after the upgrade.
    known = inventory.tables
    for _, node in topology.stores():
        if node.name in known or topology.changelog_of(node) in inventory.partition_counts:
            continue
        old = [table.name for table in node.derived_from if table.name in known]
        if old and not node.backfill:
            can_backfill = node.follows_rows or node.parents[0].carries_rows
            add = "add it with backfill=True; or " if can_backfill and node.window is None else ""
            yield StateError(
                f"{node.name} is new, and would lack the rows that table {old[0]} already has",
                code="TABLE_ADDED",
                hint=f"{add}raise the app's version= and run flowlog app rebuild, or recompute in place",
                try_command=f"flowlog app reset {topology.app}",
            )
    for node, topic in _new_on_consumed_topics(topology, inventory):
        if error := node.refusal_as_new(topic):
            yield StateError(
                str(error),
                code=error.code,
                hint="raise the app's version= and run flowlog app rebuild, or recompute in place",
                try_command=f"flowlog app reset {topology.app}",
            )


def _returned(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for derived tables that were removed for a while: they have missed changes of rows."""
    by_id = {one.id: one for one in inventory.definitions}
    for _, node in topology.stores():
        if node.backfill or topology.changelog_of(node) not in inventory.partition_counts:
            continue
        for table in node.derived_from:
            ids = [
                one.definition for one in last_positions(inventory.positions, table.name).values()
            ]
            ran = [by_id.get(one) if isinstance(one, str) else None for one in ids]
            if ran and all(one is not None and node.name not in one.stores for one in ran):
                yield StateError(
                    f"the app has run without {node.name}, so its stored rows no longer match table {table.name}",
                    code="TABLE_ADDED",
                    hint="raise the app's version= and run flowlog app rebuild",
                )
                break


def _not_backfilled(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for backfills through a repartition topic that has had records before."""
    used = {topic for (topic, _), position in inventory.positions.items() if position.offset > 0}
    resumed = set(resumed_topics(topology, inventory))
    for sub_topology in topology.sub_topologies:
        for source in sub_topology.sources:
            topic = source.topic.name
            if source.route is not None:
                yield from _not_backfilled_in_order(sub_topology, source, inventory)
            if not source.is_repartition or source.route or topic not in used:
                continue
            for name in sorted(targets_of(sub_topology, source)):
                if name not in inventory.tables:
                    yield cannot_backfill(name, f"other tables have read {topic} before")
                elif topic in resumed:
                    topics = topic, changelog_topic(topology.app, name)
                    yield cannot_backfill(name, "it has rows of an earlier run", topics)


def _not_backfilled_in_order(
    sub_topology: SubTopology, source: Source, inventory: Inventory
) -> Iterator[StateError]:
    """A routed input is backfilled one partition after the other, from the lowest.

    That is the order of a key's records if the input has only grown to multiples, but not that of time.
    """
    topic, counts = source.node.topic.name, inventory.partition_counts
    positions = [one for part, one in inventory.positions.items() if part[0] == source.topic.name]
    if not any(len(one.routed.get(source.topic.name, ())) > 1 for one in positions):
        return
    fewer, more = sorted((counts.get(topic, 1), counts.get(source.topic.name, 1)))
    for name, node in sorted(targets_of(sub_topology, source).items()):
        steps = in_order([node])
        needs_order = any(one.needs_order for one in steps) and (more % fewer or not node.has_store)
        is_new = not any(name in one.stores or name in one.sent for one in positions)
        if is_new and (needs_order or any(one.depends_on_time for one in steps)):
            yield cannot_backfill(node.name, f"it would not get the partitions of {topic} in order")


def _backfills_without_end(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for new backfills on offsets that a tool has set. Only a commit says which tables are new."""
    for node, topic in _backfills_on_foreign_offsets(topology, inventory):
        if topology.changelog_of(node) not in inventory.partition_counts:
            yield StateError(
                f"{node.name} cannot be backfilled: another program has set the offsets of {topic}",
                code="CANNOT_BACKFILL",
                hint="run the app once without this table, which commits its offsets; then add it",
            )


def _backfills_on_foreign_offsets(
    topology: Topology, inventory: Inventory
) -> Iterator[tuple[StoreNode, str]]:
    moved = {part.topic for part, offset in inventory.foreign_offsets.items() if offset > 0}
    for _, node in topology.stores():
        if backfills(node) and (topics := moved.intersection(source_topics(node))):
            yield node, min(topics)


def _changed(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for stored state that does not fit the app's definition, or may not."""
    app, now = topology.app, define(topology, inventory.topic_ids)
    stored = {
        name for name in now.stores if changelog_topic(app, name) in inventory.partition_counts
    }
    changes = [one for one in compare(inventory.definition, now) if one.store in stored]
    reset = f"flowlog app reset {app}"
    yield from event_problems(topology, inventory.definition)
    for change in changes:
        if change.kind == "form":
            node = next(node for _, node in topology.stores() if node.name == change.store)
            yield state_type_changed(app, node.name, change.detail, can_migrate=node.can_migrate)
    yield from row_problems(topology, inventory, now)
    for change in changes:
        if change.kind == "wiring":
            yield StateError(
                f"{change.store} has changed, but its state was computed with {change.detail}",
                code="STEP_CHANGED",
                hint=UNDO_OR_REBUILD,
                try_command=reset,
            )
    lost = inventory.lost_definitions
    if unknown := [name for name in stored & lost.keys() if not now.fits_state_of(lost[name])]:
        yield StateError(
            f"{app} has changed, and {definition_topic(app)} lacks the definition that table"
            f" {min(unknown)} was computed with: it is unknown whether its state still fits",
            code="DEFINITION_LOST",
            hint="start the previous code once, which writes its definition again; or recompute"
            " the tables",
            try_command=reset,
        )
