"""Whatever bits change on the disk: what is served at an offset is what was appended there (P11).

One to eight bits flip in any file of a partition after a clean stop or a crash. Then a record is
served as it was, or refused: CORRUPT_MESSAGE, or the log does not open. After a crash the log may
also end earlier. Left out, because nothing on the disk could tell: the leader epoch of a batch,
which Kafka's checksum does not cover, and for the same reason the base offset of a batch that lacks
a sound neighbour: the last one that a crash left, or one beside other damage.
"""

from __future__ import annotations

import random
from bisect import bisect_right
from dataclasses import replace
from itertools import accumulate

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.files.file_system import read_file
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_salvage import remove_damage
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError, StorageError
from flowlog.records.batch import RecordBatchView, iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.storage.conftest import NOW_MS, LogHome
from tests.fakes.files import MemoryFiles

pytestmark = pytest.mark.thorough

SMALL = replace(LogConfig(), segment_bytes=2000, index_interval_bytes=200)
LEADER_EPOCH_AT = range(12, 16)


def appended(home: LogHome, rng: random.Random, *, is_clean: bool) -> dict[int, bytes]:
    """Fill a log of several segments; each batch as stored, by its base offset."""
    log = home.open(config=SMALL)
    for _ in range(40):
        records = [Record(b"k", rng.randbytes(20), (), NOW_MS) for _ in range(rng.randint(1, 5))]
        log.append_as_leader(build_batch(records), leader_epoch=0, now_ms=NOW_MS)
    batches = {batch.base_offset: bytes(batch.encoded) for batch in log.reader.batches()}
    assert len(batches) == 40
    if is_clean:
        log.close()
    return batches


def view(data: bytes) -> RecordBatchView:
    return RecordBatchView(data)


def flip(files: MemoryFiles, directory: str, rng: random.Random, spared: list[bytes]) -> None:
    """Flip some bits in one file, but not in the base offsets of `spared` or beside other flips."""
    names = sorted(entry.name for entry in files.list_dir(directory) if entry.size_bytes)
    path = f"{directory}/{rng.choice(names)}"
    data = bytearray(read_file(files, path))
    bits = [rng.randrange(len(data) * 8) for _ in range(rng.randint(1, 8))]
    batches = [bytes(x.encoded) for x in iter_batches(bytes(data))] if path.endswith(".log") else []
    starts = [0, *accumulate(map(len, batches))]
    damaged = {bisect_right(starts, bit // 8) - 1 for bit in bits}
    sparing = {
        starts[number] + i
        for number, batch in enumerate(batches)
        if batch in spared or damaged & {number - 1, number + 1}
        for i in range(8)
    }
    for bit in bits:
        if bit // 8 not in sparing:
            data[bit // 8] ^= 1 << bit % 8
    write(files, path, data)


def without_epoch(batch: bytes) -> bytes:
    return batch[: LEADER_EPOCH_AT.start] + batch[LEADER_EPOCH_AT.stop :]


def check_served(log: PartitionLog, batches: dict[int, bytes], *, max_bytes: int) -> int:
    """Read from each offset; how many reads were refused."""
    refused = 0
    for start in range(log.log_start_offset, log.log_end_offset):
        try:
            data = log.reader.read(start, max_bytes=max_bytes)
        except KafkaError as error:
            if error.error_code is not ErrorCode.corrupt_message:
                raise
            refused += 1
            continue
        served = list(iter_batches(data))
        assert served, f"nothing at {start}, below the end"
        assert served[0].base_offset <= start <= served[0].last_offset
        for batch in served:
            wanted = batches.get(batch.base_offset)
            assert wanted is not None, f"a batch at {batch.base_offset}"
            assert without_epoch(bytes(batch.encoded)) == without_epoch(wanted)
    return refused


CASES = given(seed=st.integers(0, 2**32), max_bytes=st.sampled_from([1, 700, 100_000]))


@pytest.mark.parametrize("is_clean", [True, False], ids=["clean stop", "crash"])
@CASES
def test_flipped_bits_are_never_served(is_clean: bool, seed: int, max_bytes: int) -> None:
    flip_and_read(is_clean, seed, max_bytes)


@pytest.mark.slow
@pytest.mark.parametrize("is_clean", [True, False], ids=["clean stop", "crash"])
@pytest.mark.parametrize("example_count", [1_000, 10_000])
def test_flipped_bits_are_never_served_in_a_long_run(is_clean: bool, example_count: int) -> None:
    long_run = settings(max_examples=example_count, deadline=None)
    long_run(CASES(flip_and_read))(is_clean)


def flip_and_read(is_clean: bool, seed: int, max_bytes: int) -> None:
    rng = random.Random(seed)
    files = MemoryFiles()
    home = LogHome(files, "/data/log")
    batches = appended(home, rng, is_clean=is_clean)
    last_batch = batches[max(batches)]
    end = view(last_batch).next_offset
    flip(files, home.directory, rng, [] if is_clean else [last_batch])
    try:
        log = home.open(is_clean=is_clean, recovery_point=end if is_clean else 0)
    except StorageError:
        return
    assert log.log_end_offset == end if is_clean else log.log_end_offset <= end
    check_served(log, batches, max_bytes=max_bytes)


@pytest.mark.parametrize("suffix", [".index", ".timeindex", ".snapshot"])
def test_what_can_be_made_anew_refuses_nobody(suffix: str) -> None:
    """Any single bit of a file that says nothing of its own."""
    rng = random.Random(5)
    files = MemoryFiles()
    home = LogHome(files, "/data/log")
    batches = appended(home, rng, is_clean=True)
    for entry in files.list_dir(home.directory):
        if not entry.name.endswith(suffix):
            continue
        path = f"{home.directory}/{entry.name}"
        good = read_file(files, path)
        for bit in rng.sample(range(len(good) * 8), min(24, len(good) * 8)):
            bad = bytearray(good)
            bad[bit // 8] ^= 1 << bit % 8
            write(files, path, bad)
            log = home.open(is_clean=True, recovery_point=max(batches) + 1)
            assert check_served(log, batches, max_bytes=700) == 0, (entry.name, bit)
            log.drop_files()
            write(files, path, good)


def test_damage_is_refused_that_the_rebuild_of_an_index_finds() -> None:
    home = LogHome(files := MemoryFiles(), "/data/log")
    batches = appended(home, random.Random(0), is_clean=True)
    first = f"{home.directory}/{0:020}"
    data = bytearray(read_file(files, f"{first}.log"))
    data[70] ^= 1
    write(files, f"{first}.log", data)
    write(files, f"{first}.timeindex", b"")
    log = home.open(is_clean=True, recovery_point=view(batches[max(batches)]).next_offset)
    assert check_served(log, batches, max_bytes=1) == view(batches[0]).next_offset


def test_an_empty_time_index_is_rebuilt_although_a_salvage_has_emptied_the_first_batch() -> None:
    home = LogHome(files := MemoryFiles(), "/data/log")
    batches = appended(home, random.Random(0), is_clean=True)
    first, end = f"{home.directory}/{0:020}", view(batches[max(batches)]).next_offset
    data = bytearray(read_file(files, f"{first}.log"))
    data[70] ^= 1
    write(files, f"{first}.log", data)
    log = home.open(is_clean=True, recovery_point=end)
    remove_damage(log)
    log.close()
    write(files, f"{first}.timeindex", b"")
    found = home.open(is_clean=True, recovery_point=end).reader.find_offset_for_timestamp(NOW_MS)
    assert found.offset == view(batches[0]).next_offset


def test_a_power_cut_does_not_shorten_a_time_index_that_was_rebuilt() -> None:
    home = LogHome(files := MemoryFiles(), "/data/log")
    log = home.open(config=replace(SMALL, segment_bytes=20_000))
    for step in range(8):
        batch = build_batch([Record(b"k", bytes(4500), (), NOW_MS + step)])
        log.append_as_leader(batch, leader_epoch=0, now_ms=NOW_MS)
    log.close()
    files.remove(f"{home.directory}/{0:020}.timeindex")

    def find(files):
        log = LogHome(files, home.directory).open(is_clean=True, recovery_point=8)
        return log.reader.find_offset_for_timestamp(NOW_MS + 3).offset

    assert find(files) == 3
    files.sync_dir(home.directory)
    assert {find(files.crash_clone(random.Random(seed))) for seed in range(200)} == {3}


def test_stray_bytes_after_an_unflushed_segment_lose_nothing() -> None:
    home = LogHome(files := MemoryFiles(), "/data/log")
    batches = appended(home, random.Random(0), is_clean=False)
    first = f"{home.directory}/{0:020}.log"
    write(files, first, read_file(files, first) + bytes(3))
    log = home.open(is_clean=False, recovery_point=0)
    assert log.log_end_offset == view(batches[max(batches)]).next_offset
    assert check_served(log, batches, max_bytes=100_000) == 0


def write(files: MemoryFiles, path: str, data: bytes | bytearray) -> None:
    file = files.open(path, create=True)
    file.truncate(0)
    file.pwrite(data, 0)
    file.close()
