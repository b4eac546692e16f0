"""Hands polled messages to their tasks, and pauses the partitions whose buffers are full."""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf

from flowlog.streams.runtime.admin.compaction import CompactionWatch
from flowlog.streams.runtime.kafka.group_reader import GroupReader, Polled
from flowlog.streams.runtime.tasks.freshness import Freshness
from flowlog.streams.runtime.tasks.idleness import Idleness
from flowlog.streams.runtime.tasks.inputs import MANY_MESSAGES, SETTLE_S
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet, TopicPart
from flowlog.streams.runtime.versions.guard import VersionGuard


class Intake:
    """Stands between a worker's consumer and its tasks."""

    def __init__(
        self,
        reader: GroupReader,
        tasks: TaskSet,
        guard: VersionGuard,
        freshness: Freshness,
        idleness: Idleness,
        compaction: CompactionWatch,
        *,
        on_repeat: Callable[[], None],
    ) -> None:
        """`on_repeat`: called when offsets go back, around a rebalance or in a recreated topic."""
        self._reader = reader
        self._tasks = tasks
        self._guard = guard
        self._freshness = freshness
        self._idleness = idleness
        self._compaction = compaction
        self._on_repeat = on_repeat
        self._full: set[TopicPart] = set()
        self._load_ends: dict[TopicPart, int] = {}
        self._next_sample_s = 0.0
        self._role = guard.role
        """As of the last samples: another role has other limits."""

    def deliver(self, polled: Polled, now_s: float) -> None:
        """Buffer what the version guard admits. Messages without a task will be read again."""
        polled = self._guard.admit(polled, lambda part: self._task_of(part) is not None)
        for part, messages in polled.batches.items():
            if (task := self._task_of(part)) is None:
                continue
            topic = part[0]
            if task.has_received(topic, messages[0].offset()):
                self._on_repeat()
            if not task.inputs[topic].is_loading:
                self._compaction.check(*part, task.fetched_offset(topic), messages)
            if task.add(topic, messages):
                self._idleness.note_input(task.id, now_s * 1000, topic)
            task.inputs[topic].note_arrival(task.received_offsets[topic], now_s)
            if task.inputs[topic].is_loading:
                self._maybe_end_load(task, part, messages[-1].offset() + 1)
            self._maybe_pause(part, task.inputs.ready_count(topic))
        for part, end_offset in polled.ends.items():
            if (task := self._task_of(part)) is None:
                continue
            self._sample_ends(task, now_s)
            task.note_end(part[0], end_offset)
            if self._guard.will_admit_more(part):
                task.inputs.note_more(part[0])
            self._maybe_pause(part, self._guard.held_count(part))
        if now_s >= self._next_sample_s or self._guard.role != self._role:
            self._next_sample_s, self._role = now_s + SETTLE_S, self._guard.role
            for task in self._tasks.running.values():
                self._sample_ends(task, now_s)

    def maybe_resume(self) -> None:
        """Fetch the paused partitions again whose buffers are half empty."""
        for part in [part for part in self._full if self._has_room(part)]:
            self._full.remove(part)
            self._reader.resume([part])

    def resume_all(self) -> None:
        """The tasks have dropped their buffers."""
        self._reader.resume(self._full)
        self._full.clear()
        self._load_ends.clear()

    def forget(self, parts: Collection[TopicPart]) -> None:
        """The tasks of these partitions end; what was held back for them will be read again."""
        self._full.difference_update(parts)
        for part in parts:
            self._load_ends.pop(part, None)
        self._guard.forget(parts)

    def _task_of(self, part: TopicPart) -> Task | None:
        return self._tasks.running.get(self._tasks.task_id_of(*part))

    def _sample_ends(self, task: Task, now_s: float) -> None:
        """Give a task the high watermarks that the client saw last.

        It does not wait for records beyond the version guard's limit, nor for open transactions in
        repartition topics: those have marks.
        """
        as_of_s = self._freshness.fetched_s(task)
        for part, end in self._reader.seen_ends([(t, task.partition) for t in task.topics]).items():
            task.inputs[part[0]].write_times.sample(end, now_s)
            limit = self._guard.limit(part) if part[0] in task.external_topics else 0
            task.note_high_watermark(part[0], end, as_of_s, limit)

    def _maybe_end_load(self, task: Task, part: TopicPart, next_offset: int) -> None:
        """A busy partition reports no EOF: load a table up to the first end offset seen."""
        if part not in self._load_ends:
            self._load_ends.update(self._reader.seen_ends([part]))
        if next_offset >= self._load_ends.get(part, inf):
            task.note_end(part[0], next_offset)

    def _maybe_pause(self, part: TopicPart, waiting_count: int) -> None:
        if waiting_count > MANY_MESSAGES and part not in self._full:
            self._full.add(part)
            self._reader.pause([part])

    def _has_room(self, part: TopicPart) -> bool:
        if (task := self._task_of(part)) is None:
            return False
        return task.inputs.ready_count(part[0]) + self._guard.held_count(part) < MANY_MESSAGES // 2
