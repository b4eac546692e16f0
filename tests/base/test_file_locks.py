"""A lock ends with its holder's work, also if the process has forked a child meanwhile."""

import os
import sys
from contextlib import ExitStack, contextmanager, suppress

import pytest

from flowlog.backup.restoring import _unfinished
from flowlog.base.object_store.places import open_store
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.errors import FlowlogError
from flowlog.io.csv_sink.stored import StoredFile
from tests.process import Process


@contextmanager
def data_directory(folder):
    lock = OsFiles().lock(f"{folder}/.lock")
    try:
        yield
    finally:
        lock.release()


@contextmanager
def failing_restore(folder):
    """A restore that fails, because a successful one deletes the file that it has locked."""
    with suppress(InterruptedError), _unfinished(folder):
        yield
        raise InterruptedError


HOLDERS = {
    "broker": data_directory,
    "restore": failing_restore,
    "backup": lambda folder: open_store(str(folder)).locked(),
    "csv": lambda folder: StoredFile(f"{folder}/rows.csv").locked(),
}


def child_with_descriptors_in(folder):
    """A child that shares our open files in the folder, as any does between `fork` and `exec`."""
    files = {path.stat().st_ino for path in (folder, *folder.rglob("*"))}
    shared = []
    for number in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):  # The listing's own descriptor is closed by now.
            if os.fstat(number).st_ino in files:
                shared.append(number)
    assert shared
    return Process([sys.executable, "-c", "import signal; signal.pause()"], pass_fds=shared)


@pytest.mark.parametrize("hold", HOLDERS.values(), ids=HOLDERS)
def test_a_child_does_not_keep_a_lock(hold, tmp_path, monkeypatch):
    monkeypatch.setattr("flowlog.io.csv_sink.stored.LOCK_WAIT_S", 0)
    with ExitStack() as children:
        with hold(tmp_path):
            children.enter_context(child_with_descriptors_in(tmp_path))
            for _ in range(2):  # An attempt that is refused leaves the holder's lock alone.
                with pytest.raises((OSError, FlowlogError)), hold(tmp_path):
                    pass
        with hold(tmp_path):
            pass
