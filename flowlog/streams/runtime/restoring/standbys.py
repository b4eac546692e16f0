"""Standby replicas of other workers' tables, so that a task that moves here need not wait.

Failover is predictable (see `next_tasks`), and the members with their tasks are in the commit
metadata. So a worker keeps standbys only for the tables that it would inherit if
any one other worker died. (librdkafka can also describe a group, but kills the process if the
coordinator is unavailable meanwhile: confluentinc/librdkafka#4605.)
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import closing
from dataclasses import dataclass
from math import inf
from typing import Any, Final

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
from flowlog.streams.stored.changelog import (
    Restoring,
    start_over,
    start_over_if_misread,
    start_over_if_stale,
)
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.stored.restore_start import start_in
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.topology.topology import TaskId, Topology

from .next_tasks import NextTasks
from .start_search import last_commits

log: Final = logging.getLogger("flowlog.streams.standby")

POLL_INTERVAL_S: Final = 3.0
BATCH_RECORDS: Final = 10_000
POLL_S: Final = 0.2

OpenStandby = Callable[[StoreNode, int], Store]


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
        next_tasks: NextTasks | None,
        member_id: Callable[[], str],
        is_running: Callable[[TaskId], bool],
    ) -> None:
        """Without `next_tasks` it keeps only those of `expect`, and ends when they are over."""
        self.has_failed = False
        """Whether an expected standby cannot be kept."""
        self._expected: frozenset[TaskId] = frozenset()
        self._next_poll_s = transport.clock.monotonic_s() + POLL_INTERVAL_S
        self._transport = transport
        self._clock = transport.clock
        self._admin = admin
        self._topology = topology
        self._open_standby = open_standby
        self._member_id = member_id
        self._is_running = is_running
        self._next_tasks = next_tasks
        self._lock = threading.Lock()
        self._standbys: dict[tuple[str, int], _Standby] = {}
        self._by_changelog: dict[TopicPart, tuple[str, int]] = {}
        self._is_closed = False
        self._is_migrating = False
        """Whether stores may hold rows of an earlier type. No standby answers queries then."""
        self._background: Background | None = None

    def start(self) -> None:
        """Start the thread, unless it runs."""
        if self._background is None:
            self._background = self._transport.start("flowlog-standby", self._work())

    def expect(self, tasks: Collection[TaskId]) -> None:
        """Keep standbys of these tasks too, in place of the last ones: they are about to come."""
        if self._expected != frozenset(tasks):
            self._expected, self._next_poll_s = frozenset(tasks), -inf
            self.start()

    @property
    def has_expected(self) -> bool:
        """Whether the standbys of `expect` have caught up with their changelogs."""
        found = map(self._standbys.get, self._stores_of(self._expected))
        return all(one is not None and one.is_complete for one in found)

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
            ends = self._admin.end_offsets(offsets) if offsets else {}
        except FlowlogError:
            return None
        return sum(max(0, ends[part] - offset) for part, offset in offsets.items())

    def _work(self) -> Work:
        app = self._topology.app
        try:
            with closing(self._admin.open_reader()) as reader:
                while not self._is_closed:
                    if self._clock.monotonic_s() >= self._next_poll_s:
                        self._next_poll_s = self._clock.monotonic_s() + POLL_INTERVAL_S
                        yield from self._refresh(reader)
                    if not (self._next_tasks or self._expected or self._standbys):
                        return
                    if self._by_changelog:
                        self._apply(reader.poll(POLL_S, limit=BATCH_RECORDS))
                        self._note_ends(reader)
                    yield 0 if self._by_changelog else POLL_S
        except Exception:
            self.has_failed = True
            log.exception("%s: the standby thread failed; standbys are no longer updated", app)

    def _refresh(self, reader: PartitionReader) -> Work:
        """Open and close standbys to match the current assignment."""
        try:
            positions = self._admin.positions(self._topology.app)
            self._follow_migration(is_running=is_migrating(self._topology, positions))
        except FlowlogError as error:
            log.debug("cannot read the group's committed offsets: %s", error)
            return
        inherited, expected = self._inherited(positions), self._expected
        if inherited is None and not expected:
            return
        tasks = {*(inherited or ()), *expected}
        new = yield from self._openable(tasks)
        with self._lock:  # A task that starts from now on waits in `take`, and gets its standby.
            wanted = self._stores_of([task for task in tasks if not self._is_running(task)])
            awaited = self._stores_of(expected)
            before = set(self._by_changelog)
            for key in [key for key in self._standbys if key not in wanted]:
                self._standbys.pop(key).store.close()
            for (name, partition), node in wanted.items():
                if (name, partition) in new:
                    self._open(node, partition, new[name, partition])
                if (name, partition) in awaited and (name, partition) not in self._standbys:
                    self.has_failed = True
                    break  # Each further one might wait for another process, too.
            self._by_changelog = {
                (self._topology.changelog_of(node), partition): (name, partition)
                for (name, partition), node in wanted.items()
                if (name, partition) in self._standbys
            }
            if set(self._by_changelog) != before:
                self._assign(reader)

    def _inherited(self, positions: Mapping[TopicPart, TaskPosition]) -> set[TaskId] | None:
        """None if they are not known yet."""
        if (tasks := self._next_tasks) is None:
            return set()
        owners = {p: one.member for p, one in positions.items() if one.member and tasks.is_read(p)}
        me = self._member_id()
        return tasks.after_a_loss(owners, me) if me and owners else None

    def _stores_of(self, tasks: Collection[TaskId]) -> dict[tuple[str, int], StoreNode]:
        return {
            (node.name, task.partition): node
            for task in sorted(tasks)
            for node in self._topology.sub_topologies[task.sub_topology].stores
        }

    def _openable(self, tasks: set[TaskId]) -> Generator[float, None, dict[tuple[str, int], Any]]:
        """The stores without a standby, unless that would skip deleted records of their changelog.

        Each has the record that ended its last commit, or None.
        """
        topology = self._topology
        parts = {
            key: Partition(topology.changelog_of(node), key[1])
            for key, node in self._stores_of(tasks).items()
            if key not in self._standbys
        }
        try:
            ranges = self._admin.offset_ranges(list(parts.values())) if parts else {}
            last = yield from last_commits(self._admin, ranges, lambda _: self._is_closed)
        except FlowlogError as error:
            log.debug("cannot read the offsets of the changelogs: %s", error)
            return {}
        accepted = topology.accepted_missing
        return {
            key: last.get(one)
            for key, one in parts.items()
            if not ranges[one].start or one.topic in accepted
        }

    def _follow_migration(self, *, is_running: bool) -> None:
        if self._is_migrating and not is_running and (keys := dict(self._by_changelog)):
            for part, end in self._admin.end_offsets([Partition(*one) for one in keys]).items():
                if standby := self._standbys.get(keys[part.topic, part.number]):
                    standby.migrated_offset = end
        self._is_migrating = is_running

    def _open(self, node: StoreNode, partition: int, last_commit: Any) -> None:
        try:
            store = self._open_standby(node, partition)
        except StateError as error:
            # For example, two workers share a folder: the active store is already there.
            log.debug("cannot open a standby of %s, partition %d: %s", node.name, partition, error)
            return
        start_over_if_misread(store, node, self._clock.now_ms())
        start_over_if_stale(store, node.name, self._clock.now_ms())
        changelog_id = store.position().changelog_id
        first = 0 if last_commit is None else start_in(last_commit, changelog_id, partition)
        if first > store.position().changelog_offset:
            start_over(store, self._clock.now_ms())  # It would miss the deletes in between.
        restoring = Restoring(node, store, store.position().stream_time_ms)
        offset = max(store.position().changelog_offset, first)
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
