"""Encodes and decodes the fields in Kafka's internal records, such as those of `__consumer_offsets`.

These are strings, bytes, big-endian integers, arrays and tagged fields.

Source: the protocol guide's primitive types; `Readable` and `Writable` in apache/kafka, clients.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from typing import Final
from uuid import UUID

from .primitives import uvarint

NULL: Final = -1


def string(text: str) -> bytes:
    """Length i16, then UTF-8. Raises `ValueError` above 32,767 bytes."""
    encoded = text.encode()
    if len(encoded) > 0x7FFF:
        raise ValueError(f"a string of {len(encoded)} bytes does not fit its length field")
    return len(encoded).to_bytes(2, "big") + encoded


def compact_string(text: str) -> bytes:
    """Length plus one as a varint, then UTF-8."""
    encoded = text.encode()
    return uvarint(len(encoded) + 1) + encoded


def nullable_string(text: str | None) -> bytes:
    return b"\xff\xff" if text is None else string(text)


def compact_nullable_string(text: str | None) -> bytes:
    return b"\x00" if text is None else compact_string(text)


def compact_bytes(data: bytes) -> bytes:
    """Length plus one as a varint, then the bytes."""
    return uvarint(len(data) + 1) + data


def sized_bytes(data: bytes) -> bytes:
    """Length i32, then the bytes."""
    return len(data).to_bytes(4, "big") + data


class FieldReader:
    """A reader of the fields of one record's key or value, in order and never beyond its end.

    Every method raises `ValueError` when the bytes end too early.
    """

    __slots__ = ("_data", "_position")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    def raw(self, size: int) -> bytes:
        end = self._position + size
        if size < 0 or end > len(self._data):
            raise ValueError(f"{size} bytes wanted at {self._position} of {len(self._data)}")
        taken = self._data[self._position : end]
        self._position = end
        return taken

    def int8(self) -> int:
        return int.from_bytes(self.raw(1), "big", signed=True)

    def int16(self) -> int:
        return int.from_bytes(self.raw(2), "big", signed=True)

    def int32(self) -> int:
        return int.from_bytes(self.raw(4), "big", signed=True)

    def int64(self) -> int:
        return int(struct.unpack(">q", self.raw(8))[0])

    def string(self, *, compact: bool = False) -> str:
        text = self.nullable_string(compact=compact)
        if text is None:
            raise ValueError("null where a string belongs")
        return text

    def nullable_string(self, *, compact: bool = False) -> str | None:
        size = self.uvarint() - 1 if compact else self.int16()
        return None if size == NULL else self.raw(size).decode()

    def sized_bytes(self, *, compact: bool = False) -> bytes:
        return self.raw(self.uvarint() - 1 if compact else self.int32())

    def array_count(self, *, compact: bool = False) -> int:
        """Read an array's count, bounded by the remaining bytes: an element takes at least one."""
        count = self.uvarint() - 1 if compact else self.int32()
        if not 0 <= count <= len(self._data) - self._position:
            raise ValueError(f"an array of {count} in {len(self._data)} bytes")
        return count

    def uvarint(self) -> int:
        value = shift = 0
        while True:
            byte = self.raw(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7
            if shift > 28:
                raise ValueError("a varint of more than five bytes")

    def tags(self) -> dict[int, bytes]:
        """The tagged fields that end a struct of a flexible version, by tag."""
        return {self.uvarint(): self.raw(self.uvarint()) for _ in range(self.uvarint())}


VERSION_0: Final = b"\x00\x00"
NO_TAGS: Final = b"\x00"


def value_of_version_0(data: bytes) -> FieldReader:
    """The fields after the version. Raises `ValueError` for any version but 0."""
    fields = FieldReader(data)
    version = fields.int16()
    if version != 0:
        raise ValueError(f"a record's value of version {version}")
    return fields


def integer(value: int, size: int) -> bytes:
    """Encode a signed integer in `size` bytes."""
    return value.to_bytes(size, "big", signed=True)


def to_integer(data: bytes) -> int:
    return int.from_bytes(data, "big", signed=True)


def tagged(number: int, data: bytes) -> bytes:
    """Encode a tagged fields section with a single field."""
    return b"\x01" + uvarint(number) + uvarint(len(data)) + data


def array[T](items: Iterable[T], encode: Callable[[T], bytes]) -> bytes:
    encoded = [encode(item) for item in items]
    return uvarint(len(encoded) + 1) + b"".join(encoded)


def int32s(values: Iterable[int]) -> bytes:
    return array(values, lambda value: integer(value, 4))


def read_array[T](fields: FieldReader, decode: Callable[[FieldReader], T]) -> list[T]:
    return [decode(fields) for _ in range(fields.array_count(compact=True))]


def read_int32s(fields: FieldReader) -> list[int]:
    return read_array(fields, lambda f: f.int32())


def topic_partitions(topic_id: UUID, partitions: Iterable[int]) -> bytes:
    """A topic's id and some of its partitions, in their order."""
    return topic_id.bytes + int32s(sorted(partitions)) + NO_TAGS


def read_topic_partitions(fields: FieldReader) -> tuple[UUID, list[int]]:
    found = UUID(bytes=fields.raw(16)), read_int32s(fields)
    fields.tags()
    return found
