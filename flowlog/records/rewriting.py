"""Rewrites a client's batch in the broker: its codec, offset, leader epoch and largest timestamp.

Only topics with a `compression.type` other than `producer` pay for recompression.

Source: LogValidator in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from struct import Struct
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records.builder import seal
from flowlog.records.validation import RecordRules, check_records

from .batch import (
    ATTRIBUTES_POSITION,
    CODEC_MASK,
    HEADER_BYTES,
    LEADER_EPOCH_POSITION,
    LENGTH_PREFIX_BYTES,
    LOG_APPEND_TIME_BIT,
    MAX_TIMESTAMP_POSITION,
    Buffer,
    Codec,
    CorruptBatchError,
    DecompressedTooLargeError,
    RecordBatchView,
)
from .compression import compress_chunks

LENGTH_POSITION: Final = 8
_INT16: Final = Struct(">h")
_INT32: Final = Struct(">i")

Expand = Callable[[], Iterable[Buffer]]
"""Yields the batch's uncompressed records in chunks; can be called repeatedly."""


def conform(
    batch: RecordBatchView, rules: RecordRules, expand: Expand, *, now_ms: int
) -> RecordBatchView:
    """Validate each record, and return the batch as the topic stores it.

    Raises:
        RejectedRecordsError: INVALID_RECORD or INVALID_TIMESTAMP, with the records in question.
        KafkaError: INVALID_RECORD for unreadable records; MESSAGE_TOO_LARGE if the batch exceeds
            the limits when decompressed or recompressed.
    """
    try:
        largest_ms = check_records(batch, rules, expand(), now_ms=now_ms)
    except DecompressedTooLargeError as error:
        raise KafkaError(ErrorCode.message_too_large, str(error)) from None
    except CorruptBatchError as error:
        raise KafkaError(ErrorCode.invalid_record, f"unreadable records: {error}") from None
    return with_topic_codec(with_largest_timestamp(batch, rules, largest_ms), rules, expand)


def with_largest_timestamp(
    batch: RecordBatchView, rules: RecordRules, largest_ms: int
) -> RecordBatchView:
    """The batch with its records' largest timestamp in the header, which searches and retention use.

    It is copied only if the header has another, and the topic will not put its append time there.
    """
    if batch.max_timestamp_ms == largest_ms or not rules.limits.checks_timestamps:
        return batch
    return _with_max_timestamp(batch, largest_ms, attributes=batch.attributes)


def with_topic_codec(batch: RecordBatchView, rules: RecordRules, expand: Expand) -> RecordBatchView:
    """A valid batch with the topic's compression. Raises KafkaError MESSAGE_TOO_LARGE."""
    if rules.codec is None or batch.codec is rules.codec:
        return batch
    max_bytes = rules.limits.max_message_bytes
    try:
        return recompressed(batch, rules.codec, expand(), max_bytes=max_bytes, level=rules.level)
    except DecompressedTooLargeError:
        raise KafkaError(
            ErrorCode.message_too_large,
            f"with the topic's compression.type the batch has more than max.message.bytes, {max_bytes}",
        ) from None


def recompressed(
    batch: RecordBatchView,
    codec: Codec,
    chunks: Iterable[Buffer],
    *,
    max_bytes: int,
    level: int | None = None,
) -> RecordBatchView:
    """The batch with its records, uncompressed in `chunks`, compressed by `codec`.

    Raises:
        DecompressedTooLargeError: it would have more than `max_bytes`.
    """
    header = batch.encoded[:HEADER_BYTES]
    encoded = compress_chunks(codec, chunks, max_bytes=max_bytes, level=level, prefix=header)
    _INT32.pack_into(encoded, LENGTH_POSITION, len(encoded) - LENGTH_PREFIX_BYTES)
    _INT16.pack_into(encoded, ATTRIBUTES_POSITION, batch.attributes & ~CODEC_MASK | codec)
    seal(encoded)
    return RecordBatchView(encoded)


JOINED_BYTES_MAX: Final = 4096  # below it one copy costs less than a write of two buffers

_START: Final = Struct(">qii")  # base offset, batch length, leader epoch
_OFFSET: Final = Struct(">q")
_EPOCH: Final = Struct(">i")
_ATTRIBUTES: Final = Struct(">h")


def assign_offset(
    batch: RecordBatchView, *, base_offset: int, leader_epoch: int
) -> tuple[Buffer, ...]:
    """The buffers to write for `batch`, which must be alone in its buffer; updates the view."""
    batch.base_offset = base_offset
    batch.leader_epoch = leader_epoch
    buffer = batch.buffer
    if isinstance(buffer, bytes) or (isinstance(buffer, memoryview) and buffer.readonly):
        start = _START.pack(base_offset, batch.batch_length, leader_epoch)
        rest = memoryview(buffer)[_START.size :]
        return (start + rest,) if len(rest) < JOINED_BYTES_MAX else (start, rest)
    _OFFSET.pack_into(buffer, 0, base_offset)
    _EPOCH.pack_into(buffer, LEADER_EPOCH_POSITION, leader_epoch)
    return (buffer,)


def with_epochs(batches: bytes, epoch_for_offset: Callable[[int], int]) -> bytes:
    """Whole batches, each with the leader epoch of its offset, unless that is unknown (-1).

    Nothing is copied if all have that epoch already.
    """
    corrected = None
    position = 0
    while position + HEADER_BYTES <= len(batches):
        base_offset, length, stored_epoch = _START.unpack_from(batches, position)
        if length <= 0:
            break  # Whoever reads the batch reports the damage.
        epoch = epoch_for_offset(base_offset)
        if epoch != stored_epoch and epoch >= 0:
            if corrected is None:
                corrected = bytearray(batches)
            _EPOCH.pack_into(corrected, position + LEADER_EPOCH_POSITION, epoch)
        position += LENGTH_PREFIX_BYTES + length
    return batches if corrected is None else bytes(corrected)


def with_append_time(batch: RecordBatchView, now_ms: int) -> RecordBatchView:
    """The batch with the broker's time in place of the records' own, and a checksum to match."""
    return _with_max_timestamp(batch, now_ms, attributes=batch.attributes | LOG_APPEND_TIME_BIT)


def _with_max_timestamp(
    batch: RecordBatchView, timestamp_ms: int, *, attributes: int
) -> RecordBatchView:
    encoded = bytearray(batch.encoded)
    _ATTRIBUTES.pack_into(encoded, ATTRIBUTES_POSITION, attributes)
    _OFFSET.pack_into(encoded, MAX_TIMESTAMP_POSITION, timestamp_ms)
    seal(encoded)
    return RecordBatchView(encoded)
