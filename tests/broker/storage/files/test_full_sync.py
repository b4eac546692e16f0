"""On macOS only F_FULLFSYNC reaches the disk. A mock stands in for that system."""

from __future__ import annotations

import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from flowlog.base import durable_files
from flowlog.broker.storage.files.file_system import replace_file
from flowlog.broker.storage.files.os_file_system import OsFiles

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch: pytest.MonkeyPatch) -> Mock:
    system = Mock()
    monkeypatch.setattr(durable_files, "_FULL_SYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(durable_files, "fcntl", system)
    monkeypatch.setattr(durable_files, "_sync_data", system.fsync)
    monkeypatch.setattr(durable_files.os, "fsync", system.fsync)
    return system


def test_a_file_and_its_directory_are_fully_synced(macos: Mock, tmp_path: Path) -> None:
    replace_file(OsFiles(), f"{tmp_path}/file", b"data")
    assert [call.args[1] for call in macos.fcntl.call_args_list] == [F_FULLFSYNC] * 2
    macos.fsync.assert_not_called()


def test_a_file_outside_the_broker_is_fully_synced_too(macos: Mock, tmp_path: Path) -> None:
    durable_files.write_durably(tmp_path / "file", b"data")
    assert [call.args[1] for call in macos.fcntl.call_args_list] == [F_FULLFSYNC] * 2
    macos.fsync.assert_not_called()


def test_a_file_system_without_full_syncs_gets_fsync(macos: Mock, tmp_path: Path) -> None:
    macos.fcntl.side_effect = OSError(errno.ENOTSUP, "not supported")
    replace_file(OsFiles(), f"{tmp_path}/file", b"data")
    assert macos.fsync.call_count == 2


def test_a_failed_full_sync_is_not_hidden_by_fsync(macos: Mock, tmp_path: Path) -> None:
    macos.fcntl.side_effect = OSError(errno.EIO, "the disk failed")
    with pytest.raises(OSError, match="the disk failed"):
        replace_file(OsFiles(), f"{tmp_path}/file", b"data")
