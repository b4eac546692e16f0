"""Filter pushdown: tells a worker which of a table's rows an SQL query needs.

The worker may send more, but never fewer.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

ColumnPath = tuple[str, ...]
"""`KEY`, `START`, `END`, or "value" and then the stored names of fields."""
KEY: Final[ColumnPath] = ("key",)
START: Final[ColumnPath] = ("start",)
END: Final[ColumnPath] = ("end",)
"""A window's bounds are numbers of ms."""

AFTER: Final = b"\xff"
"""Behind an encoded value, it sorts after every index entry that begins with that value."""
ValueRange = tuple[bytes, bytes]
"""The values from the first on and below the second, as `encode_value` gives them."""
ANY_VALUE: Final[ValueRange] = (b"", AFTER)


class RowOrder(msgspec.Struct, frozen=True):
    """The first term of an ORDER BY."""

    column: ColumnPath
    is_descending: bool = False
    has_nulls_first: bool = False


class RowFilter(msgspec.Struct, frozen=True, omit_defaults=True):
    """The conditions, order and limit that an SQL statement puts on one use of a table.

    conditions: a row's column is in one of the ranges, which are sorted and do not overlap.
    limit: so many of these rows are enough: the first in `order`, with all that tie with the last.

    The other fields follow from the conditions, and say where to seek:

    keys: the only possible keys, as text.
    from_key, to_key: bounds for keys that are text; `to_key` is exclusive.
    since_ms, until_ms: all the windows overlap this time.
    """

    conditions: dict[ColumnPath, list[ValueRange]] = {}
    order: RowOrder | None = None
    limit: Annotated[int, msgspec.Meta(ge=1)] | None = None
    keys: list[str] | None = None
    from_key: bytes = b""
    to_key: bytes | None = None
    since_ms: int = 0
    until_ms: int | None = None


class FilteredRead(msgspec.Struct, frozen=True):
    """A read of the rows that pass any of the filters. All its pages have the same random `id`."""

    id: str
    filters: list[RowFilter]


class BatchRequest(msgspec.Struct, frozen=True):
    """The body of `POST /v1/batches/{table}`. Without a partition, it asks for the first batch of each.

    begin: the `next` of the partition's last batch.
    """

    read: FilteredRead
    partition: int | None = None
    begin: bytes = b""
