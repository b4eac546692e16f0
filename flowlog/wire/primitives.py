"""Kafka protocol: readers and writers of variable-size values.

Each reader is bounded by the bytes that are really there.
All take a buffer, a position in it and, where they slice, the exclusive end of what may be read;
they return the value and the position after it. A read past the buffer raises `IndexError` or
`struct.error`, and unknown error numbers `KeyError`: `codec` turns all of
them into `ProtocolError`. What those would not catch (Python slices shorten themselves) is
checked here.
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from functools import lru_cache
from struct import Struct
from typing import Final
from uuid import UUID


class ProtocolError(Exception):
    """The error raised when bytes are not a valid Kafka message. Their connection is closed.

    The message says what was wrong and never repeats the bytes, so that it can be logged.
    """


MALFORMED: Final = (ProtocolError, struct.error, LookupError, ValueError)
"""What readers raise on malformed bytes: reads past the end, or unknown error numbers.
Callers of a reader catch these and raise `ProtocolError`."""


Buffer = bytes | bytearray | memoryview

MAX_STRING_BYTES: Final = 0x7FFF
"""Kafka's limit for every string, even if the length encoding allows more."""

MAX_TAG_COUNT: Final = 1_000
"""Tagged fields in one struct; Kafka's own schemas define fewer than ten."""

MAX_ELEMENT_COUNT: Final = 1_000_000
"""Array elements in one message, all arrays together. An element takes a few bytes on the wire
and a hundred in memory: without this bound a 100 MiB frame could ask for gigabytes."""

ZERO_UUID: Final = bytes(16)

_int16_at: Final = Struct(">h").unpack_from
_int32_at: Final = Struct(">i").unpack_from
_UVARINT_MAX_BYTES: Final = 5
_UINT32_MAX: Final = 2**32 - 1


def read_uvarint(buffer: Buffer, position: int) -> tuple[int, int]:
    """Read an unsigned varint of at most 32 bits, in at most five bytes."""
    value = buffer[position]
    if value < 0x80:
        return value, position + 1
    byte = buffer[position + 1]
    if byte < 0x80:
        return value & 0x7F | byte << 7, position + 2
    value = value & 0x7F | (byte & 0x7F) << 7
    for index in range(2, _UVARINT_MAX_BYTES):
        byte = buffer[position + index]
        value |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            if value > _UINT32_MAX:
                break
            return value, position + index + 1
    raise ProtocolError("a varint has more than 32 bits")


def _stop(position: int, length: int, end: int) -> int:
    stop = position + length
    if length < 0 or stop > end:
        raise ProtocolError(f"a value of {length} bytes where {end - position} are left")
    return stop


def _text(buffer: Buffer, position: int, length: int, end: int) -> tuple[str, int]:
    stop = position + length
    if stop > end or not 0 <= length <= MAX_STRING_BYTES:
        raise ProtocolError(f"a string of {length} bytes where {end - position} are left")
    try:
        return str(buffer[position:stop], "utf-8"), stop
    except UnicodeDecodeError:  # Clients in C and Go send any bytes, and Kafka replaces them too.
        text = str(buffer[position:stop], "utf-8", "replace")
    if len(text.encode()) > MAX_STRING_BYTES:
        raise ProtocolError("a string is too long once its invalid UTF-8 is replaced")
    return text, stop


def read_string(buffer: Buffer, position: int, end: int) -> tuple[str, int]:
    """Read a string prefixed by a 16-bit length."""
    (length,) = _int16_at(buffer, position)
    return _text(buffer, position + 2, length, end)


def read_nullable_string(buffer: Buffer, position: int, end: int) -> tuple[str | None, int]:
    """Read a string prefixed by a 16-bit length, where -1 means null."""
    (length,) = _int16_at(buffer, position)
    if length == -1:
        return None, position + 2
    return _text(buffer, position + 2, length, end)


def read_compact_string(buffer: Buffer, position: int, end: int) -> tuple[str, int]:
    """Read a string prefixed by a varint of its length plus one."""
    length = buffer[position]
    if length < 0x80:
        return _text(buffer, position + 1, length - 1, end)
    length, position = read_uvarint(buffer, position)
    return _text(buffer, position, length - 1, end)


def read_nullable_compact_string(buffer: Buffer, position: int, end: int) -> tuple[str | None, int]:
    """Read a string prefixed by a varint of its length plus one, where 0 means null."""
    if buffer[position] == 0:
        return None, position + 1
    return read_compact_string(buffer, position, end)


def read_slice(buffer: Buffer, position: int, end: int) -> tuple[Buffer, int]:
    """Read bytes prefixed by a 32-bit length; a slice of the buffer, so no copy of a memoryview."""
    (length,) = _int32_at(buffer, position)
    stop = _stop(position + 4, length, end)
    return buffer[position + 4 : stop], stop


def read_nullable_slice(buffer: Buffer, position: int, end: int) -> tuple[Buffer | None, int]:
    """`read_slice`, where the length -1 means null."""
    (length,) = _int32_at(buffer, position)
    if length == -1:
        return None, position + 4
    stop = _stop(position + 4, length, end)
    return buffer[position + 4 : stop], stop


def read_compact_slice(buffer: Buffer, position: int, end: int) -> tuple[Buffer, int]:
    """Read bytes prefixed by a varint of their length plus one; a slice of the buffer."""
    length, position = read_uvarint(buffer, position)
    stop = _stop(position, length - 1, end)
    return buffer[position:stop], stop


def read_nullable_compact_slice(
    buffer: Buffer, position: int, end: int
) -> tuple[Buffer | None, int]:
    """`read_compact_slice`, where the varint 0 means null."""
    length, position = read_uvarint(buffer, position)
    if length == 0:
        return None, position
    stop = _stop(position, length - 1, end)
    return buffer[position:stop], stop


def read_count(buffer: Buffer, position: int) -> tuple[int, int]:
    """Read an array's count of 32 bits; -1 means null."""
    (count,) = _int32_at(buffer, position)
    if count < -1:
        raise ProtocolError(f"an array of {count} elements")
    return count, position + 4


def read_compact_count(buffer: Buffer, position: int) -> tuple[int, int]:
    """Read an array's count from a varint of the count plus one; -1 means null."""
    count = buffer[position]
    if count < 0x80:
        return count - 1, position + 1
    count, position = read_uvarint(buffer, position)
    return count - 1, position


def claim(count: int, least_bytes: int, left_bytes: int, budget: list[int]) -> None:
    """Check an array's count against the remaining bytes and the element budget.

    Args:
        count: null (-1) is rejected too; readers of nullable arrays check for it first.
        least_bytes: the fewest bytes one element takes.
        budget: one number, the elements that the message may still have; counted down here.
    """
    if count * least_bytes > left_bytes or count < 0:
        raise ProtocolError(f"an array of {count} elements in {left_bytes} bytes")
    budget[0] -= count
    if budget[0] < 0:
        raise ProtocolError("too many array elements in one message")


def read_tags(
    buffer: Buffer, position: int, end: int, known: Collection[int]
) -> tuple[dict[int, tuple[int, int]], int]:
    """Find a struct's tagged fields: start and exclusive stop of each known one.

    Unknown tags are skipped. KIP-482 requires ascending order, which also rules out duplicates.
    """
    count, position = read_uvarint(buffer, position)
    if count > MAX_TAG_COUNT:
        raise ProtocolError(f"a struct with {count} tagged fields")
    found: dict[int, tuple[int, int]] = {}
    last_tag = -1
    for _ in range(count):
        tag, position = read_uvarint(buffer, position)
        length, position = read_uvarint(buffer, position)
        if tag <= last_tag:
            raise ProtocolError(f"tag {tag} follows tag {last_tag}")
        stop = _stop(position, length, end)
        if tag in known:
            found[tag] = (position, stop)
        last_tag = tag
        position = stop
    return found, position


def skip_tags(buffer: Buffer, position: int, end: int) -> int:
    """Skip the tagged fields of a struct with no known tags; return the position after them."""
    if buffer[position] == 0:
        return position + 1
    _, position = read_tags(buffer, position, end, ())
    return position


def expect_end(position: int, end: int) -> None:
    """Check that a message ends where its bytes end."""
    if position != end:
        raise ProtocolError(f"{end - position} bytes are left over")


def expect_position(position: int, stop: int) -> None:
    """Check that a tagged field's value filled its declared size exactly."""
    if position != stop:
        raise ProtocolError(f"a tagged field ends {stop - position} bytes off its size")


@lru_cache(maxsize=1024)
def uuid_of(raw: bytes) -> UUID | None:
    """The UUID in 16 bytes, `None` for all zeroes; raises `ValueError` for any other size.

    Cached: the same few topics are asked for over and over.
    """
    return None if raw == ZERO_UUID else UUID(bytes=raw)


_int16: Final = Struct(">h").pack
_int32: Final = Struct(">i").pack
_NULL_INT16: Final = _int16(-1)
_NULL_INT32: Final = _int32(-1)


def uvarint(value: int) -> bytes:
    """An unsigned varint: seven bits a byte, the lowest first, the top bit set on all but the last."""
    if value < 0x80:
        return value.to_bytes(1, "big")
    if value < 0x4000:
        return bytes((value & 0x7F | 0x80, value >> 7))
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def put_uvarint(out: bytearray, value: int) -> None:
    if value < 0x80:
        out.append(value)
    else:
        out += uvarint(value)


def put_string(out: bytearray, value: str) -> None:
    """Write a string prefixed by a 16-bit length."""
    encoded = value.encode()
    out += _int16(len(encoded))
    out += encoded


def put_nullable_string(out: bytearray, value: str | None) -> None:
    """Write a string prefixed by a 16-bit length, -1 for null."""
    if value is None:
        out += _NULL_INT16
    else:
        put_string(out, value)


def put_compact_string(out: bytearray, value: str) -> None:
    """Write a string prefixed by a varint of its length plus one."""
    encoded = value.encode()
    if len(encoded) > MAX_STRING_BYTES:
        raise ValueError(f"a string of {len(encoded)} bytes; Kafka takes {MAX_STRING_BYTES}")
    put_uvarint(out, len(encoded) + 1)
    out += encoded


def put_nullable_compact_string(out: bytearray, value: str | None) -> None:
    """Write a string prefixed by a varint of its length plus one, 0 for null."""
    if value is None:
        out.append(0)
    else:
        put_compact_string(out, value)


def put_bytes(out: bytearray, value: Buffer) -> None:
    """Write bytes prefixed by a 32-bit length."""
    out += _int32(len(value))
    out += value


def put_nullable_bytes(out: bytearray, value: Buffer | None) -> None:
    """Write bytes prefixed by a 32-bit length, -1 for null."""
    if value is None:
        out += _NULL_INT32
    else:
        put_bytes(out, value)


def put_compact_bytes(out: bytearray, value: Buffer) -> None:
    """Write bytes prefixed by a varint of their length plus one."""
    put_uvarint(out, len(value) + 1)
    out += value


def put_nullable_compact_bytes(out: bytearray, value: Buffer | None) -> None:
    """Write bytes prefixed by a varint of their length plus one, 0 for null."""
    if value is None:
        out.append(0)
    else:
        put_compact_bytes(out, value)


def put_count(out: bytearray, count: int) -> None:
    """Write an array's count in 32 bits; -1 for null."""
    out += _int32(count)


def put_compact_count(out: bytearray, count: int) -> None:
    """Write an array's count as a varint of the count plus one; -1 for null."""
    if count < 0x7F:
        out.append(count + 1)
    else:
        put_uvarint(out, count + 1)


def put_tag(out: bytearray, tag: int, value: Buffer) -> None:
    """Write one tagged field around its encoded value (KIP-482)."""
    put_uvarint(out, tag)
    put_uvarint(out, len(value))
    out += value


def uuid_bytes(value: UUID | None) -> bytes:
    """A UUID's 16 bytes; zeroes for `None`."""
    return ZERO_UUID if value is None else value.bytes
