"""Opening a log again: nothing is scanned after a clean stop, nothing torn is kept after a crash."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_flusher import PINNED_MAX
from flowlog.broker.storage.log_salvage import remove_damage
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.segment.survey import SegmentSurvey
from flowlog.errors import StorageError
from flowlog.records.batch import iter_batches
from flowlog.records.markers import ControlType, EndTransactionMarker
from tests.broker.storage.conftest import is_refused
from tests.fakes.files import MemoryFiles

NOW_MS = 1_700_000_000_000
MakeBatch = Callable[..., bytes]
SMALL = LogConfig(segment_bytes=1000, index_interval_bytes=200, retention_ms=-1)


def fill(log: PartitionLog, make_batch: MakeBatch, count: int, **fields: int) -> None:
    for _ in range(count):
        log.append_as_leader(make_batch(2, **fields), leader_epoch=0, now_ms=NOW_MS)


def everything(log: PartitionLog) -> list[bytes]:
    offset, found = log.log_start_offset, []
    while offset < log.log_end_offset:
        for batch in iter_batches(log.reader.read(offset, max_bytes=100_000)):
            batch.check_crc()
            found.append(bytes(batch.encoded))
            offset = batch.next_offset
    return found


def log_path(home, base: int, suffix: str = ".log") -> str:
    return f"{home.directory}/{base:020d}{suffix}"


def test_a_tail_torn_at_any_byte_is_cut(memory_home, make_batch: MakeBatch) -> None:
    log = memory_home.open()
    fill(log, make_batch, 3)
    stored = everything(log)
    data = read_file(memory_home.files, log_path(memory_home, 0))
    for size in range(len(data) - len(stored[-1]), len(data) + 1):
        write_file(memory_home.files, log_path(memory_home, 0), data[:size])
        again = memory_home.open()
        whole = stored if size == len(data) else stored[:-1]
        assert everything(again) == whole
        assert again.size_bytes == sum(map(len, whole))
        assert read_file(memory_home.files, log_path(memory_home, 0)) == b"".join(whole)


@pytest.mark.parametrize("tail", [bytes(4096), b"\xff" * 100, b"x"], ids=["zeros", "ones", "x"])
def test_garbage_behind_the_last_batch_is_cut(
    memory_home, make_batch: MakeBatch, tail: bytes
) -> None:
    log = memory_home.open()
    fill(log, make_batch, 3)
    data = read_file(memory_home.files, log_path(memory_home, 0))
    write_file(memory_home.files, log_path(memory_home, 0), data + tail)
    again = memory_home.open()
    assert again.log_end_offset == 6
    assert read_file(memory_home.files, log_path(memory_home, 0)) == data


@pytest.mark.parametrize("position", [3, 10, 16, 18, 300], ids=str)
def test_a_flipped_bit_above_the_recovery_point_costs_its_batch_alone(
    memory_home, make_batch: MakeBatch, position: int
) -> None:
    """Whatever it hits: the offset, the length, the format, the checksum or the records."""
    log = memory_home.open(config=SMALL)
    fill(log, make_batch, 30)
    stored, second = everything(log), log.segments[1]
    file = memory_home.files.open(log_path(memory_home, second.base_offset))
    file.pwrite(bytes([file.pread(1, position)[0] ^ 4]), position)
    for _ in range(2):  # Nothing changes at the next crash.
        log = memory_home.open()
        assert log.log_end_offset == 60
        refused = [o for o in range(60) if is_refused(log, o)]
        assert len(refused) == 2
        assert second.base_offset <= refused[0]
        served = [log.reader.read(o, max_bytes=1) for o in range(0, 60, 2) if o not in refused]
        assert served == [batch for i, batch in enumerate(stored) if 2 * i not in refused]
    fill(log, make_batch, 1)
    assert memory_home.open().log_end_offset == 62


def test_a_lost_end_of_a_segment_is_no_gap_of_compaction(
    memory_home, make_batch: MakeBatch
) -> None:
    """Its last batch never reached the disk, later segments did: readers hear of it, always."""
    log = memory_home.open(config=SMALL)
    fill(log, make_batch, 30)
    last = len(log.reader.read(log.segments[0].next_offset - 1, max_bytes=1))
    data = read_file(memory_home.files, log_path(memory_home, 0))
    write_file(memory_home.files, log_path(memory_home, 0), data[:-last])
    lost = log.segments[0].next_offset - 2
    again = memory_home.open()
    assert [o for o in range(60) if is_refused(again, o)] == [lost, lost + 1]
    again.close()
    again = memory_home.open(is_clean=True, recovery_point=60)
    assert [o for o in range(60) if is_refused(again, o)] == [lost, lost + 1]


def test_what_is_cut_away_and_may_hold_records_is_kept(memory_home, make_batch: MakeBatch) -> None:
    """Two damages at once: nothing proves that what follows belongs to the log."""
    log = memory_home.open()
    fill(log, make_batch, 4)
    size = len(log.reader.read(0, max_bytes=1))
    path = log_path(memory_home, 0)
    data = bytearray(read_file(memory_home.files, path))
    data[2 * size + 10] ^= 1  # The length of the third batch,
    data[2 * size + 70] ^= 1  # and its records.
    write_file(memory_home.files, path, bytes(data))
    assert memory_home.open().log_end_offset == 4
    assert read_file(memory_home.files, f"{path}.{2 * size}.cut") == data[2 * size :]


def test_a_segment_that_ends_at_the_recovery_point_is_scanned(
    memory_home, make_batch: MakeBatch
) -> None:
    """It was sealed after the flush: the index of what was aborted in it never got to the disk."""
    log = memory_home.open()
    producer = {"producer_id": 4, "producer_epoch": 0}
    data = make_batch(2, base_sequence=0, is_transactional=True, **producer)
    log.append_as_leader(data, leader_epoch=0, now_ms=NOW_MS)
    log.append_marker(
        EndTransactionMarker(ControlType.ABORT, 0),
        **producer,
        transaction_version=0,
        leader_epoch=0,
        now_ms=NOW_MS,
    )
    log.flush()
    recovery_point = log.recovery_point
    log.roll()
    fill(log, make_batch, 1)
    memory_home.files.remove(log_path(memory_home, 0, ".txnindex"))
    again = memory_home.open(recovery_point=recovery_point)
    assert again.segments[0].next_offset == recovery_point == 3
    aborted = again.reader.aborted_transactions(0, 3)
    assert [(a.producer_id, a.first_offset, a.last_offset) for a in aborted] == [(4, 0, 2)]


def test_an_empty_log_is_no_damage_where_all_its_records_were_deleted(
    memory_home, make_batch: MakeBatch
) -> None:
    fill(memory_home.open(), make_batch, 3)
    write_file(memory_home.files, log_path(memory_home, 0), b"")
    with pytest.raises(StorageError):
        memory_home.open(recovery_point=6, log_start_offset=5)
    again = memory_home.open(recovery_point=6, log_start_offset=6)
    assert (again.log_start_offset, again.log_end_offset) == (6, 6)


def test_flushed_segments_are_not_read_after_a_crash(home, make_batch: MakeBatch) -> None:
    """From the recovery point on only: damage before it is not recovery's to find."""
    log = home.open(config=SMALL)
    fill(log, make_batch, 30)
    log.flush()
    write_file(home.files, log_path(home, 0), bytes(log.segments[0].size_bytes))
    again = home.open(recovery_point=log.recovery_point)
    assert again.log_end_offset == 60


def test_a_flush_of_many_segments_keeps_few_files_open(memory_home, make_batch: MakeBatch) -> None:
    """The loop opens what it keeps open: with thousands of segments all clients waited."""
    log = memory_home.open(config=SMALL, open_files_max=10)
    while len(log.segments) < 3 * PINNED_MAX:
        fill(log, make_batch, 10)
    job = log.flusher.begin()
    assert len(job.pinned) <= PINNED_MAX + 1
    job.run()
    log.flusher.finish(job)
    stored, end_offset = everything(log), log.log_end_offset
    memory_home.files = memory_home.files.crash_clone(random.Random(1))
    assert everything(memory_home.open(recovery_point=end_offset)) == stored


def test_indexes_are_made_anew_after_a_crash(home, make_batch: MakeBatch) -> None:
    log = home.open(config=SMALL)
    fill(log, make_batch, 30, step_ms=5)
    log.close()
    names = [e.name for e in home.files.list_dir(home.directory) if e.name.endswith("index")]
    before = {name: read_file(home.files, f"{home.directory}/{name}") for name in names}
    assert any(before.values())
    for name in names:
        write_file(home.files, f"{home.directory}/{name}", b"damage")
    again = home.open()
    assert everything(again) == everything(home.open())
    again.close()
    after = {name: read_file(home.files, f"{home.directory}/{name}") for name in names}
    assert after == before


@pytest.mark.parametrize("index", [".index", ".timeindex"])
@pytest.mark.parametrize("damage", ["missing", "torn", "empty"])
def test_a_bad_index_after_a_clean_stop_is_made_anew(
    home, make_batch: MakeBatch, index: str, damage: str
) -> None:
    log = home.open(config=SMALL)
    fill(log, make_batch, 30)
    log.close()
    wanted = everything(home.open())
    for segment in log.segments:
        path = log_path(home, segment.base_offset, index)
        home.files.remove(path)
        if damage != "missing":
            write_file(home.files, path, b"12345" if damage == "torn" else b"")
    again = home.open(is_clean=True)
    assert everything(again) == wanted
    assert again.reader.find_offset_for_timestamp(NOW_MS) == (0, NOW_MS, 0)


def test_after_a_clean_stop_no_log_file_is_read(memory_home, make_batch: MakeBatch) -> None:
    """But for the few headers behind the last index entry."""
    files: MemoryFiles = memory_home.files
    log = memory_home.open(config=LogConfig(segment_bytes=100_000, index_interval_bytes=200))
    fill(log, make_batch, 2000)
    log.close()
    assert files.open_count == 0
    reads: list[str] = []

    def watch(operation: str, path: str) -> None:
        if operation == "read" and path.endswith(".log"):
            reads.append(path)

    files.fail_when(watch)
    again = memory_home.open(is_clean=True)
    assert again.log_end_offset == 4000
    assert len(again.segments) > 2
    assert len(reads) <= 2


def test_a_clean_stop_that_changed_nothing_writes_nothing(
    memory_home, make_batch: MakeBatch
) -> None:
    files: MemoryFiles = memory_home.files
    log = memory_home.open(config=SMALL)
    fill(log, make_batch, 30)
    log.close()
    writes: list[str] = []
    files.fail_when(lambda op, path: writes.append(path) if op in ("write", "sync") else None)
    memory_home.open(is_clean=True).close()
    assert writes == []


def test_a_log_that_seems_to_go_on_behind_its_clean_end_is_offline(
    memory_home, make_batch: MakeBatch
) -> None:
    """Here for an empty file of another log: it would skip offsets that nobody ever wrote."""
    log = memory_home.open()
    fill(log, make_batch, 3)
    log.close()
    write_file(memory_home.files, log_path(memory_home, 50), b"")
    with pytest.raises(StorageError, match="ends at 50, but was closed at 6"):
        memory_home.open(is_clean=True, recovery_point=6)
    memory_home.files.remove(log_path(memory_home, 50))
    assert memory_home.open(is_clean=True, recovery_point=6).log_end_offset == 6


def test_a_restart_does_not_fill_the_directory(memory_home, make_batch: MakeBatch) -> None:
    log = memory_home.open(config=SMALL)
    for i in range(10):
        fill(log, make_batch, 1)
        log.close()
        log = memory_home.open(is_clean=True)
        assert log.log_end_offset == 2 * i + 2
    names = [entry.name for entry in memory_home.files.list_dir(memory_home.directory)]
    assert len([name for name in names if name.endswith(".snapshot")]) <= 2 + len(log.segments)


def test_the_log_continues_its_indexes_after_a_clean_stop(home, make_batch: MakeBatch) -> None:
    """In one go or with stops in between: the files are the same."""
    contents = []
    for stops in (False, True):
        place = type(home)(home.files, f"{home.directory}-{stops}")
        log = place.open(config=SMALL)
        for i in range(40):
            fill(log, make_batch, 1, timestamp_ms=NOW_MS + i)
            if stops and i % 7 == 3:
                log.close()
                log = place.open(is_clean=True)
        log.close()
        contents.append(
            {
                entry.name: read_file(home.files, f"{place.directory}/{entry.name}")
                for entry in home.files.list_dir(place.directory)
                if entry.name.endswith((".log", "index"))
            }
        )
    assert contents[0].keys() == contents[1].keys()
    logs = [{n: d for n, d in c.items() if n.endswith((".log", ".index"))} for c in contents]
    assert logs[0] == logs[1]


def test_what_comes_while_a_segment_is_read_again_is_found_by_its_time(
    memory_home, make_batch: MakeBatch
) -> None:
    """A damaged one is read by another thread, while producers go on."""
    log = memory_home.open()
    fill(log, make_batch, 2)
    survey = SegmentSurvey(log.segments.active)
    survey.run(log.segments.active.log)
    fill(log, make_batch, 1, timestamp_ms=NOW_MS + 5)
    survey.finish()
    assert log.reader.find_offset_for_timestamp(NOW_MS + 5) == (4, NOW_MS + 5, 0)


@pytest.mark.parametrize("is_clean", [True, False])
def test_a_retry_is_known_after_a_restart(home, make_batch: MakeBatch, is_clean: bool) -> None:
    log = home.open(config=SMALL)
    fields = {"producer_id": 4, "producer_epoch": 1}
    for sequence in range(20):
        log.append_as_leader(
            make_batch(base_sequence=sequence, **fields), leader_epoch=0, now_ms=NOW_MS
        )
    log.close() if is_clean else log.drop_files()
    again = home.open(is_clean=is_clean)
    for sequence in range(15, 20):
        result = again.append_as_leader(
            make_batch(base_sequence=sequence, **fields), leader_epoch=0, now_ms=NOW_MS
        )
        assert result == (sequence, sequence, -1, 0, True)
    assert again.log_end_offset == 20


def test_a_damaged_snapshot_is_replaced_by_the_log(memory_home, make_batch: MakeBatch) -> None:
    log = memory_home.open(config=SMALL)
    for sequence in range(20):
        batch = make_batch(producer_id=4, producer_epoch=0, base_sequence=sequence)
        log.append_as_leader(batch, leader_epoch=0, now_ms=NOW_MS)
    log.close()
    for entry in memory_home.files.list_dir(memory_home.directory):
        if entry.name.endswith(".snapshot"):
            write_file(memory_home.files, f"{memory_home.directory}/{entry.name}", b"\0" * 56)
    again = memory_home.open(is_clean=True)
    producer = again.producers.get(4)
    assert producer is not None
    assert producer.last_sequence == 19


def test_a_damaged_epoch_checkpoint_is_made_from_the_batches(
    memory_home, make_batch: MakeBatch
) -> None:
    log = memory_home.open(config=SMALL)
    for epoch in (1, 1, 4, 6):
        log.append_as_leader(make_batch(2), leader_epoch=epoch, now_ms=NOW_MS)
    log.close()
    write_file(memory_home.files, f"{memory_home.directory}/leader-epoch-checkpoint", b"0\n9\n")
    again = memory_home.open(is_clean=True, recovery_point=8)
    assert again.epochs.entries == [(1, 0), (4, 4), (6, 6)]


def test_a_log_that_ends_before_it_starts_begins_anew(home, make_batch: MakeBatch) -> None:
    fill(home.open(), make_batch, 3)
    log = home.open(log_start_offset=50)
    assert (log.log_start_offset, log.log_end_offset, log.size_bytes) == (50, 50, 0)


def test_half_made_files_go(home, make_batch: MakeBatch) -> None:
    fill(home.open(), make_batch, 1)
    leftovers = [f"{5:020d}.index", f"{0:020d}.log.deleted", "a.tmp", f"{0:020d}.log.cleaned"]
    for name in leftovers:
        write_file(home.files, f"{home.directory}/{name}", b"x")
    write_file(home.files, f"{home.directory}/notes.txt", b"somebody's")
    assert home.open().log_end_offset == 2
    names = {entry.name for entry in home.files.list_dir(home.directory)}
    assert not names & set(leftovers)
    assert "notes.txt" in names


def test_state_is_rebuilt_across_damage(memory_home, make_batch: MakeBatch) -> None:
    """Producers are known from what is left; what was open at the damage is not committed."""
    log = memory_home.open()
    producer = {"producer_id": 4, "producer_epoch": 0}
    commit = EndTransactionMarker(ControlType.COMMIT, 0)
    position = 0
    for i in range(3):
        data = make_batch(2, base_sequence=2 * i, is_transactional=True, **producer)
        log.append_as_leader(data, leader_epoch=0, now_ms=NOW_MS)
        position = log.size_bytes if i == 0 else position
        log.append_marker(commit, **producer, transaction_version=0, leader_epoch=0, now_ms=NOW_MS)
    file = memory_home.files.open(log_path(memory_home, 0))
    file.pwrite(bytes(30), position + 30)  # In the first marker, at offset 2.
    for recovery_point in (0, 9):
        again = memory_home.open(recovery_point=recovery_point)
        assert [o for o in range(9) if is_refused(again, o)] == [2]
        aborted = again.reader.aborted_transactions(0, 2)
        assert [(a.producer_id, a.first_offset, a.last_offset) for a in aborted] == [(4, 0, 2)]
        assert again.reader.aborted_transactions(3, 9) == []
        again.on_high_watermark(9)
        assert again.first_unstable_offset is None
        known = again.producers.get(4)
        assert known is not None
        assert known.last_sequence == 5


def test_an_interrupted_swap_forgets_no_aborted_transaction(
    memory_home, make_batch: MakeBatch
) -> None:
    log = memory_home.open()
    producer = {"producer_id": 4, "producer_epoch": 0}
    data = make_batch(2, base_sequence=0, is_transactional=True, **producer)
    log.append_as_leader(data, leader_epoch=0, now_ms=NOW_MS)
    abort = EndTransactionMarker(ControlType.ABORT, 0)
    log.append_marker(abort, **producer, transaction_version=0, leader_epoch=0, now_ms=NOW_MS)
    position = log.size_bytes
    fill(log, make_batch, 1)
    log.roll()
    log.flush()
    file = memory_home.files.open(log_path(memory_home, 0))
    file.pwrite(b"bad", position + 70)
    log = memory_home.open(recovery_point=5)
    memory_home.files.fail_when(
        lambda op, path: OSError(5, "EIO") if (op, path[-17:]) == RENAMED_INDEX else None
    )
    with pytest.raises(StorageError):
        remove_damage(log)
    memory_home.files.heal()
    again = memory_home.open(recovery_point=5)
    aborted = again.reader.aborted_transactions(0, 5)
    assert [(a.producer_id, a.first_offset, a.last_offset) for a in aborted] == [(4, 0, 2)]
    assert not any(is_refused(again, offset) for offset in range(5)), "the swap was completed"


RENAMED_INDEX = ("rename", ".txnindex.cleaned")


def test_a_log_of_which_nothing_flushed_is_left_is_offline(
    memory_home, make_batch: MakeBatch
) -> None:
    log = memory_home.open()
    fill(log, make_batch, 3)
    log.flush()
    size = log.size_bytes
    write_file(memory_home.files, log_path(memory_home, 0), bytes(size))
    with pytest.raises(StorageError, match="no record batch"):
        memory_home.open(recovery_point=6)
    assert read_file(memory_home.files, log_path(memory_home, 0)) == bytes(size)
