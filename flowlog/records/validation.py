"""Validation of every produced batch: its header, and its records.

With the native codec, `check_natively` checks every record. `check_records` does the same in Python:
it names the records that fail, and takes batches that are too large to expand at once. Both return the
largest timestamp, because the one in a client's header may be wrong: Sarama before 1.45.1 leaves it at
-1, and kafka-go's `Conn` writes that of the last record. No batch is refused for its header's times.

Without the codec, the records of a large batch are stored as opaque bytes, because scanning them costs
more than all other work (docs/decisions, 0094). The record count is checked against the size, and
the first record of an uncompressed batch is parsed: a broken encoder gets that record wrong too.
Batches with few records are checked in full, as are all of topics that need it (compaction, their own
codec, a limit on old timestamps), and those whose header has impossible times. The fetch path checks
a batch that a consumer is stuck on.

Source: ProduceRequest.validateRecords and LogValidator in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from crc32c import crc32c
from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records import native
from flowlog.records.record_scan import (
    RECORD_BYTES_MIN,
    check_first_records,
    is_plain_record,
    scan_records,
    timestamp_of,
)

from .batch import (
    ATTRIBUTES_POSITION,
    BATCH_LENGTH_MIN,
    CODEC_MASK,
    CONTROL_BIT,
    HEADER_BYTES,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    NO_TIMESTAMP,
    TRANSACTIONAL_BIT,
    Buffer,
    Codec,
    CorruptBatchError,
    RecordBatchView,
    RecordError,
    RejectedRecordsError,
)
from .compression import check_snappy_start

UNLIMITED_MS: Final = 2**63 - 1
TIMESTAMP_MAX: Final = 2**63 - 1
"""A client's base timestamp plus delta may exceed this."""
EXPANSION_MAX: Final = (1, 1032, 22, 255, 1 << 15)
"""The maximum expansion ratio by codec; zstd can encode 128 KB in 4 bytes."""
MAGICS: Final = (b"", b"\x1f\x8b", b"", b"\x04\x22\x4d\x18", b"\x28\xb5\x2f\xfd")
"""Magic bytes by codec. Snappy may have none; see `check_snappy_start`."""

SNAPPY: Final = int(Codec.SNAPPY)
ZSTD: Final = int(Codec.ZSTD)
FEW_RECORDS_MAX: Final = 16
SMALL_BATCH_BYTES_MAX: Final = 16 * 1024
RECORD_ERRORS_MAX: Final = 1000
"""Limit on record errors in a response; clients treat unlisted records as failed with the batch."""


@dataclass(frozen=True, slots=True)
class BatchLimits:
    """A topic's limits on batches; the defaults are Kafka's."""

    max_message_bytes: int = 1_048_588
    timestamp_before_max_ms: int = UNLIMITED_MS
    timestamp_after_max_ms: int = 3_600_000
    checks_timestamps: bool = True
    """False for topics that take the append time instead."""


@dataclass(frozen=True, slots=True)
class RecordRules:
    """A topic's requirements for the records in a client's batch."""

    limits: BatchLimits
    needs_keys: bool = False
    codec: Codec | None = None
    """None keeps the producer's."""
    level: int | None = None
    """The compression level; None is the codec's usual one."""


def validate_batch(
    view: RecordBatchView,
    limits: BatchLimits,
    *,
    now_ms: int,
    zstd_allowed: bool = True,
    skips_records: bool = False,
    checks_natively: bool = False,
) -> bool:
    """Check the one batch of a produce partition; `view` must start its buffer.

    Returns whether it can be stored as it is. If not, the caller must check every record, and take
    the largest timestamp from them. `skips_records`: the caller can afford that for any batch.
    `checks_natively`: check the records of a batch without attributes here, with the codec.

    Raises:
        KafkaError: CORRUPT_MESSAGE, INVALID_RECORD, MESSAGE_TOO_LARGE or
            UNSUPPORTED_COMPRESSION_TYPE, as Kafka answers them.
    """
    if _is_valid_plain(view, limits, now_ms, checks_natively):
        return True
    return _validate_any(view, limits, now_ms, zstd_allowed, skips_records)


def _is_valid_plain(
    view: RecordBatchView, limits: BatchLimits, now_ms: int, checks_natively: bool
) -> bool:
    """Whether a batch without attributes passes `_validate_any` and `check_records`, at half the cost.

    False leaves the decision to those. A new rule belongs in both; a property test compares them.
    """
    data = view.buffer
    earliest_ms = now_ms - limits.timestamp_before_max_ms
    latest_ms = now_ms + limits.timestamp_after_max_ms
    if not (
        view.attributes == view.base_offset == 0
        and 0 <= view.last_offset_delta == view.record_count - 1
        and view.magic == MAGIC
        and len(data) == view.size_bytes <= limits.max_message_bytes
        and (view.producer_id < 0 or (view.base_sequence >= 0 and view.producer_epoch >= 0))
        and earliest_ms <= view.base_timestamp_ms <= view.max_timestamp_ms <= latest_ms
    ):
        return False
    if view.record_count == 1 and is_plain_record(data, HEADER_BYTES):
        return (
            view.base_timestamp_ms == view.max_timestamp_ms
            and crc32c(data[ATTRIBUTES_POSITION:]) == view.crc
        )
    data = memoryview(data)
    if not checks_natively or crc32c(data[ATTRIBUTES_POSITION:]) != view.crc:
        return False
    try:
        lowest_ms, highest_ms, _ = native.codec.check_records(data, data[HEADER_BYTES:])
    except ValueError:
        return False
    return bool(earliest_ms <= lowest_ms and highest_ms == view.max_timestamp_ms)


def _validate_any(
    view: RecordBatchView,
    limits: BatchLimits,
    now_ms: int,
    zstd_allowed: bool,
    skips_records: bool = False,
) -> bool:
    _validate_extent(view, limits)
    attributes = view.attributes
    if attributes & CODEC_MASK >= ZSTD:
        _validate_codec(attributes & CODEC_MASK, zstd_allowed)
    if view.record_count <= 0 or view.last_offset_delta != view.record_count - 1:
        raise _invalid(
            f"record count {view.record_count} with last offset delta {view.last_offset_delta}"
        )
    if attributes & CONTROL_BIT:
        raise _invalid("clients are not allowed to write control records")
    if view.producer_id >= 0:
        if view.base_sequence < 0 or view.producer_epoch < 0:
            raise _invalid("a producer id without sequence number or epoch")
    elif attributes & TRANSACTIONAL_BIT:
        raise _invalid("a transactional batch without producer id")
    if view.base_offset != 0:
        raise _invalid(f"base offset is {view.base_offset} and should be 0")
    try:
        view.check_crc()
    except CorruptBatchError as error:
        raise KafkaError(ErrorCode.corrupt_message, str(error)) from None
    codec = attributes & CODEC_MASK
    if skips_records and not codec:
        return False
    if not _validate_records(view, codec) or skips_records:
        return False
    return not limits.checks_timestamps or (
        now_ms - limits.timestamp_before_max_ms
        <= view.base_timestamp_ms
        <= view.max_timestamp_ms
        <= now_ms + limits.timestamp_after_max_ms
    )


def check_natively(
    batch: RecordBatchView, rules: RecordRules, body: Buffer, now_ms: int
) -> int | None:
    """As `check_records` for the uncompressed records in `body`. Needs the codec.

    None leaves the decision to that.
    """
    try:
        lowest_ms, highest_ms, keyless_count = native.codec.check_records(batch.encoded, body)
    except ValueError:
        return None
    if keyless_count and rules.needs_keys:
        return None
    limits = rules.limits
    if batch.attributes & LOG_APPEND_TIME_BIT:
        lowest_ms = highest_ms = batch.max_timestamp_ms
    if limits.checks_timestamps and (
        lowest_ms < now_ms - limits.timestamp_before_max_ms
        or highest_ms > now_ms + limits.timestamp_after_max_ms
    ):
        return None
    largest_ms: int = highest_ms if highest_ms > NO_TIMESTAMP else NO_TIMESTAMP
    return largest_ms


def check_records(
    batch: RecordBatchView, rules: RecordRules, chunks: Iterable[Buffer], *, now_ms: int
) -> int:
    """Check every record's format, key and timestamp. Return the largest timestamp, at least -1.

    On a topic that takes the append time, the records' times are not read, and the result is -1.

    Raises:
        RejectedRecordsError: INVALID_RECORD or INVALID_TIMESTAMP, with the offending records.
        CorruptBatchError: the records are malformed.
    """
    limits = rules.limits
    earliest_ms = now_ms - limits.timestamp_before_max_ms
    latest_ms = now_ms + limits.timestamp_after_max_ms
    errors: list[RecordError] = []
    code = ErrorCode.invalid_record
    largest_ms = NO_TIMESTAMP
    for place, scanned in enumerate(scan_records(chunks, batch.record_count)):
        timestamp_delta, offset_delta, has_key = scanned
        if offset_delta != place:
            raise CorruptBatchError(f"record {place} has the offset delta {offset_delta}")
        if rules.needs_keys and not has_key:
            message = "a record without key cannot go to a compacted topic"
        elif limits.checks_timestamps:
            timestamp_ms = timestamp_of(batch, timestamp_delta)
            if timestamp_ms > largest_ms:
                largest_ms = timestamp_ms
            if earliest_ms <= timestamp_ms <= latest_ms or timestamp_ms == NO_TIMESTAMP:
                continue
            message = f"timestamp {timestamp_ms} is outside [{earliest_ms}, {latest_ms}]"
            code = ErrorCode.invalid_timestamp
        else:
            continue
        if len(errors) < RECORD_ERRORS_MAX:
            errors.append((place, message))
    if errors:
        raise RejectedRecordsError(code, errors)
    return min(largest_ms, TIMESTAMP_MAX)


def _validate_extent(view: RecordBatchView, limits: BatchLimits) -> None:
    """Check that the buffer holds exactly one batch, of format 2 and within the size limit."""
    if view.magic != MAGIC:
        raise _invalid(f"record format {view.magic} is not {MAGIC}")
    if view.batch_length < BATCH_LENGTH_MIN:
        raise KafkaError(
            ErrorCode.corrupt_message, f"batch length {view.batch_length} is less than a header"
        )
    size_bytes = view.size_bytes
    available_bytes = len(view.buffer) - view.position
    if size_bytes > available_bytes:
        raise _invalid("no whole batch: it is cut short")
    if size_bytes < available_bytes:
        raise _invalid("a produce request holds exactly one batch per partition")
    if size_bytes > limits.max_message_bytes:
        raise KafkaError(
            ErrorCode.message_too_large,
            f"the batch has {size_bytes} bytes, max.message.bytes is {limits.max_message_bytes}",
        )


def _validate_codec(codec: int, zstd_allowed: bool) -> None:
    if codec > ZSTD:
        raise KafkaError(ErrorCode.unsupported_compression_type, f"codec {codec} is unknown")
    if not zstd_allowed:
        raise KafkaError(
            ErrorCode.unsupported_compression_type, "zstd needs Produce version 7 or later"
        )


def _validate_records(view: RecordBatchView, codec: int) -> bool:
    """Check the record count against the size, then the first record, or all if there are few.

    Returns False if there are few, and they are compressed or contradict the header's largest time.
    """
    size_bytes = view.batch_length - BATCH_LENGTH_MIN
    record_count = view.record_count
    if record_count * RECORD_BYTES_MIN > size_bytes * EXPANSION_MAX[codec]:
        raise _invalid(f"{record_count} records cannot fit in {size_bytes} bytes")
    buffer = view.buffer
    start = view.position + HEADER_BYTES
    is_small = record_count <= FEW_RECORDS_MAX
    if codec:
        magic = MAGICS[codec]
        if buffer[start : start + len(magic)] != magic:
            raise _invalid(f"the records are not compressed by {Codec(codec).name.lower()}")
        if codec == SNAPPY:
            try:
                check_snappy_start(view.records_blob, size_min=record_count * RECORD_BYTES_MIN)
            except CorruptBatchError as error:
                raise _invalid(f"unreadable records: {error}") from None
        return not (is_small and view.batch_length <= SMALL_BATCH_BYTES_MAX)
    try:
        record_end, largest_delta = check_first_records(
            buffer, start, record_count if is_small else 1
        )
    except CorruptBatchError as error:
        raise _invalid(f"unreadable records: {error}") from None
    end = start + size_bytes
    if record_end > end or (is_small and record_end != end):
        raise _invalid("the records do not match the batch length")
    return not is_small or view.base_timestamp_ms + largest_delta == view.max_timestamp_ms


def _invalid(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_record, message)
