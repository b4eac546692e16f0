"""Encodes the values of a table's secondary index as bytes that sort as the values do.

A value begins with a tag for its type, and no value's bytes are a prefix of another's. So several
values are simply joined, and the entries that begin with some values are one range of keys.

Integers, floats and decimals are one type: 1 equals 1.0, and 0.1 equals Decimal("0.1"). Text sorts by
code point, a time with a zone as UTC, and a member of an enum as its value. After all other values
come NaN and then None.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final
from uuid import UUID

END: Final = b"\0"
"""In an entry, it follows the last value. It sorts before every tag."""
NAIVE_TIME: Final = b"l"
NAN: Final = b"y"
NONE: Final = b"z"

TYPE_NAMES: Final = {
    b"b": "a bool",
    b"n": "a number",
    b"s": "text",
    b"r": "bytes",
    b"u": "a UUID",
    b"d": "a date",
    b"a": "a datetime with a zone",
    NAIVE_TIME: "a datetime without a zone",
    b"t": "a time",
    b"p": "a duration",
}
"""By tag."""

_TEXT_END: Final = b"\0\1"
_WIDE_BYTES: Final = 9
_SIZES: Final = {b"b": 1, b"u": 16, NAN: 0, NONE: 0}
_EXACT_MAX: Final = 2**53
_MICROSECOND: Final = timedelta(microseconds=1)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_INVERTED: Final = bytes(range(255, -1, -1))
_pack_number: Final = struct.Struct(">cdc").pack
_pack_float: Final = struct.Struct(">d").pack


def encode_value(value: Any) -> bytes:
    """A tuple counts as several values. Raises TypeError for a value that has no order."""
    return _ENCODERS.get(type(value), _of_subclass)(value)


def encode_values(values: Iterable[Any]) -> bytes:
    """Several values, which sort by the first, then by the second, and so on."""
    return b"".join(map(encode_value, values))


def descending(encoded: bytes) -> bytes:
    """Bytes that sort in the opposite order of these encoded values."""
    return (encoded + END).translate(_INVERTED)


def encode_each(values: list[Any]) -> list[bytes]:
    """`encode_value` for many values."""
    types = set(map(type, values))
    if types == {str} and "\0" not in "".join(values):
        with suppress(UnicodeEncodeError):
            return [f"s{value}\0\1".encode() for value in values]
    encode = _ENCODERS.get(types.pop(), encode_value) if len(types) == 1 else encode_value
    return list(map(encode, values))


def tags_in(encoded: bytes) -> Iterator[bytes]:
    """The tag of each value, up to `END`. The last value may be only a tag."""
    return (value[:1] for value in values_in(encoded))


def values_in(encoded: bytes) -> Iterator[bytes]:
    """The bytes of each value, up to `END`."""
    position = 0
    while (tag := encoded[position : position + 1]) not in (b"", END):
        start = position
        position += 1 + (0 if tag in b"sr" else _SIZES.get(tag, _WIDE_BYTES))
        if tag in b"sr" or (tag == b"n" and encoded[position - 1 : position] != b"="):
            position += len(encoded[position:].partition(_TEXT_END)[0]) + len(_TEXT_END)
        yield encoded[start:position]


def _float(value: float) -> bytes:
    if value > 0:
        return _pack_number(b"n", -value, b"=")  # The sign bit puts it after negative numbers.
    if value < 0:
        return b"n%b=" % _pack_float(value).translate(_INVERTED)
    return _pack_number(b"n", -0.0, b"=") if value == 0 else NAN


def _int(value: int) -> bytes:
    if 0 < value < _EXACT_MAX:
        return _pack_number(b"n", -value, b"=")
    return _float(value) if abs(value) < _EXACT_MAX else _decimal(Decimal(value))


def _decimal(value: Decimal) -> bytes:
    """The nearest float. If the value differs from that float, "<" or ">" and its digits follow."""
    if value.is_nan():
        return NAN
    near = float(value)
    meant = Decimal(repr(near)) if abs(near) < _EXACT_MAX else Decimal.from_float(near)
    if value == meant:
        return _float(near)
    digits = "".join(map(str, value.as_tuple().digits)).rstrip("0")
    exact = _wide(value.adjusted()) + digits.encode() + b"."
    exact = exact.translate(_INVERTED) if value < 0 else exact
    return _float(near)[:-1] + (b"<" if value < meant else b">") + _terminated(exact)


def _text(value: str) -> bytes:
    return b"s%b\0\1" % value.encode("utf-8", "surrogatepass").replace(b"\0", b"\0\xff")


def _terminated(data: bytes) -> bytes:
    return data.replace(b"\0", b"\0\xff") + _TEXT_END


def _wide(number: int) -> bytes:
    return (number + (1 << 8 * _WIDE_BYTES - 1)).to_bytes(_WIDE_BYTES)


def _datetime(value: datetime) -> bytes:
    if value.utcoffset() is None:
        return NAIVE_TIME + _wide((value.replace(tzinfo=UTC) - _EPOCH) // _MICROSECOND)
    return b"a" + _wide((value - _EPOCH) // _MICROSECOND)


def _of_subclass(value: Any) -> bytes:
    if isinstance(value, Enum):
        return encode_value(value.value)
    for cls, encode in _ENCODERS.items():
        if isinstance(value, cls):
            return encode(value)
    if getattr(value, "shape", None) == ():  # a scalar of NumPy
        return encode_value(value.item())
    raise TypeError(f"a value of type {type(value).__name__} cannot be indexed")


_ENCODERS: Final[dict[type, Callable[[Any], bytes]]] = {
    type(None): lambda _: NONE,
    bool: lambda value: b"b1" if value else b"b0",
    int: _int,
    float: _float,
    Decimal: _decimal,
    str: _text,
    bytes: lambda value: b"r" + _terminated(value),
    UUID: lambda value: b"u" + value.bytes,
    datetime: _datetime,
    date: lambda value: b"d" + _wide(value.toordinal()),
    time: lambda value: b"t" + _datetime(datetime.combine(_EPOCH, value))[1:],
    timedelta: lambda value: b"p" + _wide(value // _MICROSECOND),
    tuple: encode_values,
}
