"""Compares an app's code with the state that its earlier versions left on the cluster.

Without these checks, a worker would silently orphan state, misread it or run without it. They need only
the `Inventory`, and `change_plan` turns their findings into a plan.

The *inventory* is what the app has on its cluster: its commits and its topics.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import filterfalse, product
from typing import Final

from msgspec import structs

from flowlog.streams.control.logs.resync import last_positions
from flowlog.streams.control.resources.findings import ChangeFinding, needs_recompute, turns_stale
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.control.resources.left_connectors import left_connector_warnings
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.refusals import (
    UNDO,
    cannot_backfill,
    migrate_hint,
    missed_erasure,
    rebuild_command,
    rebuild_hint,
    state_type_changed,
    unfinished_reset,
)
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.start_position import steps_moved_ahead
from flowlog.streams.topology.graph.names import (
    UNREPORTED_SUFFIXES,
    changelog_topic,
    definition_topic,
    serves_gathering,
)
from flowlog.streams.topology.graph.nodes import StoreNode, source_topics
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.graph.wiring import Gathered
from flowlog.streams.topology.identity.checksums import KEY_FIELD, KEY_FUNCTION
from flowlog.streams.topology.identity.definition import (
    MIGRATED_AWAY,
    Change,
    Definition,
    compare,
    define,
    has_comparable_code,
    output_topics,
    stores_with_edits,
)
from flowlog.streams.topology.identity.enum_members import enums_of_app
from flowlog.streams.topology.identity.table_code import STEPS, edited_names
from flowlog.streams.topology.topology import (
    Source,
    SubTopology,
    Topology,
    all_steps,
    internal_partition_counts,
)
from flowlog.streams.topology.upkeep.backfill import is_backfilled, targets_of
from flowlog.streams.topology.upkeep.row_paths import stores_of_changes

from .history_checks import late_histories
from .stale_tables import (
    MISSED_RECORDS,
    OTHER_CODE,
    OTHER_DEPENDENCIES,
    OTHER_TIMES,
    accept_hint,
    cleared_tables,
    stale_after_start,
    stale_findings,
    still_stale,
)
from .state_changes import (
    event_problems,
    migrated_tables,
    moved_enums,
    removed_events,
    row_problems,
    unbounded_lists,
)

_BACKFILL: Final = "give it backfill=True before its first start"
_NEW_NAME: Final = "give the table a new name= and backfill=True, and delete its old changelogs"


def findings(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """The refusals, with the most basic one first, and then the warnings."""
    if inventory.is_resetting:
        yield ChangeFinding.of(unfinished_reset(topology.app, inventory.moving_to))
        return
    now = define(topology, inventory.topic_ids, inventory.definition)
    yield from _refusals(topology, inventory)
    if inventory.has_partial_commits:
        message = "the code cannot be compared with the stored state before that is migrated"
        yield ChangeFinding("", message, hint="start the workers with unchanged code first")
    yield from (warnings := _warnings(topology, inventory, now))
    stale = still_stale(topology, inventory, now)
    named = {warning.subject for warning in warnings if warning.recomputes}
    yield from stale_findings(
        inventory.app, ((name, why) for name, why in stale.items() if name not in named)
    )
    yield from removed_events(inventory.definition, now)
    yield from moved_enums(inventory.enums, enums_of_app(topology))
    yield from unbounded_lists(topology, inventory.definition, now)
    yield from left_connector_warnings(inventory.left_connectors)


def next_definition(
    topology: Topology, inventory: Inventory, topic_ids: Mapping[str, str]
) -> Definition:
    """The entry of the definition log for a worker that has passed the checks."""
    now = define(topology, topic_ids, inventory.definition)
    stale = stale_after_start(topology, inventory, now, _warnings(topology, inventory, now))
    return structs.replace(now, stale=stale)


def _warnings(topology: Topology, inventory: Inventory, now: Definition) -> list[ChangeFinding]:
    return [*_offset_warnings(topology, inventory), *_code_warnings(topology, inventory, now)]


def _offset_warnings(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    moved = {part.topic for part in inventory.foreign_offsets}
    for topic in sorted(moved & topology.stream_topics()):
        message = (
            f"another program has set the offsets of {topic}, so records may be skipped or repeated"
        )
        yield ChangeFinding(
            "", message, hint=rebuild_hint(topology.app, "ignore this if you meant it")
        )
    for node, topic in _backfills_on_foreign_offsets(topology, inventory):
        message = f"if the backfill of {node.name} was not complete, it lacks records: its position was lost with the offsets of {topic}"
        yield needs_recompute(node.name, message)
    for topic in resumed_topics(topology, inventory):
        for node in topology.sub_topology_of(topic).stores:
            message = f"the last version did not write {topic}, so {node.name} lacks the records of that time"
            yield turns_stale(node.name, message, MISSED_RECORDS)
    for name, ahead_ms in sorted(_moved_ahead(topology, inventory).items()):
        message = f"{name} now shares its time with a topic that is {ahead_ms / 1000:.1f} s ahead: its unread records of that time will be late or expired"
        yield needs_recompute(name, message, cheaper="let the previous code catch up first")


def _code_warnings(
    topology: Topology, inventory: Inventory, now: Definition
) -> Iterator[ChangeFinding]:
    """Changes that may make a table wrong, but may also be intended."""
    if any(inventory.lost_definitions.get(name, now.id) != now.id for name in now.stores):
        message = f"{definition_topic(topology.app)} lacks the app's last definition, so it is unknown which tables were computed by other functions"
        yield ChangeFinding("", message, hint=rebuild_hint(topology.app))
    migrated = migrated_tables(topology, inventory.definition, now)
    changes = [
        change for change in compare(inventory.definition, now) if change.store not in migrated
    ]
    cleared = cleared_tables(topology, inventory, now)
    changes = [
        change
        for change in changes
        if change.store not in cleared or change.kind not in ("code", "time")
    ]
    changed = {
        change.store for change in changes if change.kind == "code"
    } - inventory.unaffected_groups
    edits = stores_with_edits(inventory.definition, now)
    edited = edits.keys() - migrated - cleared - inventory.unaffected_groups
    edited -= {change.store for change in changes if change.kind == "time"}
    changed |= {name for name in edited if STEPS in edits[name]}
    yield from _late_outputs(topology, inventory, changes)
    for name, topic in {
        change.store: change.detail for change in changes if change.kind == "time"
    }.items():
        message = f"the ts= of {topic} has changed: {name} has the earlier records at their old times, and new records may be late"
        yield turns_stale(name, message, OTHER_TIMES, "ignore this if every record keeps its time")
    for name, topic in {
        change.store: change.detail for change in changes if change.kind == "key"
    }.items():
        message = f"the key= of source {topic} has changed: its topic and {name} have the earlier records under their old keys"
        hint = "ignore this if every record keeps its key. Otherwise keep the old key= and add a table with by=; or give the source a new name, stop the workers and reset the app"
        yield ChangeFinding(name, message, hint=hint)
    for _, node in topology.stores():
        if node.name in changed:
            effect = (
                "it will be wrong unless the existing rows give the same results"
                if node.derived_from
                else "its existing rows are those of the earlier code until it is recomputed"
            )
            yield turns_stale(
                node.name,
                f"{node.name} has changed: {effect}",
                OTHER_CODE,
                accept_hint(topology.app, node.name),
            )
        elif _has_missed_records(topology, inventory, node):
            message = f"the app has run without {node.name}, which lacks the records of that time"
            yield turns_stale(node.name, message, MISSED_RECORDS)
        elif node.name in edited:
            message = (
                f"{node.name} depends on {edits[node.name][0]}, which has changed: its existing rows"
                " are those of the earlier code until it is recomputed"
            )
            yield turns_stale(
                node.name, message, OTHER_DEPENDENCIES, accept_hint(topology.app, node.name)
            )
        elif node.name not in migrated and (old := inventory.definition.stores.get(node.name)):
            if has_comparable_code(old, now.stores[node.name]):
                continue
            old_python, _, old_code = old.code.partition(":")
            python, _, code = now.stores[node.name].code.partition(":")
            # Steps without functions have the same checksum under any Python.
            if old_code and old_python != python and old_code != code:
                message = f"it is unknown whether {node.name} has changed: its functions ran on Python 3.{old_python}, and cannot be compared on 3.{python}"
                hint = rebuild_hint(inventory.app, "ignore this if you have not changed them")
                yield ChangeFinding(node.name, message, hint=hint)
    rekeyed = {change.store for change in changes if change.kind == "key"}
    yield from _edited_inputs(inventory.definition, now, changed | edited | rekeyed)
    for node, topic in _new_on_consumed_topics(topology, inventory):
        message = (
            f"{node.name} is new, and lacks the records of {topic} that the app has already read"
        )
        yield turns_stale(node.name, message, MISSED_RECORDS, _BACKFILL if node.folding else "")
    yield from _late_sinks(topology, inventory, migrated)


def _edited_inputs(
    before: Definition, now: Definition, reported: Collection[str]
) -> Iterator[ChangeFinding]:
    """Warnings for edits of commands, sources and steps whose results a store reads from a topic."""
    for name in sorted((before.stores.keys() & now.stores.keys()).difference(reported)):
        if edits := edited_names(before.stores[name].input_code, now.stores[name].input_code):
            message = (
                f"{edits[0]} has changed, and {name} has read records that the earlier code wrote:"
                " a fresh run may give other rows"
            )
            hint = (
                "ignore this if the change is meant only for new records. A rebuild would read the"
                " same records again, so correct wrong ones with new commands or records"
            )
            yield ChangeFinding(name, message, hint=hint)


def _has_missed_records(topology: Topology, inventory: Inventory, node: StoreNode) -> bool:
    """Whether the store has a changelog, and the last commits of its inputs were made without it."""
    # The last commit of the views' task still names its stores after all its views were removed.
    gathering = (part for part in topology.sub_topologies if part.exchanges)
    is_gathered = any(stage.node is node for part in gathering for stage in part.stages)
    if is_backfilled(node) or (node.name in inventory.tables and not is_gathered):
        return False
    topics = source_topics(node)
    last = [position for (topic, _), position in inventory.positions.items() if topic in topics]
    has_changelog = topology.changelog_of(node) in inventory.partition_counts
    return has_changelog and _ran_without(node, last, inventory)


def _ran_without(node: StoreNode, commits: Iterable[TaskPosition], inventory: Inventory) -> bool:
    """Whether all these commits are known to be those of code that lacks the store."""
    lacking = [
        definition.id for definition in inventory.definitions if node.name not in definition.stores
    ]
    return {commit.definition in lacking for commit in commits} == {True}


def _late_outputs(
    topology: Topology, inventory: Inventory, changes: Collection[Change]
) -> Iterator[ChangeFinding]:
    """The new output topics of tables. `_late_sinks` has those of sinks."""
    of_sinks = {
        connector.topic.name
        for connector in topology.connectors
        if connector.kind == "sink" and connector.owns_topic
    }
    for _, node in topology.tables():
        new = {
            change.detail
            for change in changes
            if (change.store, change.kind) == (node.name, "output")
        }
        topics = set(output_topics(node))
        if "" in new:
            new = topics - inventory.partition_counts.keys() or topics
        if late := sorted(new - of_sinks - node.backfilled_outputs):
            message = f"{node.name} has a new output, which lacks the table's existing rows until they change: {', '.join(late)}"
            yield ChangeFinding(node.name, message, hint=_BACKFILL)


def _late_sinks(
    topology: Topology, inventory: Inventory, migrated: Collection[str]
) -> Iterator[ChangeFinding]:
    """The new sinks of steps and tables, in an app that has already processed records."""
    written_whole = {
        node
        for _, node in topology.tables()
        if topology.changelog_of(node) not in inventory.partition_counts
        or (node.name in migrated and output_topics(node))
    }
    if inventory.positions:
        for sink in topology.connectors:
            if (
                sink.kind == "sink"
                and not (sink.table and sink.topic.name in sink.table.backfilled_outputs)
                and sink.table not in written_whole
                and sink.node is not None
                and not sink.node.backfill
                and sink.topic.name not in inventory.partition_counts
            ):
                lacking = (
                    "the rows that its table has already, until they change"
                    if sink.is_table
                    else "the earlier results"
                )
                yield ChangeFinding(
                    sink.name,
                    f"sink {sink.name} is new, and lacks {lacking}",
                    hint=_BACKFILL + (", or resync it afterwards" if sink.is_table else ""),
                    command=f"flowlog sink resync APP {sink.name}" if sink.is_table else "",
                )


def _moved_ahead(topology: Topology, inventory: Inventory) -> dict[str, int]:
    """By step, the furthest that the start moves its time in any partition; see `steps_moved_ahead`."""
    most_ahead_ms: dict[str, int] = {}
    partitions = {partition for _, partition in inventory.positions}
    for sub_topology, partition in product(topology.sub_topologies, partitions):
        positions = {
            topic: position
            for topic in sub_topology.topics
            if (position := inventory.positions.get((topic, partition)))
        }
        for name, ahead_ms in steps_moved_ahead(sub_topology, positions).items():
            most_ahead_ms[name] = max(ahead_ms, most_ahead_ms.get(name, 0))
    return most_ahead_ms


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
    """The repartition topics whose step was removed from the app, and is now back.

    The gather topic is never among them, because a task may begin to write it for a new view.
    """
    consumed = {topic for topic, _ in inventory.positions}
    for sub_topology in topology.sub_topologies:
        sources = {source.topic.name for source in sub_topology.sources}
        if sources & consumed:
            written = {write.topic.name for write in sub_topology.writes if not write.exchange}
            yield from sorted((written & consumed) - set(inventory.topics_of_commits(sources)))


def _refusals(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    if inventory.taken_topics:
        topic, owner = min(inventory.taken_topics.items())
        yield ChangeFinding(
            "",
            f"{topology.app} needs the topic {topic}, which belongs to the app {owner}",
            code="NAME_TAKEN",
            hint="internal topics are named after app and step: rename the step with name=",
            error_class=TopologyError,
        )
    for view, message in ungathered_views(topology).items():
        for store in topology.view_plans[view].stores:
            yield needs_recompute(store, message, code="STEP_CHANGED", cheaper=UNDO)
    own = {node.name for _, node in topology.stores() if not node.failing_steps}
    known = {name for name in inventory.tables if not name.endswith(UNREPORTED_SUFFIXES)}
    own, known = (set(filterfalse(serves_gathering, names)) for names in (own, known))
    renamed = _renamed(topology, own, known, inventory.partition_counts)
    if renamed is not None:
        yield ChangeFinding.of(renamed)
    yield from map(ChangeFinding.of, _deleted(topology, inventory))
    yield from _added(topology, inventory)
    yield from _returned(topology, inventory)
    yield from _absent_from_erasure(topology, inventory)
    yield from _not_backfilled(topology, inventory)
    yield from map(ChangeFinding.of, _backfills_without_end(topology, inventory))
    yield from map(ChangeFinding.of, late_histories(topology, inventory))
    yield from (changed := list(_changed(topology, inventory)))
    if not any(
        finding.code for finding in changed
    ):  # A view that is recomputed finds its failures again.
        yield from _unreported(topology, inventory)
    counts = inventory.partition_counts
    if all(topic.name in counts for topic in topology.external_topics):
        read = {topic for topic, _ in inventory.positions}
        try:
            check_partition_counts(topology, counts, counts.keys() - read if read else ())
        except TopologyError as error:
            # A table that was removed during a repartitioning cannot be moved afterwards.
            was_left_behind = topology.placement.number and any(
                _has_missed_records(topology, inventory, node) for _, node in topology.stores()
            )
            if was_left_behind or error.try_command == rebuild_command():
                yield replace(ChangeFinding.of(error), hint=UNDO, recomputes=True)
            else:
                yield ChangeFinding.of(error)


def ungathered_views(topology: Topology) -> dict[str, str]:
    """The views whose state is gathered, and which the code would partition, each with its refusal."""
    return {
        view: f"view {view} is stored in one task, and would now be partitioned, because {plan.obstacle}"
        for view, plan in topology.view_plans.items()
        if topology.stored_views.get(view) and not plan.is_gathered
    }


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
        if own and not node.is_clock:
            for name in inputs:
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
                hint=rebuild_hint(topology.app, UNDO),
                try_command=rebuild_command(),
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
    keep = next(node.rename_advice for _, node in topology.stores() if node.name == new[0]).format(
        left[0]
    )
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
                    hint="restore a backup that has the topic; or stop the workers and reset the app,"
                    " which recomputes its tables and writes all results again",
                    try_command=f"flowlog app reset {topology.app}",
                )


def _added(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for new tables that are derived from old ones: they would only see later changes."""
    if inventory.has_partial_commits:
        return  # A worker checks this after the migration.
    known = inventory.tables
    for _, node in topology.stores():
        if node.name in known or topology.changelog_of(node) in inventory.partition_counts:
            continue
        old = [table.name for table in node.derived_from if table.name in known]
        if old and not node.backfill:
            can_backfill = node.follows_rows or node.takes_changes or node.parents[0].carries_rows
            add = "add it with backfill=True" if can_backfill and node.window is None else ""
            message = f"{node.name} is new, and would lack the rows that table {old[0]} already has"
            yield needs_recompute(node.name, message, code="TABLE_ADDED", cheaper=add)
    for node, topic in _new_on_consumed_topics(topology, inventory):
        if error := node.refusal_as_new(topic):
            yield needs_recompute(node.name, str(error), error.code)


def _returned(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for derived tables that were removed for a while: they have missed changes of rows."""
    yield from _half_deleted(topology, inventory)
    for _, node in topology.stores():
        if node.backfill or topology.changelog_of(node) not in inventory.partition_counts:
            continue
        for table in node.derived_from:
            if _ran_without(
                node, last_positions(inventory.positions, table.name).values(), inventory
            ):
                message = f"the app has run without {node.name}, so its stored rows no longer match table {table.name}"
                yield needs_recompute(
                    node.name, message, code="TABLE_ADDED", cheaper=_refill_hint(node)
                )
                break


def _half_deleted(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for steps over changing rows that would begin again beside the rows of an earlier run."""
    topics = inventory.partition_counts
    ran = {name for definition in inventory.definitions for name in definition.stores}
    for sub_topology, node in (
        placed_store for placed_store in topology.stores() if placed_store.node.takes_changes
    ):
        own = (
            source for source in sub_topology.sources if source.is_repartition and not source.route
        )
        filled = {
            source.topic.name for source in own if node.name in targets_of(sub_topology, source)
        }
        gone = sorted({topology.changelog_of(node), *filled} - topics.keys())
        if gone:
            for other in (node, *node.side_stores, *stores_of_changes(node)):
                if other.name in ran and topology.changelog_of(other) in topics:
                    message = f"{gone[0]} is gone, but {other.name} has rows of an earlier run"
                    yield needs_recompute(
                        other.name, message, code="TABLE_ADDED", cheaper=_NEW_NAME
                    )


def _unreported(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for views that would lose failed rows which wait for their report.

    If two tasks of a view become one, it keeps only one of their stores of failed rows.
    """
    waiting = {
        name
        for position in inventory.positions.values()
        if position.unreported
        for name in position.stores
    }
    gone = waiting.difference(node.name for _, node in topology.stores())
    steps = (
        step
        for step in all_steps(topology)
        for suffix in UNREPORTED_SUFFIXES
        if step.name + suffix in gone
    )
    for view in sorted({step.public_name for step in steps if step.in_view}):
        message = f"failed rows of view {view} wait for their report, which this code would lose"
        cheaper = "run the earlier code until it has caught up"
        yield needs_recompute(view, message, code="STEP_CHANGED", cheaper=cheaper)


def _absent_from_erasure(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for tables that missed an erasure while they were removed.

    This covers the tables that old commits still name. `StateCheck` finds the others.
    """
    commits = inventory.positions.values()
    number = max((commit.erasure.number for commit in commits), default=0)
    later = [commit for commit in commits if commit.erasure.number == number]
    if number:
        for _, node in topology.stores():
            if node.name in inventory.tables and _ran_without(node, later, inventory):
                error = missed_erasure(topology.app, node.name, topology.changelog_of(node))
                yield needs_recompute(node.name, str(error), error.code)


def _refill_hint(node: StoreNode) -> str:
    """How a derived table starts afresh from its parent's rows, which needs no input."""
    if node.window is not None or not (node.follows_rows or node.tables_of_rows):
        return UNDO
    if node.takes_changes:
        return f"{UNDO}; or {_NEW_NAME}"
    grouping = "" if node.follows_rows else ", rename its group_by too"
    return (
        f"{UNDO}; or give it a new name= and backfill=True{grouping}, and delete its old changelog"
    )


def _cannot_backfill(name: str, reason: str, cheaper: str = "") -> ChangeFinding:
    error = cannot_backfill(name, reason)
    return needs_recompute(name, str(error), error.code, cheaper)


def _not_backfilled(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for backfills through a repartition topic that has had records before."""
    used = {topic for (topic, _), position in inventory.positions.items() if position.offset > 0}
    resumed = set(resumed_topics(topology, inventory))
    for sub_topology in topology.sub_topologies:
        if sub_topology.exchanges:
            for node in sub_topology.stores:
                if node.backfill and _was_removed(topology, inventory, node):
                    yield _cannot_backfill(node.name, "it has rows of an earlier run", _NEW_NAME)
            continue
        for source in sub_topology.sources:
            topic = source.topic.name
            if source.route is not None:
                yield from _not_backfilled_in_order(sub_topology, source, inventory)
            if not source.is_repartition or source.route or topic not in used:
                continue
            for name in sorted(targets := targets_of(sub_topology, source)):
                if name not in inventory.tables:
                    yield _cannot_backfill(name, f"other tables have read {topic} before")
                elif topic in resumed:
                    afresh = (
                        f"stop the app and delete {topic} and {changelog_topic(topology.app, name)}"
                    )
                    afresh = _NEW_NAME if targets[name].takes_changes else afresh
                    yield _cannot_backfill(name, "it has rows of an earlier run", afresh)


def _was_removed(topology: Topology, inventory: Inventory, node: StoreNode) -> bool:
    """Whether the store's changelog has been in use, and a task has since committed without the store."""
    changelog = topology.changelog_of(node)
    has_run = False
    later_ids = set()
    for definition in inventory.definitions if changelog in inventory.partition_counts else ():
        if node.name in definition.stores:
            changelog_id = inventory.topic_ids.get(changelog, "")
            has_run = definition.is_same_topic(changelog, changelog_id) is not False
        elif has_run:
            later_ids.add(definition.id)
    return any(position.definition in later_ids for position in inventory.positions.values())


def _not_backfilled_in_order(
    sub_topology: SubTopology, source: Source, inventory: Inventory
) -> Iterator[ChangeFinding]:
    """Errors for backfills that would get their records in the wrong order.

    A routed input is backfilled one partition after the other, from the lowest.

    That is the order of a key's records if the input has only grown to multiples, but not that of time.
    """
    topic = source.node.topic.name
    counts = inventory.partition_counts
    positions = [
        position for part, position in inventory.positions.items() if part[0] == source.topic.name
    ]
    if not any(len(position.routed.get(source.topic.name, ())) > 1 for position in positions):
        return
    fewer, more = sorted((counts.get(topic, 1), counts.get(source.topic.name, 1)))
    for name, node in sorted(targets_of(sub_topology, source).items()):
        steps = in_order([node])
        needs_order = any(step.needs_order for step in steps) and (
            more % fewer or not node.has_store
        )
        is_new = not any(
            name in position.stores or name in position.destinations for position in positions
        )
        if is_new and (needs_order or any(step.time.affects_results for step in steps)):
            yield _cannot_backfill(
                node.name, f"it would not get the partitions of {topic} in order"
            )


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
        if node.backfill and (topics := moved.intersection(source_topics(node))):
            yield node, min(topics)


def _changed(topology: Topology, inventory: Inventory) -> Iterator[ChangeFinding]:
    """Errors for stored state that does not fit the app's definition, or may not."""
    app = topology.app
    before = inventory.definition
    now = define(topology, inventory.topic_ids)
    stored = {
        node.name: node
        for _, node in topology.stores()
        if topology.changelog_of(node) in inventory.partition_counts
    }
    changes = [change for change in compare(before, now) if change.store in stored]
    yield from map(ChangeFinding.of, event_problems(topology, before))
    for name, detail in (
        (change.store, change.detail) for change in changes if change.kind == "form"
    ):
        error = state_type_changed(app, name, detail)
        if detail == MIGRATED_AWAY:
            yield ChangeFinding.of(error, name)
        else:
            cheaper = migrate_hint(name, detail, can_migrate=stored[name].can_migrate)
            yield needs_recompute(name, str(error), error.code, cheaper)
    yield from row_problems(topology, inventory, now)
    migrated = migrated_tables(topology, before, now)
    for change in changes:
        name = change.store
        detail = change.detail
        start = f"{name} has changed, but its state was computed with"
        if change.kind == "wiring" and detail == Gathered().text:
            if not ungathered_views(topology):  # Their rebuild includes the tables after them.
                message = (
                    f"{name} is stored in the task of the gathered views, and would now leave it"
                )
                yield needs_recompute(name, message, code="STEP_CHANGED", cheaper=UNDO)
        elif change.kind == "wiring":
            yield needs_recompute(name, f"{start} {detail}", code="STEP_CHANGED", cheaper=UNDO)
        elif (
            change.kind == "row function"
            and name not in inventory.unaffected_groups
            and (detail in (KEY_FUNCTION, KEY_FIELD) or name not in migrated)
        ):
            cheaper = _refill_hint(stored[name])
            yield needs_recompute(
                name, f"{start} another {detail}", code="STEP_CHANGED", cheaper=cheaper
            )
    lost = inventory.lost_definitions
    if unknown := [name for name in stored.keys() & lost if not now.fits_state_of(lost[name])]:
        yield ChangeFinding(
            min(unknown),
            f"{app} has changed, and {definition_topic(app)} lacks the definition that table"
            f" {min(unknown)} was computed with: it is unknown whether its state still fits",
            code="DEFINITION_LOST",
            hint="start the previous code once, which writes its definition again. If that code is"
            f" gone, stop the workers and recompute all tables: flowlog app reset {app}",
        )
