"""Damage costs the batches that it hit, and no others; nothing is given up unasked."""

from __future__ import annotations

import logging
import random
import uuid
from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flowlog.broker.storage.files.file_system import read_file, write_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.log_salvage import remove_damage
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.records.batch import RecordBatchView, iter_batches
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.storage.conftest import NOW_MS, is_refused
from tests.fakes.files import MemoryFiles

TOPIC = uuid.UUID(int=77)
BATCH = build_batch([Record(b"k", b"value", (), NOW_MS)])


@pytest.mark.parametrize("is_clean", [True, False], ids=["clean stop", "crash"])
def test_a_damaged_batch_is_refused_and_all_others_are_served(
    is_clean: bool, caplog: pytest.LogCaptureFixture
) -> None:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    for partition in (0, 1):
        log = directory.create("orders", TOPIC, partition)
        for _ in range(3):
            log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
        log.flush()
    directory.write_checkpoints()
    directory.close(clean=is_clean)
    path = f"/data/{directory_name(TOPIC, 0)}/{0:020d}.log"
    bad = bytearray(read_file(files, path))
    bad[len(bad) // 2] ^= 0x10
    write_file(files, path, bytes(bad))
    for leftover in (f"{0:020d}.index", f"{3:020d}.snapshot"):
        if files.exists(lost := f"/data/{directory_name(TOPIC, 0)}/{leftover}"):
            files.remove(lost)

    for start in range(3):  # However often it starts, and however it stops.
        caplog.clear()
        with caplog.at_level(logging.ERROR):
            directory = LogDirectory.open("/data", files=files)
            assert not directory.damaged
            for partition in (0, 1):
                log = directory.get(TOPIC, partition)  # type: ignore[assignment]
                assert log.log_end_offset == 3 + start, "offsets go on behind the old end"
                refused = [o for o in range(3 + start) if is_refused(log, o)]
                assert refused == ([1] if partition == 0 else [])
                log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
        assert {r.message.partition(":")[0] for r in caplog.records} == {"storage.damage"}
        assert "offsets 1 to 1 are damaged" in caplog.text
        directory.write_checkpoints()
        directory.close()
        assert read_file(files, path) == bad, "nothing was cut away"

    write_file(files, path, bytes(flip_back(bad)))
    directory = LogDirectory.open("/data", files=files)
    mended = directory.get(TOPIC, 0)
    assert mended is not None
    assert not any(is_refused(mended, offset) for offset in range(6))
    directory.close()


def flip_back(bad: bytearray) -> bytearray:
    good = bytearray(bad)
    good[len(good) // 2] ^= 0x10
    return good


def test_a_damaged_log_can_be_deleted_with_its_topic() -> None:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    log = directory.create("orders", TOPIC, 0)
    log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
    directory.close()
    folder = f"/data/{directory_name(TOPIC, 0)}"
    write_file(files, f"{folder}/{0:020d}.log", bytes(len(BATCH)))
    directory = LogDirectory.open("/data", files=files)
    assert list(directory.damaged) == [(TOPIC, 0)]
    directory.delete(TOPIC, 0)
    assert not directory.damaged
    assert not files.exists(folder)
    directory.close()


SMALL = LogConfig(segment_bytes=1500, index_interval_bytes=200, retention_ms=-1)


class Damaged(NamedTuple):
    """A log that was filled at random, and what was appended to it by base offset."""

    files: MemoryFiles
    batches: dict[int, bytes]
    flushed_to: int


def fill(rng: random.Random) -> Damaged:
    """Batches, rolls, flushes and checkpoints in any order; the process ends without a stop."""
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files, defaults=SMALL)
    log = directory.create("orders", TOPIC, 0)
    log.flush()
    batches: dict[int, bytes] = {}
    flushed_to = 0
    for _ in range(rng.randint(5, 40)):
        records = [Record(b"k", rng.randbytes(rng.randint(0, 90)), (), NOW_MS)] * rng.randint(1, 4)
        batch = build_batch(records)
        result = log.append_as_leader(batch, leader_epoch=0, now_ms=NOW_MS)
        batches[result.base_offset] = batch
        match rng.randint(0, 9):
            case 0:
                log.roll()
            case 1 | 2:
                log.flush()
                flushed_to = log.log_end_offset
            case 3:
                directory.write_checkpoints()
    directory.close(clean=False)
    return Damaged(files, batches, flushed_to)


def check(log: PartitionLog, batches: dict[int, bytes]) -> set[int]:
    """Read from every offset: right bytes or a refusal; the base offsets of what was refused."""
    refused = set()
    for base_offset, sent in batches.items():
        next_offset = base_offset + RecordBatchView(sent).last_offset_delta + 1
        for offset in range(base_offset, min(next_offset, log.log_end_offset)):
            if is_refused(log, offset):
                refused.add(base_offset)
            else:
                (batch,) = iter_batches(log.reader.read(offset, max_bytes=1))
                assert batch.base_offset == base_offset
                assert bytes(batch.encoded[16:]) == sent[16:]
    return refused


@given(seed=st.integers(0, 2**32))
def test_one_flipped_byte_costs_one_batch(seed: int) -> None:
    """A byte of any log file changes, the process is killed (nothing else is lost) and starts again.

    Every batch is read as it was sent, but the one that was hit: that is refused, and stays so.
    Offsets go on behind the old end. The exception is the last batch of the log, where it was not
    flushed: it may pass for one that was torn while it was written, and its offsets are used again.
    """
    rng = random.Random(seed)
    files, batches, flushed_to = fill(rng)
    folder = f"/data/{directory_name(TOPIC, 0)}"
    paths = [f"{folder}/{e.name}" for e in files.list_dir(folder) if e.name.endswith(".log")]
    path = rng.choice([path for path in paths if read_file(files, path)])
    data = bytearray(read_file(files, path))
    at = rng.randrange(len(data))
    data[at] ^= rng.randint(1, 255)
    base_offset = int(path.rpartition("/")[2].removesuffix(".log"))
    hit = base_offset
    position = 0
    for base, sent in batches.items():
        if base >= base_offset and position <= at:
            hit, hit_at, position = base, at - position, position + len(sent)
    write_file(files, path, bytes(data))
    end_offset = max(batches) + RecordBatchView(batches[max(batches)]).last_offset_delta + 1

    directory = LogDirectory.open("/data", files=files, defaults=SMALL)
    log = directory.get(TOPIC, 0)
    if log is None:  # It had nothing else that was flushed.
        assert len([base for base in batches if base < flushed_to]) == 1
        return
    is_last = hit == max(batches)
    if log.log_end_offset < end_offset:
        assert is_last
        assert hit >= flushed_to or log.recovery_point < flushed_to
        assert log.log_end_offset == hit
    elif not (is_last and hit_at < 8):  # Nothing tells of a wrong offset at the very end.
        assert log.log_end_offset == end_offset
        is_epoch = 12 <= hit_at < 16  # Which no checksum covers, and no reader needs.
        assert check(log, batches) == (set() if is_epoch else {hit})
        result = log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
        assert result.base_offset == end_offset


@given(seed=st.integers(0, 2**32))
def test_lost_writes_cost_no_flushed_batch(seed: int) -> None:
    """The power goes: of what was not flushed any part may be missing.

    Every flushed batch is read as it was sent. Of the others each is read as it was sent, or
    refused, or lies behind the new end of the log.
    """
    rng = random.Random(seed)
    files, batches, flushed_to = fill(rng)
    directory = LogDirectory.open("/data", files=files.crash_clone(rng), defaults=SMALL)
    log = directory.get(TOPIC, 0)
    assert log is not None
    assert log.log_end_offset >= flushed_to
    assert all(base_offset >= flushed_to for base_offset in check(log, batches))


class Closed(NamedTuple):
    """A log of three segments after a clean stop: offsets 0 to 2, 3 to 5, and 6."""

    files: MemoryFiles
    folder: str

    def path(self, base_offset: int, suffix: str = ".log") -> str:
        return f"{self.folder}/{base_offset:020d}{suffix}"


@pytest.fixture
def closed() -> Closed:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    log = directory.create("orders", TOPIC, 0)
    for offset in range(7):
        if offset in (3, 6):
            log.roll()
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
    directory.close()
    return Closed(files, f"/data/{directory_name(TOPIC, 0)}")


LOSSES = {
    "the first removed": (0, None, {0, 1, 2}),
    "the second removed": (3, None, {3, 4, 5}),
    "emptied": (3, 0, {3, 4, 5}),
    "cut between batches": (0, 1, {1, 2}),
    "cut inside a batch": (3, 1.5, {4, 5}),
}


@pytest.mark.parametrize("stops", ["clean", "killed"])
@pytest.mark.parametrize("loss", LOSSES)
def test_what_a_sealed_segment_lost_while_nobody_served_is_refused_until_it_is_back(
    closed: Closed, loss: str, stops: str, caplog: pytest.LogCaptureFixture
) -> None:
    base_offset, kept_batches, lost = LOSSES[loss]
    files, path = closed.files, closed.path(base_offset)
    whole = read_file(files, path)
    if kept_batches is None:
        for suffix in (".log", ".index", ".timeindex"):
            files.remove(closed.path(base_offset, suffix))
    else:
        write_file(files, path, whole[: int(kept_batches * len(BATCH))])
    left = read_file(files, path) if files.exists(path) else None
    for start in range(3):
        caplog.clear()
        directory = LogDirectory.open("/data", files=files)
        log = directory.get(TOPIC, 0)
        assert log is not None
        assert (log.log_start_offset, log.log_end_offset) == (0, 7 + start)
        assert {o for o in range(7 + start) if is_refused(log, o)} == lost
        assert "restore it" in caplog.text
        assert path in caplog.text
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)
        log.apply_retention(NOW_MS, log.log_end_offset)
        log.flush()
        directory.write_checkpoints()
        directory.close(clean=stops == "clean")
        assert (read_file(files, path) if files.exists(path) else None) == left
    write_file(files, path, whole)
    for _ in range(2):
        caplog.clear()
        directory = LogDirectory.open("/data", files=files)
        log = directory.get(TOPIC, 0)
        assert log is not None
        assert not any(is_refused(log, offset) for offset in range(10))
        assert "storage.missing" not in caplog.text
        directory.close()


def test_segments_that_are_put_back_one_by_one_are_missed_one_by_one(closed: Closed) -> None:
    """Without its end the log is offline; no start forgets what else is missing."""
    aside = {base: read_file(closed.files, closed.path(base)) for base in (3, 6)}
    for base in aside:
        closed.files.remove(closed.path(base))
    directory = LogDirectory.open("/data", files=closed.files)
    assert list(directory.damaged) == [(TOPIC, 0)]
    directory.close()
    for base, lost in ((6, {3, 4, 5}), (3, set())):
        write_file(closed.files, closed.path(base), aside[base])
        directory = LogDirectory.open("/data", files=closed.files)
        log = directory.get(TOPIC, 0)
        assert log is not None
        assert {offset for offset in range(7) if is_refused(log, offset)} == lost
        directory.close()


def test_a_removed_segment_can_be_given_up(closed: Closed) -> None:
    """By salvage: readers pass over it, and no later start misses it."""
    closed.files.remove(closed.path(3))
    directory = LogDirectory.open("/data", files=closed.files)
    log = directory.get(TOPIC, 0)
    assert log is not None
    assert [damage[2:] for damage in remove_damage(log)] == [(3, 6)]
    directory.close()
    directory = LogDirectory.open("/data", files=closed.files)
    log = directory.get(TOPIC, 0)
    assert log is not None
    assert not any(is_refused(log, offset) for offset in range(7))
    directory.close()


def test_retention_treats_a_removed_segment_as_if_it_was_there(closed: Closed) -> None:
    size_bytes = len(read_file(closed.files, closed.path(0)))
    closed.files.remove(closed.path(0))
    directory = LogDirectory.open("/data", files=closed.files)
    log = directory.get(TOPIC, 0)
    assert log is not None
    log.config = LogConfig(retention_bytes=2 * size_bytes, retention_ms=-1)
    assert log.apply_retention(NOW_MS, 7) == 0
    log.config = LogConfig(retention_bytes=size_bytes, retention_ms=-1)
    assert log.apply_retention(NOW_MS, 7) == 1
    assert log.log_start_offset == 3
    directory.close()
    assert not closed.files.exists(closed.path(0, ".lost"))


def test_a_start_that_fails_half_way_forgets_no_removed_segment(closed: Closed) -> None:
    closed.files.remove(closed.path(3))
    closed.files.fail_when(lambda op, path: OSError(28, "full") if path.endswith(".tmp") else None)
    with pytest.raises(OSError, match="full"):
        LogDirectory.open("/data", files=closed.files)
    closed.files.heal()
    directory = LogDirectory.open("/data", files=closed.files)
    log = directory.get(TOPIC, 0)
    assert log is not None
    assert {offset for offset in range(7) if is_refused(log, offset)} == {3, 4, 5}
    directory.close()


@pytest.mark.parametrize("is_clean", [True, False], ids=["clean stop", "crash"])
@pytest.mark.parametrize(
    ("backup", "has_gap"),
    [
        pytest.param({0: [0], 1: [1]}, True, id="before a merge"),
        pytest.param({1: [1]}, True, id="only added"),
        pytest.param({0: [0, 1]}, True, id="larger"),
        pytest.param({0: [0, 1, 2]}, False, id="complete"),
    ],
)
def test_segments_from_before_a_compaction_leave_no_silent_gap(
    closed: Closed, backup: dict[int, list[int]], has_gap: bool, is_clean: bool
) -> None:
    files = closed.files
    LogDirectory.open("/data", files=files).close(clean=is_clean)
    whole = read_file(files, closed.path(0))
    large = build_batch([Record(b"k", bytes(200), (), NOW_MS)])
    for base, offsets in backup.items():
        write_file(files, closed.path(base), b"".join(o.to_bytes(8) + large[8:] for o in offsets))
    for _ in range(2):
        directory = LogDirectory.open("/data", files=files)
        assert bool(directory.damaged) == has_gap
        directory.close(clean=is_clean)
    if has_gap:
        for base in backup:
            files.remove(closed.path(base))
        write_file(files, closed.path(0), whole)
        directory = LogDirectory.open("/data", files=files)
        assert not directory.damaged
        directory.close()
