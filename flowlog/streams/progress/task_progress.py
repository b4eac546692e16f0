"""What a task may do now, what it reports, and what it waits for.

The worker tells it what the client has seen, and calls `check` and `tick` as time passes. It moves
stream time, writes marks, and says when a commit is due. Which input goes on, and how far, `Inputs`
decides from each topic's `InputProgress` and `TopicOrder`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Final, Protocol

from .idleness import Idleness
from .inputs import Inputs
from .joint_marks import JointMarks
from .mark_writer import MarkWriter, Outbox
from .marks import mark_in, time_in
from .plan import Plan, Saved, TaskName
from .polls import Polls, Recency
from .timing import TIMING
from .upstream import Upstream
from .waits import Alert, Reason, Wait

RECORDS_PER_MARK: Final = 1_000

_LONG_TRANSACTION: Final = (
    "results have waited %d s for %s: is a transaction open there? See flowlog txn list"
)


class Steps(Protocol):
    """See `Pipeline`."""

    stream_time_ms: int

    @property
    def has_wall_timers(self) -> bool: ...

    def is_holding(self, node: Any) -> bool: ...


@dataclass(frozen=True, slots=True)
class Conditions:
    """What the worker knows at a check.

    error_s: when a broker was last unreachable; it may have more input.
    is_restoring: some writers may be waiting for a restore, or for async calls.
    may_idle: false while a rebuild limits the task's input.
    drain_request: if not 0, a rebuild asks the task to finish; see `TaskPosition.finished`.
    """

    polls: Polls
    error_s: float = -inf
    is_restoring: bool = False
    may_idle: bool = True
    drain_request: int = 0


@dataclass(frozen=True, slots=True)
class Due:
    """What a task has to do after a check.

    timer_lag_s: it has processed all input older than this, so wall-clock timers up to then may fire.
        None if they are not to be looked at.
    idle_tables: the steps whose windows `idle_close` closes.
    """

    timer_lag_s: float | None
    idle_tables: Sequence[str]


class TaskProgress:
    """All rules about time of one task."""

    def __init__(
        self,
        plan: Plan,
        saved: Saved,
        upstream: Upstream,
        *,
        buffers: Inputs,
        steps: Steps,
        outbox: Outbox,
        next_offsets: dict[str, int],
    ) -> None:
        """`next_offsets`: the task's own, by topic. They are moved past trailing markers."""
        self.inputs = buffers.progress
        self.upstream = upstream
        self.marks = MarkWriter(plan, saved, upstream, self.inputs, outbox)
        self.idleness = Idleness(plan.idle_close, self.inputs, upstream)
        self.needs_commit = False
        self.finished = 0
        """The drain request that the task has met."""
        self.is_held = False
        """Whether its time stands still, because a job holds it."""
        self.defers_marks = False
        self.alerts: list[Alert] = []
        """For the log; whoever writes them clears the list."""
        self._plan = plan
        self._buffers = buffers
        self._steps = steps
        self._next_offsets = next_offsets
        self._recency = Recency()
        self._next_settle_s = self._finished_s = -inf
        self._next_mark_count = 0
        self._marked_ms = -1
        """The latest time in a mark that `streams_needed_by` has seen."""
        self._expect_next_offsets()

    def waits_for(self) -> Wait | None:
        """What keeps the task's results from being current; None if nothing does."""
        return next(filter(None, self._waits()), None)

    def _waits(self) -> Iterator[Wait | None]:
        """Causes come before their effects."""
        inputs, partition = self.inputs.items(), self._plan.task.partition
        yield from (Wait(Reason.LEADER, t, partition) for t, one in inputs if one.is_cut_off)
        yield from (Wait(Reason.PRODUCERS, t, partition) for t, i in inputs if i.awaits_producers)
        yield from (self._transaction(topic) for topic, one in inputs if one.is_hiding)
        yield from (Wait(Reason.TABLE_LOAD, t, partition) for t, one in inputs if one.is_loading)
        yield self.upstream.wait_of_records(is_held=self._buffers.is_held)
        if self._buffers.is_settling:
            topic = min(self.inputs, key=self._settles_after)
            yield Wait(Reason.OTHER_TOPIC, topic, partition)
        yield from (Wait(Reason.BACKLOG, topic, partition) for topic in self.inputs.unfinished())
        yield self.upstream.wait_of_time()

    def _settles_after(self, topic: str) -> tuple[bool, float]:
        return self.inputs[topic].buffered_count > 0, self.inputs[topic].settled_s

    def _transaction(self, topic: str) -> Wait:
        offset = self.inputs[topic].end_offset
        return Wait(Reason.TRANSACTION, topic, self._plan.task.partition, offset=offset)

    # Starts

    def note_start(self, now_s: float) -> None:
        """The task can run from now on."""
        self.idleness.note_input(now_s * 1000)
        self.forget_recency()

    def forget_recency(self) -> None:
        """The task has to show again that it keeps up."""
        self._recency = Recency()

    def rewind(self) -> None:
        """Drop the buffered input: it is fetched from the next offsets."""
        self._buffers.clear()
        self._expect_next_offsets()

    def _expect_next_offsets(self) -> None:
        for topic, one in self.inputs.items():
            one.received_offset = self._next_offsets.get(topic, 0)

    def defer_marks(self) -> None:
        """Write no marks until `start_marks`.

        If the worker died before a commit has named its producer, nobody could end a transaction
        with marks, and it would hold up all their readers.
        """
        self.defers_marks = bool(self.marks.sent)

    def start_marks(self) -> None:
        """A commit has named the task's producer."""
        self.needs_commit |= self.defers_marks
        self.defers_marks = False

    def doubt(self, behind: Collection[TaskName], end_offsets: Mapping[str, int]) -> None:
        """Distrust the marks below `end_offsets` from the `behind` tasks: they have a backlog."""
        if self._plan.task in behind:
            self.marks.reset()
        self.upstream.doubt(behind, end_offsets)

    def catch_up_to(self, end_offsets: Mapping[str, int]) -> None:
        """Wait for all writers of these repartition topics until the task has read this far.

        While the task was away, an idle writer may have had a backlog, and finished it.
        """
        for topic, end_offset in end_offsets.items():
            if end_offset > self.processed_offset(topic):
                self.upstream.catch_up_to(topic, end_offset)
                self._note_fetched(topic)

    def _note_fetched(self, topic: str) -> None:
        """Records stop waiting once the marks of `catch_up_to` are received."""
        if order := self.upstream.orders.get(topic):
            order.received.note_offset(self.inputs[topic].fetched_offset)

    def _note_processed(self) -> None:
        """Stream time stops waiting once those marks are processed."""
        if self.is_held:
            return
        for topic, writers in self.upstream.writers.items():
            if writers.unread_end and writers.note_offset(self.processed_offset(topic)):
                self.needs_commit |= self.marks.has_unreported_end
                if self.upstream.time is not None:
                    self.advance_to(self.upstream.time.follow_marks())

    # What the client says

    def add(self, topic: str, messages: Sequence[Any], now_s: float) -> None:
        """Buffer new messages."""
        self._buffers.add(topic, messages)
        self._buffers[topic].weigh(messages)
        if not self.upstream.are_repeated_marks(topic, messages):
            self.marks.note_input(topic)
            self.idleness.note_input(now_s * 1000, topic)
        self.needs_commit |= self.marks.is_waking
        self.finished = 0
        self.inputs[topic].note_arrival(messages[-1].offset() + 1, now_s)
        self._note_fetched(topic)

    def note_end(self, topic: str, end_offset: int) -> bool:
        """See `InputProgress.note_end`."""
        is_end = self.inputs[topic].note_end(end_offset)
        self._note_fetched(topic)
        self.needs_commit |= is_end and self.marks.has_unreported_end
        return is_end

    def sample(
        self,
        topic: str,
        high_watermark: int,
        now_s: float,
        *,
        fetched_s: float,
        confirmed_s: float,
        limit: int | None,
    ) -> None:
        """See `InputProgress.sample`."""
        self.inputs[topic].sample(
            high_watermark, now_s, fetched_s=fetched_s, confirmed_s=confirmed_s, limit=limit
        )
        if self.inputs[topic].is_hiding:
            self.marks.note_hidden_input(topic)
            self.needs_commit |= self.marks.is_waking

    def note_cut_off(self, topic: str, *, is_cut_off: bool) -> None:
        """Called periodically; see `InputProgress.is_cut_off`."""
        if is_cut_off and not self.inputs[topic].is_cut_off:
            self.marks.note_hidden_input(topic)
            self.marks.is_recent = False
            self.needs_commit |= bool(self.marks.sent)  # Its readers have to wait.
        self.inputs[topic].is_cut_off = is_cut_off

    @property
    def timed_topics(self) -> list[str]:
        """The inputs that other programs write, and whose records a step could find late."""
        plan = self._plan
        topics = (one for one in self.inputs if one not in plan.reads and one not in plan.tables)
        return list(topics) if plan.needs_time else []

    def note_failover(self, topic: str, *, awaits_producers: bool) -> None:
        """Called periodically for the `timed_topics`; see `Failover`."""
        if awaits_producers and not self.inputs[topic].awaits_producers:
            self.marks.note_hidden_input(topic)
            self.needs_commit |= bool(self.marks.sent)  # Its readers have to wait.
        self.inputs[topic].awaits_producers = awaits_producers

    # Time passes

    def tick(self, now_s: float, *, is_draining: bool) -> None:
        """Called once per commit interval; see `ReorderDelay`."""
        for topic, order in self.upstream.orders.items():
            if is_draining:
                order.received.expect_no_marks()
            order.tick(now_s, self.inputs[topic])

    def check(self, now_s: float, conditions: Conditions) -> Due:
        """Called every `check_s`."""
        self.note_time(now_s, is_restoring=conditions.is_restoring)
        has_timers = self._steps.has_wall_timers
        if self.marks.sent or has_timers or self._plan.idle_close.waits_ms:
            self.marks.is_recent = self._keeps_up(conditions.polls, now_s)
        if not conditions.may_idle:
            return Due(None, ())
        if now_s - conditions.error_s < TIMING.idle_s:
            self.idleness.note_input(now_s * 1000)
            return Due(None, ())
        processed_s, awaits_producers = self._recency.reached_s, self.inputs.awaits_producers
        if self.inputs.is_idle:
            processed_s = conditions.polls.polled_s(self._plan.task, self.inputs)
        if self.inputs.is_idle or awaits_producers:
            is_long = processed_s * 1000 - self.idleness.since_ms >= TIMING.idle_s * 1000
            if is_long and not awaits_producers:
                self.note_idle()
            elif not conditions.drain_request:
                self.needs_commit |= self.marks.heartbeat()
        has_all = self.upstream.has_everything and not self.upstream.has_stalled_writer
        lag_s = now_s - processed_s if has_all else inf
        return Due(
            lag_s if has_timers and not conditions.drain_request else None,
            () if awaits_producers else self.idleness.due_tables(processed_s * 1000, self.alerts),
        )

    def note_time(self, now_s: float, *, is_restoring: bool) -> None:
        """The part of `check` that advances stream time, and times out silent writers."""
        self._note_processed()
        self.marks.note_time(now_s)
        self.needs_commit |= self._buffers.end_empty_loads() or bool(self.marks.understated)
        for topic, one in self.inputs.items():
            if one.lag_s > TIMING.patience_s and one.received_offset <= one.end_offset:
                self.alerts.append(Alert(_LONG_TRANSACTION, (one.lag_s, self._transaction(topic))))
        if any(one.is_hiding for one in self.inputs.values()):
            self.needs_commit |= self.marks.heartbeat()
        self.alerts += self.upstream.check(
            now_s, self.inputs, is_held=self._buffers.is_held, is_restoring=is_restoring
        )
        if now_s >= self._next_settle_s:
            self._next_settle_s = now_s + TIMING.settle_s
            self.settle()

    def note_alive(self) -> None:
        """The task cannot take its input yet. Its readers must not give it up as silent."""
        self.needs_commit |= self.marks.heartbeat()

    def settle(self) -> None:
        """See `StreamTime.settle`."""
        if (time := self.upstream.time) is not None and not self.is_held:
            self.needs_commit |= self.marks.settle()
            self.needs_commit |= time.settle() > self._steps.stream_time_ms
            self._steps.stream_time_ms = time.now_ms

    def trust_idle_writers(self) -> None:
        """See `StreamTime.note_check`."""
        if (time := self.upstream.time) is not None and not self.is_held:
            self.advance_to(time.note_check())

    def note_idle(self) -> None:
        """Tell downstream tasks that this one has been idle for a while."""
        self._skip_markers()
        self.needs_commit |= self.marks.note_idle()

    def finish(self, drain_request: int, now_s: float) -> None:
        """Called periodically in a rebuild: if all input is processed, the next commit says so."""
        if not self.inputs.is_idle:
            return
        self._skip_markers()
        if self.finished != drain_request:
            self.finished, self._finished_s, self.needs_commit = drain_request, now_s, True
        elif now_s - self._finished_s >= TIMING.repeat_s:
            self._finished_s = now_s
            self.needs_commit |= self.marks.repeat()

    def tables_needed_by(self, topic: str, messages: Sequence[Any]) -> Collection[str]:
        """The inputs whose rows new records from a repartition topic may be joined with.

        Rows that can cause more such records are left out, or a rebuild might never finish.
        """
        plan, new = self._plan, self.inputs[topic].only_new(messages)
        if topic not in plan.reads or topic in plan.tables or all(m.key() is None for m in new):
            return ()
        return plan.lookups if plan.reads[topic].is_in_loop else plan.tables

    def streams_needed_by(self, topic: str, messages: Sequence[Any]) -> Collection[str]:
        """The inputs whose unread records would be late after these messages of a repartition topic.

        Repeated marks and the topics of loops need none, or a rebuild might never finish.
        """
        plan, new = self._plan, self.inputs[topic].only_new(messages)
        if topic not in plan.reads or topic in plan.tables or plan.reads[topic].is_in_loop:
            return ()
        times = [mark_in(one).latest_ms for one in new if one.key() is None]
        before_ms, self._marked_ms = self._marked_ms, max([self._marked_ms, *times])
        moves_time = len(times) < len(new) or self._marked_ms > before_ms
        # The records of these streams may need newer rows of the task's tables.
        direct = {one for one in self.inputs if one not in plan.reads}
        return direct if moves_time and direct.difference(plan.tables) else ()

    def _keeps_up(self, polls: Polls, now_s: float) -> bool:
        topics = self.inputs.unfinished()
        ends = polls.ends(self._plan.task, [t for t in topics if self.inputs[t].is_fetched])
        if len(ends) < len(topics):
            return False
        self._recency.poll({t: self.processed_offset(t) for t in ends}, ends, polls.last_s)
        return self._recency.is_recent(now_s)

    def processed_offset(self, topic: str) -> int:
        """The offset below which a topic is processed, the markers of transactions included."""
        one = self.inputs[topic]
        return max(self._next_offsets.get(topic, 0), 0 if one.buffered_count else one.end_offset)

    def _skip_markers(self) -> None:
        """Count the markers at the end of a topic as consumed, or the task would appear to lag."""
        for topic in self.inputs:
            if (offset := self.processed_offset(topic)) > self._next_offsets.get(topic, 0):
                self._next_offsets[topic], self.needs_commit = offset, True
                if self.marks.is_idle:  # A reader may have taken the markers for new input.
                    self.marks.repeat()

    # Steps and commits

    def time_functions(self, topic: str) -> dict[str, bool | Callable[..., Any]]:
        """How the generated code for a topic moves stream time."""
        time, moved = self.upstream.time, partial(self.upstream.apply, topic)
        if time is not None:
            return {"leads": False, "moved": moved, "seen": time.seen, "time_in": time_in}
        return {
            "leads": True,
            "moved": moved,
            "seen": lambda latest_ms: max(latest_ms, self._steps.stream_time_ms),
            "time_in": lambda headers, now_ms: (now_ms, time_in(headers, now_ms)[1]),
        }

    def note_batch(self, topic: str) -> None:
        """The task has processed a batch from this input."""
        if self.marks.progress_topics:
            self.marks.note_batch(self._buffers[topic].believed_last_ms)

    def advance_to(self, time_ms: int) -> None:
        """Move stream time without a record, unless it is there already."""
        if time_ms > self._steps.stream_time_ms:
            self._steps.stream_time_ms, self.needs_commit = time_ms, True
            if self.upstream.time is not None:
                self.upstream.time.now_ms = time_ms

    def advance_step_to(self, step: Any, time_ms: int) -> None:
        """Like `advance_to`, for the time that a step goes by."""
        if not (clocks := self.marks.clocks_of(step)):
            self.advance_to(time_ms)
        for clock in (one for one in clocks if one.now_ms < time_ms):
            clock.now_ms, self.needs_commit = time_ms, True

    def note_commit(self, polls: Polls, now_s: float) -> None:
        """A commit begins: its marks say how old the task's view of its input is."""
        self._note_processed()
        self.marks.since_poll_s = now_s - polls.polled_s(self._plan.task, self.inputs)

    def maybe_mark_early(self, record_count: int) -> None:
        """Within a transaction, a task that holds nothing back has processed so many records in all.

        Without marks in between, readers would have to hold a backlog's whole transaction.
        """
        plan, marks = self._plan, self.marks
        if record_count >= self._next_mark_count and not plan.reads and marks.has_backlog:
            readers = sum(plan.partition_counts[written.name] for written in plan.writes)
            self._next_mark_count = record_count + readers * RECORDS_PER_MARK
            self.write_marks()

    def write_marks(self, joint: JointMarks | None = None) -> None:
        """After the task's last results for a commit."""
        if not self.defers_marks:
            self.marks.write(self._steps.stream_time_ms, self._steps.is_holding, joint)
