"""Runs a user's function with `fl.State`, which may read and change the state of each record's key."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, Protocol

from flowlog.streams.operators.fold import Bind, Fold
from flowlog.streams.operators.rows import LEFT, ROW_KEY, ROW_STREAM_TIME, OnFailure, Record
from flowlog.streams.operators.state_guard import Folded, StateGuard
from flowlog.streams.operators.tables.keyed_table import KeyedStates
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import CACHE_ENTRIES, Entry, Flushed
from flowlog.streams.state.store import Store

from .parked_records import ParkedRecords
from .timers import StreamTimers, WallClockTimers


class StateCell(Protocol):
    """The holder in which the function finds the current key's state, and leaves the new one."""

    value: Any


class _StepAsFold:
    """An adapter that makes a reducer (fold) of a stateful function.

    A fold goes from a state and a value to the next state.

    So `StateGuard`, which rolls back failed calls, can run a batch before it encodes the states.
    """

    def __init__(self, call: Callable[[Any], Sequence[Any]], state: StateCell) -> None:
        self._call = call
        self._state = state
        self._outcome = Folded()

    def next_state(self, before: Any, value: Any) -> Any:
        self._state.value = before
        results = self._call(value)
        after = self._state.value
        self._outcome = Folded(results, before is not None or after is not None)
        return UNSET if after is None else after

    def latest_outcome(self) -> Folded:
        return self._outcome


class StatefulStep(KeyedStates):
    """One partition of a stateful step; its states are stored like a table's."""

    def __init__(
        self,
        name: str,
        store: Store,
        serde: Serde[Any],
        call: Callable[[Any], Sequence[Any]],
        state: StateCell,
        *,
        bind: Bind | None,
        guard: StateGuard | None,
        on_failure: OnFailure,
        timers: StreamTimers | None = None,
        parked: ParkedRecords | None = None,
        wall_timers: WallClockTimers | None = None,
        cache_entries: int = CACHE_ENTRIES,
        may_repeat: bool = False,
        only_reads_values: bool = False,
    ) -> None:
        """`call` returns the results for a value; the function that it wraps uses `state`.

        `call` must pass the state that it leaves to the `check` of the `guard`, if there is one.
        For `may_repeat` and `only_reads_values`, see `Fold`.
        """
        as_fold = _StepAsFold(call, state)
        fold = Fold(
            name,
            as_fold.next_state,
            lambda: None,
            bind=bind,
            may_repeat=may_repeat,
            only_reads_values=only_reads_values,
        )
        super().__init__(store, serde, fold, on_failure=on_failure, cache_entries=cache_entries)
        self._guard = guard
        self.wants_long_batches = guard is not None and guard.wants_long_batches(fold)
        self._latest_outcome = as_fold.latest_outcome
        self._call = call
        self._state = state
        self._timers = timers
        self._wall_timers = wall_timers
        self._parked = parked
        first, self._waiting = parked.load() if parked else ([], [])
        self._among_timers = deque(first)
        """The records of the last `advance` that still wait for earlier timers."""

    def process(self, rows: Iterable[Any], side: int = LEFT) -> list[Record] | None:
        """Call the step for each record.

        With timers, records wait for `advance`: its time says which timers fire among them.
        """
        if self._timers is None:
            if self._guard is not None:
                rows = self._guard.folding_ahead(
                    self._fold, rows, self._entries_for, self._latest_outcome
                )
            return self._run(rows)
        self._waiting += rows
        return None

    def advance(self, stream_time_ms: int) -> list[Record] | None:
        if self._timers is None:
            return None
        self._among_timers += self._waiting
        self._waiting = []
        self.due = self._timers.among(self._among_timers, stream_time_ms)
        try:
            return self.take_due(self.step_rows)
        except BaseException:  # A test may go on behind the record that has failed.
            self.due = None
            self._among_timers = deque()
            raise

    def take_due(self, limit: int) -> list[Record]:
        """Run the next due timers and records.

        `limit` counts the calls of the step, whatever they return.
        """
        assert self.due is not None, "something is due"
        return self._run(islice(chain(self.due, self._end_due()), limit))

    def _end_due(self) -> Iterator[Record]:
        self.due = None
        yield from ()

    def resume_due(self, stream_time_ms: int, count: int) -> None:
        """Continue to fire timers. Those that have fired are gone from the schedule."""
        if self._timers is not None:
            self.due = self._timers.among(self._among_timers, stream_time_ms)

    def closing_ms(self) -> int | None:
        return None if self._timers is None else self._timers.schedule.last_due_ms()

    @property
    def closing_count(self) -> int:
        """One round for each name of a timer, because a timer may set one of another name.

        Without a limit, a timer that repeats would never let the input end.
        """
        return 0 if self._timers is None else len(self._timers.names)

    def fire_wall_timers(self, until_ms: int, stream_time_ms: int) -> Iterator[list[Record]]:
        if self._wall_timers is not None:
            for record in self._wall_timers.until(until_ms, stream_time_ms):
                yield self._run((record,))

    def _run(self, records: Iterable[Record]) -> list[Record]:
        """Call the step for each record, and return the results.

        A record whose function raises gives none and changes no state.
        """
        results: list[Record] = []
        entries = self._young
        state = self._state
        call = self._call
        guard = self._guard
        bind = self._fold.bind
        for key, value, timestamp_ms, message, stream_time_ms, headers in records:
            if key is None:
                self.dropped_count += 1
                continue
            entry = entries.get(key) or self._load(key)
            before = None if entry.value is UNSET else entry.value
            if guard is not None:
                if type(value) is Folded:
                    rest = timestamp_ms, message, stream_time_ms, headers
                    results += [(key, result, *rest) for result in value.results]
                    if value.has_state:
                        self._has_changed(entry, timestamp_ms)
                    continue
                guard.save(entry)
                guard.checked = None
            state.value = before
            try:
                if bind is not None:
                    bind(message, key, timestamp_ms)
                outputs = call(value)
            except Exception as error:
                if guard is not None:
                    guard.undo(entry)
                self._on_failure(
                    error, (key, value, timestamp_ms, message, stream_time_ms, headers)
                )
                continue
            results += [
                (key, result, timestamp_ms, message, stream_time_ms, headers) for result in outputs
            ]
            self._remember(entry, before, state.value, timestamp_ms)
            if guard is not None:
                entry.encoded = guard.checked
        return results

    def flush(self) -> Flushed:
        """What the commit writes; states are never emitted."""
        results: list[Any] = []
        if self._parked is not None and not self._parked.replace(self._among_timers, self._waiting):
            results = self._finish_timers()
            self._parked.replace((), ())
        flushed = super().flush()
        flushed.updates[:] = results
        return flushed

    def _finish_timers(self) -> list[Record]:
        """Run all waiting records and due timers now.

        Records that cannot be stored must be processed before the commit, and so must their timers.
        """
        assert self._timers is not None, "only timers make records wait"
        assert self.due is not None, "otherwise `advance` has taken the records"
        records = deque(self._waiting)
        self._waiting = []
        due = self.due
        self.due = None
        later_ms = max((record[ROW_STREAM_TIME] for record in records), default=-1)
        return self._run(chain(due, self._timers.among(records, later_ms)))

    def _remember(self, entry: Entry, before: Any, after: Any, timestamp_ms: int) -> None:
        if after is before and (after is None or self._serde.is_immutable):
            return
        entry.value = UNSET if after is None else after
        entry.encoded = None
        self._has_changed(entry, timestamp_ms)

    def _has_changed(self, entry: Entry, timestamp_ms: int) -> None:
        if timestamp_ms > entry.timestamp_ms:
            entry.timestamp_ms = timestamp_ms
        if not entry.is_dirty:
            entry.is_dirty = True
            self._dirty.append(entry)

    # For a step whose calls run beside its task; see `StateCalls`

    @property
    def clocks(self) -> tuple[StreamTimers | None, WallClockTimers | None]:
        return self._timers, self._wall_timers

    def state_for(self, record: Record) -> bytes | None:
        """The encoded state that a call for this record finds."""
        key = record[ROW_KEY] or b""
        entry = self._young.get(key) or self._load(key)
        return None if entry.value is UNSET else self._serde.encode(entry.value)

    def set_state(self, key: bytes, state: bytes | None, timestamp_ms: int) -> None:
        """Keep the encoded state that a call has left."""
        entry = self._young.get(key) or self._load(key)
        before = None if entry.value is UNSET else entry.value
        after = None if state is None else self._serde.decode(state)
        self._remember(entry, before, after, timestamp_ms)

    def expire_until(self, time_ms: int) -> None:
        """With a `ttl`, let states expire by this time."""

    def take_parked(self) -> list[Record]:
        """The records that earlier code, which made its calls in the task, has left among its timers."""
        records = [*self._among_timers, *self._waiting]
        self._among_timers.clear()
        self._waiting.clear()
        return records
