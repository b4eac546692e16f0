"""Aggregates such as min and max over a table, whose rows can be updated or deleted.

No state of a fixed size can subtract a row from them.

Each keeps its values in a sorted list beside the state; see `operators/changing_rows/group_table.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain, islice, repeat
from typing import Any, Final

import msgspec

from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.changing_rows.sorted_rows import Counted
from flowlog.streams.serdes.packed import packer, unpacker
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import may_hold_datetimes
from flowlog.streams.state.index_values import END, descending, encode_value

Read = Callable[[Any], Any]
Summarize = Callable[[list[tuple[bytes, int]]], bytes | None]
"""Takes a group's distinct values in their order, each with its count. It must not fail."""

_ALL_ENTRIES: Final = 1 << 40


def extreme_column(name: str, field: str, read: Read, kind: Any, *, is_max: bool) -> SortedColumn:
    """`fl.min` or `fl.max`. As in a stream, None and NaN do not count."""
    encode, decode = _codec(kind)

    def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
        if (value := read(row)) is None or value != value:
            return None
        order = encode_value(value)
        return descending(order) if is_max else order, encode(value)

    return SortedColumn(
        name, field, entry_of, lambda first: decode(first[0].row) if first else None
    )


def distinct_column(name: str, field: str, read: Read) -> SortedColumn:
    """The number of distinct values."""

    def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
        if (value := read(row)) is None:
            return None
        try:
            return encode_value(value), b""
        except TypeError:  # It has no order, which a count does not need.
            return END + msgspec.msgpack.encode(value, order="deterministic"), b""

    return SortedColumn(name, field, entry_of)


def top_column(
    name: str, field: str, read: Read, kind: Any, size: int, rows: Serde[Any]
) -> SortedColumn:
    """`fl.top`, as a `sketches.Ranking`. Among equals, the greatest identity is first."""
    encode, decode = _codec(tuple[kind, bytes])

    def entry_of(row: Any, identity: bytes) -> tuple[bytes, bytes] | None:
        if (score := read(row)) is None or score != score:
            return None
        order = descending(encode_value(score) + END + encode_value(identity))
        return order, encode((score, rows.encode(row)))

    def value_of(first: list[Counted]) -> list[Any]:
        copies = chain.from_iterable(repeat(decode(entry.row), entry.count) for entry in first)
        return list(islice(copies, size))[::-1]

    return SortedColumn(name, field, entry_of, value_of, size)


def summary_column(
    name: str, field: str, read: Read, summarize: Summarize, split_at: Callable[[int], int] | None
) -> SortedColumn:
    """A function of all values. Without `split_at`, each batch that changes a group reads its whole list."""

    def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
        return None if (value := read(row)) is None else (value, value)

    def value_of(entries: list[Counted]) -> bytes | None:
        return summarize([(entry.row, entry.count) for entry in entries])

    return SortedColumn(name, field, entry_of, value_of, _ALL_ENTRIES, split_at)


def _codec(kind: Any) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    """The functions that encode and decode a column's values.

    A value that lacks its declared type fails with its own row, and not once it is first.
    """
    pack, unpack = packer(has_datetimes=may_hold_datetimes(kind)), unpacker(kind)

    def encode(value: Any) -> bytes:
        unpack(encoded := pack(value))
        return encoded

    return encode, unpack
