"""Startup checks against the state that an earlier version of the app left on the cluster.

The commit metadata lists that version's tables and topics. Without these checks, a worker would
silently orphan state or run without it.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import product
from math import inf
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.configs import settings_of
from flowlog.client.consuming import RecordReader
from flowlog.client.offsets import (
    Partition,
    end_offsets,
    offset_ranges,
    partitions_of,
    start_offsets,
)
from flowlog.errors import FlowlogError
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.runtime.kafka.positions import TaskPosition
from flowlog.streams.runtime.refusals import offsets_moved, unfinished_reset
from flowlog.streams.runtime.tasks.start_position import steps_moved_ahead
from flowlog.streams.topology.names import changelog_topic
from flowlog.streams.topology.nodes import (
    FoldNode,
    StateMapNode,
    StoreNode,
    StreamJoinNode,
    TableSourceNode,
    source_topics,
)
from flowlog.streams.topology.state_forms import form_change, state_form
from flowlog.streams.topology.topology import (
    DELETES_KEPT_MS,
    SubTopology,
    Topology,
    internal_partition_counts,
)
from flowlog.streams.topology.wiring import code_checksums, derived_from, is_other_code, wiring

from .inventory import Inventory, kind_of, members_of
from .lost_offsets import may_resume

log: Final = logging.getLogger("flowlog.streams.start")

_UNDO_OR_REBUILD: Final = (
    "undo the change to keep the tables; or recompute them, with a new version= and flowlog app"
    " rebuild, or in place"
)


def check_inventory(cluster: Cluster, topology: Topology, inventory: Inventory) -> None:
    """Compare the app with what it has on the cluster; topics that nothing uses are logged.

    Raises:
        StateError, TopologyError: the first of `problems`, or records would count twice.
    """
    for problem in problems(topology, inventory):
        raise problem
    for problem in _foreign_offsets(cluster, topology, inventory):
        raise problem
    for problem in stranded_records(cluster, topology, inventory):
        raise problem
    for doubt in doubts(topology, inventory):
        log.warning(
            "%s: %s. To recompute all tables: flowlog app reset %s%s",
            topology.app,
            doubt,
            topology.app,
            cluster.settings.option,
        )
    _report_deleted_input(cluster, topology, inventory)
    _report_expired_deletes(cluster, topology, inventory)
    if inventory.unused_topics:
        names = " ".join(inventory.unused_topics)
        log.warning(
            "%s: no step uses these topics any more; unless another app does, delete them:"
            " flowlog topics delete %s%s",
            topology.app,
            names,
            cluster.settings.option,
        )


def doubts(topology: Topology, inventory: Inventory) -> Iterator[str]:
    """Changes that may make a table wrong, but may also be intended."""
    moved = {part.topic for part in inventory.foreign_offsets}
    for topic in sorted(moved & topology.stream_topics()):
        yield f"another program has set the offsets of {topic}, so records may be skipped or repeated"
    for topic in resumed_topics(topology, inventory):
        yield f"the last version did not write {topic}, so the tables behind it lack the records of that time"
    for name, ahead_ms in sorted(_moved_ahead(topology, inventory).items()):
        yield f"{name} now shares its time with a topic that is {ahead_ms / 1000:.1f} s ahead: its unread records of that time will be late or expired"
    before: dict[str, str] = {}
    for position in sorted(inventory.positions.values(), key=lambda one: one.commit_number):
        before |= position.code
    now = {k: v for one in topology.sub_topologies for k, v in code_checksums(one).items()}
    for _, node in topology.stores():
        if not is_other_code(before.get(node.name, now[node.name]), now[node.name]):
            continue
        if any(derived_from(node)):
            yield f"{node.name} has changed: it will be wrong unless the existing rows give the same results"
        else:
            yield f"{node.name} has changed: its existing rows are neither recomputed nor written again"
    for node, topic in _new_on_consumed_topics(topology, inventory):
        yield f"{node.name} is new, and lacks the records of {topic} that the app has already read"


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
        if is_new and (old := consumed.intersection(topics)):
            yield node, min(old)


def _report_deleted_input(cluster: Cluster, topology: Topology, inventory: Inventory) -> None:
    """Log the input that retention deleted while the app was down."""
    topics = set(topology.source_topics()) & inventory.partition_counts.keys()
    offsets = {
        Partition(entry.topic, entry.partition): entry.offset
        for entry in committed_entries(cluster, topology.app)
        if entry.topic in topics and entry.offset > 0
    }
    for part, start in sorted(start_offsets(cluster, offsets).items()):
        if start > offsets[part]:
            log.error(
                "%s: offsets %d to %d of %s were deleted before the app read them, so its results"
                " lack these records. Check the topic's retention",
                topology.app,
                offsets[part],
                start - 1,
                part,
            )


def _report_expired_deletes(cluster: Cluster, topology: Topology, inventory: Inventory) -> None:
    """Log the tables whose topics may have dropped deletes while the app was down."""
    last_ms = max((position.at_ms for position in inventory.positions.values()), default=0)
    down_ms = time.time_ns() // 1_000_000 - last_ms
    tables = {node.name for _, node in topology.stores() if isinstance(node, TableSourceNode)}
    for topic in sorted(tables & inventory.tables & inventory.partition_counts.keys()):
        if not last_ms or down_ms < _deletes_kept_ms(cluster, topic):
            continue
        ends = end_offsets(cluster, partitions_of(cluster, topic))
        read = {
            Partition(topic, entry.partition): entry.offset
            for entry in committed_entries(cluster, topology.app)
            if entry.topic == topic
        }
        has_changed = any(end > read.get(part, 0) + 1 for part, end in ends.items())  # 1: a marker
        if has_changed and not members_of(cluster, topology.app):
            log.error(
                "%s: the app was down for longer than %s keeps deletes (delete.retention.ms), so its"
                " table may keep rows that were deleted meanwhile. To recompute all tables: flowlog"
                " app reset %s%s",
                topology.app,
                topic,
                topology.app,
                cluster.settings.option,
            )


def _deletes_kept_ms(cluster: Cluster, topic: str) -> float:
    settings = settings_of(cluster, topic)
    is_compacted = "compact" in settings.get("cleanup.policy", "compact")
    return int(settings.get("delete.retention.ms") or DELETES_KEPT_MS) if is_compacted else inf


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
        yield unfinished_reset(topology.app)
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
    yield from _reinterpreted(topology, inventory)
    yield from _rewired(topology, inventory)
    counts = inventory.partition_counts
    if all(topic.name in counts for topic in topology.external_topics):
        try:
            check_partition_counts(topology, counts)
        except TopologyError as error:
            yield error


def check_partition_counts(topology: Topology, counts: Mapping[str, int]) -> dict[str, int]:
    """How many partitions the internal topics have, or have to have.

    Args:
        counts: partition counts of the existing topics.

    Raises:
        TopologyError: a source's partition count changed after the app ran, or see
            `internal_partition_counts`.
    """
    wanted = internal_partition_counts(topology, counts)
    for name, count in wanted.items():
        if counts.get(name, count) != count:
            raise TopologyError(
                f"{name} has {counts[name]} partitions, the app needs {count}: the partition count"
                " of an input topic has changed",
                code="PARTITIONS_CHANGED",
                hint="recompute the app's tables; a table that uses the changed topic's own keys"
                ' also needs .repartition(name="..."), because old records stay in their'
                " partitions",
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
    is_map = any(isinstance(n, StateMapNode) and n.name == new[0] for _, n in topology.stores())
    keep = "the old name of the step and its parameter" if is_map else f'name="{left[0]}"'
    return StateError(
        f"table {new[0]} is new and the state of table {left[0]} would be left behind",
        code="STORE_RENAMED",
        hint=f"{keep} keeps it; to discard it, delete its changelog",
        try_command=f"flowlog topics delete {changelog_topic(topology.app, left[0])}",
    )


def stranded_records(
    cluster: Cluster, topology: Topology, inventory: Inventory
) -> Iterator[StateError]:
    """Errors for repartition topics that no step reads any more, with input for a remaining table.

    Without a table to go by, a new repartition topic indicates that the step was renamed.
    """
    app = topology.app
    tables = {node.name for _, node in topology.stores()}
    has_new = any(
        kind_of(app, topic.name) == "repartition" and topic.name not in inventory.partition_counts
        for topic in topology.internal_topics
    )
    stranded = {
        topic
        for (topic, _), position in inventory.positions.items()
        if topic in inventory.unused_topics
        and (tables.intersection(position.stores) if position.stores else has_new)
    }
    for topic in sorted(stranded):
        if _has_unread_records(cluster, app, topic):
            yield StateError(
                f"no step reads {topic} any more, but it has unprocessed records",
                code="STEP_RENAMED",
                hint="keep the step's old name, or run the old code until its lag is 0; to discard"
                " the records, delete the topic",
                try_command=f"flowlog topics delete {topic}",
            )


def _has_unread_records(cluster: Cluster, app: str, topic: str) -> bool:
    """Whether more than marks, which have no key, follow the app's offsets. True after a timeout."""
    offsets = dict.fromkeys(partitions_of(cluster, topic), 0)
    for entry in committed_entries(cluster, app):
        if entry.topic == topic:
            offsets[Partition(topic, entry.partition)] = entry.offset
    deadline_s = time.monotonic() + cluster.timeout_s
    with RecordReader(cluster, group=None, committed_only=True) as reader:
        reader.assign(offsets)
        while offsets and time.monotonic() < deadline_s:
            for item in reader.poll(0.1):
                if isinstance(item, Partition):
                    offsets.pop(item, None)
                elif item.key is not None:
                    return True
    return bool(offsets)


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
        old = [table.name for table in derived_from(node) if table.name in known]
        if old:
            yield StateError(
                f"{node.name} is new, and would lack the rows that table {old[0]} already has",
                code="TABLE_ADDED",
                hint="raise the app's version= and run flowlog app rebuild, or recompute in place",
                try_command=f"flowlog app reset {topology.app}",
            )
    for node, topic in _new_on_consumed_topics(topology, inventory):
        if isinstance(node, TableSourceNode):
            yield StateError(
                f"table {topic} is new, and would lack the records that the app has read as a stream",
                code="TABLE_ADDED",
                hint="raise the app's version= and run flowlog app rebuild, or recompute in place",
                try_command=f"flowlog app reset {topology.app}",
            )
        if type(node) is StreamJoinNode and node.how != "inner":
            yield StateError(
                f"{node.name} is new, and would report records as unmatched because the app has"
                f" already read their matches in {topic}",
                code="JOIN_ADDED",
                hint="raise the app's version= and run flowlog app rebuild, or recompute in place",
                try_command=f"flowlog app reset {topology.app}",
            )


def _rewired(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    for node, fact in lost_facts(topology, inventory.positions.values()):
        if topology.changelog_of(node) in inventory.partition_counts:
            yield StateError(
                f"{node.name} has changed, but its state was computed with {fact}",
                code="STEP_CHANGED",
                hint=_UNDO_OR_REBUILD,
                try_command=f"flowlog app reset {topology.app}",
            )


def lost_facts(
    topology: Topology, positions: Iterable[TaskPosition]
) -> Iterator[tuple[StoreNode, str]]:
    """The facts of the committed `wiring` that are no longer true, with their stores."""
    before: dict[str, tuple[str, ...]] = {}
    for position in sorted(positions, key=lambda one: one.commit_number):
        before |= position.wiring
    now = {name: facts for one in topology.sub_topologies for name, facts in wiring(one).items()}
    for _, node in topology.stores():
        kept = now.get(node.name, ())
        yield from ((node, fact) for fact in before.get(node.name, ()) if fact not in kept)


def _reinterpreted(topology: Topology, inventory: Inventory) -> Iterator[StateError]:
    """Errors for tables whose state would be read in a different form than it was written in."""
    forms: dict[str, str] = {}
    for position in sorted(inventory.positions.values(), key=lambda one: one.commit_number):
        forms.update(zip(position.stores, position.forms, strict=False))
    for _, node in topology.stores():
        subtracts = isinstance(node, FoldNode) and node.folds_rows
        change = form_change(forms.get(node.name, ""), state_form(node), subtracts=subtracts)
        if change and topology.changelog_of(node) in inventory.partition_counts:
            yield StateError(
                f"table {node.name}: its {change}, but its stored state has the old format",
                code="STATE_TYPE_CHANGED",
                hint=_UNDO_OR_REBUILD,
                try_command=f"flowlog app reset {topology.app}",
            )


def moved_offsets(
    cluster: Cluster, topology: Topology, inventory: Inventory
) -> Iterator[StateError]:
    """Errors for tables with state whose input offsets are missing or were set externally.

    A worker finds out more when it has restored the table; see `TaskSet`.
    """
    committed = {topic for topic, _ in inventory.positions}
    has_offsets = inventory.positions or inventory.foreign_offsets or inventory.fresh
    for sub_topology in topology.sub_topologies:
        topics = [source.topic.name for source in sub_topology.sources]
        is_direct = not any(source.is_repartition for source in sub_topology.sources)
        if not has_offsets and is_direct and may_resume(sub_topology):
            continue  # The next worker recovers them.
        for node in sub_topology.stores:
            changelog = topology.changelog_of(node)
            if changelog not in inventory.partition_counts:
                continue
            if not committed.isdisjoint(topics):
                continue
            ranges = offset_ranges(cluster, partitions_of(cluster, changelog))
            if any(found.end > found.start for found in ranges.values()):
                yield offsets_moved(
                    topology.app,
                    f"table {node.name} has state, but the offsets of {', '.join(topics)} are gone"
                    " or were set by another program",
                    topics[0],
                )
    yield from _foreign_offsets(cluster, topology, inventory)


def _foreign_offsets(
    cluster: Cluster, topology: Topology, inventory: Inventory
) -> Iterator[StateError]:
    """Fetch the inputs of `counted_again` and run it, unless the app committed all offsets."""
    offsets = {**inventory.foreign_offsets, **_deleted_offsets(cluster, topology, inventory)}
    if not offsets:
        return
    changelogs = {topology.changelog_of(node) for _, node in topology.stores()}
    known = changelogs & inventory.partition_counts.keys()
    ranges = offset_ranges(cluster, [p for topic in known for p in partitions_of(cluster, topic)])
    filled = {part.topic for part, found in ranges.items() if found.end > found.start}
    yield from counted_again(topology, offsets, end_offsets(cluster, offsets), filled)


def _deleted_offsets(
    cluster: Cluster, topology: Topology, inventory: Inventory
) -> dict[Partition, int]:
    """Offset 0 for the topics that the app has read, and that have no offsets any more."""
    committed = {topic for topic, _ in inventory.positions}
    committed |= {part.topic for part in (*inventory.foreign_offsets, *inventory.fresh)}
    topics = [t for t in topology.stream_topics() - committed if inventory.is_same_topic(t)]
    if not topics or not cluster.settings.reads_from_start or members_of(cluster, topology.app):
        return {}  # A worker that has just joined has yet to commit.
    return {part: 0 for topic in topics for part in partitions_of(cluster, topic)}


def counted_again(
    topology: Topology,
    offsets: Mapping[Partition, int],
    ends: Mapping[Partition, int],
    filled: Collection[str],
) -> Iterator[StateError]:
    """Errors for topics that stateless tasks would replay into tables, counting records twice.

    Stateful tasks record how far they have read, and are checked after restore; see `TaskSet`.

    Args:
        offsets: the group's offsets that another program has set.
        ends: the end offsets of those partitions.
        filled: the changelogs that are not empty.
    """
    for sub_topology in topology.sub_topologies:
        if not all(isinstance(node, TableSourceNode) for node in sub_topology.stores):
            continue  # A topic's table records offsets only when that topic has changed.
        tables = [
            node.name
            for node in _state_behind(topology, sub_topology)
            if topology.changelog_of(node) in filled
        ]
        for source in sub_topology.sources:
            parts = [part for part in sorted(offsets) if part.topic == source.topic.name]
            moved = [part for part in parts if offsets[part] < ends[part]]
            if tables and moved:
                yield offsets_moved(
                    topology.app,
                    f"the offsets of {source.topic.name} are gone or were set by another program:"
                    f" table {tables[0]} may already include records from offset"
                    f" {offsets[moved[0]]} on",
                    source.topic.name,
                )


def _state_behind(topology: Topology, start: SubTopology) -> Iterator[StoreNode]:
    """The stateful tables downstream of a sub-topology."""
    left, seen = [start], set[int]()
    while left:
        sub_topology = left.pop()
        if sub_topology.number not in seen:
            seen.add(sub_topology.number)
            yield from sub_topology.stores
            left += (
                topology.sub_topology_of(written.topic.name) for written in sub_topology.writes
            )
