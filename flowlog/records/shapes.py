"""Decodes a batch of JSON, Avro or Protobuf values into Arrow's column buffers.

This fast path runs in C (the *native codec*), and makes no Python object for each value.

The native codec reads the values by a `Shape`. It declines a batch with anything invalid or unusual,
such as a field that occurs twice. The caller then uses the format's library, which decides what is
valid and gives the error.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Literal, NamedTuple

from . import native

Encoding = Literal["json", "avro", "protobuf"]


class Kind(IntEnum):
    """The ways in which a value can be stored, for the native codec.

    `native_source/values.h` has the same numbers.
    """

    ANY = 0
    """Any JSON. It is only skipped."""
    NOTHING = 1
    """Every value is declined, except for null if it is optional."""
    BOOL = 2
    INT = 3
    """In the binary formats, a zigzag varint."""
    VARINT = 4
    FLOAT = 5
    """In the binary formats, any 8 bytes."""
    WORD = 6
    """Any 4 bytes."""
    DECIMAL = 7
    """Avro's. Its column has the 16 bytes of Arrow's `decimal128`."""
    TEXT = 8
    BYTES = 9
    LIST = 10
    MAP = 11
    """Its one part is a record of the key and the value. Repeated keys stay."""
    RECORD = 12
    UNION = 13
    """Avro's. Each branch has a column, which is null in the rows of the others."""


class Shape(NamedTuple):
    """The required structure of a value or a field.

    is_kept: it gets a column, if all shapes around it do. Otherwise it is only checked.
    is_optional: it may be null.
    is_required: its record must have it.
    is_closed: a record may have no other fields than its parts.
    number: of a Protobuf field; or the size of Avro's `fixed`.
    group: the number of the first field in its Protobuf `oneof`.
    """

    kind: Kind
    parts: tuple[Shape, ...] = ()
    name: str = ""
    is_kept: bool = True
    is_optional: bool = False
    is_required: bool = False
    is_closed: bool = False
    number: int = 0
    group: int = 0

    @staticmethod
    def around(kind: Kind, parts: Sequence[Shape]) -> Shape:
        """A shape that is kept if one of its parts is."""
        return Shape(kind, tuple(parts), is_kept=any(part.is_kept for part in parts))


class Column(NamedTuple):
    """The buffers of an Arrow array. A row that is null or missing has zero, or is empty.

    cells: 8 bytes for each number or bool; or the int64 offsets into `data`, or into a list's items.
    data: text or bytes. For JSON's floats, the numbers that a double may have rounded, each followed
        by a space.
    parts: for each part of the shape, its column or None.
    """

    length: int
    validity: bytes
    cells: bytes
    data: bytes
    parts: tuple[Any, ...] = ()


def read_columns(
    encoding: Encoding, shape: Shape, values: list[bytes | None] | Column, start: int = 0
) -> Column | None:
    """Read each value from its byte at `start`. A `Column` of values is read without the GIL.

    Returns None if a value is declined, or without the native codec.

    Raises:
        ValueError: the shape is more than 64 levels deep.
    """
    if native.codec is None:
        return None
    column: Column | None = native.codec.read_values(encoding, shape, values, start, Column)
    return column
