"""Decides when a task sends watermarks to its repartition topics, and what they say.

Watermarks tell the downstream tasks how far this one is in event time.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple, Protocol

from .input_progress import AllInputs
from .joint_watermarks import JointWatermarks, Report
from .plan import Plan, Saved, WrittenTopic
from .stream_time import StreamTime
from .upstream import Upstream
from .watermarks import BUSY, FILTERING, HOLDING, IDLE, pack_watermark, signature


class WatermarkOutput(Protocol):
    """The interface to a task's buffer of outgoing records, to which watermarks are added."""

    def add_to(self, topic: str, partition: int, rows: Sequence[Any]) -> None: ...

    def sign(self, topic: str, signature: bytes) -> None: ...

    def last_row(self, topic: str) -> Any: ...

    def quiet_s(self, topic: str, now_s: float) -> float: ...


class SentTime:
    """The greatest timestamp that a task has sent to a repartition topic; -1: none yet.

    Records that are later than `grace_ms` say so in a header.
    """

    __slots__ = ("grace_ms", "time_ms")

    def __init__(self, time_ms: int, grace_ms: int) -> None:
        self.time_ms = time_ms
        self.grace_ms = grace_ms


class CallHold(NamedTuple):
    """The oldest record that waits for an async function, on its way to a repartition topic.

    time_ms: the stream time that it holds.
    since_s: when it came, by the monotonic clock.
    """

    time_ms: int
    timestamp_ms: int
    since_s: float


class WatermarkWriter:
    """The writer of one task's watermarks. They depend on what its upstream tasks report to it."""

    def __init__(
        self,
        plan: Plan,
        saved: Saved,
        upstream: Upstream,
        time: StreamTime | None,
        inputs: AllInputs,
        output: WatermarkOutput,
        time_of_topic: Callable[[str], int | None],
    ) -> None:
        """`time_of_topic`: the `StepTime` before a topic, if a step gives its records earlier times."""
        self.now_s = 0.0
        """As of the commit that is being written."""
        self.sent: dict[str, SentTime] = {}
        self.backfilled: Collection[str] = ()
        """The topics that get earlier records, however far the task is in its input."""
        self.owes_results = False
        """Whether a step has yet to emit results that the task's time has made due."""
        self.call_holds: dict[str, CallHold] = {}
        """By topic, as of the last flush."""
        self.progress_topics = tuple(
            written.name for written in plan.writes if written.reports_progress
        )
        """The topics whose watermarks also say how far the task has read its input."""
        self.retimed: dict[str, int] = {}
        """The `progress_topics` whose records get other times from a step.

        Each maps to the time of its last record.
        """
        self.understated: set[str] = set()
        """The topics whose last watermark was a joint one that said less than the task could."""
        self._plan = plan
        self._upstream = upstream
        self._time = time
        self._output = output
        self._time_of_topic = time_of_topic
        self._inputs = {
            topic: progress for topic, progress in inputs.items() if topic not in plan.reads
        }
        self._repartitions = {
            topic: progress for topic, progress in inputs.items() if topic in plan.reads
        }
        self._processed_ms = -1
        self._loops: dict[str, StreamTime] = {}
        """The times that it reports to feedback topics, without their `loop_inputs`."""
        self._last_watermarks: dict[str, tuple[int, int, int]] = {}
        for written in plan.writes:
            topic = written.name
            sent_ms = saved.sent.get(written.name, -1)
            self.sent[topic] = SentTime(sent_ms, written.grace_ms)
            if written.is_signed:
                output.sign(topic, signature(written.number))
            if written.loop_inputs and time is not None:
                self._loops[topic] = time.without(written.loop_inputs, sent_ms)

    @property
    def is_idle(self) -> bool:
        """Whether all input that could give the task's readers records is silent."""
        return self._is_silent(self._plan.lookups)

    def note_batch(self, last_ms: int | None, time_of: Callable[[Any], int]) -> None:
        """Note that the task has processed a batch that ends at `last_ms`.

        That is None if the time is not believed.

        `time_of` gives the event time of its messages.
        """
        if last_ms is not None:
            self._processed_ms = last_ms
        for written in self._plan.writes:
            is_plain = written.reports_progress and self._is_direct(written)
            row = self._output.last_row(written.name) if is_plain else None
            if row is not None:
                _, _, timestamp_ms, _, message = row
                if written.name in self.retimed or (
                    message is not None and timestamp_ms != time_of(message)
                ):
                    self.retimed[written.name] = timestamp_ms

    def clocks_of(self, step: Any) -> list[StreamTime]:
        """The times by which a step releases records into loops; none if it goes by stream time."""
        writes = (
            written
            for written in self._plan.writes
            if written.has_own_clock and step in written.holders
        )
        return [self._loops[written.name] for written in writes]

    def time_before_loop(self, step: Any) -> int:
        """The latest time among the `clocks_of` a step; -1 if it has none."""
        return max((clock.now_ms for clock in self.clocks_of(step)), default=-1)

    @property
    def are_loops_outdated(self) -> bool:
        """Whether the time or the silence of its input before a loop has changed since its watermark."""
        return any(
            self._loops[written.name].now_ms > self.sent[written.name].time_ms
            or (
                self._last_watermarks.get(written.name, (0, BUSY))[1] == BUSY
                and self._is_idle_before(written)
            )
            for written in self._plan.writes
            if written.name in self._loops
            and written.name not in self.backfilled
            and not self.owes_results
        )

    def repeat(self) -> bool:
        """Have the next commit write the watermarks even if they are unchanged; False if there are none."""
        self._last_watermarks.clear()
        return bool(self.sent)

    def write(
        self, stream_time_ms: int, is_holding: Callable[[Any], bool], joint: JointWatermarks | None
    ) -> None:
        """Add the watermarks that have changed to the joint ones, or else to the output.

        `is_holding`: whether a step holds results back until time advances.
        """
        for written in self._plan.writes:
            topic = written.name
            time_ms, state, processed_ms = watermark = self._watermark(
                written, stream_time_ms, is_holding
            )
            if self._last_watermarks.get(topic) != watermark or topic in self.understated:
                self._last_watermarks[topic] = watermark
                self.understated.discard(topic)
                report = Report(processed_ms, time_ms, written.number, self.understated.add)
                if joint is None or state == HOLDING or written.is_in_loop:
                    self._write_alone(topic, state, report)
                else:
                    joint.add(topic, state, report)

    def _write_alone(self, topic: str, state: int, report: Report) -> None:
        row = (
            None,
            pack_watermark(report.number, report.time_ms, state),
            max(0, report.processed_ms),
        )
        for partition in range(self._plan.partition_counts[topic]):
            self._output.add_to(topic, partition, [row])

    def _watermark(
        self, written: WrittenTopic, stream_time_ms: int, is_holding: Callable[[Any], bool]
    ) -> tuple[int, int, int]:
        """The time, the state and the timestamp of the next watermark for a topic."""
        topic = written.name
        sent = self.sent[written.name]
        if loop := self._loops.get(topic):
            sent.time_ms = loop.now_ms
        if self.owes_results:
            return -1, BUSY, -1  # Readers keep the time that they have.
        if topic in self.backfilled:
            return sent.time_ms, BUSY, sent.time_ms
        sent_ms = self._sent_ms(sent.time_ms)
        if hold := self.call_holds.get(topic):
            latest_ms = stream_time_ms if self._time is None else self._time.latest_ms
            sent_ms = min(sent_ms, hold.time_ms + max(0, sent.time_ms - latest_ms))
            stream_time_ms = min(stream_time_ms, hold.time_ms)
        if loop:
            time_ms = loop.now_ms - written.delay_ms * written.has_own_clock
        elif self._is_direct(written):
            time_ms = sent_ms - written.delay_ms
        else:
            time_ms = stream_time_ms - written.delay_ms
        state = self._state(written, stream_time_ms)
        if (step_time_ms := self._time_of_topic(topic)) is not None:
            stream_time_ms = min(stream_time_ms, step_time_ms)
            time_ms = min(time_ms, step_time_ms - written.delay_ms)
        time_ms = processed_ms = max(-1, time_ms)
        if hold and not (state == FILTERING and self._was_quiet(topic, hold.since_s)):
            state = BUSY  # A slow call is no silence.
        if state == IDLE and written.is_awaited and self._holds_results(written, is_holding):
            state = HOLDING
        if state == FILTERING:
            processed_ms = stream_time_ms - written.delay_ms
        elif written.reports_progress and state == BUSY:
            processed_ms = self._processed_to_ms(topic, stream_time_ms) - written.delay_ms
            if hold:
                processed_ms = min(processed_ms, hold.timestamp_ms - written.delay_ms)
        return time_ms, state, processed_ms

    def _was_quiet(self, topic: str, at_s: float) -> bool:
        """Whether no record has gone to the topic since a whole `wait` before this moment."""
        return (
            self._output.quiet_s(topic, self.now_s) - (self.now_s - at_s) > self._plan.timing.wait_s
        )

    def _is_direct(self, written: WrittenTopic) -> bool:
        """Whether its records go from the app's input to the topic at once, and give it its time."""
        return not (self._plan.reads or written.holders or written.is_outbox)

    def _sent_ms(self, sent_ms: int) -> int:
        """Lower the latest time that the task has sent, if one of its streams is still behind."""
        if (time := self._time) is None:
            return sent_ms
        return min(sent_ms, time.now_ms + max(0, sent_ms - time.latest_ms))

    def _state(self, written: WrittenTopic, stream_time_ms: int) -> int:
        """The state that the next watermark for a topic reports.

        Input that has led to no record for the whole `wait` holds time back less, or not at all.
        """
        is_quiet = self._was_quiet(written.name, self.now_s)
        if self._is_idle_before(written):
            return IDLE
        if is_quiet and self._is_silent({*self._plan.tables, *written.loop_inputs}):
            return IDLE
        if is_quiet and self._is_direct(written):
            is_retimed = self.sent[written.name].time_ms > stream_time_ms and self._time is None
            return IDLE if is_retimed else FILTERING
        return BUSY

    def _is_idle_before(self, written: WrittenTopic) -> bool:
        lookups = self._plan.lookups
        return self._is_silent({*lookups, *written.loop_inputs} if written.loop_inputs else lookups)

    def _is_silent(self, besides: Collection[str]) -> bool:
        for topic, progress in self._inputs.items():
            if not (progress.is_silent or topic in besides):
                return False
        return not self._upstream.have_input(besides) and not any(
            progress.buffered_count
            for topic, progress in self._repartitions.items()
            if topic not in besides
        )

    def _holds_results(self, written: WrittenTopic, is_holding: Callable[[Any], bool]) -> bool:
        """Whether results for a topic are held until time advances, here or upstream."""
        if loop := self._loops.get(written.name):
            holders = written.holders if written.has_own_clock else ()
            return loop.are_writers_holding or any(map(is_holding, holders))
        if self._time is not None and self._time.are_writers_holding:
            return True
        return any(map(is_holding, written.holders))

    def _processed_to_ms(self, topic: str, stream_time_ms: int) -> int:
        """The time up to which the input has been processed."""
        reads = self._plan.reads.values()
        if self._plan.follows_watermarks and (
            any(read.is_in_loop for read in reads) or not any(read.is_sorted for read in reads)
        ):
            return stream_time_ms
        return self.retimed.get(topic, self._processed_ms)
