"""The rows that one side of a stream join has in memory, the *hot* rows.

`HotRows` keeps them as Python objects. The native codec's `BufferedRows` has the same methods, and
keeps them in C. It cannot remove a single row, so it serves only inner joins.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final, Protocol

import msgspec

Buffered = tuple[int, int, bytes, bytes]
"""Timestamp in ms, sequence, key, encoded value. Sorts by time; no two have the same sequence."""

BUFFERED_TIMESTAMP: Final = 0
BUFFERED_SEQUENCE: Final = 1
BUFFERED_KEY: Final = 2
BUFFERED_VALUE: Final = 3


TIME: Final = itemgetter(BUFFERED_TIMESTAMP)
SEQUENCE: Final = itemgetter(BUFFERED_SEQUENCE)
KEY: Final = itemgetter(BUFFERED_KEY)
VALUE: Final = itemgetter(BUFFERED_VALUE)

encode_pack: Final = msgspec.msgpack.Encoder().encode
decode_pack: Final = msgspec.msgpack.Decoder(list[Buffered]).decode


class Hot[B: Sequence[Any]](Protocol):
    """Rows by key and time, and in batches by arrival.

    B is the type of a batch. It has an item for each row, and a slice of it is a batch too.
    """

    @property
    def new_count(self) -> int:
        """How many rows are in no batch yet."""

    @property
    def newest_ms(self) -> int:
        """The time of the last of those."""

    def add(self, row: Buffered, /) -> None:
        """Add a row. Rows come in the order of their sequences."""

    def between(self, key: bytes, from_ms: int, to_ms: int, /) -> list[Buffered]:
        """The rows of a key by time. Both ends are inclusive."""

    def has(self, timestamp_ms: int, sequence: int, key: bytes, /) -> bool:
        """Whether it has this row."""

    def take_new(self) -> B:
        """Make a batch of the rows that are in none."""

    def last_of(self, batch: B, /) -> tuple[int, int]:
        """The last sequence of a batch, and its latest time in ms."""

    def size_bytes(self, batch: B, /) -> int:
        """The size of a batch's keys and values."""

    def read(self, batch: B, /) -> list[Buffered]:
        """The rows of a batch."""

    def pack(self, batch: B, /) -> bytes:
        """The rows of a batch, as `encode_pack` writes them."""

    def forget(self, batches: list[B], /) -> None:
        """Remove the rows of the oldest batches. That is cheaper for many batches at once."""


class HotRows:
    """`Hot` rows as tuples. A batch is a list of them.

    The join itself adds each row to `by_key` and to `new`, which saves a call.
    """

    def __init__(self) -> None:
        self.by_key: dict[bytes, list[Buffered]] = {}
        """The rows, by time."""
        self.new: list[Buffered] = []
        """The latest of them, which are in no batch yet."""

    @property
    def new_count(self) -> int:
        return len(self.new)

    @property
    def newest_ms(self) -> int:
        return self.new[-1][BUFFERED_TIMESTAMP]

    def add(self, row: Buffered) -> None:
        self.new.append(row)
        insort(self.by_key.setdefault(row[BUFFERED_KEY], []), row)

    def between(self, key: bytes, from_ms: int, to_ms: int) -> list[Buffered]:
        rows = self.by_key.get(key, [])
        return rows[bisect_left(rows, (from_ms,)) : bisect_left(rows, (to_ms + 1,))]

    def has(self, timestamp_ms: int, sequence: int, key: bytes) -> bool:
        rows = self.by_key.get(key, [])
        index = bisect_left(rows, (timestamp_ms, sequence))
        return index < len(rows) and rows[index][BUFFERED_SEQUENCE] == sequence

    def has_any(self, key: bytes, from_ms: int, to_ms: int) -> bool:
        rows = self.by_key.get(key, [])
        index = bisect_left(rows, (from_ms,))
        return index < len(rows) and rows[index][BUFFERED_TIMESTAMP] <= to_ms

    def take(self, timestamp_ms: int, sequence: int, key: bytes) -> bytes | None:
        """Remove a row from `by_key`, and return its value; None if the row is not there."""
        rows = self.by_key.get(key, [])
        index = bisect_left(rows, (timestamp_ms, sequence))
        if index == len(rows) or rows[index][BUFFERED_SEQUENCE] != sequence:
            return None
        if len(rows) == 1:
            del self.by_key[key]
        return rows.pop(index)[BUFFERED_VALUE]

    def take_new(self) -> list[Buffered]:
        batch = self.new.copy()
        self.new.clear()
        return batch

    def last_of(self, batch: list[Buffered]) -> tuple[int, int]:
        return batch[-1][BUFFERED_SEQUENCE], max(map(TIME, batch))

    def size_bytes(self, batch: list[Buffered]) -> int:
        return sum(map(len, map(KEY, batch))) + sum(map(len, map(VALUE, batch)))

    def read(self, batch: list[Buffered]) -> list[Buffered]:
        return batch

    def pack(self, batch: list[Buffered]) -> bytes:
        return encode_pack(batch)

    def forget(self, batches: list[list[Buffered]]) -> None:
        by_key = self.by_key
        if not (gone := list(chain.from_iterable(batches))):
            return
        last_sequence = gone[-1][BUFFERED_SEQUENCE]
        after = (max(map(TIME, gone)) + 1,)
        for key, own_count in Counter(map(KEY, gone)).items():
            if len(rows := by_key[key]) == own_count:
                del by_key[key]
            elif (end := bisect_left(rows, after)) == own_count:
                del rows[:end]
            else:
                rows[:end] = [row for row in rows[:end] if row[BUFFERED_SEQUENCE] > last_sequence]
