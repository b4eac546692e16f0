"""When offsets were appended, and what waits behind one."""

import random
import uuid

import pytest

from flowlog.base.clock import SystemClock
from flowlog.broker.storage import unread
from flowlog.broker.storage.append_times import TICK_BITS, AppendTimes
from flowlog.broker.storage.append_times_file import APPEND_TIMES
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.unread import unread_in
from flowlog.records.markers import ControlType, EndTransactionMarker
from tests.broker.storage.small_logs import batch_at

START_MS = 1_700_000_000_000
TOPIC_ID = uuid.UUID(int=9)


def append(log, at_ms, count=1, **fields):
    log.append_as_leader(batch_at(*[5] * count, **fields), leader_epoch=0, now_ms=at_ms)


def waiting(log, offset, now_ms):
    return unread_in(log, offset, end_offset=log.log_end_offset, now_ms=now_ms)


@pytest.mark.parametrize("seed", range(5))
def test_few_samples_give_every_wait_to_within_a_fifteenth(seed):
    rng, times, now_ms, truth = random.Random(seed), AppendTimes(), START_MS, []
    for offset in range(20_000):
        now_ms += int(2 ** rng.uniform(-1, 10 + 3 * seed))
        if now_ms >> TICK_BITS != times.tick:
            times.note(offset, now_ms)
        truth.append(now_ms)
    assert len(times.offsets) < 500
    for offset, appended_ms in enumerate(truth):
        early_ms = appended_ms - times.time_of(offset).time_ms
        assert 0 <= early_ms <= max(1 << TICK_BITS, (now_ms - appended_ms) / 15)


def test_no_record_is_from_the_future_after_the_clock_was_set_back():
    times = AppendTimes()
    for offset, now_ms in enumerate([1_000, 9_000_000, 2_000]):
        times.note(offset, now_ms)
    assert [times.time_of(offset).time_ms for offset in range(3)] == [1_000, 2_000, 2_000]


@pytest.mark.anyio
@pytest.mark.parametrize("seed", range(20))
async def test_markers_and_aborted_records_do_not_wait(memory_home, seed):
    rng, log = random.Random(seed), memory_home.open(config=LogConfig(segment_bytes=1_000))
    appended, open_offsets, sequences, now_ms = {}, {7: [], 8: []}, {7: 0, 8: 0}, START_MS
    for _ in range(40):
        now_ms += 1_000
        producer_id, count, start = rng.choice([-1, 7, 8]), rng.randint(1, 3), log.log_end_offset
        producer = {"producer_id": producer_id, "producer_epoch": 0}
        if producer_id > 0 and open_offsets[producer_id] and rng.random() < 0.6:
            kind = rng.choice([ControlType.ABORT, ControlType.COMMIT])
            marker = EndTransactionMarker(kind, 0)
            log.append_marker(
                marker, **producer, transaction_version=1, leader_epoch=0, now_ms=now_ms
            )
            for offset in open_offsets[producer_id] if kind is ControlType.ABORT else ():
                del appended[offset]
            open_offsets[producer_id] = []
            continue
        if producer_id < 0:
            append(log, now_ms, count)
        else:
            sequence = sequences[producer_id]
            append(log, now_ms, count, **producer, base_sequence=sequence, is_transactional=True)
            sequences[producer_id] += count
            open_offsets[producer_id] += range(start, start + count)
        appended |= dict.fromkeys(range(start, start + count), now_ms)
    for offset in range(log.log_end_offset + 2):
        times_ms = [at_ms for one, at_ms in appended.items() if one >= offset]
        expected = len(times_ms), now_ms - min(times_ms, default=now_ms), False
        assert await waiting(log, offset, now_ms) == expected, offset


@pytest.mark.anyio
async def test_an_aborted_transaction_of_many_slices_is_skipped(memory_home):
    log, producer = memory_home.open(), {"producer_id": 7, "producer_epoch": 0}
    for sequence in range(3 * unread.HEADERS_AT_ONCE):
        append(log, START_MS, **producer, base_sequence=sequence, is_transactional=True)
    marker = EndTransactionMarker(ControlType.ABORT, 0)
    log.append_marker(marker, **producer, transaction_version=1, leader_epoch=0, now_ms=START_MS)
    assert await waiting(log, 0, START_MS + 9_000) == (0, 0, False)
    append(log, START_MS + 5_000, 2)
    assert await waiting(log, 0, START_MS + 9_000) == (2, 4_000, False)


@pytest.mark.anyio
async def test_truncated_and_deleted_records_leave_no_time_behind(memory_home):
    log = memory_home.open()
    for second in range(4):
        append(log, START_MS + second * 1_000)
    log.truncate_to(2)
    append(log, START_MS + 3_000)
    log.delete_records_before(1)
    assert await waiting(log, 0, START_MS + 9_000) == (2, 8_000, False)
    assert await waiting(log, 2, START_MS + 9_000) == (1, 6_000, False)


@pytest.mark.anyio
async def test_a_follower_that_catches_up_knows_only_a_lower_bound(memory_home):
    log = memory_home.open()
    log.append_times.late_below = 1
    for offset in range(2):
        log.append_as_follower(batch_at(5, base_offset=offset), now_ms=START_MS + offset * 1_000)
    assert await waiting(log, 0, START_MS + 9_000) == (2, 9_000, True)
    assert await waiting(log, 1, START_MS + 9_000) == (1, 8_000, False)


@pytest.mark.anyio
@pytest.mark.parametrize("accident", ["none", "crash", "no file", "damaged file"])
async def test_a_restart_keeps_the_times_or_says_that_it_has_only_a_bound(tmp_path, accident):
    directory = LogDirectory.open(tmp_path)
    log = directory.create("orders", TOPIC_ID, 0)
    append(log, START_MS)
    directory.write_checkpoints()
    append(log, START_MS + 1_000)
    directory.close(clean=accident != "crash")
    file = tmp_path / APPEND_TIMES
    if accident == "no file":
        file.unlink()
    elif accident == "damaged file":
        file.write_bytes(file.read_bytes()[:-5] + b"\x7f" + file.read_bytes()[-4:])
    for _ in range(2):
        directory = LogDirectory.open(tmp_path)
        now_ms = SystemClock().now_ms()
        first, second = [await waiting(directory.get(TOPIC_ID, 0), at, now_ms) for at in (0, 1)]
        directory.close()
        assert first.is_lower_bound == accident.endswith("file")
        assert second.is_lower_bound == (accident != "none")
        for found, true_ms in (first, now_ms - START_MS), (second, now_ms - START_MS - 1_000):
            assert (
                found.waited_ms < 3_600_000 if found.is_lower_bound else found.waited_ms == true_ms
            )
