"""Hands polled messages to their tasks, and pauses the partitions that have enough buffered.

It also tells the tasks their partitions' end offsets, from which they decide whether event time may
advance.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from typing import Final

from flowlog.streams.control.watches.compaction import CompactionWatch
from flowlog.streams.control.watches.gaps import GapWatch
from flowlog.streams.ports import BATCH_RECORDS, Polled, TopicPart
from flowlog.streams.progress.inputs import MANY_MESSAGES, InputTopic, scale_for
from flowlog.streams.progress.sizes import Sizes
from flowlog.streams.progress.timing import TIMING, Timing
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.state.budget import StateMemory

from .leader_failures import LeaderFailures
from .session_context import SessionContext
from .upstream_watch import UpstreamWatch

STOCK_BYTES: Final = 4 << 20
"""A slow worker buffers about this much of each partition, or `BATCH_RECORDS` if that is less."""
STOCK_S: Final = 3.0
"""A worker buffers at least this many seconds of work, because the client is slow to resume."""
MESSAGE_BYTES: Final = 200
"""What a buffered message takes beside its key, value and headers."""
KEPT_BYTES: Final = 128 << 10
"""The memory budget does not pause a partition that has less."""
OUTBOX_MESSAGES: Final = BATCH_RECORDS
"""Enough of an outbox's partition. Its task may take none for days, and queues many records for their calls."""


class Intake:
    """The part of a worker that hands polled messages to its tasks.

    It pauses partitions with full buffers.
    """

    def __init__(
        self,
        context: SessionContext,
        tasks: TaskSet,
        upstream: UpstreamWatch,
        memory: StateMemory,
        timing: Timing,
    ) -> None:
        self._memory = memory
        self._reader = context.input
        self._guard = context.guard
        self._topics = context.topics
        self._compaction = CompactionWatch(context.quick_admin, context.topics.topology)
        self.gaps = GapWatch(context.quick_admin, context.topics.topology)
        self._matches = context.matches
        self._tasks = tasks
        self._upstream = upstream
        self._timing = timing
        self._full: set[TopicPart] = set()
        self._stocked: dict[TopicPart, int] = {}
        """Paused by `share_fetches`, with the number of messages that was enough."""
        self._over_budget: dict[TopicPart, int] = {}
        """Paused by `_keep_to_budget`, with the number of messages that was enough."""
        self._held_sizes: dict[TopicPart, Sizes] = {}
        """Of the messages that the version guard holds."""
        self._load_ends: dict[TopicPart, int] = {}
        self.leaders = LeaderFailures(context, tasks)
        self._next_sample_s = self._next_ask_s = self._next_check_s = 0.0
        self._role = context.guard.role
        """As of the last samples: another role has other limits."""

    def check_skipped(self, polled: Polled) -> None:
        """Raises StateError, INPUT_MISSING, if the consumer has passed over deleted records."""
        if polled.skipped:
            self._topics.check()  # A topic that was created anew lacks the offsets too.
            self._matches.refresh()
            self._matches.check_commit()
            self.gaps.check(polled.skipped, self._guard.versions)

    def deliver(self, polled: Polled, now_s: float) -> bool:
        """Buffer what the version guard admits. Messages without a task will be read again.

        Returns whether all tasks have got the end offsets of their partitions too.
        """
        self._upstream.follow_tasks(self._tasks.running)
        for part in {*polled.batches, *polled.ends} - self._paused:
            if task := self._task_of(part):
                task.progress.inputs[part[0]].is_paused = False
        is_sample_due = now_s >= self._next_sample_s
        if now_s >= self._next_check_s or self.leaders.is_check_urgent(polled):
            self._next_check_s = now_s + TIMING.check_s
            self._keep_to_budget()
            self.leaders.check(self._paused, now_s)
        has_new_limits = self._admit_more_for(polled)
        fetched = polled.batches
        polled = self._guard.admit(polled, lambda part: self._task_of(part) is not None)
        for part, messages in fetched.items():
            if self._guard.held_count(part):
                self._held_sizes.setdefault(part, Sizes()).add(messages)
        for part, messages in polled.batches.items():
            if (task := self._task_of(part)) is None:
                continue
            topic = part[0]
            progress = task.progress.inputs[part[0]]
            if messages[0].offset() < progress.received_offset:
                self._topics.check()  # Offsets go back around a rebalance, or in a new topic.
                self._matches.refresh()
            if not progress.is_loading:
                behind_s = progress.behind_s(now_s)
                self._compaction.check(*part, progress.fetched_offset, messages, behind_s=behind_s)
            task.add(topic, messages, now_s)
            if progress.is_loading and progress.loads_to_end:
                self._maybe_end_load(task, part, messages[-1].offset() + 1)
            if len(buffer := task.inputs[topic]) > MANY_MESSAGES * buffer.scale:
                self._maybe_pause(task, part, buffer.ready_count / buffer.scale)
        if any(self._is_large(part) for part in polled.batches):
            self._keep_to_budget()
        sampled: set[Task] = set()
        for part, end_offset in polled.ends.items():
            if (task := self._task_of(part)) is None:
                continue
            if task not in sampled:
                sampled.add(task)
                self._sample_ends(task, now_s)
            task.note_end(part[0], end_offset)
            if self._guard.will_admit_more(part):
                task.progress.inputs[part[0]].note_more()
            self._maybe_pause(task, part, self._held_load(task, part))
        if not (is_sample_due or has_new_limits or self._guard.role != self._role):
            return False
        self._next_sample_s = now_s + self._timing.arrival_s / 2
        self._role = self._guard.role
        for task in self._tasks.running.values():
            if task not in sampled:
                self._sample_ends(task, now_s)
        self._upstream.update(self._tasks.running, now_s)
        return True

    def _is_large(self, part: TopicPart) -> bool:
        task = self._task_of(part)
        return task is not None and _bytes_of(task.inputs[part[0]]) > KEPT_BYTES

    def _keep_to_budget(self) -> None:
        """Count the buffered input. If it is too much, pause the partitions that have more than their share.

        Only messages that are ready count for that, so no task waits for a partition that is paused.
        """
        buffers = {
            (topic.name, task.partition): topic
            for task in self._tasks.running.values()
            for topic in task.inputs.topics
            if topic
        }
        for topic in buffers.values():
            topic.rescale()
        self._memory.input_bytes = sum(map(_bytes_of, buffers.values()))
        outboxes = self._topics.topology.outboxes
        limits = {part: OUTBOX_MESSAGES for part in buffers if part[0] in outboxes}
        if self._memory.input_bytes > self._memory.input_max_bytes:
            share_bytes = max(KEPT_BYTES, self._memory.input_max_bytes // len(buffers))
            for part, topic in buffers.items():
                enough = 2 + share_bytes * len(topic) // _bytes_of(topic)
                limits[part] = min(enough, limits.get(part, enough))
        for part in sorted(limits.keys() - self._over_budget.keys()):
            topic = buffers[part]
            enough = limits[part]
            if self._stock_of(part) >= enough:
                if part not in self._paused:
                    self._reader.pause([part])
                self._over_budget[part] = enough
                topic.progress.is_paused = True
                topic.progress.note_more()  # The client reports the end again.

    def share_fetches(self, pace: Pace) -> None:
        """The worker is slower than its input: pause the partitions that have enough work.

        The client has one queue for all partitions. Behind a slow task's backlog, the records and
        watermarks of other tasks would wait for minutes.
        """
        busy = [task for task in self._tasks.running.values() if any(task.inputs.topics)]
        for task in busy:
            by_time = int(pace.rate(task.id) * STOCK_S / len(busy))
            for topic in task.inputs.topics:
                part = topic.name, task.partition
                topic.rescale()
                by_size = 2 + STOCK_BYTES * len(topic) // max(1, topic.sizes.total_bytes)
                enough = max(by_time, min(BATCH_RECORDS, by_size))
                if part not in self._paused and self._stock_of(part) >= enough:
                    self._stocked[part] = enough
                    self._reader.pause([part])
                    topic.progress.is_paused = True
                    topic.progress.note_more()  # The client reports the end again.

    @property
    def has_stock(self) -> bool:
        """Whether `share_fetches` has paused a partition."""
        return bool(self._stocked)

    def maybe_resume(self, *, is_busy: bool) -> None:
        """Fetch the paused partitions again whose buffers are half empty.

        `is_busy`: the worker has more to process. Otherwise it has time for any partition.
        """
        paused = self._paused
        self._full = {part for part in self._full if not self._has_room(part)}
        self._stocked = {
            part: enough
            for part, enough in self._stocked.items()
            if is_busy and 2 * self._stock_of(part) >= enough
        }
        self._over_budget = {
            part: enough
            for part, enough in self._over_budget.items()
            if 2 * self._stock_of(part) >= enough
        }
        for part in paused - self._paused:
            self._reader.resume([part])

    def resume_all(self) -> None:
        """Fetch all partitions again, after the tasks have dropped their buffers."""
        self._reader.resume(self._paused)
        self._full.clear()
        self._stocked.clear()
        self._over_budget.clear()
        self._load_ends.clear()
        self._held_sizes.clear()

    def forget(self, parts: Collection[TopicPart]) -> None:
        """Forget the partitions of tasks that end. What was held back for them will be read again."""
        if paused := self._paused.intersection(parts):
            self._reader.resume(paused)  # A pause would last into the next assignment.
        self._full.difference_update(parts)
        for part in parts:
            self._stocked.pop(part, None)
            self._over_budget.pop(part, None)
            self._held_sizes.pop(part, None)
            self._load_ends.pop(part, None)
        self._guard.forget(parts)

    @property
    def _paused(self) -> set[TopicPart]:
        return self._full.union(self._stocked, self._over_budget)

    def _task_of(self, part: TopicPart) -> Task | None:
        return self._tasks.running.get(self._tasks.task_id_of(*part))

    def _admit_more_for(self, polled: Polled) -> bool:
        """At a rebuild's switch, have tasks read their other inputs for the records that still arrive.

        The task that sent such a record may have stopped later than the task that joins it. Returns
        whether a limit may have moved.
        """
        if not (self._guard.role.is_live and self._guard.role.drain_request):
            return False
        parts = {
            (topic, task.partition)
            for part, messages in polled.batches.items()
            if (task := self._task_of(part))
            for topic in (
                *task.progress.tables_needed_by(part[0], messages),
                *task.progress.streams_needed_by(part[0], messages),
            )
        }
        self._guard.stop_at_current_ends(parts)
        return bool(parts)

    def _sample_ends(self, task: Task, now_s: float) -> None:
        """Give a task the high watermarks that the client saw last.

        It does not wait for records beyond the version guard's last offset.
        """
        guard = self._guard
        reader = self._reader
        inputs = task.progress.inputs
        is_free = not guard.has_limits
        for part, end in reader.seen_ends(task.parts).items():
            progress = inputs[part[0]]
            limit = None if is_free else guard.last_offset(part)
            progress.given_silence = None if is_free else guard.silence_of(part, progress)
            # The guard may pause a partition for a whole rebuild, and its task must still finish.
            if limit is not None and guard.held_count(part):
                progress.sample(end, now_s, now_s, limit)
            elif progress.is_fetched:
                progress.sample(end, now_s, reader.confirmed_s(part, end), limit)

    def ask_leaders(self, now_s: float) -> None:
        """Have the client find out soon whether there is more, for the tasks that wait for that."""
        if now_s < self._next_ask_s:
            return
        running = self._tasks.running.values()
        tasks = [task for task in running if task.progress.is_waiting]
        if not tasks and now_s >= self._next_ask_s + TIMING.check_s:
            tasks = [task for task in running if task.progress.wants_news]
        if tasks:
            self._next_ask_s = now_s + self._timing.arrival_s / 2
            parts = {part for task in tasks for part in task.parts}
            if any(task.progress.upstream.writers for task in tasks):
                parts.update(self._upstream.local_parts)
            self._reader.ask_leaders([part for part in sorted(parts) if self._seems_complete(part)])

    def _seems_complete(self, part: TopicPart) -> bool:
        progress = task.progress.inputs[part[0]] if (task := self._task_of(part)) else None
        return progress is not None and progress.is_fetched and not progress.is_behind

    def _maybe_end_load(self, task: Task, part: TopicPart, next_offset: int) -> None:
        """A busy partition reports no EOF: load a table up to the first end offset seen."""
        if part not in self._load_ends:
            self._load_ends.update(self._reader.seen_ends([part]))
        if next_offset >= self._load_ends.get(part, inf):
            task.note_end(part[0], next_offset)

    def _maybe_pause(self, task: Task, part: TopicPart, load: float) -> None:
        """Pause a partition whose buffer is full.

        `load`: a count of messages, in which large ones count as several.
        """
        if load > MANY_MESSAGES and part not in self._full:
            self._full.add(part)
            self._reader.pause([part])
            task.progress.inputs[part[0]].is_paused = True

    def _stock_of(self, part: TopicPart) -> int:
        """How many messages can be processed without another fetch of their partition."""
        if (task := self._task_of(part)) is None:
            return 0
        topic = task.inputs[part[0]]
        if topic.is_table and len(task.topics) > 1:
            return 0  # A join may be waiting for the table's newest rows.
        return topic.ready_count

    def _has_room(self, part: TopicPart) -> bool:
        if (task := self._task_of(part)) is None:
            return False
        topic = task.inputs[part[0]]
        topic.rescale()
        return topic.ready_count / topic.scale + self._held_load(task, part) < MANY_MESSAGES // 2

    def _held_load(self, task: Task, part: TopicPart) -> float:
        if not (count := self._guard.held_count(part)):
            self._held_sizes.pop(part, None)
            return 0
        sizes = self._held_sizes.setdefault(part, Sizes())
        sizes.drop_before((task.progress.inputs[part[0]].received_offset,))
        return count / scale_for(sizes.total_bytes, count)


def _bytes_of(topic: InputTopic) -> int:
    return topic.sizes.total_bytes + MESSAGE_BYTES * len(topic)
