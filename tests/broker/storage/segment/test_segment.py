"""A segment has the same indexes however it came to be, and its limits are exact."""

from __future__ import annotations

import random
from itertools import product
from typing import Any

import pytest

from flowlog.broker.storage.compaction.cleaning import CleanedSegment
from flowlog.broker.storage.files.environment import LoadedIndexes
from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_salvage import find_damage, remove_damage
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment import batch_scan, lookup
from flowlog.broker.storage.segment.damage import DamagedRange
from flowlog.broker.storage.segment.index import TIME_ENTRY
from flowlog.broker.storage.segment.lookup import Checked, RangeCheck
from flowlog.broker.storage.segment.survey import SegmentSurvey
from flowlog.broker.storage.segment_policy import must_roll
from flowlog.errors import StorageError
from flowlog.records.batch import CorruptBatchError
from flowlog.records.markers import ControlType, EndTransactionMarker, read_end_marker
from tests.broker.storage.conftest import LogHome
from tests.broker.storage.small_logs import abort, append, batch_at, fail, operations

BASE = 50
TIMES = [3, 5, 5, 5, 9, 2, 9, 1, 4, 11, 12]


def filled(home: LogHome, times: list[int] = TIMES) -> PartitionLog:
    """Batches of 100 bytes from offset 50 on. Every third one is indexed."""
    log = home.open(config=LogConfig(index_interval_bytes=200), log_start_offset=BASE)
    for timestamp_ms in times:
        append(log, timestamp_ms)
    return log


def unchecked(home: LogHome) -> PartitionLog:
    """The same after a restart, when none of its bytes are verified."""
    filled(home).close()
    return home.open(is_clean=True)


@pytest.mark.parametrize("how", ["restart", "crash", "truncation", "survey"])
def test_indexes_do_not_depend_on_what_happened_between_appends(
    memory_home: LogHome, how: str
) -> None:
    for count in range(len(TIMES)):
        home = LogHome(memory_home.files, f"/data/{count}")
        log = filled(home, TIMES[:count])
        if how == "truncation":
            for _ in range(4):
                append(log, 99)
            log.roll()
            log.truncate_to(BASE + count)
        elif how != "survey":
            log.close()
            log = home.open(is_clean=how == "restart")
        segment = log.segments.active
        survey = SegmentSurvey(segment, index_interval_bytes=200)
        for at in range(count, len(TIMES)):
            append(log, TIMES[at])
            if how == "survey" and at == count:
                survey.run(segment.log)
                survey.finish()
                assert segment.is_rebuilt
                assert segment.checked.covers(0, segment.size_bytes)
            largest = max(TIMES[: at + 1])
            assert segment.largest_timestamp() == (largest, BASE + TIMES.index(largest))
        log.roll()
        offsets, times = segment.load_indexes()
        assert (list(offsets.offsets), list(offsets.positions)) == ([3, 6, 9], [300, 600, 900])
        entries = dict(zip(times.timestamps, times.offsets, strict=True))
        assert {3: 0} | entries == {3: 0, 5: 1, 9: 4, 11: 9, 12: 10}  # Closing adds an entry.
        assert segment.first_batch_timestamp() == 3
        assert [segment.offset_bound(at) for at in (300, 400, 1_000)] == [54, 57, 61]


def test_the_cleaner_writes_the_same_files_as_the_log(memory_home: LogHome) -> None:
    log, files = filled(memory_home), memory_home.files
    log.roll()
    before = files.list_dir(log.directory)
    cleaned = CleanedSegment(files, log.directory, BASE, index_interval_bytes=200)
    for batch in log.reader.batches():
        cleaned.append(batch.encoded)
    with operations(files, "write", "sync") as done:
        assert cleaned.finish([]) == 0
    suffixes = ".log", ".index", ".timeindex"
    assert done == [f"{what} 50{s}.cleaned" for s in suffixes for what in ("write", "sync")]
    for path in map(log.segments[0].path, suffixes):
        assert read_file(files, f"{path}.cleaned") == read_file(files, path)
    cleaned.abandon()
    assert files.list_dir(log.directory) == before


@pytest.mark.parametrize("chunk_bytes", [61, 100, 161, 250])
def test_reads_of_an_intact_segment_are_exact_and_need_no_rescan(
    memory_home: LogHome, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int
) -> None:
    """A rescan repairs most mistakes of the fast path, and so would hide them."""
    monkeypatch.setattr(lookup, "CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(batch_scan, "SEEK_CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(batch_scan, "SCAN_CHUNK_BYTES", chunk_bytes)
    log = unchecked(memory_home)
    segment = log.segments.active
    data = segment.log.pread(1_100, 0)
    for start, end, max_bytes, at_least in product(
        (0, 2, 3, 10), (3, 4, 11), (99, 100, 399, 400), (0, 1)
    ):
        segment.checked.clear()
        count = max(0, min(end - start, max(at_least, max_bytes // 100)))
        found = log.reader.read(
            BASE + start, end_offset=BASE + end, max_bytes=max_bytes, min_one_batch=bool(at_least)
        )
        assert found == data[100 * start :][: 100 * count]
        checked = (100 * (start + count), BASE + start + count) if count else None
        assert segment.checked.known_from(100 * start) == checked
    for at in range(13):
        first = next(ms for ms in TIMES if ms >= at)
        assert log.reader.find_offset_for_timestamp(at) == (BASE + TIMES.index(first), first, 0)
    assert not segment.is_rebuilt


@pytest.mark.parametrize(("position", "checked_count"), [(1_099, 5), (399, 2), (507, 2)])
def test_a_check_reads_ahead_but_reports_only_its_own_range(
    memory_home: LogHome, position: int, checked_count: int
) -> None:
    log = unchecked(memory_home)
    segment = log.segments.active
    segment.log.pwrite(b"\x01", position)
    check = log.reader.maybe_read(BASE + 1, max_bytes=100, check_max_bytes=99)
    assert isinstance(check, RangeCheck)
    checked = check.run(segment.log, ahead_bytes=380)
    assert checked == Checked(100 * checked_count, BASE + checked_count)
    log.truncate_to(BASE + 2)
    check.finish(checked)
    assert len(segment.checked) == 0, "the file has changed since"
    assert isinstance(
        log.reader.maybe_read(BASE + 1, max_bytes=100, check_max_bytes=100, read_max_bytes=100),
        bytes,
    )


@pytest.mark.parametrize("chunk_bytes", [70, 1_000])
def test_a_check_finds_any_damaged_field(
    memory_home: LogHome, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int
) -> None:
    monkeypatch.setattr(lookup, "CHUNK_BYTES", chunk_bytes)
    segment = unchecked(memory_home).segments.active
    for position, change in product((107, 110, 111, 116, 120, 199, 207, 211), (-1, 1)):
        good = segment.log.pread(1, position)
        segment.log.pwrite(bytes([(good[0] + change) % 256]), position)
        with pytest.raises(CorruptBatchError):
            RangeCheck.of(segment, 100, 300, BASE + 1).run_inline()
        segment.log.pwrite(good, position)


def test_damage_has_exact_bounds_and_goes_with_a_truncation(memory_home: LogHome) -> None:
    log = unchecked(memory_home)
    segment = log.segments.active
    for position in 99, 399, 499, 1_099:
        segment.log.pwrite(b"\x01", position)
    damaged = [
        DamagedRange(0, 100, 50, 51),
        DamagedRange(300, 500, 53, 55),
        DamagedRange(1_000, 1_100, 60, 61),
    ]
    assert find_damage(log) == damaged
    assert [at for at in range(50, 62) if segment.damage_at(at)] == [50, 53, 54, 60]
    assert [one.position for one in segment.headers(200, 700)] == [200, 500, 600]
    assert len(log.reader.read(51, end_offset=60, max_bytes=999)) == 200
    log.truncate_to(54)
    assert segment.damaged == [damaged[0], DamagedRange(300, 500, 53, 54)]
    assert (log.cut_at_damage(), log.has_damage, log.size_bytes) == (50, False, 0)


def test_salvage_fills_the_gap_and_restores_a_lost_abort_marker(memory_home: LogHome) -> None:
    log = filled(memory_home, [1])
    abort(log)
    for _ in range(3):
        append(log, 1)
    log.roll()
    log.close()
    log = memory_home.open(is_clean=True)
    assert remove_damage(log) == []
    log = memory_home.open(is_clean=True)
    path = log.segments[0].log.path
    log.segments[0].log.pwrite(b"x" * 278, 200)
    assert remove_damage(log) == [DamagedRange(200, 478, 52, 55)]
    batches = list(log.reader.batches())
    assert [
        (b.base_offset, b.last_offset, b.record_count, b.attributes, b.producer_epoch)
        for b in batches[2:]
    ] == [(52, 52, 1, 48, 3), (53, 54, 0, 0, -1), (55, 55, 1, 0, -1)]
    assert read_end_marker(batches[2]) == EndTransactionMarker(ControlType.ABORT, 0)
    assert log.reader.aborted_transactions(50, 56) == [(7, 51, 52, 53)]
    files: Any = memory_home.files
    assert read_file(files.crash_clone(random.Random(0)), f"{path}.200.cut") == b"x" * 278


@pytest.mark.parametrize(
    "read",
    [
        lambda log: log.reader.read(BASE, max_bytes=1),
        lambda log: log.reader.find_offset_for_timestamp(1),
        lambda log: log.reader.max_timestamp(),
        lambda log: log.reader.aborted_transactions(BASE, 99),
        lambda log: log.apply_retention(0, 0),
        find_damage,
    ],
)
def test_a_read_error_takes_the_directory_offline(memory_home: LogHome, read: Any) -> None:
    log = filled(memory_home)
    abort(log)
    log.roll()
    log.close()
    log = memory_home.open(is_clean=True)
    with fail(memory_home.files, "read"), pytest.raises(StorageError):
        read(log)
    assert log.environment.health.failure


def test_only_recently_used_indexes_stay_in_memory(memory_home: LogHome) -> None:
    log = memory_home.open()
    log.environment.indexes = LoadedIndexes(2)
    for producer_id in range(3):
        abort(log, producer_id)
        log.roll()
    assert [s.transactions.index is None for s in log.segments.sealed()] == [True, False, False]
    assert [s.transactions.size_bytes for s in log.segments] == [34, 34, 34, 0]
    with operations(memory_home.files, "open") as done:
        for number in 1, 0, 1, 3, 2:
            log.segments[number].indexes()
    assert done == ["open 0.index", "open 0.timeindex", "open 4.index", "open 4.timeindex"]
    log.truncate_to(2)
    assert len(log.environment.indexes) == 0


@pytest.mark.parametrize(
    ("times", "incoming_ms", "setting", "limit"),
    [
        ([1], 1, "segment_bytes", 200),
        ([0], 30, "segment_ms", 30),
        ([5], -1, "segment_ms", 65),
        (TIMES, 1, "segment_index_bytes", 60),
        ([1] * 13, 1, "segment_index_bytes", 40),
    ],
)
def test_a_segment_rolls_just_past_each_limit(
    memory_home: LogHome, times: list[int], incoming_ms: int, setting: str, limit: int
) -> None:
    segment = filled(memory_home, times).segments.active

    def rolls(value: Any, last_offset: int = BASE + 2**31 - 1) -> bool:
        return must_roll(
            segment,
            LogConfig(**{setting: value}),
            incoming_bytes=100,
            last_offset=last_offset,
            max_timestamp_ms=incoming_ms,
            now_ms=70,
        )

    assert [rolls(limit), rolls(limit - 1), rolls(limit, BASE + 2**31)] == [False, True, True]


@pytest.mark.parametrize(("jitter_ms", "earliest_ms"), [(400, 601), (10**9, 1)])
def test_jitter_spreads_the_age_at_which_segments_roll(
    memory_home: LogHome, jitter_ms: int, earliest_ms: int
) -> None:
    segment = filled(memory_home, [0]).segments.active
    config = LogConfig(segment_ms=1000, segment_jitter_ms=jitter_ms)

    def rolls(age_ms: int) -> bool:
        return must_roll(
            segment, config, incoming_bytes=1, last_offset=BASE, max_timestamp_ms=age_ms, now_ms=0
        )

    ages = set()
    for partition in range(20):
        segment.directory = f"/data/topic-{partition}"
        ages.add(next(filter(rolls, range(2000))))
    assert len(ages) > 10
    assert earliest_ms <= min(ages) < max(ages) <= 1001


@pytest.mark.anyio
@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_check_in_a_thread_verifies_ahead_or_locates_the_damage(
    memory_home: LogHome, is_damaged: bool
) -> None:
    log = unchecked(memory_home)
    segment = log.segments.active
    segment.log.pwrite(bytes([is_damaged]), 199)
    check = log.reader.maybe_read(BASE, max_bytes=300, check_max_bytes=0)
    assert isinstance(check, RangeCheck)
    await log.reader.run_check(check)
    assert (segment.checked.covers(0, 1_100), segment.is_rebuilt, segment.log.pins) == (
        True,
        is_damaged,
        0,
    )
    assert len(log.reader.read(BASE, max_bytes=300)) == (100 if is_damaged else 300)


@pytest.mark.parametrize("entries", [[], [(8, 10)], [(12, 11)], [(4, 4), (12, 10)]])
def test_a_wrong_time_index_is_rebuilt(
    memory_home: LogHome, entries: list[tuple[int, int]]
) -> None:
    log = filled(memory_home)
    log.roll()
    log.close()
    path = log.segments[0].path(".timeindex")
    write_file(
        memory_home.files, path, wrong := b"".join(TIME_ENTRY.pack(*entry) for entry in entries)
    )
    reader = memory_home.open(is_clean=True).reader
    assert reader.find_offset_for_timestamp(5) == (51, 5, 0)
    assert reader.max_timestamp() == (60, 12, 0)
    assert read_file(memory_home.files, path) != wrong


@pytest.mark.parametrize("chunk_bytes", [70, 1_000])
def test_a_check_notices_batches_that_overlap(
    memory_home: LogHome, monkeypatch: pytest.MonkeyPatch, chunk_bytes: int
) -> None:
    monkeypatch.setattr(lookup, "CHUNK_BYTES", chunk_bytes)
    file = memory_home.files.open("/batches", create=True)
    file.pwrite(batch_at(1, 1, 1) + batch_at(1, base_offset=2), 0)
    with pytest.raises(CorruptBatchError):
        lookup.check_range(file, 0, file.size_bytes(), next_offset=0)


@pytest.mark.anyio
async def test_a_check_of_a_segment_that_retention_has_deleted_is_no_error(
    memory_home: LogHome, caplog: pytest.LogCaptureFixture
) -> None:
    log = unchecked(memory_home)
    check = log.reader.maybe_read(BASE, max_bytes=300, check_max_bytes=0)
    assert isinstance(check, RangeCheck)
    log.roll()
    log.delete_records_before(log.log_end_offset)
    assert log.apply_retention(0, log.log_end_offset) == 1
    await log.reader.run_check(check)
    assert "storage.removed" not in caplog.text
