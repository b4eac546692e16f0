"""Validate a batch's records from a stream of chunks, without keeping them.

Only a few chunks are in memory, however large the decompressed batch or record is. If a record is
longer than a chunk, its key, value and headers are skipped.

The checks are those of DefaultRecord in apache/kafka: each part lies within its record, the parts
fill the record, and the records fill the batch.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from flowlog.records.varint import VARINT_MAX_BYTES, VARLONG_MAX_BYTES, read_varint

from .batch import Buffer, CorruptBatchError, RecordBatchView

Scanned = tuple[int, int, bool]
"""A record's timestamp delta, its offset delta, and whether it has a key."""

RECORD_BYTES_MIN: Final = 7
"""Length, attributes, two deltas, null key, null value, no headers: a byte each."""
JOINED_BYTES_MAX: Final = 64 * 1024
"""A record up to this size is read in one piece."""
PLAIN_BYTES_MAX: Final = 8 * 1024
"""Smaller lengths take two bytes at most."""
NULL_SIZE: Final = 1
"""The length -1, encoded."""


def scan_records(chunks: Iterable[Buffer], record_count: int) -> Iterator[Scanned]:
    """Every record of the uncompressed records in `chunks`, in order.

    Raises:
        CorruptBatchError: they are not `record_count` well-formed records.
    """
    source = iter(chunks)
    data: Buffer = b""
    position = 0
    for _ in range(record_count):
        if len(data) - position < VARINT_MAX_BYTES:
            data = _filled(source, data[position:], VARINT_MAX_BYTES)
            position = 0
        size, start = read_varint(data, position)
        if size <= 0:
            raise CorruptBatchError(f"record length {size}")
        position = start + size
        if position > len(data):
            if size > JOINED_BYTES_MAX:
                record = _LongRecord(source, data[start:], size)
                yield record.scan()
                data = record.rest
                position = 0
                continue
            data = _filled(source, data[start:], size)
            start = 0
            position = size
            if size > len(data):
                raise CorruptBatchError("the last record is cut short")
        yield _scan(data, start, position)
    if position < len(data) or any(map(len, source)):
        raise CorruptBatchError("bytes after the last record")


def check_first_records(data: Buffer, position: int, count: int) -> tuple[int, int]:
    """Check a batch's first `count` records, starting at `position`.

    Returns their end position, and their largest timestamp delta.

    Raises:
        CorruptBatchError: records are missing or malformed, or offset deltas do not count from 0.
    """
    largest_delta = 0
    data_end = len(data)
    for place in range(count):
        if position >= data_end:
            raise CorruptBatchError("fewer records than the header declares")
        size = data[position]
        if size < 0x80:
            size = (size >> 1) ^ -(size & 1)
            position += 1
        elif position + 1 < data_end and (high := data[position + 1]) < 0x80:
            size = (high << 6 | size >> 1 & 0x3F) ^ -(size & 1)
            position += 2
        else:
            size, position = read_varint(data, position)
        if size <= 0:
            raise CorruptBatchError("a record length below 1")
        end = position + size
        timestamp_delta, offset_delta, _ = _scan(data, position, end)
        if offset_delta != place:
            raise CorruptBatchError(f"record {place} has the wrong offset delta")
        if timestamp_delta > largest_delta or not place:
            largest_delta = timestamp_delta
        position = end
    return position, largest_delta


def is_plain_record(data: Buffer, position: int) -> bool:
    """Whether the rest of `data` is one well-formed first record of the most common form.

    That is: under 8 KiB, with a value, no headers, and a key of under 64 bytes or none. False says
    nothing about other records. A length is stored doubled, with 7 bits in each byte.
    """
    last = len(data) - 1
    if not RECORD_BYTES_MIN - 1 <= last - position < PLAIN_BYTES_MAX or data[last]:
        return False
    size = data[position]
    if size >= 0x80:
        position += 1
        size += (data[position] - 1) << 7
    if size != 2 * (last - position) or data[position + 2] or data[position + 3]:  # the deltas
        return False
    key_size = data[position + 4]
    position += 5 + (key_size >> 1)
    if key_size >= 0x80 or (key_size & 1 and key_size != NULL_SIZE) or position >= last:
        return False
    value_size = data[position]
    if value_size >= 0x80:
        position += 1
        value_size += (data[position] - 1) << 7
    return value_size == 2 * (last - position - 1)


def timestamp_of(batch: RecordBatchView, timestamp_delta: int) -> int:
    """A record's timestamp in milliseconds; the log append time if the batch uses it."""
    if batch.is_log_append_time:
        return batch.max_timestamp_ms
    return batch.base_timestamp_ms + timestamp_delta


def _filled(source: Iterator[Buffer], data: Buffer, wanted: int) -> bytes:
    """Extend `data` with chunks until it has `wanted` bytes or the source is exhausted."""
    parts = [data]
    size = len(data)
    while size < wanted and (chunk := next(source, None)) is not None:
        parts.append(chunk)
        size += len(chunk)
    return b"".join(parts)


def _scan(data: Buffer, position: int, end: int) -> Scanned:
    """Check the record body in `data[position:end]`.

    Most numbers in it take one byte; they are read in place, which halves the time.
    """
    try:
        position += 1  # The attributes: unused.
        byte = data[position]
        if byte < 0x80:
            timestamp_delta = (byte >> 1) ^ -(byte & 1)
            position += 1
        else:
            timestamp_delta, position = read_varint(data, position, max_bytes=VARLONG_MAX_BYTES)
        byte = data[position]
        if byte < 0x80:
            offset_delta = (byte >> 1) ^ -(byte & 1)
            position += 1
        else:
            offset_delta, position = read_varint(data, position)
        byte = data[position]
        if byte < 0x80:
            key_bytes = (byte >> 1) ^ -(byte & 1)
            position += 1
        else:
            key_bytes, position = read_varint(data, position)
        if key_bytes > 0:
            position += key_bytes
        byte = data[position]
        if byte < 0x80:
            value_bytes = (byte >> 1) ^ -(byte & 1)
            position += 1
        elif (high := data[position + 1]) < 0x80:
            value_bytes = (high << 6 | byte >> 1 & 0x3F) ^ -(byte & 1)
            position += 2
        else:
            value_bytes, position = read_varint(data, position)
        if value_bytes > 0:
            position += value_bytes
        header_count = data[position]
        if header_count:
            header_count, position = read_varint(data, position)
            for _ in range(header_count):
                name_bytes, position = read_varint(data, position)
                header_bytes, position = read_varint(data, position + name_bytes)
                position += max(0, header_bytes)
                if name_bytes < 0 or header_bytes < -1 or position > end:
                    raise CorruptBatchError("a record's headers do not fit in it")
        else:
            position += 1
    except IndexError:
        raise CorruptBatchError("a record's fields exceed its length") from None
    if position != end or key_bytes < -1 or value_bytes < -1 or header_count < 0:
        raise CorruptBatchError("a record's fields do not match its length")
    return timestamp_delta, offset_delta, key_bytes >= 0


class _LongRecord:
    """A record that is scanned chunk by chunk, without buffering it."""

    def __init__(self, source: Iterator[Buffer], data: Buffer, size: int) -> None:
        self.rest = data
        self._source = source
        self._left = size

    def scan(self) -> Scanned:
        """As `_scan`; what follows the record is in `rest` afterwards."""
        self._skip(1)
        timestamp_delta = self._number(VARLONG_MAX_BYTES)
        offset_delta = self._number()
        key_bytes = self._skip_sized()
        self._skip_sized()
        header_count = self._number()
        if header_count < 0:
            raise CorruptBatchError("a negative number of headers")
        for _ in range(header_count):
            if self._skip_sized() < 0:
                raise CorruptBatchError("a header's key is null")
            self._skip_sized()
        if self._left:
            raise CorruptBatchError("a record's fields do not match its length")
        return timestamp_delta, offset_delta, key_bytes >= 0

    def _number(self, max_bytes: int = VARINT_MAX_BYTES) -> int:
        if len(self.rest) < max_bytes:
            self.rest = _filled(self._source, self.rest, max_bytes)
        number, size = read_varint(self.rest, 0, max_bytes=max_bytes)
        self._skip(size)
        return number

    def _skip_sized(self) -> int:
        size = self._number()
        if size < -1:
            raise CorruptBatchError(f"length {size} inside a record")
        self._skip(max(0, size))
        return size

    def _skip(self, size: int) -> None:
        self._left -= size
        if self._left < 0:
            raise CorruptBatchError("a record's fields exceed its length")
        while size > len(self.rest):
            size -= len(self.rest)
            chunk = next(self._source, None)
            if chunk is None:
                raise CorruptBatchError("the last record is cut short")
            self.rest = chunk
        self.rest = self.rest[size:]
