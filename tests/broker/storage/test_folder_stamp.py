"""`FolderStamp` recognises a folder that was copied or restored, and no other."""

from __future__ import annotations

import errno
import itertools
import os
import random
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from flowlog.broker.storage.files.file_system import FileSystem, write_file
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.folder_stamp import FolderStamp
from tests.fakes.files import MemoryFiles
from tests.waiting import wait_until


def stamp_of(folder: Path) -> FolderStamp:
    return FolderStamp(OsFiles(), str(folder))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with a stamp. The file system's clock has ticked since."""
    folder, probe = tmp_path / "data", tmp_path / "probe"
    folder.mkdir()
    stamp_of(folder).renew()
    stamped_ns = max(path.stat().st_ctime_ns for path in folder.iterdir())

    def has_ticked() -> bool:
        probe.touch()
        return probe.stat().st_ctime_ns > stamped_ns

    wait_until(has_ticked, what="later")
    return folder


def test_a_folder_is_no_copy_of_itself(files: FileSystem, root: str) -> None:
    for _ in range(3):
        stamp = FolderStamp(files, root)
        assert not stamp.is_copy
        stamp.renew()
    assert len(files.list_dir(root)) == 2


def test_a_damaged_stamp_is_not_trusted(files: FileSystem, root: str) -> None:
    write_file(files, FolderStamp(files, root).path, b"\xff")
    assert FolderStamp(files, root).is_copy


def test_a_renamed_folder_is_no_copy(folder: Path) -> None:
    assert not stamp_of(folder.rename(folder.with_name("renamed"))).is_copy


def test_a_copy_is_one_until_its_stamp_is_renewed(folder: Path) -> None:
    copy = shutil.copytree(folder, folder.with_name("copy"))
    assert [stamp_of(one).is_copy for one in (folder, copy, copy)] == [False, True, True]
    stamp_of(copy).renew()
    assert not stamp_of(copy).is_copy


def copy_if_changed(source: str, target: str) -> None:
    """As rsync does."""
    if not os.path.exists(target) or os.stat(source).st_mtime_ns != os.stat(target).st_mtime_ns:
        shutil.copy2(source, target)


@pytest.mark.parametrize("renewals", [1, 2])
@pytest.mark.parametrize("copy", [shutil.copy, shutil.copy2, copy_if_changed])
def test_a_backup_is_recognised_when_it_overwrites_the_original(
    folder: Path, copy: Callable[[str, str], object], renewals: int
) -> None:
    backup = shutil.copytree(folder, folder.with_name("backup"))
    for _ in range(renewals):
        stamp_of(folder).renew()
    shutil.copytree(backup, folder, copy_function=copy, dirs_exist_ok=True)
    assert stamp_of(folder).is_copy


def test_two_failed_renewals_do_not_make_a_copy() -> None:
    for last_steps in itertools.product(range(20), repeat=2):
        files = MemoryFiles()
        files.make_dirs("/data")
        stamp = FolderStamp(files, "/data")
        stamp.renew()
        for last_step in last_steps:
            steps, failure = iter(range(last_step)), OSError(errno.ENOSPC, "injected")
            files.fail_when(lambda *_, s=steps, f=failure: f if next(s, None) is None else None)
            stamp.renew()
            files.heal()
        for left in files.after_kill(), files.crash_clone(random.Random(sum(last_steps))):
            assert not FolderStamp(left, "/data").is_copy, last_steps


def test_a_power_cut_during_a_renewal_does_not_make_a_copy() -> None:
    for last_step, seed in itertools.product(range(20), range(5)):
        files, steps = MemoryFiles(), iter(range(last_step))
        files.make_dirs("/data")
        stamp = FolderStamp(files, "/data")
        stamp.renew()
        failure = OSError(errno.EIO, "injected")
        files.fail_when(lambda *_, s=steps, f=failure: f if next(s, None) is None else None)
        stamp.renew()
        assert not FolderStamp(files.crash_clone(random.Random(seed)), "/data").is_copy
