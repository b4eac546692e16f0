"""Joins two streams: rows of one key whose times lie close enough to each other.

A left row at `t` joins the right rows in [t - before, t + after], both ends inclusive. Rows of both
sides are buffered until nothing can join them any more.

- A row is late once stream time is past it by more than the longer of `before` and `after`, plus
  grace. All pairs of rows that are not late are joined, in whatever order they come.
- An unmatched row is emitted alone (left and outer joins) once stream time is past the end
  of its own bounds by more than grace. It has left the buffer then: a row that comes still later
  does not join it, so no result is ever retracted.

One store holds the buffered rows of both sides, with one key per row. The changelog's keys are the
same.

    key length, uint32 | key … | side, uint8 | timestamp ms, int64 | sequence, uint64
"""

from __future__ import annotations

import struct
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Sequence
from heapq import heapify, heappop, heappush
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.entry import (
    CACHE_ENTRIES,
    Flushed,
    pack_timestamp,
    unpack_value,
)
from flowlog.streams.state.store import Store, prefix_end
from flowlog.streams.windows.open_windows import OpenWindows

from .fold import inlined
from .operator import Operator
from .rows import LEFT, RIGHT, How, Joined, OnFailure, Row

_SLICES: Final = 16
"""In how many steps the rows of a buffer expire."""

_LENGTH: Final = struct.Struct(">I")
_PLACE: Final = struct.Struct(">BqQ")
_KEY: Final = itemgetter(2)

Buffered = tuple[int, int, bytes, bytes]
"""Timestamp in ms, sequence, key, encoded value. Sorts by time; no two have the same sequence."""

Buffer = tuple[list[Buffered], list[Buffered]]
"""The rows of one key: left and right, each sorted."""


class StreamJoin(Operator):
    """One partition of a stream-stream join.

    Buffered values are kept as bytes and decoded for each call of `join`, which may therefore
    change what it is given.
    """

    def __init__(
        self,
        store: Store,
        left: Serde[Any],
        right: Serde[Any],
        join: Callable[[Any, Any], Any],
        *,
        how: How = "inner",
        readers: Sequence[Callable[[bytes], Any]] = (),
        before_ms: int,
        after_ms: int,
        grace_ms: int = 0,
        stream_time_ms: int,
        on_failure: OnFailure,
        cache_entries: int = CACHE_ENTRIES,
    ) -> None:
        """`stream_time_ms` is the task's, as of the last commit; -1 before any record.

        `readers`: for each side, a faster way to decode a value that only `join` gets.
        """
        assert before_ms + after_ms >= 0, f"nothing lies in [t - {before_ms}, t + {after_ms}]"
        super().__init__(cache_entries)
        self._store = store
        self._serdes = left, right
        self._readers = readers or (left.decode, right.decode)
        self._join = join
        self._on_failure = on_failure
        # By side: the join range before and after a row; whether an unmatched row is emitted, and
        # how long it waits for a match; how long a row is buffered.
        self._reach = (before_ms, after_ms), (after_ms, before_ms)
        self._may_be_alone = how != "inner", how == "outer"
        self._wait_ms = after_ms + grace_ms, before_ms + grace_ms
        self._late_ms = max(before_ms, after_ms) + grace_ms
        self._keep_ms = self._late_ms + after_ms, self._late_ms + before_ms
        # Rows of the cache, and the keys that are in the store only.
        self._buffers: dict[bytes, Buffer] = {}
        self._row_count = 0
        self._evicted: set[bytes] = set()
        # By side: the sequences of rows that have no partner yet, and a heap by time that has them.
        self._alone: tuple[set[int], set[int]] = (set(), set())
        self._queues: tuple[list[tuple[int, int, bytes]], list[tuple[int, int, bytes]]] = ([], [])
        # By side: which keys have rows in a slice of time; a slice expires as a whole.
        self._slice_ms = max(1, max(self._keep_ms) // _SLICES)
        self._slices: tuple[dict[int, set[bytes]], dict[int, set[bytes]]] = ({}, {})
        self._open_slices = OpenWindows(), OpenWindows()
        self._expired_before_ms = [0, 0]
        # Since the last flush: new rows by slice, whose keys are not in `_slices` yet; new rows
        # already removed; stored rows to delete.
        self._new: tuple[dict[int, list[Buffered]], dict[int, list[Buffered]]] = ({}, {})
        self._gone: set[int] = set()
        self._deleted: tuple[list[Buffered], list[Buffered]] = ([], [])
        self._sequence = 0
        self._restore(stream_time_ms)
        self._flushed_sequence = self._sequence
        self._advanced_ms = self._seen_ms = stream_time_ms

    def process(self, rows: Iterable[Row], side: int = LEFT) -> list[Joined]:
        """Join the rows of one side with the other side's buffered rows, and buffer them.

        Late rows are added to `late`: take them before the other side's come. A row for which
        `join` raises goes to `on_failure`: it gives no result and is not buffered.
        """
        results: list[Joined] = []
        other = RIGHT if side == LEFT else LEFT
        buffers, is_left = self._buffers, side == LEFT
        join, pulse = inlined(self._join)
        encode = self._serdes[side].encode
        decode, decode_other = self._readers[side], self._readers[other]
        before_ms, after_ms = self._reach[side]
        late_ms, slice_ms, other_wait_ms = self._late_ms, self._slice_ms, self._wait_ms[other]
        may_be_alone, alone, queue = self._may_be_alone[side], self._alone[side], self._queues[side]
        other_alone = self._alone[other]
        evicted, new = self._evicted, self._new[side]
        stream_time_ms, sequence = self._seen_ms, self._sequence
        for row in rows:
            key, value, timestamp_ms, message, stream_time_ms = row
            if key is None or value is None:
                self._process_null(side, row, results)
                continue
            if timestamp_ms + late_ms < stream_time_ms:
                self.late.append(row)
                continue
            buffer = buffers.get(key)
            if buffer is None:
                if key in evicted:
                    buffer = self._load(key)
                else:
                    buffer = buffers[key] = ([], [])
            partners = buffer[other]
            if partners and partners[0][0] < timestamp_ms - before_ms:
                partners = partners[_first(partners, timestamp_ms - before_ms) :]
            result_count = len(results)
            matches = []
            try:
                encoded = encode(value)
                for partner_ms, partner_sequence, _, partner in partners:
                    if partner_ms > timestamp_ms + after_ms:
                        break
                    if partner_sequence in other_alone:
                        if partner_ms + other_wait_ms < stream_time_ms:
                            continue  # The next `advance` emits it unmatched.
                        matches.append(partner_sequence)
                    if value is UNSET:
                        value = decode(encoded)
                    if pulse.is_due:
                        pulse.beat()
                    if is_left:
                        result = join(value, decode_other(partner))
                    else:
                        result = join(decode_other(partner), value)
                    value = UNSET
                    result_ms = timestamp_ms if timestamp_ms > partner_ms else partner_ms
                    results.append((key, result, result_ms, message, stream_time_ms, None))
            except Exception as error:
                del results[result_count:]
                if not buffer[LEFT] and not buffer[RIGHT]:
                    del buffers[key]
                self._on_failure(error, row)
                continue
            if matches:
                other_alone.difference_update(matches)
            sequence += 1
            buffered = (timestamp_ms, sequence, key, encoded)
            own = buffer[side]
            if own and own[-1][0] > timestamp_ms:
                insort(own, buffered)
            else:
                own.append(buffered)
            if may_be_alone and len(results) == result_count:
                alone.add(sequence)
                heappush(queue, (timestamp_ms, sequence, key))
            begin_ms = timestamp_ms - timestamp_ms % slice_ms
            if in_slice := new.get(begin_ms):
                in_slice.append(buffered)
            else:
                new[begin_ms] = [buffered]
                self._keys_of_slice(side, begin_ms)
        self._row_count += sequence - self._sequence
        self._seen_ms, self._sequence = stream_time_ms, sequence
        return results

    def advance(self, stream_time_ms: int) -> list[Joined]:
        """Emit unmatched rows in time order, and drop rows that can no longer join.

        To be called after every run and before a flush, with the stream time of its last row.
        """
        self._advanced_ms = stream_time_ms
        unmatched_rows: list[tuple[int, int, bytes, int]] = []
        for side in (LEFT, RIGHT):
            queue, alone, wait_ms = self._queues[side], self._alone[side], self._wait_ms[side]
            while queue and queue[0][0] + wait_ms < stream_time_ms:
                timestamp_ms, sequence, key = heappop(queue)
                if sequence in alone:
                    alone.discard(sequence)
                    unmatched_rows.append((timestamp_ms, sequence, key, side))
        results: list[Joined] = []
        for timestamp_ms, sequence, key, side in sorted(unmatched_rows):
            value = self._serdes[side].decode(self._take(side, timestamp_ms, sequence, key))
            self._emit_unmatched(side, (key, value, timestamp_ms, None, stream_time_ms), results)
        for side in (LEFT, RIGHT):
            wait_ms = self._slice_ms + self._keep_ms[side]
            for begin_ms in self._open_slices[side].close(
                wait_ms=wait_ms, stream_time_ms=stream_time_ms
            ):
                keys = self._slices[side].pop(begin_ms)
                keys.update(map(_KEY, self._new[side].pop(begin_ms, ())))
                self._expire(side, keys, begin_ms + self._slice_ms)
        return results

    def held_until_ms(self) -> int | None:
        """The stream time at which no row waits for a partner any more; None if none does."""
        return max(
            (
                timestamp_ms + self._wait_ms[side] + 1
                for side in (LEFT, RIGHT)
                for timestamp_ms, sequence, _ in self._queues[side]
                if sequence in self._alone[side]
            ),
            default=None,
        )

    def dirty_count(self) -> int:
        """How many rows the next commit writes or deletes, at most."""
        return sum(len(rows) for new in self._new for rows in new.values()) + self.expired_count()

    def expired_count(self) -> int:
        return sum(map(len, self._deleted))

    def flush(self) -> Flushed:
        """What changed in the buffer since the last flush; results were emitted before."""
        assert self._seen_ms <= self._advanced_ms, "flushed without advancing to the last row"
        flushed = Flushed()
        changes, changelog, gone = flushed.changes, flushed.changelog, self._gone
        length, place = _LENGTH.pack, _PLACE.pack
        for side in (LEFT, RIGHT):
            for begin_ms, rows in self._new[side].items():
                keys = self._slices[side][begin_ms]
                is_kept = begin_ms >= self._expired_before_ms[side]
                for timestamp_ms, sequence, key, encoded in rows:
                    keys.add(key)
                    if is_kept and sequence not in gone:
                        stored_key = length(len(key)) + key + place(side, timestamp_ms, sequence)
                        changes.append((stored_key, pack_timestamp(timestamp_ms) + encoded))
                        changelog.append((stored_key, encoded, timestamp_ms))
            for timestamp_ms, sequence, key, _ in self._deleted[side]:
                stored_key = length(len(key)) + key + place(side, timestamp_ms, sequence)
                changes.append((stored_key, None))
                changelog.append((stored_key, None, timestamp_ms))
            self._new[side].clear()
            self._deleted[side].clear()
        self._gone.clear()
        self._flushed_sequence = self._sequence
        return flushed

    def written(self, stream_time_ms: int) -> None:
        """Called once the flushed changes are stored: evict rows if there are too many."""
        if self._row_count <= self.cache_entries:
            return
        pending = *self._new[LEFT].values(), *self._new[RIGHT].values(), *self._deleted
        changed = {row[2] for rows in pending for row in rows}
        for key in [key for key in self._buffers if key not in changed]:
            if self._row_count <= self.cache_entries // 2:
                return
            left, right = self._buffers.pop(key)
            self._row_count -= len(left) + len(right)
            self._evicted.add(key)

    def _process_null(self, side: int, row: Row, results: list[Joined]) -> None:
        """A row without a key is unmatched at once; a row without a value is dropped."""
        if row[1] is not None and self._may_be_alone[side]:
            self._emit_unmatched(side, row, results)
        else:
            self.dropped_count += 1

    def _emit_unmatched(self, side: int, row: Row, results: list[Joined]) -> None:
        key, value, timestamp_ms, message, stream_time_ms = row
        try:
            result = self._join(value, None) if side == LEFT else self._join(None, value)
        except Exception as error:
            self._on_failure(error, row)
        else:
            results.append((key, result, timestamp_ms, message, stream_time_ms, None))

    def _take(self, side: int, timestamp_ms: int, sequence: int, key: bytes) -> bytes:
        """Remove one row from the buffer; return its encoded value."""
        buffer = self._buffers.get(key) or self._load(key)
        rows = buffer[side]
        row = rows.pop(_first(rows, timestamp_ms, sequence))
        assert row[1] == sequence, f"row {sequence} at {timestamp_ms} is not in the buffer"
        self._row_count -= 1
        if sequence > self._flushed_sequence:
            self._gone.add(sequence)
        else:
            self._deleted[side].append(row)
        if not buffer[LEFT] and not buffer[RIGHT]:
            del self._buffers[key]
        return row[3]

    def _expire(self, side: int, keys: set[bytes], end_ms: int) -> None:
        """Forget the rows of some keys that are older than `end_ms`."""
        buffers, evicted, deleted = self._buffers, self._evicted, self._deleted[side]
        flushed_sequence = self._flushed_sequence
        for key in keys:
            buffer = cached = buffers.get(key)
            if buffer is None:
                if key not in evicted:
                    continue
                buffer = self._read(key)
            rows = buffer[side]
            count = 0
            for row in rows:
                if row[0] >= end_ms:
                    break
                count += 1
                if row[1] <= flushed_sequence:
                    deleted.append(row)
            del rows[:count]
            if cached is not None:
                self._row_count -= count
            if not rows and not buffer[1 - side]:
                if cached is None:
                    evicted.discard(key)
                else:
                    del buffers[key]
        self._expired_before_ms[side] = max(end_ms, self._expired_before_ms[side])

    def _load(self, key: bytes) -> Buffer:
        """Take the buffer of an evicted key back into the cache."""
        self._evicted.discard(key)
        buffer = self._buffers[key] = self._read(key)
        self._row_count += len(buffer[LEFT]) + len(buffer[RIGHT])
        return buffer

    def _read(self, key: bytes) -> Buffer:
        """The rows of a key in the store, except those whose deletion is pending."""
        prefix = _LENGTH.pack(len(key)) + key
        buffer = _buffer_of(self._store.scan(prefix, prefix_end(prefix)))
        for side in (LEFT, RIGHT):
            del buffer[side][: _first(buffer[side], self._expired_before_ms[side])]
        return buffer

    def _keys_of_slice(self, side: int, begin_ms: int) -> set[bytes]:
        self._open_slices[side].add(begin_ms)
        return self._slices[side].setdefault(begin_ms, set())

    def _restore(self, stream_time_ms: int) -> None:
        """Read the whole store: the buffered rows, their expiry, and which are unmatched."""
        for key, stored in groupby(self._store.scan(b"", None), lambda item: _key_of(item[0])):
            buffer = _buffer_of(stored)
            for side in (LEFT, RIGHT):
                for timestamp_ms, sequence, _, _ in buffer[side]:
                    self._sequence = max(self._sequence, sequence)
                    begin_ms = timestamp_ms - timestamp_ms % self._slice_ms
                    self._keys_of_slice(side, begin_ms).add(key)
                    if (
                        self._may_be_alone[side]
                        and timestamp_ms + self._wait_ms[side] >= stream_time_ms
                        and not self._has_partner(side, timestamp_ms, buffer)
                    ):
                        self._alone[side].add(sequence)
                        self._queues[side].append((timestamp_ms, sequence, key))
            if self._row_count < self.cache_entries:
                self._buffers[key] = buffer
                self._row_count += len(buffer[LEFT]) + len(buffer[RIGHT])
            else:
                self._evicted.add(key)
        for queue in self._queues:
            heapify(queue)

    def _has_partner(self, side: int, timestamp_ms: int, buffer: Buffer) -> bool:
        """Whether a waiting row has a match; any match is still buffered, as it is kept longer."""
        before_ms, after_ms = self._reach[side]
        partners = buffer[RIGHT if side == LEFT else LEFT]
        first = _first(partners, timestamp_ms - before_ms)
        return first < len(partners) and partners[first][0] <= timestamp_ms + after_ms


def _key_of(stored_key: bytes) -> bytes:
    return stored_key[_LENGTH.size : -_PLACE.size]


def _buffer_of(stored: Iterable[tuple[bytes, bytes]]) -> Buffer:
    buffer: Buffer = ([], [])
    for stored_key, value in stored:
        side, timestamp_ms, sequence = _PLACE.unpack_from(stored_key, len(stored_key) - _PLACE.size)
        buffer[side].append((timestamp_ms, sequence, _key_of(stored_key), unpack_value(value)[1]))
    return buffer


def _first(rows: list[Buffered], timestamp_ms: int, sequence: int = 0) -> int:
    """The index of the first row at or after a time."""
    return bisect_left(rows, (timestamp_ms, sequence, b"", b""))
