"""What a task knows of the tasks that write its repartition topics: their `Writers`, by topic."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Any, Final

from .input_progress import AllInputs
from .marks import EVERYTHING, is_idle_mark, mark_in, numbers_in
from .order import ReorderDelay, TopicOrder
from .plan import Plan, Saved, TaskName
from .stream_time import StreamTime
from .timing import TIMING
from .waits import Alert, Reason, Wait
from .writers import Activity, Writers

_GIVEN_UP: Final = (
    "task %s stops waiting for %s: no progress was reported for %d s. Is a worker missing or stuck,"
    " or a transaction open in its input? Its records will be out of order, and may join newer rows"
)
_STALLED: Final = "windows and timers of task %s wait for %s. %s"
_HINTS: Final = {
    Reason.HOLDING_WRITER: "It gets no input, but has open windows, unmatched records or timers: set"
    " idle_close= on that step, or put by= before it",
    Reason.WRITER: "It sends nothing newer: is its worker missing or stuck, has the leader of its input"
    " failed, or are all its records filtered out?",
}
_OVERFLOW: Final = (
    "task %s cannot hold more records of %s while it waits for a slower partition, so it may"
    " process some out of order"
)


class Upstream:
    """The progress of one task's upstream tasks."""

    def __init__(self, plan: Plan, saved: Saved) -> None:
        self._plan = plan
        self.writers = {
            name: Writers(len(read.writers), read.absent) for name, read in plan.reads.items()
        }
        """According to the marks that the task has processed."""
        self._reporting = {n: self.writers[n] for n, r in plan.reads.items() if r.reports_progress}
        for name, writers in self._reporting.items():
            writers.restore_finished(saved.progress.get(name, ""))
        self.time: StreamTime | None = None
        """None if the timestamps of records show the writers' progress."""
        self._timed = self.writers if plan.follows_marks else {}
        for name, writers in self._timed.items():
            writers.restore_times(b64decode(saved.writers.get(name, "")), saved.stream_time_ms)
        if plan.follows_marks:
            backdated = {n: read.backdating for n, read in plan.reads.items() if read.backdating}
            self.time = StreamTime(
                saved.stream_time_ms, self.writers, backdated, plan.tables, saved.seen_ms
            )
        self.orders = {name: self._order(name) for name, r in plan.reads.items() if r.is_sorted}
        self._stalled_at_ms: int | None = None
        self._stalled_since_s = inf
        self._warned_lag_ms = 0

    def _order(self, topic: str) -> TopicOrder:
        order = TopicOrder(self.writers[topic])
        if (extra_hops := self._plan.reads[topic].extra_hops) is not None:
            busy = order.processed.members(lambda row: row.activity is Activity.BUSY)
            order.delay = ReorderDelay(order.received, busy if self.time else 0, extra_hops)
        return order

    # What follows

    @property
    def topics(self) -> tuple[str, ...]:
        """The repartition topics whose marks the task depends on."""
        return tuple(self._timed or self._reporting)

    @property
    def has_everything(self) -> bool:
        """Whether the writers that report their progress have sent everything."""
        return all(writers.until_ms == EVERYTHING for writers in self._reporting.values())

    @property
    def has_stalled_writer(self) -> bool:
        """Whether a writer that kept up has stopped sending marks, and may have records waiting."""
        return any(row.is_stalled for one in self.orders.values() for row in one.received.rows)

    @property
    def are_writers_idle(self) -> bool:
        """Whether no writer will move stream time until it gets new input."""
        return self.time is None or self.time.are_writers_idle

    def are_idle_except(self, lookups: Collection[str]) -> bool:
        """Like `are_writers_idle`, but the writers of these topics only have to keep up."""
        return all(
            topic in lookups and topic in self._reporting and writers.until_ms == EVERYTHING
            for topic, writers in self._timed.items()
            if writers.has_busy
        )

    def is_holding(self, topic: str) -> bool:
        """Whether an idle writer of the topic holds results back."""
        return topic in self._timed and self._timed[topic].has_holding

    def are_repeated_marks(self, topic: str, messages: Sequence[Any]) -> bool:
        """Whether the messages only repeat that writers are idle, as they do while a table changes."""
        if topic not in self.writers or self._plan.reads[topic].is_in_loop:
            return False
        is_busy = topic in self._timed and self._timed[topic].has_busy
        return not is_busy and all(map(is_idle_mark, messages))

    def idle_writers_in_the_way(self) -> set[TaskName]:
        """The idle writers that time is about to pass, if a step depends on time or order."""
        if not (self.time and (self._plan.needs_time or self.orders) and self.time.needs_check):
            return set()
        return {
            task
            for topic, writers in self.writers.items()
            for task in self._tasks(topic, writers.where(lambda w: w.activity is Activity.IDLE))
            if task is not None
        }

    def writers_ahead(self, topic: str) -> set[TaskName]:
        """The writers of a sorted topic that can wait for slower ones."""
        read, received = self._plan.reads[topic], self.orders[topic].received
        ahead = received.where(lambda row: row.until_ms > received.until_ms)
        return {task for task in self._tasks(topic, ahead) if task and read.has_equal_writers}

    def wait_of_records(self, *, is_held: bool) -> Wait | None:
        """The writers that buffered records wait for; see `TopicOrder.awaited`."""
        for topic, order in self.orders.items():
            if awaited := order.awaited(is_held=is_held):
                return self._wait(Reason.WRITER, topic, sorted(awaited))
        return None

    def wait_of_time(self) -> Wait | None:
        """A writer that keeps stream time behind the other inputs, if a step depends on time."""
        if self.time is None or not self._plan.needs_time or self.time.lag_ms <= 0:
            return None
        for topic, writers in self.writers.items():
            for row in sorted(writers.rows, key=lambda row: row.members & -row.members):
                if row.time_ms <= self.time.now_ms and row.activity is not Activity.IDLE:
                    is_busy = row.activity is Activity.BUSY
                    reason = Reason.WRITER if is_busy else Reason.HOLDING_WRITER
                    return self._wait(reason, topic, [next(numbers_in(row.members))])
        return None

    def _wait(self, reason: Reason, topic: str, numbers: Iterable[int]) -> Wait:
        return Wait(reason, topic, self._plan.task.partition, self._tasks(topic, numbers))

    def _tasks(self, topic: str, numbers: Iterable[int]) -> tuple[TaskName | None, ...]:
        tasks = self._plan.reads[topic].writers
        return tuple(tasks[number] if number < len(tasks) else None for number in numbers)

    # Changes

    def apply(self, topic: str, mark: Any, now_ms: int) -> int:
        """Process a mark; return the new stream time."""
        writers, loops = self.writers[topic], self._plan.loops_fed.get(topic)
        # A table's time would never be reached, so the woken writers might never report again.
        if self.time is not None and loops and topic not in self._plan.tables:
            time_ms = mark_in(mark).latest_ms
            if time_ms > max(self.time.now_ms, writers.latest_ms):
                for loop in loops:
                    self.writers[loop].wake(time_ms)
        writers.note(mark, is_sorted=topic in self.orders)
        return now_ms if self.time is None else self.time.follow_marks()

    def doubt(self, behind: Collection[TaskName], end_offsets: Mapping[str, int]) -> None:
        """Distrust the marks below `end_offsets` from the `behind` tasks."""
        for topic, read in self._plan.reads.items():
            members = sum(1 << number for number, task in enumerate(read.writers) if task in behind)
            self.writers[topic].doubt(members, end_offsets.get(topic, 0))
            if topic in self.orders:
                self.orders[topic].received.doubt(members, end_offsets.get(topic, 0))

    def catch_up_to(self, topic: str, end_offset: int) -> None:
        """See `Writers.catch_up_to`."""
        self.writers[topic].catch_up_to(end_offset)
        if topic in self.orders:
            self.orders[topic].received.catch_up_to(end_offset)

    def check(
        self, now_s: float, inputs: AllInputs, *, is_held: bool, is_restoring: bool
    ) -> Iterator[Alert]:
        """Called periodically: stop waiting for writers that stay silent.

        Args:
            is_held: the task's next message waits for an earlier one that is in flight.
            is_restoring: some writers may be waiting for a restore, or for async calls.
        """
        has_read_all = inputs.is_idle and not is_restoring
        for writers in self._timed.values():
            doubted = writers.where(lambda row: row.is_doubted) if has_read_all else ()
            for number in writers.wait_for(doubted, now_s):
                writers.end_doubt(number)
        if self.time is not None:
            yield from self._check_stall(self.time, now_s, is_restoring=is_restoring)
        is_held = is_held and not is_restoring
        for topic, order in self.orders.items():
            if silent := order.give_up_silent(now_s, inputs[topic], is_held=is_held):
                wait = self._wait(Reason.WRITER, topic, silent)
                yield Alert(_GIVEN_UP, (self._plan.task, wait, TIMING.patience_s), False)
            if order.has_overflowed:
                order.has_overflowed = False
                yield Alert(_OVERFLOW, (self._plan.task, topic))

    def _check_stall(
        self, time: StreamTime, now_s: float, *, is_restoring: bool
    ) -> Iterator[Alert]:
        """Warn if one writer keeps stream time from advancing; again each time the lag doubles."""
        if is_restoring or time.now_ms != self._stalled_at_ms or time.lag_ms <= 0:
            self._stalled_at_ms, self._stalled_since_s = time.now_ms, now_s
        is_long = now_s - self._stalled_since_s >= TIMING.patience_s
        if is_long and time.lag_ms > 2 * self._warned_lag_ms and (wait := self.wait_of_time()):
            # Before the first time is known, the lag counts from 1970 and would never double.
            self._warned_lag_ms = time.lag_ms if time.now_ms >= 0 else 0
            self._stalled_since_s = now_s if time.now_ms >= 0 else inf
            yield Alert(_STALLED, (self._plan.task, wait, _HINTS[wait.reason]), False)

    # Commits

    def pack_times(self) -> dict[str, str]:
        """For `Saved.writers`."""
        base_ms = -1 if self.time is None else self.time.now_ms
        return {n: b64encode(one.pack_times(base_ms)).decode() for n, one in self._timed.items()}

    def pack_finished(self) -> dict[str, str]:
        """For `Saved.progress`."""
        return {name: writers.pack_finished() for name, writers in self._reporting.items()}
