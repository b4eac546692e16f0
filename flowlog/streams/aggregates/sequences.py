"""What `distinct`, `lag`, `rolling` and `count_windows` do with each record of a sorted stream.

Each is the function of a step with state, so that step does the storing, the expiry and the rollback.
Their states and entries are bytes, and those layouts are stored formats.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from flowlog.streams.functions.context import Ctx, State, StateMap
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.serde import Serde

from .aggregation import ReadyAggregation

_NUMBER: Final = struct.Struct(">q")
_FRAME: Final = struct.Struct(">qqq")
_encode_id: Final = msgspec.json.Encoder(order="deterministic").encode

Entries = StateMap[int, bytes]


@dataclass(frozen=True, slots=True)
class FirstOfEachId:
    """The step of `distinct`, which drops repeated ids.

    `seen` has the time of the record that was kept for each id.
    """

    id_of: Callable[[Any], Any]
    within_ms: int | None

    def step(self, value: Any, ctx: Ctx, seen: StateMap[bytes, int]) -> Any:
        if (record_id := self.id_of(value)) is None:
            return value
        kept_ms = seen.get(encoded := _encode_id(record_id))
        if kept_ms is not None and (
            self.within_ms is None or ctx.timestamp - kept_ms <= self.within_ms
        ):
            return None
        seen[encoded] = ctx.timestamp
        return value


@dataclass(frozen=True, slots=True)
class Lag:
    """The step of `lag`, which pairs each value with the one `distance` records before it.

    The state counts the key's records, and `values` is a ring of the last ones.
    """

    distance: int
    serde: Serde[Any]

    def step(self, value: Any, count: State[bytes], values: Entries) -> Any:
        number = _NUMBER.unpack(count.value)[0] if count.value else 0
        earlier = values.get(place := number % self.distance)
        values[place] = self.serde.encode(value)
        count.value = _NUMBER.pack(number + 1)
        return value, None if earlier is None else self.serde.decode(earlier)


class _Frame:
    """A sliding window over one key's records (a *frame*, as in SQL), with their aggregate.

    It holds the records from number `first` on and below `end`, as a queue made of two stacks.

    From `middle` on, an entry has the aggregate of one record, and `back` that of all these records.
    Before `middle`, an entry has the aggregate of its record and all later ones up to `middle`. So a
    result takes one merge, and each entry is rewritten once, however long the frame is. Nothing is
    subtracted, so it works for every aggregate, and sums of floats do not drift.

        state:  first, middle, end, each int64 | back …
        entry:  timestamp ms, int64 | aggregate …
    """

    def __init__(self, of: Aggregated, stored: bytes | None, entries: Entries | None) -> None:
        """Without `entries`, no record ever leaves it."""
        self._ready = of.ready
        self._serde = of.serde
        self._entries = entries
        self.first, self._middle, self.end = _FRAME.unpack_from(stored) if stored else (0, 0, 0)
        self._back = self._serde.decode(stored[_FRAME.size :]) if stored else of.ready.init()

    def encode(self) -> bytes:
        return _FRAME.pack(self.first, self._middle, self.end) + self._serde.encode(self._back)

    def add(self, value: Any, timestamp_ms: int) -> None:
        """Append a record. If it raises, it has changed nothing."""
        ready = self._ready
        entry = self._serde.encode(ready.update(ready.init(), value, timestamp_ms))
        ready.update(self._back, value, timestamp_ms)
        if self._entries is not None:
            self._entries[self.end] = _NUMBER.pack(timestamp_ms) + entry
        self.end += 1

    def drop(self, *, before_number: int = 0, before_ms: int = 0) -> None:
        """Take out the oldest records. An entry that is missing has expired."""
        entries = self._entries
        assert entries is not None, "the frame has a limit"
        while self.first < self.end:
            entry = entries.get(self.first)
            if entry and self.first >= before_number and _time_in(entry) >= before_ms:
                break
            if entry:
                del entries[self.first]
            self.first += 1
        if self.first > self._middle:
            later = self._ready.init()
            for number in reversed(range(self.first, self.end)):
                entry = entries[number]
                later = self._ready.merge(self._serde.decode(entry[_NUMBER.size :]), later)
                entries[number] = entry[: _NUMBER.size] + self._serde.encode(later)
            self._middle = self.end
            self._back = self._ready.init()

    def result(self) -> Any:
        if self._entries is None or self.first == self._middle:
            return self._ready.result(self._back)
        front = self._serde.decode(self._entries[self.first][_NUMBER.size :])
        return self._ready.result(self._ready.merge(front, self._back))


def _time_in(entry: bytes) -> int:
    return int(_NUMBER.unpack_from(entry)[0])


@dataclass(frozen=True, slots=True)
class Aggregated:
    """The base of the steps that aggregate a frame. `serde` is that of the aggregation's states."""

    ready: ReadyAggregation
    serde: Serde[Any]


@dataclass(frozen=True, slots=True)
class LastRows(Aggregated):
    """The step that aggregates a key's last `size` records, like SQL's ROWS frame.

    With `every`, only full frames have a result, one in so many.
    """

    size: int
    every: int | None = None

    def step(self, value: Any, ctx: Ctx, state: State[bytes], entries: Entries) -> Any:
        frame = _Frame(self, state.value, entries)
        frame.add(value, ctx.timestamp)
        frame.drop(before_number=frame.end - self.size)
        state.value = frame.encode()
        if self.every is None:
            return value, frame.result()
        is_due = frame.end >= self.size and (frame.end - self.size) % self.every == 0
        return frame.result() if is_due else None


@dataclass(frozen=True, slots=True)
class AllRows(Aggregated):
    """The step that aggregates all of a key's records so far.

    With a `size`, it gives one result for so many and starts again.
    """

    size: int | None = None

    def step(self, value: Any, ctx: Ctx, state: State[bytes]) -> Any:
        frame = _Frame(self, state.value, None)
        frame.add(value, ctx.timestamp)
        if frame.end == self.size:
            state.value = None
            return frame.result()
        state.value = frame.encode()
        return None if self.size else (value, frame.result())


class Peers(list[Any]):
    """The values of a key that have the same time. The first call that succeeds adds them all.

    errors: by their places, what those have raised that could not be added. Each fails in its own call.
    """

    errors: dict[int, Exception] | None = None
    result: Any = None


def with_peers(records: Iterable[Any]) -> list[Any]:
    """Give each value its `Peers`, which a sorter emits in the same batch, and its place among them."""
    groups: dict[tuple[bytes | None, int], Peers] = {}
    placed = []
    for key, value, timestamp_ms, *rest in records:
        peers = groups.setdefault((key, timestamp_ms), Peers())
        placed.append((key, (value, peers, len(peers)), timestamp_ms, *rest))
        peers.append(value)
    return placed


@dataclass(frozen=True, slots=True)
class Range(Aggregated):
    """The step that aggregates a span of time, like SQL's RANGE frame.

    It takes the records from `length_ms` before a record's time up to that time.
    """

    length_ms: int | None

    def step(self, placed: Any, ctx: Ctx, state: State[bytes], entries: Entries) -> Any:
        return self._step(placed, ctx, state, entries)

    def step_without_limit(self, placed: Any, ctx: Ctx, state: State[bytes]) -> Any:
        return self._step(placed, ctx, state, None)

    def _step(self, placed: Any, ctx: Ctx, state: State[bytes], entries: Entries | None) -> Any:
        value, peers, place = placed
        if peers.errors is None:
            frame = _Frame(self, state.value, entries)
            if self.length_ms is not None:
                frame.drop(before_ms=ctx.timestamp - self.length_ms)
            frame.add(value, ctx.timestamp)  # The peers before it have failed.
            errors = {}
            for later in range(place + 1, len(peers)):
                try:
                    frame.add(peers[later], ctx.timestamp)
                except Exception as error:
                    errors[later] = error
            # At once: if the result raises, the state must stay as it was.
            state.value, peers.result, peers.errors = frame.encode(), frame.result(), errors
        if place in peers.errors:
            raise peers.errors[place]
        return value, copy_value(peers.result) if len(peers) > 1 else peers.result
