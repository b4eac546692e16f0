"""A broker that can lose power: `python -m tests.e2e.kill.power broker ...`. For Linux.

After each sync it notes the file's size in an extended attribute; `drop_unsynced` cuts logs back to that.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from flowlog.base import durable_files
from flowlog.broker.storage.written_logs import WRITTEN_LOGS
from flowlog.cli.main import main

SYNCED_BYTES: Final = "user.synced_bytes"


def can_lose_power(folder: Path) -> bool:
    """Whether its file system has extended attributes. tmpfs has them since Linux 6.6."""
    try:
        os.setxattr(folder, SYNCED_BYTES, b"0")
    except AttributeError, OSError:
        return False
    return True


def drop_unsynced(data_dir: Path) -> None:
    """Of all segments, those of the metadata included."""
    forget_written_logs(data_dir)
    for path in data_dir.glob("*/*.log"):
        synced = int(os.getxattr(path, SYNCED_BYTES)) if SYNCED_BYTES in os.listxattr(path) else 0
        os.truncate(path, min(synced, path.stat().st_size))


def forget_written_logs(data_dir: Path) -> None:
    """What the broker noted of its logs does not count after a reboot."""
    for note in data_dir.glob(f"{WRITTEN_LOGS}*"):
        note.unlink()


def _noting_size(sync: Callable[[Any], None]) -> Callable[[Any], None]:
    def sync_and_note(descriptor: int) -> None:
        size_bytes = os.fstat(descriptor).st_size
        sync(descriptor)
        os.setxattr(descriptor, SYNCED_BYTES, b"%d" % size_bytes)

    return sync_and_note


if __name__ == "__main__":
    durable_files._sync_data = _noting_size(durable_files._sync_data)
    sys.exit(main())
