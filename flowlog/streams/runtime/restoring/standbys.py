"""Standby replicas of other workers' tables, so that a task that moves here need not wait.

Failover is predictable: the assignor depends on the member ids and the current assignment, and both
are in the commit metadata. So a worker keeps standbys only for the tables that it would inherit if
any one other worker died. (librdkafka can also describe a group, but kills the process if the
coordinator is unavailable meanwhile: confluentinc/librdkafka#4605.)
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from flowlog.assignors.registry import ASSIGNORS
from flowlog.assignors.spec import Assignor, GroupSpec, MemberSpec, TopicSpec
from flowlog.assignors.standby_assignment import inheritance
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.checks.state_changes import is_migrating
from flowlog.streams.errors import StateError
from flowlog.streams.ports import (
    Admin,
    Background,
    PartitionReader,
    Polled,
    TopicPart,
    Transport,
    Work,
)
from flowlog.streams.state.store import Store
from flowlog.streams.stored.changelog import Restoring, start_over_if_misread, start_over_if_stale
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.topology.topology import TaskId, Topology

log: Final = logging.getLogger("flowlog.streams.standby")

POLL_INTERVAL_S: Final = 3.0
BATCH_RECORDS: Final = 10_000
POLL_S: Final = 0.2

OpenStandby = Callable[[StoreNode, int], Store]


def inherited(
    assign: Assignor,
    owners: Mapping[TopicPart, str],
    me: str,
    topics: Mapping[str, int],
    topology: Topology,
) -> set[TopicPart]:
    """The partitions that a member would inherit if any one other member were lost.

    Args:
        owners: the member that owns each partition.
        topics: the partition counts of the topics that all members read.
    """
    ids = {name: UUID(int=number) for number, name in enumerate(topics)}
    names = {topic_id: name for name, topic_id in ids.items()}
    members = {
        member: MemberSpec(
            member,
            frozenset(names),
            frozenset((ids[topic], n) for (topic, n), owner in owners.items() if owner == member),
        )
        for member in {*owners.values(), me}
    }
    spec = GroupSpec(
        members,
        {ids[name]: TopicSpec(name, count) for name, count in topics.items()},
        topology.topic_sets(),
    )
    return {(names[topic_id], number) for topic_id, number in inheritance(assign, spec, me)}


@dataclass(slots=True)
class _Standby:
    """A standby. `is_complete`: it has caught up once; until then its state is inconsistent."""

    store: Store
    restoring: Restoring
    next_offset: int
    end_offset: int = 0
    is_complete: bool = False
    migrated_offset: int = 0
    """From this offset on, it has all rows of the last migration."""


class Standbys:
    """A thread that applies changelogs to standbys. `take` transfers a store to the caller."""

    def __init__(
        self,
        transport: Transport,
        admin: Admin,
        topology: Topology,
        open_standby: OpenStandby,
        *,
        partition_counts: Mapping[str, int],
        assignor: str,
        member_id: Callable[[], str],
        is_running: Callable[[TaskId], bool],
    ) -> None:
        self._transport = transport
        self._clock = transport.clock
        self._admin = admin
        self._topology = topology
        self._open_standby = open_standby
        self._member_id = member_id
        self._is_running = is_running
        self._counts = partition_counts
        self._assign_tasks = ASSIGNORS[assignor]
        self._lock = threading.Lock()
        self._standbys: dict[tuple[str, int], _Standby] = {}
        self._by_changelog: dict[TopicPart, tuple[str, int]] = {}
        self._is_closed = False
        self._is_migrating = False
        """Whether stores may hold rows of an earlier type. No standby answers queries then."""
        self._background: Background | None = None

    def start(self) -> None:
        """Start the thread."""
        self._background = self._transport.start("flowlog-standby", self._work())

    def close(self, *, clears: bool = False) -> None:
        """Stop the thread and close all standby stores; `clears`: empty them first."""
        self._is_closed = True
        if self._background is not None:
            self._background.join()
        for standby in self._standbys.values():
            if clears:
                standby.store.clear()
            standby.store.close()
        self._standbys.clear()
        self._by_changelog.clear()

    def take(self, node: StoreNode, partition: int) -> Store | None:
        """Remove and return the standby store of a table partition, if there is one."""
        with self._lock:
            standby = self._standbys.pop((node.name, partition), None)
            if standby is None:
                return None
            self._by_changelog.pop((self._topology.changelog_of(node), partition), None)
            return standby.store

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        """A standby store to read from, and its lag in changelog records.

        Avoids the lock, which is held while stores open. If the store is taken or closed meanwhile,
        reading it raises a store error.
        """
        standby = self._standbys.get((table, partition))
        if standby is None or self._is_migrating or not standby.is_complete:
            return None
        if standby.next_offset < standby.migrated_offset:
            return None
        return standby.store, max(0, standby.end_offset - standby.next_offset)

    def offsets(self) -> dict[Partition, int]:
        """Each standby's next offset, by changelog partition."""
        with self._lock:
            return {
                Partition(*part): self._standbys[key].next_offset
                for part, key in self._by_changelog.items()
            }

    def lag(self) -> int | None:
        """The total lag in changelog records, markers included; None if it is unknown."""
        offsets = self.offsets()
        try:
            ends = self._admin.end_offsets(offsets)
        except FlowlogError:
            return None
        return sum(max(0, ends[part] - offset) for part, offset in offsets.items())

    def _work(self) -> Work:
        app, next_poll_s = self._topology.app, self._clock.monotonic_s() + POLL_INTERVAL_S
        try:
            with closing(self._admin.open_reader()) as reader:
                while not self._is_closed:
                    if self._clock.monotonic_s() >= next_poll_s:
                        self._refresh(reader)
                        next_poll_s = self._clock.monotonic_s() + POLL_INTERVAL_S
                    if self._by_changelog:
                        self._apply(reader.poll(POLL_S, limit=BATCH_RECORDS))
                        self._note_ends(reader)
                    yield 0 if self._by_changelog else POLL_S
        except Exception:
            log.exception("%s: the standby thread failed; standbys are no longer updated", app)

    def _refresh(self, reader: PartitionReader) -> None:
        """Open and close standbys to match the current assignment."""
        me = self._member_id()
        try:
            positions = self._admin.positions(self._topology.app)
            self._follow_migration(is_running=is_migrating(self._topology, positions))
        except FlowlogError as error:
            log.debug("cannot read the group's committed offsets: %s", error)
            return
        topics = {name: self._counts[name] for name in self._topology.source_topics()}
        owners = {
            (topic, number): position.member
            for (topic, number), position in positions.items()
            if position.member and number < topics.get(topic, 0)
        }
        if not me or not owners:
            return  # not known yet
        parts = inherited(self._assign_tasks, owners, me, topics, self._topology)
        tasks = {
            TaskId(self._topology.sub_topology_of(topic).number, partition)
            for topic, partition in parts
        }
        new = self._openable(tasks)
        with self._lock:  # A task that starts from now on waits in `take`, and gets its standby.
            wanted = {
                (node.name, task.partition): node
                for task in sorted(tasks)
                if not self._is_running(task)
                for node in self._topology.sub_topologies[task.sub_topology].stores
            }
            before = set(self._by_changelog)
            for key in [key for key in self._standbys if key not in wanted]:
                self._standbys.pop(key).store.close()
            for (name, partition), node in wanted.items():
                if (name, partition) in new:
                    self._open(node, partition)
            self._by_changelog = {
                (self._topology.changelog_of(node), partition): (name, partition)
                for (name, partition), node in wanted.items()
                if (name, partition) in self._standbys
            }
            if set(self._by_changelog) != before:
                self._assign(reader)

    def _openable(self, tasks: set[TaskId]) -> list[tuple[str, int]]:
        """The stores without a standby, unless that would skip deleted records of their changelog."""
        topology = self._topology
        parts = {
            (node.name, task.partition): Partition(topology.changelog_of(node), task.partition)
            for task in sorted(tasks)
            for node in topology.sub_topologies[task.sub_topology].stores
            if (node.name, task.partition) not in self._standbys
        }
        try:
            ranges = self._admin.offset_ranges(list(parts.values())) if parts else {}
        except FlowlogError as error:
            log.debug("cannot read the offsets of the changelogs: %s", error)
            return []
        accepted = topology.accepted_missing
        return [key for key, one in parts.items() if not ranges[one].start or one.topic in accepted]

    def _follow_migration(self, *, is_running: bool) -> None:
        if self._is_migrating and not is_running and (keys := dict(self._by_changelog)):
            for part, end in self._admin.end_offsets([Partition(*one) for one in keys]).items():
                if standby := self._standbys.get(keys[part.topic, part.number]):
                    standby.migrated_offset = end
        self._is_migrating = is_running

    def _open(self, node: StoreNode, partition: int) -> None:
        try:
            store = self._open_standby(node, partition)
        except StateError as error:
            # For example, two workers share a folder: the active store is already there.
            log.debug("cannot open a standby of %s, partition %d: %s", node.name, partition, error)
            return
        start_over_if_misread(store, node, self._clock.now_ms())
        start_over_if_stale(store, node.name, self._clock.now_ms())
        restoring = Restoring(node, store, store.position().stream_time_ms)
        offset = store.position().changelog_offset
        self._standbys[node.name, partition] = _Standby(store, restoring, offset)

    def _assign(self, reader: PartitionReader) -> None:
        reader.assign({p: self._standbys[key].next_offset for p, key in self._by_changelog.items()})
        log.info("%s: keeping standbys of %d partitions", self._topology.app, len(self._standbys))

    def _note_ends(self, reader: PartitionReader) -> None:
        """Record the changelog end offsets from the latest fetches."""
        keys = dict(self._by_changelog)
        for part, end in reader.seen_ends(keys).items():
            if (standby := self._standbys.get(keys[part])) is not None:
                standby.end_offset = end

    def _apply(self, polled: Polled) -> None:
        with self._lock:
            for part, batch in polled.batches.items():
                key = self._by_changelog.get(part)
                if key is not None:
                    standby = self._standbys[key]
                    standby.restoring.apply(batch)
                    standby.next_offset = batch[-1].offset() + 1
            for part, end in polled.ends.items():
                key = self._by_changelog.get(part)
                if key is not None:
                    self._standbys[key].next_offset = end
                    self._standbys[key].is_complete = True
                    self._standbys[key].restoring.finish(end, self._clock.now_ms())
            for standby in self._standbys.values():
                if standby.store.indexes:
                    standby.store.indexes.build(self._clock.monotonic_s())
