"""Standby replicas of other workers' tables, so that a task that moves here need not wait.

Failover is predictable (see `next_tasks`), and the members with their tasks are in the commit
metadata. So a worker keeps standbys only for the tables that it would inherit if
any one other worker died. (librdkafka can also describe a group, but kills the process if the
coordinator is unavailable meanwhile: confluentinc/librdkafka#4605.)
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from math import inf
from typing import Any, Final

from flowlog.client.offsets import OffsetRange, Partition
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
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import TaskId, Topology

from .follower import Follower, StoreToRestore
from .next_tasks import NextTasks
from .start_search import last_commits

log: Final = logging.getLogger("flowlog.streams.standby")

POLL_INTERVAL_S: Final = 3.0
BATCH_RECORDS: Final = 10_000
POLL_S: Final = 0.2

OpenStandby = Callable[[StoreNode, int], Store]


@dataclass(slots=True)
class _Standby:
    """A standby store's follower, and the offsets that say how current it is."""

    follower: Follower
    end_offset: int = 0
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
        last_error_s: Callable[[], float],
    ) -> None:
        """Without `next_tasks` it keeps only those of `expect`, and ends when they are over.

        `last_error_s`: see `GroupInput`.
        """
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
        self._last_error_s = last_error_s
        self._checked_error_s = last_error_s()
        self._lock = threading.Lock()
        self._standbys: dict[tuple[str, int], _Standby] = {}
        self._by_changelog: dict[TopicPart, tuple[str, int]] = {}
        self._refused: set[tuple[str, int]] = set()
        """The stores that their changelogs cannot update. Their next owner reports that."""
        self._assigned: set[TopicPart] = set()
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
            self._expected = frozenset(tasks)
            self._next_poll_s = -inf
            self.start()

    @property
    def has_expected(self) -> bool:
        """Whether the standbys of `expect` have caught up with their changelogs."""
        standbys = map(self._standbys.get, self._stores_of(self._expected))
        return all(standby is not None and standby.follower.is_complete for standby in standbys)

    def close(self) -> None:
        """Stop the thread and close all standby stores."""
        self._is_closed = True
        if self._background is not None:
            self._background.join()
        for standby in self._standbys.values():
            standby.follower.store.close()
        self._standbys.clear()
        self._by_changelog.clear()

    def take(self, node: StoreNode, partition: int) -> Store | None:
        """Remove and return the standby store of a table partition, if there is one."""
        with self._lock:
            return self._remove((node.name, partition))

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        """A standby store to read from, and its lag in changelog records.

        Avoids the lock, which is held while stores open. If the store is taken or closed meanwhile,
        reading it raises a store error.
        """
        standby = self._standbys.get((table, partition))
        if standby is None or self._is_migrating or not standby.follower.is_complete:
            return None
        store = standby.follower.store
        offset = store.position().changelog_offset
        if offset < standby.migrated_offset or store.damage:
            return None
        return store, max(0, standby.end_offset - offset)

    def offsets(self) -> dict[Partition, int]:
        """Each standby's next offset, by changelog partition."""
        with self._lock:
            return {
                Partition(*part): self._standbys[key].follower.store.position().changelog_offset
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
                        self._refresh()
                        self._watch()
                    if not (self._next_tasks or self._expected or self._standbys):
                        return
                    if self._by_changelog or self._assigned:
                        yield from self._start_followers(reader)
                    if self._assigned:
                        self._apply(reader.poll(POLL_S, limit=BATCH_RECORDS))
                        self._note_ends(reader)
                    yield 0 if self._assigned else POLL_S
        except Exception:
            self.has_failed = True
            for standby in list(self._standbys.values()):
                standby.follower.is_complete = False  # Its lag would be wrong.
            log.exception("%s: the standby thread failed; standbys are no longer updated", app)

    def _refresh(self) -> None:
        """Open and close standbys to match the current assignment."""
        try:
            positions = self._admin.positions(self._topology.app)
            self._follow_migration(is_running=is_migrating(self._topology, positions))
        except FlowlogError as error:
            log.debug("cannot read the group's committed offsets: %s", error)
            return
        inherited = self._inherited(positions)
        expected = self._expected
        if inherited is None and not expected:
            return
        tasks = {*(inherited or ()), *expected}
        with self._lock:  # A task that starts from now on waits in `take`, and gets its standby.
            wanted = self._stores_of([task for task in tasks if not self._is_running(task)])
            awaited = self._stores_of(expected)
            self._refused &= wanted.keys()
            for key, standby in list(self._standbys.items()):
                if key not in wanted or standby.follower.store.damage:
                    self._close(key)
            for (name, partition), node in wanted.items():
                if (name, partition) not in self._standbys and (
                    name,
                    partition,
                ) not in self._refused:
                    self._open(node, partition)
                if (name, partition) in awaited and (name, partition) not in self._standbys:
                    self.has_failed = True
                    break  # Each further one might wait for another process, too.

    def _inherited(self, positions: Mapping[TopicPart, TaskPosition]) -> set[TaskId] | None:
        """The tasks that this worker would inherit; None if they are not known yet."""
        if (tasks := self._next_tasks) is None:
            return set()
        owners = {
            part: position.member
            for part, position in positions.items()
            if position.member and tasks.is_read(part)
        }
        me = self._member_id()
        return tasks.after_a_loss(owners, me) if me and owners else None

    def _stores_of(self, tasks: Collection[TaskId]) -> dict[tuple[str, int], StoreNode]:
        return {
            (node.name, task.partition): node
            for task in sorted(tasks)
            for node in self._topology.sub_topologies[task.sub_topology].stores
        }

    def _follow_migration(self, *, is_running: bool) -> None:
        if self._is_migrating and not is_running and (keys := dict(self._by_changelog)):
            for part, end in self._admin.end_offsets(
                [Partition(*changelog) for changelog in keys]
            ).items():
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
        item = StoreToRestore.of(self._topology, node, partition, store)
        self._standbys[node.name, partition] = _Standby(
            Follower(item, store.position().stream_time_ms)
        )
        self._by_changelog[item.changelog.topic, partition] = node.name, partition

    def _remove(self, key: tuple[str, int]) -> Store | None:
        if (standby := self._standbys.pop(key, None)) is None:
            return None
        del self._by_changelog[standby.follower.item.changelog.topic, key[1]]
        return standby.follower.store

    def _close(self, key: tuple[str, int]) -> None:
        if (store := self._remove(key)) is not None:
            store.close()

    def _followers(self) -> dict[TopicPart, Follower]:
        """The followers by changelog. Use them only while the lock is held."""
        return {part: self._standbys[key].follower for part, key in self._by_changelog.items()}

    @contextmanager
    def _unless_damaged(self, part: TopicPart) -> Iterator[None]:
        """Close a store that turns out to be damaged. The next refresh opens it again, empty."""
        key = self._by_changelog[part]
        try:
            yield
        except StateError as error:
            if not self._standbys[key].follower.store.damage:
                raise
            log.warning("%s", error)
            self._close(key)

    def _watch(self) -> None:
        """Compare the standbys with their changelogs, as they may get no record that shows a change."""
        error_s = self._last_error_s()
        asked_ms = self._clock.now_ms()
        try:
            parts = list(self.offsets())
            ranges = self._admin.offset_ranges(parts) if parts else {}
        except FlowlogError as error:
            log.debug("cannot read the offsets of the changelogs: %s", error)
            return
        was_away = error_s != self._checked_error_s
        self._checked_error_s = error_s
        with self._lock:
            for part, follower in self._followers().items():
                follower.needs_start |= was_away
                with self._unless_damaged(part):
                    follower.watch(ranges[follower.item.changelog], asked_ms)

    def _start_followers(self, reader: PartitionReader) -> Work:
        """Start the followers that need it, and have the reader fetch what the started ones want."""
        with self._lock:
            due = [
                follower.item.changelog
                for follower in self._followers().values()
                if follower.needs_start
            ]
        asked_ms = self._clock.now_ms()
        try:
            ranges = self._admin.offset_ranges(due) if due else {}
            last = yield from last_commits(self._admin, ranges, lambda _: self._is_closed)
        except FlowlogError as error:
            log.debug("cannot read the offsets of the changelogs: %s", error)
            ranges = {}
            last = {}
            yield POLL_S
        with self._lock:
            for part, follower in self._followers().items():
                if (held := ranges.get(changelog := follower.item.changelog)) is not None:
                    self._start_one(part, held, last.get(changelog), asked_ms)
            started = {
                part: follower
                for part, follower in self._followers().items()
                if not follower.needs_start
            }
        if started.keys() != self._assigned:
            log.info("%s: keeping standbys of %d partitions", self._topology.app, len(started))
        if ranges or started.keys() != self._assigned:
            self._assigned = set(started)
            reader.assign({part: follower.next_offset for part, follower in started.items()})

    def _start_one(self, part: TopicPart, held: OffsetRange, last_commit: Any, now_ms: int) -> None:
        key = self._by_changelog[part]
        try:
            with self._unless_damaged(part):
                self._standbys[key].follower.start(held, last_commit, now_ms)
        except StateError as error:
            log.warning("no standby of %s, partition %d: %s", *key, error)
            self._refused.add(key)
            self._close(key)

    def _note_ends(self, reader: PartitionReader) -> None:
        """Record the changelog end offsets from the latest fetches."""
        keys = dict(self._by_changelog)
        for part, end in reader.seen_ends(keys).items():
            if (standby := self._standbys.get(keys[part])) is not None:
                standby.end_offset = end

    def _apply(self, polled: Polled) -> None:
        with self._lock:
            for part, follower in self._followers().items():
                records = polled.batches.get(part, [])
                end = polled.ends.get(part)
                if records or end is not None or follower.store.indexes:
                    with self._unless_damaged(part):
                        follower.take(records, end, self._clock.now_ms())
                        if follower.store.indexes:
                            follower.store.indexes.build(self._clock.monotonic_s())
