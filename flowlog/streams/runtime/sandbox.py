"""An in-memory cluster for `app.test()`: topics, offsets and stores that survive a crash.

Commits are transactional, as in a worker: a task's output reaches its topics only on commit.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field
from math import inf
from typing import Final

from flowlog.streams.errors import RecordTooLargeError, StateError
from flowlog.streams.runtime.kafka.partitioner import partition_of
from flowlog.streams.runtime.kafka.positions import TaskPosition, decode_position, encode_position
from flowlog.streams.runtime.memory.calls import SteppedCalls
from flowlog.streams.runtime.memory.cluster import VirtualClock
from flowlog.streams.runtime.memory.log import Message as Message
from flowlog.streams.runtime.memory.machine import Machine
from flowlog.streams.runtime.queries.local import LocalTables
from flowlog.streams.runtime.restoring.changelog import Restoring
from flowlog.streams.runtime.restoring.global_tables import GlobalRows
from flowlog.streams.runtime.tasks.backlogs import tasks_behind
from flowlog.streams.runtime.tasks.copartitioning import PlacementCheck
from flowlog.streams.runtime.tasks.outputs import BY_KEY, OutRow, Refused
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.timekeeper import log_alerts
from flowlog.streams.state.entry import ChangelogRow
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import Store
from flowlog.streams.topology.names import dlq_topic
from flowlog.streams.topology.nodes import StoreNode
from flowlog.streams.topology.patterns import Changes, pattern_of, with_changes, with_matches
from flowlog.streams.topology.topology import (
    SubTopology,
    TaskId,
    Topology,
    internal_partition_counts,
)

RECORD_BYTES_MAX: Final = 1_000_000
"""A producer's default size limit."""


@dataclass(slots=True)
class _Committed:
    offsets: dict[tuple[str, int], int] = field(default_factory=dict)
    positions: dict[tuple[str, int], str] = field(default_factory=dict)


class Sandbox:
    """Runs all tasks of a topology in turn, on this thread."""

    def __init__(self, topology: Topology, *, partitions: int, now_ms: int) -> None:
        self._compiled = self._topology = topology
        self._default_partitions = partitions
        self._now_ms = now_ms
        self._logs: dict[str, list[list[Message]]] = {}
        self._uncommitted: list[tuple[str, int, OutRow]] = []
        self._committed = _Committed()
        self._stores: dict[tuple[str, int], MemoryStore] = {}
        self._tasks: dict[TaskId, Task] = {}
        self._given: dict[tuple[str, int], int] = {}
        """How many records of each partition have been delivered to its task."""
        self._runner = SteppedCalls(Machine(VirtualClock()))
        self._null_key_turn = 0
        self.is_running = False
        """True between `start` and `crash`."""
        self.global_rows = GlobalRows(topology.global_tables)
        self.tables = LocalTables(self)
        self._create(dlq_topic(topology.app), partitions)
        for topic in topology.external_topics:
            self._create(topic.name, topic.partitions or partitions)
        known = self._partition_counts()
        known |= {pattern.name: partitions for pattern in topology.patterns}
        for name, count in internal_partition_counts(topology, known).items():
            self._create(name, count)

    # Called by the test driver

    def start(self, *, wipe_state: bool = False) -> None:
        """Make the tasks as a worker does: stores, restore, position."""
        self.is_running = True
        if wipe_state:
            self._stores.clear()
        self._placement_check = PlacementCheck(self._topology, self._partition_counts())
        for sub_topology in self._topology.sub_topologies:
            for partition in range(self.partition_count(sub_topology)):
                self._start_task(sub_topology, partition)
        self.detect_backlogs()

    def maybe_add_topic(self, name: str) -> None:
        """Create a topic if it is new and matches a pattern."""
        if name not in self._logs and pattern_of(self._compiled, name):
            self.change_matches({name: (name, self._default_partitions)})

    def change_matches(self, changes: Changes) -> None:
        """Create or delete matching topics. Like a worker, commit and start the tasks again."""
        was_running = self.is_running
        if was_running:
            self.commit()
            self.crash()
        for name, (_, count) in changes.items():
            self._create(name, count)
        self._topology = with_matches(self._compiled, with_changes(self._topology.matches, changes))
        if was_running:
            self.start()

    def detect_backlogs(self, tasks: Sequence[Task] = ()) -> None:
        """Tell these tasks, or all, which writers have a backlog, as a starting worker does."""
        behind = tasks_behind(self._topology, self._partition_counts(), self._has_more)
        for task in tasks or self._tasks.values():
            ends = {
                topic: len(self._logs[topic][task.partition])
                for topic in task.progress.upstream.topics
            }
            task.progress.doubt(behind, ends)

    def _has_more(self, topic: str, partition: int) -> bool:
        committed = self._committed.offsets.get((topic, partition), 0)
        return len(self._logs[topic][partition]) > committed

    def close(self) -> None:
        """Drop the tasks and stop the async runner."""
        self._tasks.clear()
        self.is_running = False
        self._runner.close()

    def run(self, *, commit: bool = True) -> None:
        """Work until no task has anything to do; commit in between, since commits write too."""
        while True:
            while self._process_once():
                pass
            if not commit:
                return
            for task in self._tasks.values():
                task.progress.note_idle()
            if not self._is_dirty and self._fire_wall_timers():
                continue
            if not self._is_dirty:
                for task in 2 * list(self._tasks.values()):  # Time follows at the second call.
                    task.progress.settle()
            if not self._is_dirty:
                return
            self.commit()

    def _fire_wall_timers(self) -> bool:
        """Return whether any was due."""
        for task in self._tasks.values():
            task.wall_timers.advance(lag_s=0 if task.progress.upstream.has_everything else inf)
            task.calls.look_ahead(task.inputs)
            if task.process():
                task.outputs.drain(self)
        return self._is_dirty

    @property
    def _is_dirty(self) -> bool:
        return any(task.is_dirty for task in self._tasks.values())

    def process(self, task: Task, *, limit: int) -> bool:
        """Process one batch of at most `limit` records; return whether there were any."""
        self._give_messages(task)
        task.calls.look_ahead(task.inputs)
        if not task.process(limit):
            return False
        task.outputs.drain(self)
        return True

    def work(self, records: int) -> None:
        """Process at most `records` records per task, without committing."""
        for _ in range(records):
            self._process_once()

    def commit(self) -> None:
        """Commit all tasks."""
        self._flush()
        self._commit_transaction()
        for task in self._tasks.values():
            task.written()

    def crash(self, at: str = "now") -> None:
        """See `TopologyTestDriver.crash`."""
        assert at in ("now", "flushed", "committed"), at
        if at != "now":
            self._flush()
        if at == "committed":
            self._commit_transaction()
        self._uncommitted.clear()
        self._tasks.clear()
        self.is_running = False

    def move(self, tasks: Sequence[Task], *, wipe_state: bool = False, lost_count: int = 0) -> None:
        """Commit, and start these tasks on another worker while the others keep running.

        Args:
            lost_count: their worker processed so many more records for each, and died.
        """
        self.commit()
        for task in tasks if lost_count else ():
            self.process(task, limit=lost_count)
            task.flush()
            task.outputs.drain(self)
        self._uncommitted.clear()
        for task in tasks:
            for name in task.stores if wipe_state else ():
                del self._stores[name, task.partition]
            self._start_task(task.sub_topology, task.partition)
        self.detect_backlogs([self._tasks[task.id] for task in tasks])

    def next_idle_close_ms(self) -> float:
        """When an `idle_close` is next due; inf if none is."""
        idle = (task.progress.idleness for task in self._tasks.values())
        return min((one.next_due_ms(self._now_ms) for one in idle), default=inf)

    def advance(self, duration_ms: int) -> None:
        """Advance the wall clock; close the windows of tasks that have been idle long enough."""
        self._now_ms += duration_ms
        for task in self._tasks.values():
            if tables := task.progress.idleness.due_tables(self._now_ms, task.progress.alerts):
                task.close_idle_windows(tables)
                task.outputs.drain(self)
            log_alerts(task)

    def write(self, topic: str, row: OutRow, partition: int = BY_KEY) -> Message:
        """Append a record."""
        logs = self.topic(topic)
        if partition == BY_KEY:
            partition = self._choose(row[0], len(logs))
        message = Message(topic, partition, len(logs[partition]), row)
        logs[partition].append(message)
        return message

    def write_again(self, message: Message) -> None:
        """Append a copy of a record."""
        row = (message.key(), message.value(), message.timestamp()[1], message.headers(), None)
        self.write(message.topic(), row, message.partition())

    def topic(self, name: str) -> list[list[Message]]:
        """A topic's records by partition.

        Raises:
            StateError: there is no such topic.
        """
        if name not in self._logs:
            raise StateError(f"no topic {name!r} in {self._topology.app}")
        return self._logs[name]

    # Sender

    def send(
        self, topic: str, rows: Sequence[OutRow], partition: int = BY_KEY
    ) -> Sequence[Refused]:
        if topic not in self._logs:
            self._create(topic, self._default_partitions)
        refused, bytes_max = [], self._bytes_max(topic)
        for row in rows:
            size_bytes = len(row[0] or b"") + len(row[1] or b"")
            if size_bytes > bytes_max:
                refused.append((RecordTooLargeError(topic, size_bytes, row[0]), row))
            else:
                self._uncommitted.append((topic, partition, row))
        return refused

    def send_to(self, topic: str, partition: int, rows: Sequence[ChangelogRow]) -> None:
        for key, value, timestamp_ms in rows:
            self._uncommitted.append((topic, partition, (key, value, timestamp_ms, None, None)))

    # TaskHost

    @property
    def topology(self) -> Topology:
        return self._topology

    def running(self) -> Mapping[TaskId, Task]:
        return self._tasks

    def partition_count(self, sub_topology: SubTopology) -> int:
        return sub_topology.task_count({name: len(logs) for name, logs in self._logs.items()})

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return None

    def now_ms(self) -> int:
        return self._now_ms

    # Internals

    def _bytes_max(self, name: str) -> int:
        configs = {topic.name: topic.config for topic in self._topology.external_topics}
        return int(configs.get(name, {}).get("max.message.bytes", RECORD_BYTES_MAX))

    def _create(self, name: str, partitions: int) -> None:
        self._logs[name] = [[] for _ in range(partitions)]

    def _choose(self, key: bytes | None, partition_count: int) -> int:
        if key is not None:
            return partition_of(key, partition_count)
        self._null_key_turn += 1
        return self._null_key_turn % partition_count

    def _start_task(self, sub_topology: SubTopology, partition: int) -> None:
        task_id = TaskId(sub_topology.number, partition)
        position = (
            decode_position(self._committed.positions.get((sub_topology.topics[0], partition)))
            or TaskPosition()
        )
        offsets = {}
        for source in sub_topology.sources:
            name = source.topic.name
            offset = self._committed.offsets.get((name, partition))
            self._given[name, partition] = offset or 0
            if offset is not None:
                offsets[name] = offset
        stores: dict[str, Store] = {}
        for node in sub_topology.stores:
            store = self._stores.setdefault((node.name, partition), MemoryStore())
            stores[node.name] = store
            self._restore(node, store, partition, position)
        self._tasks[task_id] = Task(
            self._topology,
            sub_topology,
            partition,
            stores=stores,
            position=position,
            offsets=offsets,
            topics=[source.topic.name for source in sub_topology.sources],
            partition_counts=self._partition_counts(),
            runner=self._runner,
            global_rows=self.global_rows,
            wall_clock=self.now_ms,
            placement_check=self._placement_check,
            tasks=self._tasks.values(),
        )
        self._tasks[task_id].progress.idleness.note_input(self._now_ms)

    def _partition_counts(self) -> dict[str, int]:
        return {name: len(logs) for name, logs in self._logs.items()}

    def _restore(
        self, node: StoreNode, store: Store, partition: int, position: TaskPosition
    ) -> None:
        changelog = self._logs[self._topology.changelog_of(node)][partition]
        restoring = Restoring(node, store, position.stream_time_ms)
        restoring.apply(changelog[store.position().changelog_offset :])
        restoring.finish(len(changelog), self._now_ms)

    def _give_messages(self, task: Task) -> None:
        for source in task.sub_topology.sources:
            name = source.topic.name
            logs = self._logs[name]
            if task.partition < len(logs):
                log = logs[task.partition]
                messages = log[self._given[name, task.partition] :]
                if messages:
                    self._given[name, task.partition] = len(log)
                    task.add(name, list(map(copy, messages)))
                    task.progress.idleness.note_input(self._now_ms, name)
            task.inputs.note_end(name)

    def _process_once(self) -> bool:
        """Process one record per task; return whether there were any."""
        is_busy = False
        for table in self._topology.global_tables:
            for partition, log in enumerate(self._logs[table.topic.name]):
                at = self._given.get((table.name, partition), 0)
                self.global_rows.apply(table.name, log[at:])
                self._given[table.name, partition] = len(log)
        for task in list(self._tasks.values()):
            is_busy |= self.process(task, limit=1)
        return is_busy

    def _flush(self) -> None:
        for task in self._tasks.values():
            task.flush()
            task.outputs.drain(self)

    def _commit_transaction(self) -> None:
        for topic, partition, row in self._uncommitted:
            self.write(topic, row, partition)
        self._uncommitted.clear()
        for task in self._tasks.values():
            for topic, offset in task.next_offsets.items():
                self._committed.offsets[topic, task.partition] = offset
            self._committed.positions[task.topics[0], task.partition] = encode_position(
                task.position()
            )
