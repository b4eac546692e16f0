"""Decides the marks that report a task's progress to the readers of its repartition topics."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol

from .input_progress import AllInputs
from .joint_marks import JointMarks, Report
from .marks import AT_END, BEHIND, HOLDING, IDLE, NEAR_END, pack_mark, signature
from .plan import Plan, Saved, WrittenTopic
from .stream_time import StreamTime
from .timing import TIMING
from .upstream import Upstream


class Outbox(Protocol):
    """See `Outputs`."""

    def add_to(self, topic: str, partition: int, rows: Sequence[Any]) -> None: ...

    def sign(self, topic: str, signature: bytes) -> None: ...

    def quiet_s(self, topic: str, now_s: float) -> float: ...

    def forget_quiet(self) -> None: ...


class SentTime:
    """The greatest timestamp that a task has sent to a repartition topic; -1: none yet.

    Records that are later than `grace_ms` say so in a header.
    """

    __slots__ = ("grace_ms", "time_ms")

    def __init__(self, time_ms: int, grace_ms: int) -> None:
        self.time_ms = time_ms
        self.grace_ms = grace_ms


@dataclass(slots=True)
class _LoopOutput:
    """The time and idleness that a task reports to a feedback topic, without `ignored` inputs."""

    ignored: Collection[str]
    time: StreamTime
    is_idle: bool = False


class MarkWriter:
    """What one task reports downstream. That depends on what its upstream tasks report to it."""

    def __init__(
        self, plan: Plan, saved: Saved, upstream: Upstream, inputs: AllInputs, outbox: Outbox
    ) -> None:
        self.is_idle = False
        self.is_recent = False
        """Whether the task keeps up with its input without reaching the end; see `Recency`."""
        self.is_waking = False
        """Whether the task has input again, and its readers still take it for idle. They must hear
        of that before it starts on a batch, which may be slow."""
        self.since_poll_s = 0.0
        """How long before the commit the worker last saw whether there is input."""
        self.sent: dict[str, SentTime] = {}
        self.backfilled: Collection[str] = ()
        """The topics that get earlier records, however far the task is in its input."""
        self.owes_results = False
        """Whether a step has yet to emit results that the task's time has made due."""
        self.progress_topics = tuple(one.name for one in plan.writes if one.reports_progress)
        """The topics whose marks also say how far the task has read its input."""
        self.understated: set[str] = set()
        """The topics whose last mark was a joint one that said less than the task could."""
        self._plan, self._upstream, self._inputs, self._outbox = plan, upstream, inputs, outbox
        self._wakes_readers = any(written.wakes_readers for written in plan.writes)
        self._now_s: float | None = None
        self._caught_up_since_s = inf
        self._stream_input_s = -inf
        self._processed_ms = -1
        self._batch_count = 0
        self._loops: dict[str, _LoopOutput] = {}
        self._marked: dict[str, tuple[int, int, int]] = {}
        for written in plan.writes:
            topic, ignored = written.name, written.loop_inputs
            sent_ms = saved.sent.get(topic, -1)
            self.sent[topic] = SentTime(sent_ms, written.grace_ms)
            if written.is_signed:
                outbox.sign(topic, signature(written.number))
            if ignored and upstream.time is not None:
                self._loops[topic] = _LoopOutput(ignored, upstream.time.without(ignored, sent_ms))

    def note_time(self, now_s: float) -> None:
        """Called periodically."""
        self._now_s = now_s
        self._caught_up_since_s = min(self._caught_up_since_s, now_s) if self._is_caught_up else inf

    def note_input(self, topic: str) -> None:
        """The task has received messages."""
        if topic not in self._plan.tables and self._now_s is not None:
            self._stream_input_s = self._now_s
        self.is_waking |= self.is_idle and self._wakes_readers and topic not in self._plan.lookups
        self.is_idle = False
        for loop in self._loops.values():
            loop.is_idle = loop.is_idle and topic in loop.ignored

    def note_hidden_input(self, topic: str) -> None:
        """An input has records that the task cannot receive yet. They may pass its filters."""
        if self.is_idle:
            self._outbox.forget_quiet()
        self.note_input(topic)

    def note_batch(self, last_ms: int | None) -> None:
        """The task has processed a batch that ends at this time; None if that is not believed."""
        if last_ms is not None:
            self._processed_ms = last_ms
        self._batch_count += 1

    def note_idle(self) -> bool:
        """The task has had no input for a while; return whether a mark is due."""
        if self.is_idle or not self._inputs.is_idle or not self._upstream.has_everything:
            return False
        is_due = self.is_idle = self._upstream.are_writers_idle
        for loop in self._loops.values():
            if not loop.is_idle and loop.time.are_writers_idle:
                is_due = loop.is_idle = True
        return is_due

    def heartbeat(self) -> bool:
        """The task has no input, but is not idle yet; return whether a mark must show it is alive."""
        if self.is_idle or not self.progress_topics:
            return False
        self._batch_count += 1
        return True

    def clocks_of(self, step: Any) -> list[StreamTime]:
        """The times by which a step releases records into loops; none if it goes by stream time."""
        writes = (one for one in self._plan.writes if one.has_own_clock and step in one.holders)
        return [self._loops[one.name].time for one in writes]

    def time_before_loop(self, step: Any) -> int:
        """The latest of its `clocks_of`; else -1."""
        return max((clock.now_ms for clock in self.clocks_of(step)), default=-1)

    def settle(self) -> bool:
        """Advance the times reported to loops; return whether a mark is due."""
        is_due = False
        for topic, loop in self._loops.items():
            is_due |= loop.time.settle() > self.sent[topic].time_ms
        return is_due

    def repeat(self) -> bool:
        """Have the next commit write the marks even if they are unchanged; False if there are none."""
        self._marked.clear()
        return bool(self.sent)

    def reset(self) -> None:
        """Readers distrust the marks written so far: report everything again."""
        self._marked.clear()
        self._caught_up_since_s = inf
        self.is_idle = False
        for loop in self._loops.values():
            loop.is_idle = False

    @property
    def has_unreported_end(self) -> bool:
        """Whether the task has caught up and its readers do not know yet."""
        marks = map(self._marked.get, self.progress_topics)
        return self._is_at_end and any(
            mark is None or mark[1] in (BEHIND, NEAR_END) for mark in marks
        )

    @property
    def has_backlog(self) -> bool:
        """Whether its marks would now say `BEHIND`."""
        return not (self.is_idle or self.is_waking or self._keeps_up or self._is_at_end)

    def write(
        self, stream_time_ms: int, is_holding: Callable[[Any], bool], joint: JointMarks | None
    ) -> None:
        """Add the marks that have changed to the joint ones, or else to the outbox.

        `is_holding`: whether a step holds results back until time advances.
        """
        for written in self._plan.writes:
            topic = written.name
            is_direct = not (self._plan.reads or written.holders)
            now_ms = self.sent[topic].time_ms if is_direct else stream_time_ms
            time_ms = processed_ms = max(-1, now_ms - written.delay_ms)
            state, batch_count = IDLE if self.is_idle else BEHIND, 0
            if loop := self._loops.get(topic):
                now_ms = self.sent[topic].time_ms = loop.time.now_ms
                time_ms = processed_ms = max(-1, now_ms - written.delay_ms * written.has_own_clock)
                state = IDLE if loop.is_idle else BEHIND
            elif written.reports_progress:
                batch_count = self._batch_count  # newly started readers wait for a fresh mark
                if state == BEHIND:
                    state = self._busy_state()
                if state in (BEHIND, NEAR_END):
                    processed_ms = self._processed_to_ms(stream_time_ms) - written.delay_ms
            is_quiet = self._is_quiet(topic) if is_direct else self._gets_only_rows(topic)
            if (
                is_quiet
                and self._keeps_up
                and not (self.is_waking or self._inputs.awaits_producers)
            ):
                state = IDLE
            if state == IDLE and written.is_awaited and self._holds_results(written, is_holding):
                state = HOLDING
            if topic in self.backfilled:
                time_ms = processed_ms = self.sent[topic].time_ms
                state = BEHIND
            if self.owes_results:
                time_ms, processed_ms, state = (
                    -1,
                    -1,
                    BEHIND,
                )  # Readers keep the time that they have.
            marked = time_ms, state, batch_count
            if self._marked.get(topic) != marked or topic in self.understated:
                self._marked[topic] = marked
                self.understated.discard(topic)
                report = Report(processed_ms, time_ms, written.number, self.understated.add)
                if joint is None or state == HOLDING or written.is_in_loop:
                    self._write_alone(topic, state, report)
                else:
                    joint.add(topic, state, report)
        self.is_waking = False

    def _write_alone(self, topic: str, state: int, report: Report) -> None:
        row = None, pack_mark(report.number, report.time_ms, state), max(0, report.processed_ms)
        for partition in range(self._plan.partition_counts[topic]):
            self._outbox.add_to(topic, partition, [row])

    def _busy_state(self) -> int:
        """How far the task is from the end of its input."""
        if not self._is_at_end or self.since_poll_s > TIMING.recent_s:
            return BEHIND
        return AT_END if self._inputs.is_idle and self.since_poll_s < TIMING.fresh_s else NEAR_END

    def _is_quiet(self, topic: str) -> bool:
        now_s = self._now_s
        return now_s is not None and self._outbox.quiet_s(topic, now_s) >= TIMING.quiet_s

    def _gets_only_rows(self, topic: str) -> bool:
        """Whether the task is quiet, and has long had input only for tables, which move no time."""
        tables = self._plan.tables
        if not tables or topic in self._loops or not self._is_quiet(topic):
            return False
        is_long = (self._now_s or 0) - self._stream_input_s >= TIMING.quiet_s
        has_no_stream = {*tables, *self._plan.reads}.issuperset(self._inputs.unfinished())
        return is_long and has_no_stream and self._upstream.are_idle_except(tables)

    def _holds_results(self, written: WrittenTopic, is_holding: Callable[[Any], bool]) -> bool:
        """Whether results for a topic are held until time advances, here or upstream."""
        if loop := self._loops.get(written.name):
            holders = written.holders if written.has_own_clock else ()
            return loop.time.are_writers_holding or any(map(is_holding, holders))
        if self._upstream.time is not None and self._upstream.time.are_writers_holding:
            return True
        return any(map(is_holding, written.holders))

    def _processed_to_ms(self, stream_time_ms: int) -> int:
        """The time up to which the input has been processed."""
        reads_loop = any(read.is_in_loop for read in self._plan.reads.values())
        if self._plan.follows_marks and (reads_loop or not self._upstream.orders):
            return stream_time_ms
        return self._processed_ms

    @property
    def _is_at_end(self) -> bool:
        """Whether all input is processed and no more is in flight."""
        if not all(read.reports_progress for read in self._plan.reads.values()):
            return self.is_idle or self._caught_up_since_s + TIMING.loop_s <= (self._now_s or 0)
        return self._is_caught_up

    @property
    def _is_caught_up(self) -> bool:
        """Whether neither the task nor the tasks before it have a backlog."""
        is_drained = self._inputs.is_drained and self._inputs.hidden_s <= TIMING.hidden_s
        return (self._keeps_up or is_drained) and self._upstream.has_everything

    @property
    def _keeps_up(self) -> bool:
        return self.is_recent and self._inputs.hidden_s <= TIMING.hidden_s
