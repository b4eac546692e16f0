"""Codecs for the fields of metadata records, and for whole records.

A record is a frozen dataclass whose fields say in their `Annotated` type how they look in bytes, in
the order of the bytes. `RecordCodec` reads that once and then encodes and decodes. The elements are
the compact forms of Kafka's protocol (KIP-482); every struct ends with its tagged fields.
Source: `MetadataRecordSerde` and the schemas beside it in apache/kafka, metadata.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from struct import Struct
from typing import Any, Final, NamedTuple, get_type_hints
from uuid import UUID

from flowlog.wire.primitives import (
    ProtocolError,
    expect_position,
    put_compact_bytes,
    put_compact_count,
    put_compact_string,
    put_nullable_compact_string,
    put_tag,
    put_uvarint,
    read_compact_count,
    read_compact_slice,
    read_compact_string,
    read_nullable_compact_string,
    read_tags,
    skip_tags,
)


class FieldType(NamedTuple):
    """The codec of one type of field.

    `put` appends one value to `out`; `read` reads it from `buffer` between a position and an end.
    """

    put: Callable[[bytearray, Any], None]
    read: Callable[[bytes, int, int], tuple[Any, int]]


@dataclass(frozen=True, slots=True)
class Since:
    """An annotation for a field that exists from this version of the record on.

    In earlier versions it has its default.
    """

    version: int


@dataclass(frozen=True, slots=True)
class Tagged:
    """A tagged field: omitted when it is `absent` or None, and read as its default if omitted."""

    tag: int
    absent: Any = None
    since: int = 0


def _number(layout: str) -> FieldType:
    number = Struct(layout)

    def put(out: bytearray, value: Any) -> None:
        out += number.pack(value)

    def read(buffer: bytes, position: int, _: int) -> tuple[Any, int]:
        return number.unpack_from(buffer, position)[0], position + number.size

    return FieldType(put, read)


def _put_uuid(out: bytearray, value: UUID) -> None:
    out += value.bytes


def _read_uuid(buffer: bytes, position: int, _: int) -> tuple[UUID, int]:
    return UUID(bytes=buffer[position : position + 16]), position + 16


def _read_bytes(buffer: bytes, position: int, end: int) -> tuple[bytes, int]:
    value, position = read_compact_slice(buffer, position, end)
    return bytes(value), position


BOOL: Final = _number(">?")
INT8: Final = _number(">b")
INT16: Final = _number(">h")
UINT16: Final = _number(">H")
INT32: Final = _number(">i")
INT64: Final = _number(">q")
FLOAT64: Final = _number(">d")
UUID16: Final = FieldType(_put_uuid, _read_uuid)
STRING: Final = FieldType(put_compact_string, read_compact_string)
NULLABLE_STRING: Final = FieldType(put_nullable_compact_string, read_nullable_compact_string)
BYTES: Final = FieldType(put_compact_bytes, _read_bytes)


def array(item: FieldType) -> FieldType:
    """A tuple of such items; null, which only some tagged fields may be, reads as None."""

    def put(out: bytearray, values: Any) -> None:
        put_compact_count(out, len(values))
        for value in values:
            item.put(out, value)

    def read(buffer: bytes, position: int, end: int) -> tuple[Any, int]:
        count, position = read_compact_count(buffer, position)
        if count == -1:
            return None, position
        if count > end - position:  # Each item takes a byte at least.
            raise ProtocolError(f"an array of {count} elements in {end - position} bytes")
        values = []
        for _ in range(count):
            value, position = item.read(buffer, position, end)
            values.append(value)
        return tuple(values), position

    return FieldType(put, read)


def struct(make: Callable[..., Any], *parts: FieldType) -> FieldType:
    """A struct of these parts, built by `make`; its tagged fields are skipped."""

    def put(out: bytearray, value: Any) -> None:
        for part, field_value in zip(parts, value, strict=True):
            part.put(out, field_value)
        out.append(0)

    def read(buffer: bytes, position: int, end: int) -> tuple[Any, int]:
        values = []
        for part in parts:
            value, position = part.read(buffer, position, end)
            values.append(value)
        return make(*values), skip_tags(buffer, position, end)

    return FieldType(put, read)


class RecordCodec:
    """The encoder and decoder of one type of record, of any version up to `newest`."""

    def __init__(self, record_id: int, record: type[Any], *, newest: int, written: int) -> None:
        """`written` is the version in use; a record goes higher when a field in it needs that."""
        self.record_id = record_id
        self.record = record
        self.newest = newest
        self._written = written
        self._plain: list[tuple[str, FieldType, int]] = []
        self._tagged: dict[int, tuple[str, FieldType, Tagged]] = {}
        hints = get_type_hints(record, include_extras=True)
        for name, hint in hints.items():
            field_type, *more = hint.__metadata__
            if more and isinstance(more[0], Tagged):
                self._tagged[more[0].tag] = name, field_type, more[0]
            else:
                self._plain.append((name, field_type, more[0].version if more else 0))

    def encode(self, record: Any) -> tuple[int, bytes]:
        """Return the record's version and its encoded fields."""
        version = self._written
        tags = bytearray()
        count = 0
        for tag, (name, field_type, tagged) in self._tagged.items():
            value = getattr(record, name)
            if value is None or value == tagged.absent:
                continue
            version = max(version, tagged.since)
            count += 1
            encoded = bytearray()
            field_type.put(encoded, value)
            put_tag(tags, tag, encoded)
        out = bytearray()
        for name, field_type, since in self._plain:
            if version >= since:
                field_type.put(out, getattr(record, name))
        put_uvarint(out, count)
        return version, bytes(out + tags)

    def decode(self, buffer: bytes, position: int, version: int) -> tuple[Any, int]:
        """Decode the record at `position`; return it and the position after it.

        Raises:
            Any of `flowlog.wire.primitives.MALFORMED`.
        """
        end = len(buffer)
        values = {}
        for name, field_type, since in self._plain:
            if version >= since:
                values[name], position = field_type.read(buffer, position, end)
                if values[name] is None and field_type is not NULLABLE_STRING:
                    raise ProtocolError(f"null for {name}")
        found, position = read_tags(buffer, position, end, self._tagged)
        for tag, (start, stop) in found.items():
            name, field_type, tagged = self._tagged[tag]
            if version < tagged.since:
                raise ProtocolError(f"{name} does not exist in version {version}")
            value, behind = field_type.read(buffer, start, stop)
            expect_position(behind, stop)
            if value != tagged.absent:
                values[name] = value
        return self.record(**values), position
