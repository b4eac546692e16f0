"""A topic's own codec, and keys where it is compacted."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records.batch import Codec, RecordBatchView, RejectedRecordsError
from flowlog.records.builder import build_batch
from flowlog.records.compression import decompress
from flowlog.records.record import Record, iter_records
from flowlog.records.rewriting import conform
from flowlog.records.validation import BatchLimits, RecordRules
from tests.records.malformed import RECORDS

MIB = 1 << 20
CODECS = st.sampled_from(Codec)


NOW_MS = 1_700_000_000_000


def conformed(
    batch: RecordBatchView,
    codec: Codec | None = None,
    *,
    needs_keys: bool = False,
    before_ms: int = 2**62,
    max_decompressed_bytes: int = MIB,
) -> RecordBatchView:
    limits = BatchLimits(max_message_bytes=4 * MIB, timestamp_before_max_ms=before_ms)
    rules = RecordRules(limits, needs_keys=needs_keys, codec=codec)

    def expand() -> list[bytes | memoryview]:
        return [decompress(batch.codec, batch.records_blob, max_bytes=max_decompressed_bytes)]

    return conform(batch, rules, expand, now_ms=NOW_MS)


def batch_of(*records: Record, codec: Codec = Codec.NONE) -> RecordBatchView:
    return RecordBatchView(
        build_batch(records, codec=codec, producer_id=7, producer_epoch=1, base_sequence=3)
    )


@given(st.lists(st.binary(max_size=50), min_size=1, max_size=20), CODECS, CODECS)
def test_another_codec_changes_neither_records_nor_what_the_header_says_of_them(
    values: list[bytes], before: Codec, after: Codec
) -> None:
    batch = batch_of(*(Record(b"k", value, timestamp_ms=5) for value in values), codec=before)
    changed = conformed(batch, after)
    changed.check_whole()
    changed.check_crc()
    assert changed.codec is after
    assert list(iter_records(changed, max_decompressed_bytes=MIB)) == list(
        iter_records(batch, max_decompressed_bytes=MIB)
    )
    for name in ("producer_id", "base_sequence", "record_count", "max_timestamp_ms"):
        assert getattr(changed, name) == getattr(batch, name)


@pytest.mark.parametrize("codec", [c for c in Codec if c is not Codec.NONE])
def test_a_batch_that_expands_beyond_the_bound_is_too_large(codec: Codec) -> None:
    batch = batch_of(Record(b"k", bytes(2 * MIB)), codec=codec)
    with pytest.raises(KafkaError) as caught:
        conformed(batch, Codec.NONE)
    assert caught.value.error_code is ErrorCode.message_too_large


@pytest.mark.parametrize("codec", Codec)
def test_a_record_without_key_is_refused_where_keys_are_needed(codec: Codec) -> None:
    conformed(batch_of(Record(b"", b"v"), codec=codec), needs_keys=True)
    with pytest.raises(RejectedRecordsError) as caught:
        conformed(
            batch_of(Record(b"k", b"v"), Record(None, b"v"), Record(b"", None), codec=codec),
            needs_keys=True,
        )
    assert caught.value.error_code is ErrorCode.invalid_record
    assert [place for place, _ in caught.value.record_errors] == [1]


def test_each_record_out_of_time_is_named_and_counts_more_than_a_missing_key() -> None:
    times = (NOW_MS, NOW_MS - 61_000, -1, NOW_MS + 3_600_001, NOW_MS - 60_000)
    records = [Record(b"k", b"v", timestamp_ms=at_ms) for at_ms in times]
    batch = batch_of(*records, Record(None, b"v", timestamp_ms=NOW_MS))
    with pytest.raises(RejectedRecordsError) as caught:
        conformed(batch, needs_keys=True, before_ms=60_000)
    assert caught.value.error_code is ErrorCode.invalid_timestamp
    assert [place for place, _ in caught.value.record_errors] == [1, 3, 5]


@pytest.mark.parametrize("name", RECORDS)
def test_unreadable_records_are_invalid(name: str) -> None:
    with pytest.raises(KafkaError) as caught:
        conformed(RecordBatchView(RECORDS[name]), max_decompressed_bytes=2 * MIB)
    assert caught.value.error_code is ErrorCode.invalid_record
