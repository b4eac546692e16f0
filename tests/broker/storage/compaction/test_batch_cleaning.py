"""What cleaning makes of single batches."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from flowlog.broker.storage.compaction.batch_cleaning import AbortedData, BatchCleaner
from flowlog.broker.storage.compaction.job import CleaningJob
from flowlog.broker.storage.compaction.offset_map import OffsetMap
from flowlog.records.batch import RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.markers import ControlType, EndTransactionMarker, build_end_marker
from flowlog.records.record import Record, iter_records

JOB = CleaningJob(
    directory="/data/table-0",
    segments=(),
    first_dirty_offset=0,
    first_uncleanable_offset=6,
    now_ms=5_000,
    delete_retention_ms=60_000,
    segment_bytes=10_000,
    segment_index_bytes=10_000,
    index_interval_bytes=100,
    max_decompressed_bytes=10_000,
    map_bytes=10_000,
)


@pytest.mark.parametrize("value", [None, b"x"], ids=["with a tombstone", "with values alone"])
def test_what_is_left_of_a_batch_keeps_its_times_and_the_largest_of_them(
    value: bytes | None,
) -> None:
    """The base timestamp does not: with a tombstone it says when that may go."""
    records = [
        Record(b"old", b"x", (), 900),
        Record(b"a", value, (), 100),
        Record(b"b", b"x", (), 300),
    ]
    newer = [Record(b"old", b"y", (), 950), Record(b"c", b"x", (), 50), Record(b"d", b"x", (), 60)]
    batches = [
        RecordBatchView(build_batch(records)),
        RecordBatchView(build_batch(newer, base_offset=3)),
    ]
    offsets = OffsetMap(0, keys_max=10, max_decompressed_bytes=10_000)
    for batch in batches:
        offsets.note(batch)
    offsets.finish()
    encoded = BatchCleaner(JOB, offsets, AbortedData(())).clean(batches[0])
    assert encoded is not None
    cleaned = RecordBatchView(encoded)
    left = iter_records(cleaned, max_decompressed_bytes=10_000)
    assert [(record.key, record.timestamp_ms) for record in left] == [(b"a", 100), (b"b", 300)]
    assert cleaned.max_timestamp_ms == 300
    assert cleaned.has_delete_horizon == (value is None)
    assert (cleaned.base_offset, cleaned.last_offset) == (0, 2)


@pytest.mark.parametrize("markers_kept_ms", [None, 5])
def test_a_marker_expires_only_after_its_records_are_gone(markers_kept_ms: int | None) -> None:
    job = replace(JOB, markers_kept_ms=markers_kept_ms)
    kept_ms = markers_kept_ms or JOB.delete_retention_ms
    producer = {"producer_id": 7, "producer_epoch": 0}
    record = Record(b"k", b"v", (), 1)
    data = build_batch([record], base_sequence=0, is_transactional=True, **producer)
    commit = build_end_marker(
        EndTransactionMarker(ControlType.COMMIT, 0), timestamp_ms=1, **producer
    )
    marker = (1).to_bytes(8) + commit[8:]
    offsets = OffsetMap(0, keys_max=10, max_decompressed_bytes=10_000)
    for batch in (data, build_batch([Record(b"other", b"v", (), 1)], base_offset=2)):
        offsets.note(RecordBatchView(batch))
    offsets.finish()

    def clean(now_ms: int, *batches: bytes) -> list[bytes]:
        cleaner = BatchCleaner(replace(job, now_ms=now_ms), offsets, AbortedData(()))
        return [bytes(new) for old in batches if (new := cleaner.clean(RecordBatchView(old)))]

    assert clean(0, data, marker) == [data, marker]
    [expiring] = clean(0, marker)
    assert clean(kept_ms - 1, expiring) == [expiring]
    assert clean(kept_ms, expiring) == []


def test_a_tombstone_gets_a_delete_horizon_and_goes_when_it_is_reached() -> None:
    batch = RecordBatchView(build_batch([Record(b"k", None, (), 1)]))
    offsets = OffsetMap(0, keys_max=10, max_decompressed_bytes=10_000)
    offsets.note(batch)
    offsets.finish()
    for now_ms, count in (0, 1), (JOB.delete_retention_ms - 1, 1), (JOB.delete_retention_ms, 0):
        cleaner = BatchCleaner(replace(JOB, now_ms=now_ms), offsets, AbortedData(()))
        batch = RecordBatchView(cleaner.clean(batch) or b"")
        assert batch.record_count == count
