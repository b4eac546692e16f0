"""Saves the records and results that wait in a task's async steps, so that they survive a crash.

Each commit writes them to a topic, and a starting task reads them back.

A task stores nothing while another job holds it, or while versions change over. It waits for its calls
then, so erasures, migrations, backfills and rebuilds never meet a waiting record. Only an erasure in a task
behind an outbox does not wait.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from itertools import chain
from math import inf
from typing import Any, Final

from flowlog.client.bounded import BoundedReader
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.streams.control.checks.open_calls import records_without_step
from flowlog.streams.losses import note_loss
from flowlog.streams.runtime.steps.call_queue import CallQueue
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import OpenCalls, TaskPosition
from flowlog.streams.topology.graph.names import calls_topic
from flowlog.streams.topology.graph.walks import steps_from

from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")

END_CHECK_S: Final = 2.0
"""How often the topic's end is looked up while tasks write it. A start reads from such an end."""
_LOST: Final = "%s lacks %d records that waited in %s, task %s. They get no results"


class OpenCallsHold(TaskHold):
    """The job's state in one task, which stores and loads that task's waiting records.

    It holds the task's input, time and steps until the stored rows are read.
    """

    def __init__(self, task: Task, job: OpenCallsJob, last: TaskPosition) -> None:
        super().__init__(task)
        self._job = job
        self._open = last.calls_of(task.topics)
        """By step, as of the last flush."""
        self._settled = last.settled if self._open else {}
        self._settled_by_step = last.settled_by_step if self._open else {}
        self._was_time_held = False
        self._hold(is_loading=bool(self._open))
        self.start_offset = min((calls.start_offset for calls in self._open.values()), default=0)
        self._rows: dict[bytes, dict[int, bytes]] = {}
        """By prefix and number, what has been read."""

    def start(self) -> None:
        """Raises StateError if the code lacks a step that has waiting records."""
        calls = self.task.calls
        calls.may_store = self._may_store
        calls.note_offsets(self.task.committed_offsets)
        names = {queue.node.name for queue in calls.queues}
        for step, stored in self._open.items():
            if stored.has_records and step not in names:
                raise records_without_step(step, stored)
            self._rows[self._prefix(step, stored)] = {}

    def _hold(self, *, is_loading: bool) -> None:
        self.holds_input = is_loading
        self.holds_time = is_loading
        self.holds_steps = is_loading
        self.holds_handover = is_loading

    def _may_store(self) -> bool:
        """What a job has held back is behind the time of the last commit, until the next one."""
        self._was_time_held |= self._is_time_held()
        holds = self.task.holds
        return self._job.may_store and not (self._was_time_held or holds.waits_for_calls)

    def _is_time_held(self) -> bool:
        watermarks = self.task.progress.watermarks
        return bool(self.task.holds.held_times or watermarks.owes_results or watermarks.backfilled)

    def _prefix(self, step: str, stored: OpenCalls) -> bytes:
        topic = stored.key_topic or stored.topic
        return f"{step}/{topic}/{self.task.partition}/{stored.commit_number}".encode()

    # Reading

    def take(self, message: Any) -> None:
        prefix, _, number = (message.key() or b"").rpartition(b"/")
        if (rows := self._rows.get(prefix)) is None:
            return
        if (value := message.value()) is None:
            rows.pop(int(number), None)
        else:
            rows[int(number)] = value

    def missing_counts(self) -> dict[str, int]:
        """By step, how many of its records have not been read."""
        counts = {
            step: stored.count - len(self._rows[self._prefix(step, stored)])
            for step, stored in self._open.items()
            if stored.has_records
        }
        return {step: count for step, count in counts.items() if count > 0}

    def end_load(self) -> None:
        calls = self.task.calls
        for queue in calls.queues:
            if stored := self._open.get(queue.node.name):
                rows = self._rows.pop(self._prefix(queue.node.name, stored))
                queue.call_log.stored = dict.fromkeys(rows, self.start_offset)
                queue.load(rows, self._settled | self._settled_by_step.get(queue.node.name, {}))
        for prefix, rows in self._rows.items():  # The results of steps that are gone.
            self._write(prefix, dict.fromkeys(rows))
        self._rows.clear()
        calls.unloaded.clear()
        calls.note_offsets(self.task.committed_offsets)
        self._hold(is_loading=False)
        self.task.progress.needs_commit = True
        self.task.holds.refresh()

    # Commits

    def flush(self) -> None:
        task = self.task
        calls = self.task.calls
        if self.holds_input or not (calls.queues or self._open):
            return
        calls.keep_results()
        for topic, ahead in calls.look_aheads.items():
            ahead.forget_results_below(task.next_offsets.get(topic, 0))
        flushed = {queue.node.name: self._flush_queue(queue) for queue in calls.queues}
        self._open = {step: stored for step, stored in flushed.items() if stored}
        self._settled = {}
        self._settled_by_step = {}
        if calls.has_records:
            self._settled = calls.settled_offsets(list(calls.by_step), task.next_offsets)
            for step, queue in calls.by_step.items():
                offsets = calls.settled_offsets([step], task.next_offsets)
                if queue.records and offsets != self._settled:
                    self._settled_by_step[step.name] = offsets

    def _flush_queue(self, queue: CallQueue) -> OpenCalls | None:
        changes = queue.call_log.take_changes(self._job.end_offset)
        before = self._open.get(queue.node.name)
        if not changes and not queue.call_log.stored:
            return None
        stored = OpenCalls(
            before.topic if before else self._topic_of(queue),
            before.commit_number if before else self.task.committed_position.commit_number,
            start_offset=min(queue.call_log.stored.values(), default=0),
            count=len(queue.call_log.stored),
            has_records=bool(queue.records),
            time_ms=-1 if queue.hold_ms is None else int(queue.hold_ms),
            has_events=queue.follows_aggregate,
            key_topic=before.key_topic if before else "",
        )
        self._write(self._prefix(queue.node.name, stored), changes)
        return stored if stored.count else None

    def _topic_of(self, queue: CallQueue) -> str:
        """An input that the task commits, and if possible one that leads to the step."""
        task = self.task
        source = max(
            task.sub_topology.sources,
            key=lambda source: (
                source.topic.name in task.next_offsets,
                queue.node in steps_from(source.node),
            ),
        )
        return source.topic.name

    def _write(self, prefix: bytes, rows: Mapping[int, bytes | None]) -> None:
        now_ms = self.task.wall_clock()
        records = [(b"%s/%d" % (prefix, number), row, now_ms) for number, row in rows.items()]
        self.task.outputs.add_to(self._job.part.topic, 0, records)
        self._job.is_written |= bool(records)

    def position_fields(self) -> Mapping[str, Any]:
        if not self._open:
            return {}
        return {
            "calls": self._open,
            "settled": self._settled,
            "settled_by_step": self._settled_by_step,
        }

    def written(self) -> None:
        if self.task.calls.queues:
            self._was_time_held = self._is_time_held()
            self.task.calls.note_offsets(self.task.committed_offsets)


class OpenCallsJob(Job[OpenCallsHold]):
    """The job that reads waiting records back when tasks start.

    The tasks that start together share one read of the topic.
    """

    name = "the records that wait for calls"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        session_context = tools.session_context
        self.part = Partition(calls_topic(session_context.app), 0)
        self.end_offset = 0
        """An offset that the topic is known to have reached."""
        self.is_written = True
        """Whether the topic may have grown since then."""
        self._is_usable = (
            self.part.topic in session_context.topics.ids and tools.task_context.has_transactions
        )
        self._reader: BoundedReader | None = None
        self._loading: Sequence[OpenCallsHold] = ()
        self._asked: Future[Mapping[Partition, int]] | None = None
        self._next_check_s = -inf

    @property
    def may_store(self) -> bool:
        role = self._session_context.guard.role
        return self._is_usable and role.is_live and not role.drain_request

    def join(self, task: Task, last: TaskPosition) -> OpenCallsHold:
        return OpenCallsHold(task, self, last)

    def poll(self, holds: Sequence[OpenCallsHold]) -> Sequence[OpenCallsHold]:
        if self._is_usable:
            self._follow_end()
        self._loading = [hold for hold in self._loading if hold in holds]
        if not self._loading:
            self.close()
        return [hold for hold in holds if hold.holds_input]

    def need(self, hold: OpenCallsHold) -> Need:
        """Its calls start once it is loaded, so it waits as input does for the tables that they may query."""
        return Need.TURN

    def run(self, holds: Sequence[OpenCallsHold], is_over: IsOver) -> bool:
        has_worked = False
        with self._asking_cluster():
            if self._reader is None:
                self._reader = self._open_reader(holds)
                self._loading = holds
            while self._reader.left and not is_over():
                if not (batches := self._reader.poll(0).batches):
                    break
                has_worked = True
                for message in chain(*batches.values()):
                    for hold in self._loading:
                        hold.take(message)
            if not self._reader.left:
                self.close()
                for hold in self._loading:
                    has_worked |= self.step(hold, is_over)
        return has_worked

    def step(self, hold: OpenCallsHold, is_over: IsOver) -> bool:
        """End a task's load. If rows are missing, the topic may be a copy with other offsets."""
        missing = hold.missing_counts()
        if missing and hold.start_offset:
            hold.start_offset = 0
            return True
        for step, count in missing.items():
            log.error(_LOST, self.part.topic, count, step, hold.task.id)
            note_loss("input")
        hold.end_load()
        return True

    def close(self) -> None:
        reader = self._reader
        self._reader = None
        if reader is not None:
            reader.close()

    def _open_reader(self, holds: Sequence[OpenCallsHold]) -> BoundedReader:
        admin = self._session_context.admin
        ranges = {}
        if admin.describe_topics([self.part.topic]):
            held = admin.offset_ranges([self.part])[self.part]
            start = max(held.start, min(hold.start_offset for hold in holds))
            ranges[self.part] = OffsetRange(min(start, held.end), held.end)
        return BoundedReader(admin, ranges, patience_s=inf)

    def _follow_end(self) -> None:
        admin = self._session_context.quick_admin
        now_s = self._session_context.clock.monotonic_s()
        if self._asked is not None and self._asked.done():
            if self._asked.exception() is None:
                self.end_offset = self._asked.result()[self.part]
            self._asked = None
        if self._asked is None and self.is_written and now_s >= self._next_check_s:
            self.is_written = False
            self._next_check_s = now_s + END_CHECK_S
            self._asked = admin.in_background(lambda: admin.end_offsets([self.part]))
