"""Coordinates one task's event time: what it may process, what it reports, and what it waits for.

Watermarks pass the task's stream time on to downstream tasks.

The worker tells it what the client has seen, and calls `follow` and `check` as time passes. It moves
stream time, writes watermarks, and says when a commit is due. `Inputs` decides which input goes on.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Final, Protocol

from .hindrances import Hindrances
from .idleness import Idleness
from .inputs import Inputs
from .join_time import JoinHold, JoinTime
from .joint_watermarks import JointWatermarks
from .merged_input import MergedInput
from .plan import Plan, Saved, TaskName
from .producer_watch import ProducerWatch
from .stream_time import InputClock, StreamTime
from .upstream import Upstream
from .waits import Alert, StuckTime
from .watermark_writer import WatermarkOutput, WatermarkWriter
from .watermarks import numbers_in, time_in, watermark_in
from .writer_commits import WriterCommits

RECORDS_PER_WATERMARK: Final = 1_000
DELAY_STEP_MS: Final = 250
"""A commit rounds delays down to this. `Timing.wake_s` covers the rest."""


class Steps(Protocol):
    """The interface to a task's processing steps, to set their time and ask what they hold back."""

    stream_time_ms: int
    wall_clock: Callable[[], int]

    @property
    def has_wall_timers(self) -> bool: ...

    def is_holding(self, node: Any) -> bool: ...

    def set_join_time(self, time_ms: int | None) -> None: ...

    def time_of_topic(self, topic: str) -> int | None: ...


@dataclass(frozen=True, slots=True)
class Due:
    """The result of a check: the timers and idle windows that a task has to attend to.

    timer_lag_s: it has processed all input older than this, so wall-clock timers up to then may fire.
        None if they are not to be looked at.
    idle_tables: the steps whose windows `idle_close` closes.
    """

    timer_lag_s: float | None
    idle_tables: Sequence[str]


NOTHING_DUE: Final = Due(None, ())


class TaskProgress:
    """The tracker that advances one task's stream time, and reports it in watermarks and commits."""

    def __init__(
        self,
        plan: Plan,
        saved: Saved,
        upstream: Upstream,
        commits: Mapping[str, WriterCommits],
        *,
        buffers: Inputs,
        steps: Steps,
        output: WatermarkOutput,
        next_offsets: dict[str, int],
    ) -> None:
        """`next_offsets`: the task's own, by topic. They are moved past trailing markers."""
        self._plan = plan
        self._buffers = buffers
        self._steps = steps
        self._next_offsets = next_offsets
        self.inputs = buffers.progress
        self.upstream = upstream
        self._external = {
            topic: progress for topic, progress in self.inputs.items() if topic not in plan.reads
        }
        for topic, progress in self._external.items():
            progress.wait_s = plan.timing.wait_s
            progress.was_silent = saved.is_idle or topic in saved.silent
        self._clocks = {
            topic: InputClock(
                buffers[topic],
                saved.clocks.get(topic, saved.stream_time_ms),
                may_be_backdated=topic in plan.backdated_streams,
            )
            for topic in plan.streams
        }
        self._silent_at_start = {topic for topic in self._clocks if self.inputs[topic].was_silent}
        self.time = self._stream_time(saved) if plan.follows_watermarks or self._clocks else None
        """None if the timestamps of its records show how far all its input is."""
        self._watches = {
            topic: ProducerWatch(buffers[topic], plan.timing, plan.reach_ms, steps.wall_clock)
            for topic in self.timed_topics
        }
        for topic in self._watches:
            self.inputs[topic].producers.delay_s = saved.delays_ms.get(topic, 0) / 1000
        self._times_before_batch: list[int] = []
        self._own_steps = {topic: commits[topic] for topic in self._watches if topic in commits}
        """For the inputs that the app itself writes, how far those steps are."""
        for topic in self._own_steps:
            self.inputs[topic].producers.own_steps_s = -inf
        self._join_time = None
        if self.time is not None and plan.has_join_time and plan.timing.join_wait_s:
            hold = saved.join_hold and JoinHold(*saved.join_hold)
            self._join_time = JoinTime(self.time, hold, plan.timing.join_wait_s)
            self._set_join_time(saved)
        self.watermarks = WatermarkWriter(
            plan, saved, upstream, self.time, self.inputs, output, steps.time_of_topic
        )
        self.idleness = Idleness(plan.idle_close, self.inputs, upstream)
        self.hindrances = Hindrances(plan, buffers, upstream, self.time)
        self.needs_commit = False
        self.stopped = self.finished = 0
        """The drain request up to which the task has read the app's input; and the one that it has met."""
        self.open_histories: set[str] = set()
        """The topics whose history has not passed, so that none of their records is late."""
        self.is_held = False
        """Whether its time stands still, because a job holds it."""
        self.awaits_earlier_input = False
        """Whether a step waits until all input that was written before some of its records is processed."""
        self.defers_watermarks = False
        self.committed_s = inf
        """The results of its last commit were in their topics by this time."""
        self.alerts: list[Alert] = []
        """For the log; whoever writes them clears the list."""
        self._written = [commits[written.name] for written in plan.writes]
        self.follows_wall_clock = steps.has_wall_timers or bool(plan.idle_close.waits_ms)
        self._has_loop = any(read.is_in_loop for read in plan.reads.values())
        self.taken_s = -inf
        """All input that it has processed was written by this time."""
        self._first_taken: Any = None
        """Its first message since the last commit."""
        self._was_expecting = False
        self._reported = saved.is_idle, tuple(saved.silent)
        self._finished_s = -inf
        self._next_watermark_count = 0
        self._watermark_ms = -1
        """The latest time in a watermark that `streams_needed_by` has seen."""
        self.is_loaded = not buffers.is_loading
        """Whether the initial contents of the task's tables are read and committed."""
        self._expect_next_offsets()

    def _stream_time(self, saved: Saved) -> StreamTime:
        plan = self._plan
        return StreamTime(
            saved.stream_time_ms,
            self.upstream.writers if plan.follows_watermarks else {},
            self._clocks,
            self._processed_at,
            self._passable_at,
            plan.timing,
            backdated={
                topic: read.backdating for topic, read in plan.reads.items() if read.backdating
            },
            tables=plan.tables,
            seen_ms=saved.seen_ms,
        )

    # Starts

    def note_start(self, now_s: float) -> None:
        """Note that the task can run from now on.

        All that it has stored came from earlier input.
        """
        self.idleness.note_input(now_s)
        for progress in self._external.values():
            if not progress.was_silent:
                progress.producers.note_heard(now_s)
        self.committed_s = now_s
        self._note_taken(now_s)
        if self.time is not None:
            self.time.note_start(now_s)

    def rewind(self) -> None:
        """Drop the buffered input: it is fetched from the next offsets."""
        self._buffers.clear()
        self._expect_next_offsets()

    def _expect_next_offsets(self) -> None:
        for topic, progress in self.inputs.items():
            progress.received_offset = self._next_offsets.get(topic, 0)

    def defer_watermarks(self) -> None:
        """Write no watermarks until `start_watermarks`.

        If the worker died before a commit has named its producer, nobody could end a transaction
        with watermarks, and it would hold up all their readers.
        """
        self.defers_watermarks = bool(self.watermarks.sent)

    def start_watermarks(self) -> None:
        """Allow watermarks again, now that a commit has named the task's producer."""
        self.needs_commit |= self.defers_watermarks
        self.defers_watermarks = False

    # What the client says

    def add(self, topic: str, messages: Sequence[Any], now_s: float) -> None:
        """Buffer new messages."""
        progress = self.inputs[topic]
        if topic in self._silent_at_start:
            self._silent_at_start.remove(topic)
            self.hindrances.note_end_of_silence(topic, -1, inf)
        elif topic in self._clocks and progress.is_silent:
            self.hindrances.note_end_of_silence(topic, self._clocks[topic].time_ms, now_s)
        progress.note_arrival(messages[-1].offset() + 1, now_s)
        if watch := self._watches.get(topic):
            watch.note_arrival(messages[0], self._partition_ms(topic), now_s)
        self._buffers.add(topic, messages)
        self._buffers[topic].weigh(messages)
        if self.idleness.has_idle_close and self.upstream.is_news(topic, messages):
            self.idleness.note_input(now_s, topic)
        self.finished = 0
        if topic in self._external:
            self.stopped = 0

    def note_end(self, topic: str, end_offset: int) -> bool:
        """Note that the client has reported a topic's end; see `InputProgress.note_end`."""
        is_end = self.inputs[topic].note_end(end_offset)
        self._skip_markers(topic)
        return is_end

    @property
    def timed_topics(self) -> list[str]:
        """The inputs that other programs write, and whose records a step could find late."""
        plan = self._plan
        return (
            [topic for topic in self._external if topic not in plan.tables]
            if plan.needs_time
            else []
        )

    def stuck_times(self) -> dict[str, StuckTime]:
        """By name, its partitions whose records do not move their time, if other input may wait for that."""
        plan = self._plan
        is_shared = self.time is not None or any(written.is_awaited for written in plan.writes)
        return {
            f"{topic}-{plan.task.partition}": stuck
            for topic, watch in self._watches.items()
            if is_shared and plan.waits_for_time and (stuck := watch.stuck)
        }

    # How far it is

    def processed_offset(self, topic: str) -> int:
        """The offset below which a topic is processed, the markers of transactions included."""
        progress = self.inputs[topic]
        return max(
            self._next_offsets.get(topic, 0), 0 if progress.buffered_count else progress.end_offset
        )

    @property
    def processed_s(self) -> float:
        """The moment up to which the task has processed the results of all the app's input."""
        return min([self._processed_at(topic) for topic in self.inputs], default=inf)

    def _processed_at(self, topic: str, writers: int = -1) -> float:
        """See `ProcessedAt`."""
        if topic not in self.inputs:  # The topic has fewer partitions than the task's others.
            return inf
        received_s = self._buffers[topic].taken_s
        commits = self.upstream.commits.get(topic)
        return received_s if commits is None else commits.complete_s(received_s, writers)

    def _passable_at(self, topic: str, writers: int) -> float:
        """See `PassableAt`."""
        if topic not in self.inputs:
            return inf
        received_s = self._buffers[topic].taken_s
        if commits := self.upstream.commits.get(topic):
            return commits.passable_s(received_s, writers)
        passable_s = received_s - self.inputs[topic].producers.delay_s
        if own_steps := self._own_steps.get(topic):
            return min(passable_s, own_steps.passable_s(received_s))
        return passable_s

    def _partition_ms(self, topic: str) -> int:
        """The greatest event time of a stream that the task reads directly."""
        clock = self._clocks.get(topic)
        return self._steps.stream_time_ms if clock is None else clock.time_ms

    def _times_moved_by(self, topic: str) -> list[int]:
        """The `_partition_ms` of a topic, and the times that the task has sent.

        They may differ, because a step may drop records or give them other times.
        """
        return [
            self._partition_ms(topic),
            *[sent.time_ms for sent in self.watermarks.sent.values()],
        ]

    @property
    def expects_loop_records(self) -> bool:
        """Whether results of the input that it has taken may still be on their way back to it."""
        return self._has_loop and self.processed_s < self.taken_s + self._plan.timing.arrival_s

    def expects_records(self) -> bool:
        """Whether records in flight may still need the current rows of the task's tables."""
        return self.is_loaded and self.expects_loop_records

    @property
    def is_waiting(self) -> bool:
        """Whether records wait for news of how far other partitions are."""
        return self._buffers.is_waiting

    @property
    def wants_news(self) -> bool:
        """Whether news of how far other partitions are may let the task do anything."""
        if self.follows_wall_clock or self.is_unsettled_by_commit:
            return True
        return any(self.inputs[topic].awaits_own_steps for topic in self._own_steps)

    @property
    def is_unsettled_by_commit(self) -> bool:
        """Whether it waits for something that another task's commit may have changed."""
        is_settling = self.time is not None and self.time.is_settling
        is_expecting = self._was_expecting or self.awaits_earlier_input
        return is_settling or is_expecting or self.is_waiting or self._buffers.is_loading

    def writers_ahead(self) -> set[TaskName]:
        """The writers of its crowded topics that can wait for slower ones."""
        ahead: set[TaskName] = set()
        for topic in self._buffers.crowded():
            read = self._plan.reads[topic.name]
            if read.has_equal_writers and isinstance(topic, MergedInput):
                numbers = (
                    number
                    for number in numbers_in(topic.writers_ahead())
                    if number < len(read.writers)
                )
                ahead.update(read.writers[number] for number in numbers)
        return ahead

    def next_input_ms(self, topic: str) -> int | None:
        """The time of the next record that its next commit may write to a topic, if that is plain."""
        if topic not in self._plan.plain_writes or topic in self.watermarks.retimed:
            return None
        if topic in self.watermarks.call_holds:
            return None
        [only] = self._buffers.topics
        if self._first_taken is not None:
            return only.believed_ms(self._first_taken)
        return only.believed_ms(only.peek(0, 1)[0]) if only else None

    # Time passes

    def follow(self) -> None:
        """Move time, and ask for a commit if one is needed.

        It is called when more may be known of other partitions.
        """
        for topic, commits in self._own_steps.items():
            progress = self.inputs[topic]
            complete_s = commits.complete_s(progress.complete_s)
            progress.producers.own_steps_s = max(progress.producers.own_steps_s, complete_s)
        if self.is_held:
            return
        if self.time is not None:
            self._maybe_hold_joins()
            self._move_to(self.time.advance())
            self.needs_commit |= self.watermarks.are_loops_outdated
        self.needs_commit |= self._buffers.end_empty_loads()
        if self._has_loop:
            was_expecting = self._was_expecting
            self._was_expecting = self.expects_loop_records
            self.needs_commit |= was_expecting and not self._was_expecting

    def note_silence(self) -> None:
        """Ask for a commit if an input has fallen silent."""
        self.needs_commit |= self._silence() != self._reported

    def _silence(self) -> tuple[bool, tuple[str, ...]]:
        """Whether the task is idle; and if not, which of its inputs are silent."""
        if self.watermarks.is_idle:
            return True, ()
        return False, tuple(
            [topic for topic, progress in self._external.items() if progress.is_silent]
        )

    def check(
        self, now_s: float, *, may_idle: bool, is_draining: bool, has_open_calls: bool = False
    ) -> Due:
        """Collect warnings, and return what the clock has made due. Called every `check_s`.

        Args:
            may_idle: whether to look at wall-clock timers and `idle_close`; not while a rebuild limits
                the task's input.
            is_draining: a rebuild asks the task to finish.
            has_open_calls: records wait for calls, and may still open windows that `idle_close` closes.
        """
        self.needs_commit |= bool(self.watermarks.understated)
        self.alerts += self.hindrances.check(now_s)
        if not may_idle:
            return NOTHING_DUE
        processed_s = self.processed_s
        return Due(
            now_s - processed_s if self._steps.has_wall_timers and not is_draining else None,
            ()
            if self.inputs.awaits_producers or has_open_calls
            else self.idleness.due_tables(processed_s, self.alerts),
        )

    def end_input(self) -> None:
        """Stop waiting for partitions that are read to their end: nobody writes input any more."""
        for progress in self._external.values():
            progress.end_input()
        if self.time is not None:
            self.time.is_hurried = True

    @property
    def is_settled(self) -> bool:
        """Whether the task's time and its reports have stopped changing after `end_input`."""
        is_silent = all(
            progress.is_silent for progress in self._external.values() if not progress.wait_s
        )
        is_settling = self.time is not None and self.time.is_hurried and self.time.is_settling
        return is_silent and not is_settling and self._silence() == self._reported

    # Rebuilds

    def stop(self, drain_request: int) -> None:
        """In a drain, have the next commit report once the app's input is processed.

        It is called periodically.
        """
        if self.time is not None and (drain_request or self.stopped or self.finished):
            self.time.is_hurried = bool(drain_request)
        if not drain_request:
            self.stopped = 0
        elif self.stopped != drain_request and all(
            progress.is_idle for progress in self._external.values()
        ):
            self.stopped = drain_request
            self.needs_commit = True

    def finish(self, drain_request: int, now_s: float) -> None:
        """In a drain, have the next commit report once nothing is left to do.

        It is called periodically.
        """
        if not self.inputs.is_idle or (self.time is not None and self.time.is_settling):
            return
        if self.finished != drain_request:
            self.finished = drain_request
            self._finished_s = now_s
            self.needs_commit = True
        elif now_s - self._finished_s >= self._plan.timing.repeat_s:
            self._finished_s = now_s
            self.needs_commit |= self.watermarks.repeat()

    def tables_needed_by(self, topic: str, messages: Sequence[Any]) -> Collection[str]:
        """The inputs whose rows new records from a repartition topic may be joined with.

        Rows that can cause more such records are left out, or a rebuild might never finish.
        """
        plan = self._plan
        new = self.inputs[topic].only_new(messages)
        if (
            topic not in plan.reads
            or topic in plan.tables
            or all(message.key() is None for message in new)
        ):
            return ()
        return plan.lookups if plan.reads[topic].is_in_loop else plan.tables

    def streams_needed_by(self, topic: str, messages: Sequence[Any]) -> Collection[str]:
        """The inputs whose unread records would be late after these messages of a repartition topic.

        Repeated watermarks and the topics of loops need none, or a rebuild might never finish.
        """
        plan = self._plan
        new = self.inputs[topic].only_new(messages)
        if topic not in plan.reads or topic in plan.tables or plan.reads[topic].is_in_loop:
            return ()
        times = [watermark_in(message).latest_ms for message in new if message.key() is None]
        before_ms = self._watermark_ms
        self._watermark_ms = max([self._watermark_ms, *times])
        moves_time = len(times) < len(new) or self._watermark_ms > before_ms
        # The records of these streams may need newer rows of the task's tables.
        direct = set(self._external)
        return direct if moves_time and direct.difference(plan.tables) else ()

    # Steps

    def time_functions(self, topic: str) -> dict[str, Any]:
        """How the generated code for a topic moves stream time."""
        time = self.time
        moved = partial(self._apply_watermark, topic)
        if time is None:
            return {
                "leads": True,
                "moved": moved,
                "time_in": lambda headers, now_ms: (now_ms, time_in(headers, now_ms)[1]),
            }
        return {
            "leads": False,
            "moved": moved,
            "own_clock": self._clocks.get(topic),
            "time_in": time_in,
        }

    def _apply_watermark(self, topic: str, watermark: Any, now_ms: int) -> int:
        """Apply a watermark that the task processes, and return the new stream time."""
        writers = self.upstream.writers[topic]
        passed = writers.passed
        writers.note(watermark)
        if writers.passed != passed:
            self.hindrances.note_passed(topic, passed, writers.passed, self.taken_s)
        return now_ms if self.time is None else max(now_ms, self.time.follow_watermarks())

    def begin_batch(self, topic: str, messages: Sequence[Any]) -> None:
        """Prepare for messages that have been taken from an input."""
        if self._first_taken is None:
            self._first_taken = messages[0]
        if (written_s := self._buffers.written_s) > self.taken_s:
            self._note_taken(written_s)
        if watch := self._watches.get(topic):
            watch.begin_batch(messages)
            self._times_before_batch = self._times_moved_by(topic)
        if self.time is not None:
            self._maybe_hold_joins()
            self.time.begin_batch(topic, written_s)

    def _note_taken(self, written_s: float) -> None:
        self.taken_s = written_s
        self._was_expecting = self._has_loop
        for commits in self._written:
            commits.taken_s = max(commits.taken_s, written_s)

    def end_batch(self, topic: str) -> bool:
        """Note that the batch is processed; return whether that has moved time once more."""
        if self.watermarks.progress_topics:
            self.watermarks.note_batch(
                self._buffers[topic].believed_last_ms, self._buffers[topic].time_of
            )
        if watch := self._watches.get(topic):
            has_moved_time = self._times_moved_by(topic) != self._times_before_batch
            if watch.end_batch(
                self._partition_ms(topic),
                has_moved_time=has_moved_time,
                is_history=topic in self.open_histories,
            ):
                self.hindrances.note_heard(topic)
        if self.time is None:
            return False
        self._maybe_hold_joins()
        before_ms = self._steps.stream_time_ms
        self.time.now_ms = max(self.time.now_ms, before_ms)
        self._move_to(self.time.end_batch(self.taken_s))
        return self._steps.stream_time_ms > before_ms

    def _maybe_hold_joins(self) -> None:
        if self._join_time is not None and self._join_time.maybe_hold(self._steps.stream_time_ms):
            self._steps.set_join_time(self._steps.stream_time_ms)

    def _set_join_time(self, saved: Saved) -> None:
        if self._join_time is not None:
            hold = self._join_time.hold = saved.join_hold and JoinHold(*saved.join_hold)
            self._steps.set_join_time(None if hold is None else hold.time_ms)

    def _move_to(self, time_ms: int) -> None:
        if time_ms > self._steps.stream_time_ms:
            self._steps.stream_time_ms = time_ms
            self.needs_commit = True

    def advance_to(self, time_ms: int) -> None:
        """Move stream time without a record, unless it is there already."""
        if time_ms > self._steps.stream_time_ms:
            self.hindrances.forced_ms = time_ms
        self._move_to(time_ms)
        if self.time is not None:
            self.time.now_ms = max(self.time.now_ms, time_ms)

    def advance_step_to(self, step: Any, time_ms: int) -> None:
        """Like `advance_to`, for the time that a step goes by."""
        if not (clocks := self.watermarks.clocks_of(step)):
            self.advance_to(time_ms)
        for clock in clocks:
            if clock.now_ms < time_ms:
                clock.now_ms = time_ms
                self.needs_commit = True

    # Commits

    def _skip_markers(self, topic: str) -> None:
        """Count the markers at the end of a topic as consumed, or the task would appear to lag."""
        if (offset := self.processed_offset(topic)) > self._next_offsets.get(topic, 0):
            self._next_offsets[topic] = offset
            self.needs_commit = True

    def begin_commit(self, now_s: float) -> None:
        """Prepare a commit, before the task's steps are flushed."""
        self.watermarks.now_s = now_s
        for topic in self.inputs:
            self._skip_markers(topic)

    def maybe_write_watermarks_early(self, record_count: int) -> None:
        """Write watermarks within a transaction, if enough records have passed since the last ones.

        The task must hold nothing back. `record_count` is how many records it has processed in all.

        Without watermarks in between, readers would have to hold a backlog's whole transaction.
        """
        plan = self._plan
        if record_count >= self._next_watermark_count and not (
            plan.reads or self.inputs.is_drained
        ):
            readers = sum(plan.partition_counts[written.name] for written in plan.writes)
            self._next_watermark_count = record_count + readers * RECORDS_PER_WATERMARK
            self.write_watermarks()

    def write_watermarks(self, joint: JointWatermarks | None = None) -> None:
        """Write the watermarks, unless they are deferred. They must follow the task's results."""
        if not self.defers_watermarks:
            self.watermarks.write(self._steps.stream_time_ms, self._steps.is_holding, joint)

    def position_fields(self) -> dict[str, Any]:
        """What a commit keeps; see `Saved`."""
        time = self.time
        now_ms = self._steps.stream_time_ms
        is_idle, silent = self._reported if self.defers_watermarks else self._silence()
        join_hold = None
        if self._join_time is not None:
            join_hold = self._join_time.hold_after_commit(
                now_ms, self._steps.wall_clock(), self.watermarks.now_s
            )
        return {
            "seen_ms": -1 if time is None else time.unreached_ms,
            "is_settling": time is not None and time.is_settling,
            "writers": self.upstream.pack_times(now_ms),
            "clocks": {
                topic: clock.time_ms
                for topic, clock in self._clocks.items()
                if clock.time_ms != now_ms
            },
            "delays_ms": self._delays_ms(),
            "join_hold": join_hold,
            "sent": {topic: sent.time_ms for topic, sent in self.watermarks.sent.items()},
            "is_idle": is_idle,
            "silent": silent,
            "stopped": self.stopped,
            "finished": self.finished,
        }

    def _delays_ms(self) -> dict[str, int]:
        delays_ms = {}
        for topic in self._watches:
            if step_count := int(self.inputs[topic].producers.delay_s * 1000 // DELAY_STEP_MS):
                delays_ms[topic] = step_count * DELAY_STEP_MS
        return delays_ms

    def written(self, saved: Saved, now_s: float) -> None:
        """Note that the commit is durable."""
        self.needs_commit = False
        self.committed_s = now_s
        self._first_taken = None
        self._reported = saved.is_idle, tuple(saved.silent)
        self._set_join_time(saved)
        for topic, progress in self.inputs.items():
            progress.ends.forget_below(
                saved.settled_offset(topic, self._next_offsets.get(topic, 0))
            )
        self.is_loaded = self.is_loaded or not self._buffers.is_loading
