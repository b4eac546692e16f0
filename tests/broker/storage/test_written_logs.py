"""`kill -9`, and then somebody removes files or puts older ones in their place: nothing passes in silence.

A copy of the data directories while they are served is what `kill -9` leaves. The negative control is a
log of which the broker itself removed files: then nothing is missed.
"""

from __future__ import annotations

import random
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_directory import METADATA_TOPIC_ID, LogDirectory
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.written_logs import WRITTEN_LOGS
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.broker.storage.conftest import is_refused
from tests.fakes.files import MemoryFiles

NOW_MS: Final = 1_700_000_000_000
BATCH: Final = build_batch([Record(b"k", b"v" * 100, (), NOW_MS)])
SMALL: Final = LogConfig(segment_bytes=1000, retention_ms=-1)
TOPICS: Final = [uuid.UUID(int=n) for n in (11, 12, 13, 14)]
END: Final = 40


def fill(log: PartitionLog, end_offset: int) -> None:
    while log.log_end_offset < end_offset:
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=NOW_MS)


def is_whole(log: PartitionLog | None) -> bool:
    return (
        log is not None
        and log.log_end_offset == END
        and not any(is_refused(log, offset) for offset in range(log.log_start_offset, END))
    )


class Crashed:
    """Two data directories as `kill -9` left them, and older copies of them."""

    def __init__(self, root: Path, *, stops_for_copy: bool = False) -> None:
        self.paths = [root / "crashed" / name for name in ("first", "second")]
        self.older = [root / "older" / name for name in ("first", "second")]
        self.aside = root / "aside"
        live = [root / "live" / name for name in ("first", "second")]
        manager = LogManager.open(live)
        logs = [manager.create("__cluster_metadata", METADATA_TOPIC_ID, 0, SMALL)]
        for topic_id in TOPICS:
            logs.append(manager.create(f"t{topic_id.int}", topic_id, 0, SMALL))
            fill(logs[-1], 1)  # The next one goes where fewer are.
        for log in logs:
            fill(log, 25)
        manager.note_written()
        if stops_for_copy:
            manager.close()
        shutil.copytree(root / "live", root / "older")
        if stops_for_copy:
            manager = LogManager.open(live)
        for log in manager.all():
            log.config = SMALL
            fill(log, END)
        manager.note_written()
        shutil.copytree(root / "live", root / "crashed")
        manager.close(clean=False)

    def open(self) -> LogManager:
        return LogManager.open(self.paths)

    def folder(self, topic_id: uuid.UUID, *, older: bool = False) -> Path:
        folders = self.older if older else self.paths
        [found] = [path for folder in folders for path in folder.glob(f"{topic_id}-0")]
        return found

    def in_second(self) -> list[uuid.UUID]:
        return [t for t in TOPICS if self.folder(t).parent == self.paths[1]]


@pytest.fixture
def crashed(tmp_path: Path) -> Crashed:
    return Crashed(tmp_path)


def starts(crashed: Crashed) -> Iterator[LogManager]:
    """Three, the second after another crash, the third after a clean stop."""
    for is_clean in (False, True, True):
        manager = crashed.open()
        yield manager
        manager.close(clean=is_clean)


def test_nothing_is_missed_where_nothing_is_missing(crashed: Crashed) -> None:
    for manager in starts(crashed):
        assert all(is_whole(manager.get(topic_id, 0)) for topic_id in TOPICS)


@pytest.mark.parametrize("number", [0, 2])
def test_a_removed_segment_is_missed_until_it_is_back(crashed: Crashed, number: int) -> None:
    path = sorted(crashed.folder(TOPICS[0]).glob("*.log"))[number]
    path.rename(crashed.aside)
    first = int(path.stem)
    for manager in starts(crashed):
        log = manager.get(TOPICS[0], 0)
        assert log is not None
        assert is_refused(log, first)
        assert log.log_start_offset == 0
        assert not is_refused(log, END - 1)
        assert is_whole(manager.get(TOPICS[1], 0))
    crashed.aside.rename(path)
    for manager in starts(crashed):
        assert is_whole(manager.get(TOPICS[0], 0))


def test_a_loss_that_was_noticed_is_not_forgotten_with_the_notes(crashed: Crashed) -> None:
    """They are not believed after a reboot; here they are gone."""
    path = max(crashed.folder(TOPICS[0]).glob("*.log"))
    path.rename(crashed.aside)
    for _ in range(2):
        manager = crashed.open()
        assert manager.is_damaged(TOPICS[0], 0)
        assert is_whole(manager.get(TOPICS[1], 0))
        manager.close(clean=False)
        for notes in crashed.paths[0].parent.rglob(f"*{WRITTEN_LOGS}*"):
            notes.unlink()
    crashed.aside.rename(path)
    manager = crashed.open()
    assert is_whole(manager.get(TOPICS[0], 0))
    manager.close()


@pytest.mark.parametrize("how", ["last segment", "older folder"])
def test_a_log_that_lost_its_end_is_offline_until_that_is_back(crashed: Crashed, how: str) -> None:
    path = folder = crashed.folder(TOPICS[0])
    if how == "last segment":
        path = max(folder.glob("*.log"))
    path.rename(crashed.aside)
    if how == "older folder":
        shutil.copytree(crashed.folder(TOPICS[0], older=True), folder)
    for manager in starts(crashed):
        assert manager.is_damaged(TOPICS[0], 0)
        assert is_whole(manager.get(TOPICS[1], 0))
    if path.is_dir():
        shutil.rmtree(path)
    crashed.aside.rename(path)
    for manager in starts(crashed):
        assert is_whole(manager.get(TOPICS[0], 0))


def test_the_newer_of_two_copies_is_served(crashed: Crashed) -> None:
    """Where the older one took its old place."""
    folder = crashed.folder(TOPICS[0])
    [other] = [path for path in crashed.paths if path != folder.parent]
    folder.rename(other / folder.name)
    shutil.copytree(crashed.folder(TOPICS[0], older=True), folder)
    for manager in starts(crashed):
        assert is_whole(manager.get(TOPICS[0], 0))
        assert not manager.is_damaged(TOPICS[0], 0)


def test_an_older_copy_elsewhere_does_not_stand_in_for_a_damaged_log(crashed: Crashed) -> None:
    folder = crashed.folder(TOPICS[0])
    [other] = [path for path in crashed.paths if path != folder.parent]
    shutil.copytree(crashed.folder(TOPICS[0], older=True), other / folder.name)
    max(folder.glob("*.log")).unlink()
    for manager in starts(crashed):
        assert manager.get(TOPICS[0], 0) is None
        assert manager.is_damaged(TOPICS[0], 0)


def test_what_is_gone_for_good_can_be_given_up(crashed: Crashed) -> None:
    max(crashed.folder(TOPICS[0]).glob("*.log")).unlink()
    crashed.open().close()
    manager = LogManager.open(crashed.paths, starts_anew=True)
    log = manager.get(TOPICS[0], 0)
    assert log is not None
    assert 0 < log.log_end_offset < END
    manager.close()
    for manager in starts(crashed):
        again = manager.get(TOPICS[0], 0)
        assert again is not None
        assert again.log_end_offset == log.log_end_offset


def test_what_began_anew_is_known_after_a_crash(crashed: Crashed) -> None:
    """And the old disk is not taken for the new one, whichever is longer."""
    lost, old = crashed.in_second(), crashed.aside
    crashed.paths[1].rename(old)
    manager = LogManager.open(crashed.paths, starts_anew=True)
    for topic_id in lost:
        log = manager.create(f"t{topic_id.int}", topic_id, 0, SMALL)
        fill(log, 3)
    manager.note_written()
    manager.close(clean=False)
    for manager in starts(crashed):
        for topic_id in lost:
            found = manager.get(topic_id, 0)
            assert found is not None
            assert found.log_end_offset == 3
    shutil.rmtree(crashed.paths[1])
    old.rename(crashed.paths[1])
    for manager in starts(crashed):
        for topic_id in lost:
            assert manager.get(topic_id, 0) is None
            assert manager.is_lost(topic_id, 0)


def test_of_two_histories_of_a_log_the_one_that_went_on_is_served(crashed: Crashed) -> None:
    """An older copy was accepted with `log.dirs.start.anew`; the newer one that was given up comes back."""
    [topic_id, *_] = crashed.in_second()
    newer = crashed.paths[1].rename(crashed.aside)
    shutil.copytree(crashed.older[1], crashed.paths[1])
    manager = LogManager.open(crashed.paths, starts_anew=True)
    log = manager.get(topic_id, 0)
    assert log is not None
    log.config = SMALL
    fill(log, 30)
    manager.note_written()
    manager.close(clean=False)
    later = crashed.paths[1].rename(newer.with_name("later"))
    newer.rename(crashed.paths[1])
    for manager in starts(crashed):
        assert manager.get(topic_id, 0) is None
        assert manager.is_lost(topic_id, 0)
    shutil.rmtree(crashed.paths[1])
    later.rename(crashed.paths[1])
    for manager in starts(crashed):
        again = manager.get(topic_id, 0)
        assert again is not None
        assert again.log_end_offset == 30


@pytest.mark.parametrize("stops_for_copy", [False, True])
def test_logs_of_an_older_copy_of_a_directory_are_offline(
    tmp_path: Path, *, stops_for_copy: bool
) -> None:
    crashed = Crashed(tmp_path, stops_for_copy=stops_for_copy)
    lost = crashed.in_second()
    shutil.rmtree(crashed.paths[1])
    shutil.copytree(crashed.older[1], crashed.paths[1])
    for manager in starts(crashed):
        for topic_id in TOPICS:
            assert manager.is_damaged(topic_id, 0) == (topic_id in lost)


def test_an_older_copy_of_the_first_directory_has_no_metadata_log(crashed: Crashed) -> None:
    shutil.rmtree(crashed.paths[0])
    shutil.copytree(crashed.older[0], crashed.paths[0])
    for manager in starts(crashed):
        assert manager.is_damaged(METADATA_TOPIC_ID, 0)


def test_after_a_loss_of_power_only_what_was_flushed_is_missed() -> None:
    files = MemoryFiles()
    directory = LogDirectory.open("/data", files=files)
    log = directory.create("t", TOPICS[0], 0, SMALL)
    fill(log, 20)
    log.flush()
    directory.write_checkpoints()
    fill(log, END)
    directory.note_written()
    for seed in range(20):
        left = files.crash_clone(random.Random(seed))
        found = LogDirectory.open("/data", files=left).get(TOPICS[0], 0)
        assert found is not None
        assert 20 <= found.log_end_offset <= END


@pytest.mark.anyio
@pytest.mark.parametrize("seed", range(30))
async def test_what_the_broker_removes_itself_is_never_missed(seed: int) -> None:
    """Retention, truncation, a batch taken back, a partition that is deleted and comes again."""
    files, random_ = MemoryFiles(), random.Random(seed)
    topic_id = TOPICS[0]
    manager = LogManager.open(["/first", "/second"], files=files)
    metadata = manager.create("__cluster_metadata", METADATA_TOPIC_ID, 0, SMALL)
    fill(metadata, 1)
    metadata.flush()
    log = manager.create("t", topic_id, 0, SMALL)
    for _ in range(60):
        end = log.log_end_offset
        match random_.randrange(11):
            case 0 | 1 | 2:
                fill(log, end + random_.randint(1, 12))
            case 3 | 4:
                manager.note_written()
            case 5 if end:
                log.delete_records_before(random_.randint(log.log_start_offset, end))
                log.apply_retention(NOW_MS, end)
            case 6 if end:
                log.truncate_to(random_.randint(log.log_start_offset, end))
            case 7:
                fill(log, end + 1)
                manager.note_written()
                log.take_back(end)
            case 8:
                manager.delete(topic_id, 0)
                log = manager.create("t", topic_id, 0, SMALL)
                fill(log, random_.randint(1, 12))
            case 9 if end:
                log.flush()
            case 10:
                await manager.write_checkpoints()
        if random_.random() < 0.2:
            had, flushed_to, had_files = log.log_end_offset, log.recovery_point, log.has_files
            loses_power = random_.random() < 0.3
            manager.close(clean=False)  # As `kill -9`: nothing is written.
            if loses_power:
                files = files.crash_clone(random_)
            manager = LogManager.open(["/first", "/second"], files=files)
            assert not manager.is_lost(topic_id, 0)
            found = manager.get(topic_id, 0)
            if loses_power:  # What was not flushed may be damaged, and that stays so.
                assert flushed_to <= (0 if found is None else found.log_end_offset)
                return
            assert (found is not None) == had_files
            log = found or manager.create("t", topic_id, 0, SMALL)
            assert log.log_end_offset == had
            assert not log.has_damage
