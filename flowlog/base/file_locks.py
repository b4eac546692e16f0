"""Locks on files and directories, by which processes keep out of each other's way.

Closing a file does not end its lock while a forked child has a copy of the descriptor. Even a child
that runs another program has that copy until `exec`. So a holder unlocks before it closes.
"""

from __future__ import annotations

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO


def lock(file: BinaryIO | int, *, wait: bool) -> None:
    """Lock the file. If another holder has it, wait, or raise BlockingIOError."""
    fcntl.flock(file, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)


def try_lock(file: BinaryIO | int) -> bool:
    """Lock the file; False if another holder has it."""
    try:
        lock(file, wait=False)
    except BlockingIOError:
        return False
    return True


def unlock(file: BinaryIO | int) -> None:
    """End the lock that was taken through this descriptor, if there is one."""
    with suppress(OSError):  # Not every file system has locks for directories.
        fcntl.flock(file, fcntl.LOCK_UN)


@contextmanager
def unlocking(file: BinaryIO) -> Iterator[BinaryIO]:
    """Unlock and close the file at the end of the block."""
    with file:
        try:
            yield file
        finally:
            unlock(file)
