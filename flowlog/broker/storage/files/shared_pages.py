"""`sendfile`, and the rule that makes it safe: bytes that were sent never change in their file.

A socket refers to the file's cached pages until the client has read them, even after this process has
died. Truncation fills the rest of a page with zeros, and the next append writes there. So a file's
extended attribute says how far it was sent, and a cut below that is made in a copy (docs/decisions, 0169).

The attribute needs no sync, and counts for one boot: sockets and cached pages last no longer.
"""

from __future__ import annotations

import errno
import os
import sys
from contextlib import ExitStack, suppress
from functools import cache
from typing import Final

from flowlog.base.durable_files import sync

from .file_system import COPY_CHUNK_BYTES, TEMPORARY_SUFFIX

SENT_ATTRIBUTE: Final = "user.flowlog.sent"
"""The boot id, a space, and the position after the last byte that was sent."""


@cache
def boot_id() -> str:
    """The kernel's id of this boot; "" if the system has none. Raises OSError."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    except FileNotFoundError, PermissionError:
        return ""


def send(fd: int, socket_fd: int, size: int, position: int) -> int:
    """As `File.send`."""
    with suppress(OSError):  # The caller then copies the bytes, and meets any lasting error there.
        if sys.platform == "linux" and boot_id():
            if _sent_end(fd) < position + size:
                os.setxattr(fd, SENT_ATTRIBUTE, f"{boot_id()} {position + size}".encode())
            return os.sendfile(socket_fd, fd, position, size)
    return 0


def unshare(fd: int, position: int) -> None:
    """As `File.unshare`. The descriptor keeps its number, since other threads may be using it."""
    if not 0 < position < _sent_end(fd):  # A cut at 0 drops whole pages, and changes none.
        return
    path = os.readlink(f"/proc/self/fd/{fd}")
    mode = os.stat(path).st_mode
    temporary = path + TEMPORARY_SUFFIX
    with ExitStack() as opened:
        directory = os.open(os.path.dirname(path), os.O_RDONLY)
        opened.callback(os.close, directory)
        copy = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, mode)
        opened.callback(os.close, copy)
        try:
            copied_bytes = 0
            while chunk := os.pread(fd, COPY_CHUNK_BYTES, copied_bytes):
                copied_bytes += os.write(copy, chunk)
            sync(copy)
            os.rename(temporary, path)
        except OSError:
            os.remove(temporary)
            raise
        os.dup2(copy, fd, inheritable=False)
        sync(directory)


def _sent_end(fd: int) -> int:
    if sys.platform != "linux":
        return 0
    try:
        boot, _, end = os.getxattr(fd, SENT_ATTRIBUTE).partition(b" ")
    except OSError as error:
        if error.errno in (errno.ENODATA, errno.ENOTSUP, errno.ENOSYS):
            return 0
        raise
    return int(end) if boot == boot_id().encode() else 0
