"""Log compaction. The offset map: for each key of the dirty range, where its last record is.

The *dirty range* is the part of a log that is not compacted yet. This module also parses a batch's
records, for the map and for copying those that are kept.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from flowlog.records import native
from flowlog.records.batch import CorruptBatchError, RecordBatchView
from flowlog.records.compression import decompress
from flowlog.records.varint import VARLONG_MAX_BYTES, read_varint

LONG_KEY_BYTES: Final = 32
DIGEST_BYTES: Final = 16
NATIVE_BYTES_MAX: Final = 2 * 1024 * 1024
"""The native codec makes an object of each record, so it gets no larger batch."""
NULL_LENGTH: Final = 1  # -1, zigzag
SHORT_KEY_LENGTH_MAX: Final = 2 * LONG_KEY_BYTES  # zigzag too
_DELTA_SIZES: Final = ((0, 64, 2), (64, 8192, 3), (8192, 1 << 20, 4))
"""Offset delta ranges [from, to), and their varint size plus the timestamp's last byte."""


class Walked(NamedTuple):
    """One record's position in its batch and the fields that compaction needs."""

    start: int
    end: int
    timestamp_delta: int
    after_timestamp: int
    """Position after the timestamp delta; a rewrite copies the bytes from here unchanged."""
    offset_delta: int
    key: bytes | None
    """As returned by `map_key`."""
    is_tombstone: bool


def map_key(key: bytes) -> bytes:
    """The key used in the offset map; long keys are hashed to bound memory."""
    if len(key) <= LONG_KEY_BYTES:
        return key
    return blake2b(key, digest_size=DIGEST_BYTES).digest() + b"\0" * (LONG_KEY_BYTES + 1)


def note_latest(
    records: bytes, base_offset: int, latest: dict[bytes, int], *, is_dense: bool = False
) -> None:
    """Note, for each key in `records` (uncompressed), its offset times two, plus one for a tombstone.

    Args:
        is_dense: the records have the offsets 0, 1, 2 and so on from the base, as a client sends
            them: then their offset deltas need not be read, which takes a third of the time.

    Raises:
        CorruptBatchError: the records are malformed.
    """
    try:
        position = _note_dense(records, base_offset << 1, latest) if is_dense else 0
    except IndexError:
        raise CorruptBatchError("a record extends past its batch") from None
    for record in walk_records(records, position):
        if record.key is not None:
            latest[record.key] = (base_offset + record.offset_delta) * 2 + record.is_tombstone


def _note_natively(batch: RecordBatchView, records: bytes, latest: dict[bytes, int]) -> bool:
    """As `note_latest`, in half the time or less; False leaves the batch to that."""
    if native.codec is None or len(records) > NATIVE_BYTES_MAX:
        return False
    messages: list[Any] = []
    try:
        native.codec.read_messages(batch.encoded, records, "", 0, 0, messages)
    except ValueError:
        return False
    for message in messages:
        if (key := message.key()) is not None:
            code = 2 * message.offset() + (message.value() is None)
            latest[key if len(key) <= LONG_KEY_BYTES else map_key(key)] = code
    return True


def _note_dense(records: bytes, base: int, latest: dict[bytes, int]) -> int:
    """Fast path for records of the usual shape; return the position of the first other one.

    Offset deltas up to 63 take one byte, up to 8,191 two, up to 1,048,575 three.
    """
    position = 0
    end = len(records)
    for first, behind, delta_bytes in _DELTA_SIZES:
        for code in range(base + 2 * first, base + 2 * behind, 2):
            if position >= end:
                return position
            size = records[position]
            if size < 0x80:
                after = position + 1 + (size >> 1)
                at = position + 2  # After the attributes.
            else:
                second = records[position + 1]
                if second >= 0x80:
                    return position
                after = position + 2 + ((size & 0x7F | second << 7) >> 1)
                at = position + 3
            while records[at] >= 0x80:  # The timestamp delta.
                at += 1
            at += delta_bytes
            size = records[at]
            if size > SHORT_KEY_LENGTH_MAX or size & 1 or after > end:
                return position
            at += 1
            stop = at + (size >> 1)
            latest[records[at:stop]] = code + 1 if records[stop] == NULL_LENGTH else code
            position = after
    return position


def walk_records(records: bytes, position: int = 0) -> Iterator[Walked]:
    """Yield each record in `records` (uncompressed), starting with the one at `position`.

    Slower than `note_latest`; used for records that may be kept.

    Raises:
        CorruptBatchError: the records are malformed.
    """
    end = len(records)
    while position < end:
        record = _walked(records, position)
        yield record
        position = record.end


def walk_chosen(records: bytes, chosen: Iterable[int]) -> Iterator[Walked]:
    """Yield the records at the `chosen` indexes (ascending, from 0); skip the others.

    Raises:
        CorruptBatchError: the records are malformed or too few.
    """
    position = 0
    at = 0
    try:
        for place in chosen:
            while at < place:
                size = records[position]
                if size < 0x80:
                    position += 1 + (size >> 1)
                else:
                    length, position = read_varint(records, position)
                    position += length
                at += 1
            yield _walked(records, position)
    except IndexError:
        raise CorruptBatchError("a record extends past its batch") from None


def _walked(records: bytes, position: int) -> Walked:
    size, after_size = read_varint(records, position)
    stop = after_size + size
    timestamp_delta, after_timestamp = read_varint(
        records, after_size + 1, max_bytes=VARLONG_MAX_BYTES
    )
    offset_delta, at = read_varint(records, after_timestamp)
    key_bytes, at = read_varint(records, at)
    value_at = at + max(key_bytes, 0)
    if size <= 0 or stop > len(records) or value_at >= stop:
        raise CorruptBatchError("a record extends past its batch")
    key = None if key_bytes < 0 else map_key(records[at:value_at])
    is_tombstone = records[value_at] == NULL_LENGTH
    return Walked(position, stop, timestamp_delta, after_timestamp, offset_delta, key, is_tombstone)


NOT_FOUND: Final = -1


class OffsetMap:
    """The latest offset of each key. Built once in log order, then queried.

    An entry is the offset times two, plus one where the record is a tombstone.
    """

    def __init__(self, first_offset: int, *, keys_max: int, max_decompressed_bytes: int) -> None:
        self.end_offset = first_offset
        """Exclusive: records at or after this offset are not in the map."""
        self._latest: dict[bytes, int] = {}
        self._keys_max = keys_max
        self._max_decompressed_bytes = max_decompressed_bytes
        self._survivors: list[int] = []

    def __len__(self) -> int:
        return len(self._latest)

    @property
    def is_full(self) -> bool:
        return len(self._latest) >= self._keys_max

    def note(self, batch: RecordBatchView) -> None:
        """Add the keys of a data batch."""
        records = plain_records(batch, self._max_decompressed_bytes)
        if not _note_natively(batch, records, self._latest):
            is_dense = batch.record_count == batch.last_offset_delta + 1
            note_latest(records, batch.base_offset, self._latest, is_dense=is_dense)
        self.end_offset = batch.next_offset

    def skip(self, batch: RecordBatchView) -> None:
        """Skip a marker or an aborted batch."""
        self.end_offset = batch.next_offset

    def finish(self) -> None:
        """Finish building, so that surviving records can be looked up by offset."""
        self._survivors = sorted(self._latest.values())

    def survivors_in(self, batch: RecordBatchView) -> list[int]:
        """The records of a batch noted here that are the last of their key: offset deltas times
        two, plus one for a tombstone.
        """
        base = batch.base_offset << 1
        first = bisect_left(self._survivors, base)
        end = bisect_left(self._survivors, batch.next_offset << 1)
        return [code - base for code in self._survivors[first:end]]

    def is_last(self, key: bytes, offset: int) -> bool:
        """Whether no later record of the key is known."""
        return offset >= (self._latest.get(key, NOT_FOUND) >> 1)


def plain_records(batch: RecordBatchView, max_decompressed_bytes: int) -> bytes:
    """The records of a batch, decompressed.

    Raises:
        CorruptBatchError, DecompressedTooLargeError: decompression failed.
    """
    expanded = decompress(batch.codec, batch.records_blob, max_bytes=max_decompressed_bytes)
    return bytes(expanded)
