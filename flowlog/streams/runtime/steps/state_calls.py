"""Schedules an async user function with state: one call at a time for each key, and many keys at once.

A key's records take turns. In a record's turn, the key's earlier timers fire, then the record is called,
and then the timers fire that were due before the key's next record came. A timer that becomes due by
itself gets a turn without a record. With a timer of key A at 12:05:

    the task reads   A at 12:00   B at 12:06         A at 12:07
    turns of A       its call ------------------->   the timer, unless it was cancelled   its call
    turns of B                    its call ---->

A *stage* is a step that buffers rows, such as a table, a join or an async step.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final

from flowlog.streams.operators.rows import (
    ROW_HEADERS,
    ROW_KEY,
    ROW_MESSAGE,
    ROW_STREAM_TIME,
    ROW_TIMESTAMP,
    ROW_VALUE,
    Record,
    with_value,
)
from flowlog.streams.operators.steps.key_timers import DueTimer, KeyTimers
from flowlog.streams.operators.steps.stateful_step import StatefulStep
from flowlog.streams.operators.steps.timers import Fired, TimerCause
from flowlog.streams.runtime.calls.call_pool import Call
from flowlog.streams.runtime.calls.state_attempts import StateAttempts, StateChange, StateItem
from flowlog.streams.runtime.results.outputs import PreparedSend
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import StatefulNode

from .call_log import OpenRecord
from .call_queue import CallQueue, CallTools
from .stages import OperatorStage, delayed_ms

TIMES_MAX: Final = 100_000
ROUNDS_MAX: Final = 100
"""How many quick calls of one key may follow each other in one turn of the stage."""


class StateCalls(CallQueue):
    """The queue of an async step with state.

    Its own times are the step's, which trail the task's by `delay_ms`.
    """

    def __init__(
        self,
        node: StatefulNode,
        tools: CallTools,
        states: Callable[[], StatefulStep],
        serde: Serde[Any],
        delay_ms: int,
    ) -> None:
        """`states` returns the step's operator, which an erasure replaces."""
        stream_clock, wall_clock = states().clocks
        clocks = {name: clock for clock in states().clocks if clock for name in clock.names}
        super().__init__(node, tools, StateAttempts(node, tools.pool, serde, clocks).run)
        self._states = states
        self._delay_ms = delay_ms
        self._timers = KeyTimers(stream_clock) if stream_clock else None
        self._wall_timers = KeyTimers(wall_clock) if wall_clock else None
        self._turns: dict[bytes | None, deque[OpenRecord]] = {}
        """By key, the records that are not done. The first has the turn."""
        self._free_keys: deque[bytes | None] = deque()
        """The keys that have such records, and no call."""
        self._woken_ms = delayed_ms(tools.time_ms, delay_ms)
        """All timers up to this time have a turn."""
        self._times_ms: list[int] = []
        """The times that the step has had while records were open. A timer skips periods by them."""

    def add(self, rows: Iterable[Record], now_ms: int) -> None:
        """Queue a batch of records with keys."""
        self._maybe_start_again()
        rows = [with_value(row, (row[ROW_VALUE],)) for row in rows]
        if self._timers is None:
            self._start(self._add(rows, now_ms + self._delay_ms))
            return
        groups = dict[Hashable, int]()
        now_s = self._pool.now_s()
        for key, values, timestamp_ms, message, stream_time_ms, headers in rows:
            time_ms = min(stream_time_ms, now_ms)
            self._wake_keys(time_ms)
            row = key, values, timestamp_ms, message, time_ms, headers
            group = self._group_of(row, groups)
            self._start([self._append(row, group, self._woken_ms + self._delay_ms, now_s)])

    def advance(self, now_ms: int) -> None:
        """Take the step's time, and emit what is finished."""
        self._maybe_start_again()
        self._note_time(now_ms + self._delay_ms)
        self._set_waiting(False)
        while True:
            is_woken = self._wake_keys(now_ms)
            self._serve_keys()
            if self._must_wait and self._running:
                break  # What it emits must reach the next stages, and those get no turn now.
            self._emit()
            if is_woken or self.is_full:
                break
        self._set_waiting(self._must_wait and bool(self.records))

    def fire_wall_timers(self, until_ms: int, now_ms: int, limit: int) -> int:
        """Give at most `limit` timers that are due a turn; return how many."""
        self._maybe_start_again()
        count = 0
        while self._wall_timers and count < limit and not self.is_full:
            if (due := self._wall_timers.next_key(until_ms)) is None:
                break
            turns = self._turns.get(due[0])
            if not turns or turns[-1].wall_ms < due[1]:
                self._add_turn(due[0], now_ms).wall_ms = until_ms
                count += 1
        return count

    def poll(self) -> None:
        """A task that waits gives its stages no turn, but each key must get its next call."""
        super().poll()
        if self.is_waiting:
            self._serve_keys()

    @property
    def has_news(self) -> bool:
        return super().has_news or bool(self._free_keys)

    def drop(self, records: Sequence[OpenRecord]) -> None:
        """Remove records, and free their keys. No other record of those keys may wait."""
        super().drop(records)
        for record in records:
            self._turns.pop(record.row[ROW_KEY], None)
        self._free_keys = deque(key for key in self._free_keys if key in self._turns)

    # Turns

    def _maybe_start_again(self) -> None:
        if self._needs_start:
            self._turns.clear()
            self._free_keys.clear()
            last = next(reversed(self.records.values()))
            self._woken_ms = last.hold_ms - self._delay_ms
            self._start_again()

    def _start(self, records: Sequence[OpenRecord]) -> None:
        for record in records:
            key = record.row[ROW_KEY]
            if key not in self._turns:
                self._turns[key] = deque()
                self._free_keys.append(key)
            self._turns[key].append(record)

    def _add_turn(self, key: bytes, now_ms: int) -> OpenRecord:
        """Queue a turn in which only timers fire."""
        hold_ms = self._woken_ms + self._delay_ms if self._timers else self._time_ms
        row = key, (None,), max(0, now_ms), None, now_ms, None
        turn = self._append(row, self._next_number, hold_ms, self._pool.now_s())
        turn.has_returned = True
        self._start([turn])
        return turn

    def _wake_keys(self, now_ms: int) -> bool:
        """Give the timers up to this time a turn. Returns False if the queue was full before that."""
        if self._timers is None:
            return True
        if not self.records or len(self._times_ms) >= TIMES_MAX:
            del self._times_ms[: TIMES_MAX // 2]
        if not self._times_ms or now_ms > self._times_ms[-1]:
            self._times_ms.append(now_ms)
        while not self.is_full:
            if (due := self._timers.next_key(now_ms)) is None:
                self._woken_ms = max(self._woken_ms, now_ms)
                return True
            key, at_ms = due
            self._woken_ms = max(self._woken_ms, at_ms - 1)
            if key not in self._turns or self._turns[key][-1].row[ROW_STREAM_TIME] < at_ms:
                self._add_turn(key, now_ms)
        return False

    def _serve_keys(self) -> None:
        for _ in range(ROUNDS_MAX):
            self._take_ends()
            calls = []
            while self._free_keys:
                if call := self._next_call(self._free_keys.popleft()):
                    calls.append(call)
            if not calls:
                return
            self._pool.start(calls)
            if self._is_quick() and not self.caller.ended:
                self._pool.let_calls_run()

    def _next_call(self, key: bytes | None) -> Call | None:
        """End the key's turns that have nothing left to call, and make the call of the next."""
        assert key is not None, "the stage drops records without a key"
        turns = self._turns[key]
        while turns:
            timer = self._due_timer(key, turns)
            if timer is not None or not turns[0].has_returned:
                return self._new_call(turns[0], timer) if self._may_start else None
            turns[0].is_done = True
            self._note_answer(turns.popleft())
        del self._turns[key]
        return None

    def _due_timer(self, key: bytes, turns: deque[OpenRecord]) -> DueTimer | None:
        """The next timer to fire in the first of a key's turns."""
        turn = turns[0]
        timestamp_ms = turn.row[ROW_TIMESTAMP]
        now_ms = turn.row[ROW_STREAM_TIME]
        if self._wall_timers and (timer := self._wall_timers.first_of(key, turn.wall_ms)):
            return timer.firing_at(turn.wall_ms)
        if self._timers is None:
            return None
        if not turn.has_returned:
            # Stream time lags after rekeying: the record must not replace a timer that is due.
            if (timer := self._timers.first_of(key, max(now_ms, timestamp_ms))) is None:
                return None
            is_reached = timer.at_ms <= now_ms
            return timer.firing_at(self._reached_ms(timer, now_ms) if is_reached else timestamp_ms)
        is_last = len(turns) == 1
        until_ms = max(now_ms, self._woken_ms if is_last else turns[1].hold_ms - self._delay_ms)
        if (timer := self._timers.first_of(key, until_ms)) is None:
            return None
        if is_last and timer.at_ms > now_ms:  # Else a timer that repeats might never let it end.
            self._add_turn(key, until_ms)
        return timer.firing_at(max(now_ms, self._reached_ms(timer, until_ms)))

    def _reached_ms(self, timer: DueTimer, until_ms: int) -> int:
        """The time that has made a timer due."""
        index = bisect_left(self._times_ms, timer.at_ms)
        return min(until_ms, self._times_ms[index]) if index < len(self._times_ms) else until_ms

    # Calls

    def _new_call(self, turn: OpenRecord, timer: DueTimer | None) -> Call:
        key, values, timestamp_ms, cause, time_ms, _ = turn.row
        assert key is not None, "the stage drops records without a key"
        if timer is not None:
            values = (Fired(timer.name),)
            cause = TimerCause(self.node.name, timer.name, key, timer.at_ms)
            if self._timers and timer.clock is self._timers.clock:
                timestamp_ms = timer.at_ms
                time_ms = max(timer.at_ms, turn.hold_ms - self._delay_ms)
        item = StateItem(
            key,
            values,
            timestamp_ms,
            cause,
            0 if timer else turn.id_number,
            self._tools.ids,
            self._tools.prepare_send,
            id="" if timer else turn.id,
            trace=turn.trace,
            state=self._states().state_for((key, values[0], timestamp_ms, cause, time_ms, None)),
            timer=timer,
            stream_time_ms=time_ms,
        )
        call = Call(self.caller, (self.caller.task, key), (item,), reports_end=True)
        self._running[call] = turn
        return call

    def _sends_of(self, call: Call) -> Sequence[PreparedSend]:
        item: StateItem = call.arguments[0]
        return item.sends

    def _take_end(self, call: Call, record: OpenRecord) -> None:
        item: StateItem = call.arguments[0]
        assert item.key is not None, "the stage drops records without a key"
        self._free_keys.append(item.key)
        if item.timer is None:
            record.has_returned = True
        else:
            item.timer.end(item.key)
        headers = None if item.timer else record.row[ROW_HEADERS]
        rest = item.timestamp_ms, item.message, item.stream_time_ms, headers
        if isinstance(call.result, BaseException):
            self._fail(call.result, (item.key, item.values, *rest), item.number)
            return
        change: StateChange = call.result
        if item.timer is None or change.state != item.state:  # A mere timer renews no `ttl`.
            self._states().set_state(item.key, change.state, item.timestamp_ms)
        change.timers.apply()
        record.results = [
            *record.results,
            *((item.key, result, *rest) for result in change.results),
        ]
        record.sends = [*record.sends, *item.sends]


class StateCallStage(OperatorStage):
    """The stage of an async step with state, which hands its rows and its time to `StateCalls`.

    Its operator only keeps the states.
    """

    def __init__(
        self, node: StatefulNode, tools: CallTools, *arguments: Any, **options: Any
    ) -> None:
        """The other arguments are those of `OperatorStage`."""
        super().__init__(node, *arguments, **options)
        serde = node.stored_serde(self._context.app, self._context.list_paths)
        self.calls = StateCalls(node, tools, self._states, serde, self.delay_ms or 0)

    def _states(self) -> StatefulStep:
        assert isinstance(self.operator, StatefulStep), self.node.name
        return self.operator

    def process(self, stream_time_ms: int) -> None:
        self.inputs[0][:0] = self._states().take_parked()
        super().process(stream_time_ms)

    def _feed(self, rows: list[Any], side: int) -> None:
        keyed = [row for row in rows if row[ROW_KEY] is not None]
        if len(keyed) < len(rows):
            cause = next(row[ROW_MESSAGE] for row in rows if row[ROW_KEY] is None)
            self._drops.in_operator(self.node, len(rows) - len(keyed), cause)
        rows.clear()  # A test may go on behind a record that fails.
        self.calls.add(keyed, self.now_ms)

    def _advance(self) -> None:
        self.calls.advance(self.now_ms)
        hold_ms = self.calls.hold_ms
        held_ms = self.now_ms if hold_ms is None else delayed_ms(hold_ms, self.delay_ms)
        self._states().expire_until(min(self.now_ms, held_ms))

    def resume_due(self, until_ms: int, count: int) -> None:
        """The timers that earlier code has left are still in the schedule."""
        self.now_ms = until_ms

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int, limit: int) -> int:
        return self.calls.fire_wall_timers(until_ms, self.now_ms, limit)
