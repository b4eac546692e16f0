"""The buffer in which a join of two streams keeps one side's records while they may still match.

A buffered record is a *row*. Rows that arrive together form a *batch*, and batches expire in their
order. A batch is written to the state store in one of two forms.

While all rows fit in memory, a whole batch is stored as one value, a *pack*. Its key has a number,
the *slot*. A new pack takes the lowest free slot, and so overwrites a pack that has expired. That
way the changelog gets few deletes.

    0xff | side, uint8 | slot, uint32      ->  the rows, as msgpack

Suppose that rows are kept for 10 s and fit in memory, and that a commit follows each line:

    stream time   new rows, as key@time   slot 0      slot 1
    2 s           a@1 b@2                 a@1 b@2
    8 s           a@8                     a@1 b@2     a@8
    12 s                                  a@1 b@2     a@8      a@1 stays until b@2 expires
    14 s          b@13 c@14               b@13 c@14   a@8      the slot is reused, with no delete

A pack cannot be found by a record's key. So a batch that may have to leave memory is stored as
*single rows* instead, of which a scan reads only the times that it needs.

    key length, uint32 | key … | side, uint8 | timestamp ms, int64 | sequence, uint64  ->  the value

Rows that have left memory are *cold*. A *sweep* scans the store, and deletes the expired ones.
"""

from __future__ import annotations

import struct
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import groupby, islice
from math import inf
from operator import attrgetter
from typing import Any, Final

from flowlog.streams.state.entry import (
    Flushed,
    leading_key,
    pack_value,
    without_timestamp,
)
from flowlog.streams.state.layout import PARTITION, Expiry, RowKind, StoreLayout
from flowlog.streams.state.store import Store

from .hot_rows import (
    BUFFERED_KEY,
    BUFFERED_SEQUENCE,
    BUFFERED_TIMESTAMP,
    BUFFERED_VALUE,
    KEY,
    SEQUENCE,
    Buffered,
    Hot,
    HotRows,
    decode_pack,
    encode_pack,
)

BATCH_ROWS: Final = 256
PACK_BYTES: Final = 32 << 10
SWEEPS: Final = 4
"""How often the store is swept in the time for which a row is kept."""

_PACKS: Final = b"\xff"
_SLOT: Final = struct.Struct(">cBI")
_LENGTH: Final = struct.Struct(">I")
_PLACE: Final = struct.Struct(">BqQ")
_FILTER_BYTES_PER_ROW: Final = 16
"""Of the rows that fit the memory, for the filter of the cold keys."""
_ROW_BYTES: Final = 350  # a row's objects, and its places in lists and dictionaries


class _Packs:
    """The `Packing` of a join's store, which lists and filters the keys in a pack.

    That serves to repartition the store or to erase a key.
    """

    def owners(self, value: bytes) -> set[bytes]:
        return set(map(KEY, decode_pack(value)))

    def only(self, value: bytes, is_kept: Callable[[bytes], bool]) -> bytes | None:
        rows = [row for row in decode_pack(value) if is_kept(row[BUFFERED_KEY])]
        return encode_pack(rows) if rows else None


JOIN_LAYOUT: Final = StoreLayout(
    RowKind("buffered record", leading_key, Expiry.WHEN_DUE, end=_PACKS),
    others=(RowKind("pack of records", PARTITION, Expiry.WHEN_DUE, _PACKS, packing=_Packs()),),
)


@dataclass(slots=True, eq=False)
class _Batch:
    """A batch of buffered rows that arrived together, in the order of their sequences.

    `rows` is a batch of the buffer's `Hot` rows. `slot` is None unless they are stored as a pack.
    """

    rows: Any
    last_sequence: int
    last_ms: int
    is_stored: bool = False
    slot: int | None = None


class JoinBuffer:
    """The buffered rows of one side of a stream join, in one partition.

    The join itself adds each row to `hot`.
    """

    def __init__(self, store: Store, side: int, keep_ms: int, hot: Hot[Any]) -> None:
        self.hot = hot
        self.cold_until_ms = -inf
        """No cold row is later."""
        self.pack_count = 0
        self.row_bytes = _ROW_BYTES
        """An estimate of the memory that a row takes."""
        self._store = store
        self._side = side
        self._keep_ms = keep_ms
        self._batches: list[_Batch] = []
        self._dropped: list[_Batch] = []
        """Expired batches whose rows are still in `hot`, at most until the next commit."""
        self._batched_count = self._unstored_count = 0
        self._free_slots: list[int] = []
        self._rewritten: dict[_Batch, None] = {}
        self._deletes: dict[bytes, int] = {}
        """For the next commit: the key in the store, and a time for the record."""
        self._expired_in_packs = 0
        """How many more rows than one each these deletes take."""
        self._taken: set[int] = set()
        self._taken_before_flush: set[int] = set()
        """The sequences of single rows that `take` has removed, while the store may have them."""
        self._expired_before_ms = self._next_sweep_ms = -inf
        self._is_behind = False
        self._flushed_count = 0
        self._cold_keys = bytearray()
        """Not zero at the hash of each key that has cold rows."""
        self._sweep: _Sweep | None = None

    def __len__(self) -> int:
        """The rows in memory."""
        return self._batched_count + self.hot.new_count

    @property
    def tuples(self) -> HotRows:
        """`hot`, for the join's loop in Python and for what only outer joins need."""
        assert isinstance(self.hot, HotRows), "the rows are native"
        return self.hot

    # Reading

    def between(self, key: bytes, from_ms: int, to_ms: int) -> Sequence[Buffered]:
        """The rows of a key by time. Both ends are inclusive."""
        rows = self.hot.between(key, from_ms, to_ms)
        cold = list(self._cold_rows(key, from_ms, to_ms))
        return sorted({*cold, *rows}) if cold and rows else cold or rows

    def has_any(self, key: bytes, from_ms: int, to_ms: int) -> bool:
        is_hot = self.tuples.has_any(key, from_ms, to_ms)
        return is_hot or any(self._cold_rows(key, from_ms, to_ms))

    def _cold_rows(self, key: bytes, from_ms: int, to_ms: int) -> Iterator[Buffered]:
        """Read a key's cold rows from the store. Some of them may be in memory too."""
        if from_ms > self.cold_until_ms or not self._cold_keys[hash(key) % len(self._cold_keys)]:
            return
        end_ms = int(min(to_ms, self.cold_until_ms)) + 1
        ranges = [(from_ms, end_ms)]
        if from_ms < 0 <= end_ms:  # A negative time sorts after all others.
            ranges = [(from_ms, 0), (0, end_ms)]
        for begin_ms, until_ms in ranges:
            begin = self._row_key(key, begin_ms, 0)
            last = self._row_key(key, until_ms - 1, 2**63)
            for row_key, stored in self._store.scan(begin, last):
                row = _single_row(row_key, stored)
                if (
                    row[BUFFERED_SEQUENCE] not in self._taken
                    and row[BUFFERED_SEQUENCE] not in self._taken_before_flush
                ):
                    yield row

    def rows(self) -> Iterator[Buffered]:
        """All rows, right after `restore`."""
        for batch in self._batches:
            yield from self.hot.read(batch.rows)
        if self.cold_until_ms > -inf:
            yield from (
                row for _, row in self._single_rows() if not self.hot.has(*row[:BUFFERED_VALUE])
            )

    def _single_rows(self) -> Iterator[tuple[bytes, Buffered]]:
        for row_key, stored in self._store.scan(b"", _PACKS):
            if row_key[-_PLACE.size] == self._side:
                yield row_key, _single_row(row_key, stored)

    def _row_key(self, key: bytes, timestamp_ms: int, sequence: int) -> bytes:
        return _LENGTH.pack(len(key)) + key + _PLACE.pack(self._side, timestamp_ms, sequence)

    # Removing

    def take(self, timestamp_ms: int, sequence: int, key: bytes) -> bytes:
        """Remove one row; return its encoded value."""
        hot = self.tuples
        if (value := hot.take(timestamp_ms, sequence, key)) is None:
            stored = self._store.get(self._delete_single(timestamp_ms, sequence, key))
            assert stored is not None, f"row {sequence} at {timestamp_ms} is not in the buffer"
            return without_timestamp(stored)
        if hot.new and sequence >= hot.new[0][BUFFERED_SEQUENCE]:
            del hot.new[bisect_left(hot.new, sequence, key=SEQUENCE)]
            return value
        batch = self._batches[bisect_left(self._batches, sequence, key=attrgetter("last_sequence"))]
        del batch.rows[bisect_left(batch.rows, sequence, key=SEQUENCE)]
        self._batched_count -= 1
        if not batch.is_stored:
            self._unstored_count -= 1
        elif batch.slot is None:
            self._delete_single(timestamp_ms, sequence, key)
        else:
            self._rewritten[batch] = None
        return value

    def _delete_single(self, timestamp_ms: int, sequence: int, key: bytes) -> bytes:
        row_key = self._row_key(key, timestamp_ms, sequence)
        self._deletes[row_key] = timestamp_ms
        self._taken.add(sequence)
        return row_key

    def expire(self, stream_time_ms: int, step_rows: int) -> None:
        """Drop the batches that can no longer join, as far as one commit should delete them."""
        before_ms = self._expired_before_ms = stream_time_ms - self._keep_ms
        new_count = self.hot.new_count
        if new_count >= BATCH_ROWS or (new_count and self.hot.newest_ms < before_ms):
            self._end_batch()
        count = 0
        self._is_behind = False
        for batch in self._batches:
            if batch.last_ms >= before_ms:
                break
            if len(self._deletes) >= step_rows + self._unstored_count:
                self._is_behind = True
                break
            if not batch.is_stored:
                self._unstored_count -= len(batch.rows)
            elif batch.slot is not None:
                self._free_slot(batch)
                self._expired_in_packs += max(0, len(batch.rows) - 1)
            else:
                for timestamp_ms, sequence, key, _ in self.hot.read(batch.rows):
                    self._deletes[self._row_key(key, timestamp_ms, sequence)] = timestamp_ms
            count += 1
        if count:
            self._drop_batches(count)
            if len(self._dropped) * 4 > len(self._batches):
                self._forget_dropped()

    def _free_slot(self, batch: _Batch) -> None:
        assert batch.slot is not None, "it is a pack"
        self._deletes[_SLOT.pack(_PACKS, self._side, batch.slot)] = batch.last_ms
        heappush(self._free_slots, batch.slot)
        self._rewritten.pop(batch, None)
        self.pack_count -= 1
        batch.slot = None

    def _drop_batches(self, count: int) -> None:
        """Give up the oldest batches."""
        batches = self._batches[:count]
        self._dropped += batches
        self._batched_count -= sum(len(batch.rows) for batch in batches)
        del self._batches[:count]

    def _forget_dropped(self) -> None:
        """Remove the rows of dropped batches from `hot`."""
        if self._dropped:
            self.hot.forget([batch.rows for batch in self._dropped])
            self._dropped = []

    # Commits

    @property
    def expired_count(self) -> int:
        return len(self._deletes) + self._expired_in_packs

    def dirty_count(self, *, kept_rows: int, step_rows: int) -> int:
        """How many changes `flush` adds, at most. A pack that is unpacked also gets a delete."""
        count = self._unstored_count + self.hot.new_count
        count += len(self._rewritten) + self.expired_count
        return count + sum(
            1 + len(batch.rows) for batch in self._surplus_packs(kept_rows, step_rows)
        )

    @property
    def has_work_left(self) -> bool:
        """Whether it needs another commit, even without input."""
        return self._is_behind or self._sweep is not None or bool(self._deletes)

    def flush(self, flushed: Flushed, *, kept_rows: int, step_rows: int) -> None:
        """Add its changes. The packs beyond the latest `kept_rows` rows become single rows."""
        self._end_batch()
        puts: dict[bytes, tuple[int, bytes]] = {}
        for batch in self._surplus_packs(kept_rows, step_rows):
            self._free_slot(batch)
            self._put_singles(batch, puts)
        for batch in list(self._rewritten):
            if batch.rows:
                self._put_pack(batch, puts)
            else:
                self._free_slot(batch)
        self._rewritten.clear()
        packs = self.cold_until_ms == -inf and self._batched_count <= kept_rows
        first = len(self._batches)
        while first and not self._batches[first - 1].is_stored:
            first -= 1
        for batch in self._batches[first:]:
            batch.is_stored = True
            if (
                packs
                and batch.rows
                and (len(batch.rows) > 1 or self.hot.size_bytes(batch.rows) <= PACK_BYTES)
            ):
                batch.slot = heappop(self._free_slots) if self._free_slots else self.pack_count
                self.pack_count += 1
                self._put_pack(batch, puts)
            else:
                self._put_singles(batch, puts)
        for row_key, (timestamp_ms, value) in puts.items():
            flushed.changes.append((row_key, pack_value(timestamp_ms, value)))
            flushed.changelog.append((row_key, value, timestamp_ms))
        for row_key, timestamp_ms in self._deletes.items():
            if row_key not in puts:
                flushed.changes.append((row_key, None))
                flushed.changelog.append((row_key, None, timestamp_ms))
        self._deletes.clear()
        self._expired_in_packs = 0
        self._taken_before_flush = self._taken
        self._taken = set()
        self._flushed_count = self._unstored_count
        self._unstored_count = 0

    def _end_batch(self) -> None:
        if self.hot.new_count:
            self._add_batches(rows := self.hot.take_new())
            self._batched_count += len(rows)
            self._unstored_count += len(rows)

    def _add_batches(self, rows: Sequence[Any]) -> None:
        for start in range(0, len(rows), BATCH_ROWS):
            self._add_batch(rows[start : start + BATCH_ROWS])

    def _add_batch(self, rows: Sequence[Any]) -> None:
        size_bytes = self.hot.size_bytes(rows)
        if size_bytes > PACK_BYTES and len(rows) > 1:
            self._add_batch(rows[: len(rows) // 2])
            self._add_batch(rows[len(rows) // 2 :])
        else:
            self._batches.append(_Batch(rows, *self.hot.last_of(rows)))
            self.row_bytes += (_ROW_BYTES + size_bytes // len(rows) - self.row_bytes) // 4

    def _surplus_packs(self, kept_rows: int, step_rows: int) -> Iterator[_Batch]:
        """The oldest packs, whose rows the next commit stores singly: a bounded number at a time."""
        new_count = self.hot.new_count
        surplus = self._batched_count + new_count - kept_rows
        room = step_rows + self._unstored_count + new_count
        for batch in self._batches:
            if surplus <= 0 or room <= 0 or not self.pack_count:
                return
            surplus -= len(batch.rows)
            if batch.slot is not None:
                room -= len(batch.rows)
                yield batch

    def _put_pack(self, batch: _Batch, puts: dict[bytes, tuple[int, bytes]]) -> None:
        puts[_SLOT.pack(_PACKS, self._side, batch.slot)] = batch.last_ms, self.hot.pack(batch.rows)

    def _put_singles(self, batch: _Batch, puts: dict[bytes, tuple[int, bytes]]) -> None:
        for timestamp_ms, sequence, key, value in self.hot.read(batch.rows):
            puts[self._row_key(key, timestamp_ms, sequence)] = timestamp_ms, value

    def written(self, *, kept_rows: int, step_rows: int) -> None:
        """Evict the oldest single rows and continue the sweep, once the flush is stored."""
        self._taken_before_flush.clear()
        count = 0
        surplus = len(self) - kept_rows
        for batch in self._batches:
            if surplus <= 0 or not batch.is_stored or batch.slot is not None:
                break
            for row in self.hot.read(batch.rows):
                self._note_cold(row, kept_rows)
            count += 1
            surplus -= len(batch.rows)
        if count:
            self._drop_batches(count)
        self._forget_dropped()
        if self.cold_until_ms > -inf:
            self._sweep_on(step_rows + SWEEPS * self._flushed_count)

    # Cold rows

    def _note_cold(self, row: Buffered, kept_rows: int) -> None:
        if not self._cold_keys:
            self._cold_keys = bytearray(1024 + _FILTER_BYTES_PER_ROW * kept_rows)
            self._next_sweep_ms = inf
        timestamp_ms, _, key, _ = row
        place = hash(key) % len(self._cold_keys)
        self._cold_keys[place] = 1
        if self._sweep is not None:
            self._sweep.keys[place] = self._sweep.has_rows = True
        if timestamp_ms > self.cold_until_ms:
            self.cold_until_ms = timestamp_ms
        if self._next_sweep_ms == inf:
            self._next_sweep_ms = timestamp_ms + 1

    def _sweep_on(self, limit: int) -> None:
        if self._sweep is None:
            if self._expired_before_ms < min(self._next_sweep_ms, self.cold_until_ms + 1):
                return
            self._sweep = _Sweep(bytearray(len(self._cold_keys)))
            self._next_sweep_ms = self._expired_before_ms + self._keep_ms // SWEEPS + 1
        sweep = self._sweep
        row_keys = [key for key, _ in islice(self._store.scan(sweep.next_key, _PACKS), limit)]
        for row_key in row_keys:
            side, timestamp_ms, sequence = _PLACE.unpack(row_key[-_PLACE.size :])
            if side != self._side or timestamp_ms > self.cold_until_ms:
                continue
            key = leading_key(row_key)
            if timestamp_ms >= self._expired_before_ms:
                sweep.keys[hash(key) % len(sweep.keys)] = sweep.has_rows = True
            elif not self.hot.has(timestamp_ms, sequence, key):
                self._deletes[row_key] = timestamp_ms
        if len(row_keys) == limit:
            sweep.next_key = row_keys[-1] + b"\0"
        elif sweep.has_rows:
            self._cold_keys = sweep.keys
            self._sweep = None
        else:
            self._sweep = None
            self._cold_keys = bytearray()
            self.cold_until_ms = -inf

    # Restoring

    def restore(self, kept_rows: int) -> int:
        """Load the buffer from the store, and return the last sequence.

        Single rows stay cold unless all of them fit the memory.
        """
        slots: dict[int, int] = {}
        hot: list[Buffered] = []
        packs = _SLOT.pack(_PACKS, self._side, 0), _SLOT.pack(_PACKS, self._side + 1, 0)
        for row_key, stored in self._store.scan(*packs):
            rows = decode_pack(without_timestamp(stored))
            slots.update(dict.fromkeys(map(SEQUENCE, rows), _SLOT.unpack(row_key)[2]))
            hot += rows
        packed_count = len(hot)
        last_sequence = max(slots, default=0)
        for row_key, row in self._single_rows():
            if row[BUFFERED_SEQUENCE] in slots:
                self._deletes[row_key] = row[
                    BUFFERED_TIMESTAMP
                ]  # Without a transaction, a commit was cut short.
                continue
            hot.append(row)
            while len(hot) > packed_count and (self._cold_keys or len(hot) > kept_rows):
                self._note_cold(hot.pop(), kept_rows)
            last_sequence = max(last_sequence, row[BUFFERED_SEQUENCE])
        self._next_sweep_ms = -inf
        self._restore_batches(hot, slots)
        return last_sequence

    def _restore_batches(self, rows: list[Buffered], slots: dict[int, int]) -> None:
        """Group restored rows into batches. `slots` has the slot of each packed row's sequence."""
        for slot, slot_rows in groupby(
            sorted(rows, key=SEQUENCE), lambda row: slots.get(row[BUFFERED_SEQUENCE])
        ):
            for row in slot_rows:
                self.hot.add(row)
            first = len(self._batches)
            batch_rows = self.hot.take_new()
            if slot is None:
                self._add_batches(batch_rows)
            else:
                self._batches.append(_Batch(batch_rows, *self.hot.last_of(batch_rows)))
            for batch in self._batches[first:]:
                batch.is_stored = True
                batch.slot = slot
        used = set(slots.values())
        self._batched_count = len(rows)
        self.pack_count = len(used)
        self._free_slots = [slot for slot in range(max(used, default=0)) if slot not in used]


@dataclass(slots=True)
class _Sweep:
    """A scan of the store that deletes expired cold rows.

    `keys` becomes the next filter of the cold keys.
    """

    keys: bytearray
    next_key: bytes = b""
    has_rows: bool = False


def _single_row(row_key: bytes, stored: bytes) -> Buffered:
    _, timestamp_ms, sequence = _PLACE.unpack(row_key[-_PLACE.size :])
    return timestamp_ms, sequence, leading_key(row_key), without_timestamp(stored)
