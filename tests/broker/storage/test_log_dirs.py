"""Several data directories as one: the disk's syncs are waited for by a thread."""

from __future__ import annotations

import errno
import os
import threading
import time
import uuid
from contextlib import suppress
from pathlib import Path

import anyio
import pytest

from flowlog.base.clock import JUMP_MS, PATIENCE_MS
from flowlog.broker.storage.directory_files import CHECKPOINTS, CLEAN_MARKER
from flowlog.broker.storage.log_directory import METADATA_TOPIC_ID
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import StorageError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.faulty_files import FaultyFiles

pytestmark = pytest.mark.anyio

BATCH = build_batch([Record(None, b"v", (), 0)])


def _open(files: FaultyFiles, root: Path) -> LogManager:
    directories = LogManager.open([root / "one", root / "two"], files=files)
    for number in (1, 2):
        directories.create("orders", uuid.UUID(int=number), 0, None)
    return directories


async def test_checkpoints_are_written_by_another_thread(tmp_path: Path) -> None:
    files = FaultyFiles()
    directories = _open(files, tmp_path)
    synced_by: list[int] = []

    def note(operation: str, path: str) -> None:
        if operation == "sync":
            synced_by.append(threading.get_ident())

    files.fail_when(note)
    await directories.write_checkpoints()
    assert synced_by
    assert threading.get_ident() not in synced_by
    directories.close(clean=False)


async def test_one_directory_that_fails_keeps_no_other_from_its_checkpoints(
    tmp_path: Path,
) -> None:
    files = FaultyFiles()
    directories = _open(files, tmp_path)

    def fail(operation: str, path: str) -> OSError | None:
        dies = operation == "sync" and path.startswith(f"{tmp_path}/one/")
        return OSError(5, "Input/output error") if dies else None

    files.fail_when(fail)
    with pytest.raises(StorageError):
        await directories.write_checkpoints()
    assert not files.exists(f"{tmp_path}/one/recovery-point-offset-checkpoint")
    assert files.exists(f"{tmp_path}/two/recovery-point-offset-checkpoint")
    assert [status.is_offline for status in directories.statuses()] == [True, False]
    directories.close(clean=False)


async def test_checkpoints_may_be_asked_for_twice_at_once(tmp_path: Path) -> None:
    """By the clock, and by compaction: one waits for the other, or they take its file away."""
    files = FaultyFiles()
    directories = _open(files, tmp_path)
    for log in directories.all():
        log.append_as_leader(BATCH, leader_epoch=0, now_ms=0)
    both = threading.Barrier(2, timeout=0.5)

    def meet(operation: str, path: str) -> None:
        if operation == "sync" and path.endswith("/partition-directories.tmp"):
            with suppress(threading.BrokenBarrierError):
                both.wait()

    files.fail_when(meet)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(directories.write_checkpoints)
        tasks.start_soon(directories.write_checkpoints)
    assert not any(status.is_offline for status in directories.statuses())
    directories.close()


async def test_a_clock_that_went_ahead_is_believed_after_an_hour_also_across_restarts(
    tmp_path: Path,
) -> None:
    ahead_ms = time.time_ns() // 1_000_000 + 30 * JUMP_MS
    directories = _open(FaultyFiles(), tmp_path)
    assert directories.trusted_time_ms(ahead_ms) == 0, "nobody was here before"
    directories.note_clock_ahead(trusted_time_ms=1000, now_ms=ahead_ms)
    later_ms = ahead_ms + PATIENCE_MS - 1
    directories.note_clock_ahead(trusted_time_ms=5000, now_ms=later_ms)
    directories.close()
    directories = LogManager.open([tmp_path / "one"], starts_anew=True)
    assert directories.trusted_time_ms(later_ms) == 1000 + PATIENCE_MS - 1
    for now_ms in (later_ms + 1, ahead_ms - 1):
        assert ahead_ms > directories.trusted_time_ms(now_ms) > 1000 + PATIENCE_MS, (
            "as the files say"
        )
    directories.close(clean=False)


async def test_a_broker_that_was_killed_before_its_first_checkpoint_was_here(
    tmp_path: Path,
) -> None:
    root = tmp_path / "one"
    directories = LogManager.open([root])
    assert directories.trusted_time_ms(0) == 0, "nobody was here before"
    log = directories.create("t", METADATA_TOPIC_ID, 0)
    log.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
    directories.close(clean=False)
    for number, path in enumerate(root.iterdir()):
        assert "checkpoint" not in path.name
        os.utime(path, (1000 + number, 1000 + number))
    directories = LogManager.open([root])
    assert 1_000_000 <= directories.trusted_time_ms(0) < 2_000_000
    directories.close(clean=False)


async def test_the_last_checkpoint_tells_when_a_broker_was_here(tmp_path: Path) -> None:
    """Logs may have been written by a clock that was not believed."""
    root = tmp_path / "one"
    directories = LogManager.open([root])
    log = directories.create("t", METADATA_TOPIC_ID, 0)
    log.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
    directories.close()
    for path in root.iterdir():
        time_s = 1000 if path.name in (*CHECKPOINTS, CLEAN_MARKER) else 2000
        os.utime(path, (time_s, time_s))
    directories = LogManager.open([root])
    assert directories.trusted_time_ms(0) == 1_000_000
    directories.close(clean=False)


async def test_a_full_disk_does_not_keep_a_broker_with_the_clock_ahead_from_starting(
    tmp_path: Path,
) -> None:
    files = FaultyFiles()
    directories = _open(files, tmp_path)
    full = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    files.fail_when(lambda operation, path: full if operation == "write" else None)
    directories.note_clock_ahead(trusted_time_ms=1000, now_ms=2000 + JUMP_MS)
    assert not any(status.is_offline for status in directories.statuses())
    directories.close(clean=False)
