"""The timers of a step with state: one per key and name, fired by stream time or the wall clock.

A timer that is due reaches the step as one more record, whose value is a `Fired`. Each clock has its
own `Schedule`, a stored queue of deadlines. There a timer's key is its name, a zero byte and the
record's key; its payload (note) is the period in ms, as text.

Timers belong to a key, because a callback for each task would have to scan the store. Wall-clock
timers wait for the records from before their time, or any downtime would raise false alarms.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from flowlog.streams.operators.rows import ROW_KEY, ROW_STREAM_TIME, ROW_TIMESTAMP, Record, Row
from flowlog.streams.operators.schedule import Schedule

FIRED_KEYS_MAX: Final = 10_000

Call = Callable[..., Sequence[Any]]
PopDue = Callable[[int], tuple[bytes, int, bytes] | None]


@dataclass(frozen=True, slots=True)
class Fired:
    """A placeholder for the value where a timer, and not a record, calls the step."""

    name: str


@dataclass(eq=False, slots=True)
class TimerCause:
    """A stand-in for the source message of a timer's call and of its results, for `ctx.id`."""

    step: str
    name: str
    state_key: bytes
    due_ms: int

    def topic(self) -> str:
        return ""

    def partition(self) -> int:
        return -1

    def offset(self) -> int:
        return -1

    def headers(self) -> None:
        return None


def source_message(message: Any) -> Any:
    """A row's message if it was read from a topic; else None."""
    return None if type(message) is TimerCause else message


class TimerClock:
    """The timers of one partition that use the same clock."""

    def __init__(self, step: str, schedule: Schedule, names: Collection[str]) -> None:
        self.step = step
        self.schedule = schedule
        self.names = names
        self.firing_ms = -1
        """When the timer that is being handled was due."""

    def now_ms(self, timestamp_ms: int) -> int:
        """The time that `after=` counts from, for a record with this timestamp."""
        return timestamp_ms

    def set(self, key: bytes, name: str, at_ms: int | None, every_ms: int) -> None:
        """Set a timer, or cancel it where `at_ms` is None."""
        if at_ms is None:
            self.schedule.remove(timer_key(name, key))
        else:
            self.schedule.put(timer_key(name, key), at_ms, b"%d" % every_ms)

    def _due(self, pop_due: PopDue, now_ms: int) -> Iterator[tuple[bytes, Fired, int]]:
        while timer := pop_due(now_ms):
            stored_key, at_ms, note = timer
            if every_ms := int(note):  # Once, however many periods time has jumped.
                at_ms += (now_ms - at_ms) // every_ms * every_ms
                self.schedule.put(stored_key, at_ms + every_ms, note)
            name, _, key = stored_key.partition(b"\0")
            self.firing_ms = at_ms
            try:
                yield key, Fired(name.decode()), at_ms
            finally:
                self.firing_ms = -1


class StreamTimers(TimerClock):
    """Timers that fire between records, as stream time passes them."""

    def __init__(
        self, step: str, schedule: Schedule, names: Collection[str], *, stream_time_ms: int
    ) -> None:
        super().__init__(step, schedule, names)
        self._now_ms = stream_time_ms
        self.on_late: Callable[[Sequence[Row]], None] = lambda _: None
        """Told of records that are older than a timer that has fired for their key."""
        self._fired_ms: dict[bytes, int] = {}

    def among(self, records: deque[Record], stream_time_ms: int) -> Iterator[Record]:
        """Take the records, each after the timers that its time makes due. Call the step one by one."""
        pop_due = self.schedule.pop_due
        while records:
            record = records[0]
            key = record[ROW_KEY]
            timestamp_ms = record[ROW_TIMESTAMP]
            now_ms = min(record[ROW_STREAM_TIME], stream_time_ms)
            yield from self._fire(pop_due, now_ms)
            self._now_ms = max(self._now_ms, now_ms)
            if timestamp_ms > now_ms and key is not None:
                # Stream time lags after rekeying: the record must not replace a timer that is due.
                timer_keys = [timer_key(name, key) for name in self.names]
                yield from self._fire(partial(self.schedule.pop_due_of, timer_keys), timestamp_ms)
            if key in self._fired_ms and timestamp_ms < (fired_ms := self._fired_ms[key]):
                self.on_late([(key, None, timestamp_ms, None, fired_ms)])
            yield records.popleft()
            yield from self._fire(pop_due, now_ms)
        yield from self._fire(pop_due, stream_time_ms)
        self._now_ms = max(self._now_ms, stream_time_ms)

    def _fire(self, pop_due: PopDue, now_ms: int) -> Iterator[Record]:
        for key, fired, at_ms in self._due(pop_due, now_ms):
            if len(self._fired_ms) >= FIRED_KEYS_MAX:
                self._fired_ms.clear()
            self._fired_ms[key] = at_ms
            # Downstream steps have not seen time jump yet, so the results are not late.
            cause = TimerCause(self.step, fired.name, key, at_ms)
            yield key, fired, at_ms, cause, max(at_ms, self._now_ms), None


class WallClockTimers(TimerClock):
    """Timers that fire without any record. Their results do not move event time."""

    def __init__(
        self, step: str, schedule: Schedule, names: Collection[str], clock: Callable[[], int]
    ) -> None:
        super().__init__(step, schedule, names)
        self._clock = clock

    def now_ms(self, timestamp_ms: int) -> int:
        return self._clock()

    def until(self, wall_ms: int, stream_time_ms: int) -> Iterator[Record]:
        """The timers that are due. Call the step one by one."""
        for key, fired, at_ms in self._due(self.schedule.pop_due, wall_ms):
            cause = TimerCause(self.step, fired.name, key, at_ms)
            yield key, fired, max(0, stream_time_ms), cause, stream_time_ms, None


class Timers:
    """All timers of a step, by name. A call's timer changes take effect when it returns."""

    def __init__(self, clocks: Iterable[StreamTimers | WallClockTimers]) -> None:
        self._clocks = {name: clock for clock in clocks for name in clock.names}
        self._requests: list[tuple[bytes, str, int | None, int]] = []

    def now_ms(self, name: str, timestamp_ms: int) -> int:
        """The time on a timer's clock, for a record with this timestamp. Raises as `set`."""
        return self._clock_of(name).now_ms(timestamp_ms)

    def set(self, key: bytes, name: str, at_ms: int | None, every_ms: int) -> None:
        """Set a timer, or cancel it where `at_ms` is None.

        Raises:
            ValueError: nothing handles the timer, or it would fire for ever.
        """
        check_timer(self._clocks, name, at_ms, self._clock_of(name).firing_ms)
        self._requests.append((key, name, at_ms, every_ms))

    def dispatcher(self, on_record: Call, on_timer: Mapping[str, Call]) -> Call:
        """Build the step's function, which handles both record values and timers."""

        def call(value: Any) -> Sequence[Any]:
            self._requests.clear()
            if type(value) is not Fired:
                results = on_record(value)
            elif value.name in on_timer:
                results = on_timer[value.name]()
            else:  # An earlier version of the app set it.
                raise _unhandled(value.name)
            for key, name, at_ms, every_ms in self._requests:
                self._clocks[name].set(key, name, at_ms, every_ms)
            return results

        return call

    def _clock_of(self, name: str) -> TimerClock:
        if name not in self._clocks:
            raise _unhandled(name)
        return self._clocks[name]


def timer_key(name: str, key: bytes) -> bytes:
    """A timer's key in its schedule."""
    return name.encode() + b"\0" + key


def key_of_timer(stored_key: bytes) -> bytes:
    """The record key in a timer's key."""
    return stored_key.partition(b"\0")[2]


def check_timer(
    names: Collection[str], name: str, at_ms: int | None = None, firing_ms: int = -1
) -> None:
    """Raises ValueError if nothing handles a timer, or if it would fire for ever.

    `firing_ms`: when the timer of the same clock that sets it was due.
    """
    if name not in names:
        raise _unhandled(name)
    if at_ms is not None and at_ms <= firing_ms:
        raise ValueError(f'timer "{name}" must be later than the timer that sets it')


def _unhandled(name: str) -> ValueError:
    return ValueError(f'no function handles timer "{name}": add one with @STEP.on_timer("{name}")')
