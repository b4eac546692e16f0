"""CSV and JSONL sinks: keeps a file's owner, group, mode and ACL when the sink replaces it.

It also closes the sink's state folder, which holds copies of rows, to those who may not read the file.
"""

from __future__ import annotations

import os
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_ACL: Final = "system.posix_acl_access"


def copy_access(source: Path, copy: Path) -> bool:
    """Give `copy` the access of `source`, if that exists. False if the owner or group stays another."""
    try:
        wanted = source.stat()
    except FileNotFoundError:
        return True
    mode = stat.S_IMODE(wanted.st_mode)
    has_group = _set_owner(copy, group=wanted.st_gid)
    if not has_group:
        mode = _without_group(mode)
    if sys.platform == "linux":
        with suppress(OSError):  # It has inherited none from its folder.
            os.removexattr(copy, _ACL)
        with suppress(OSError):  # The source has none.
            os.setxattr(copy, _ACL, os.getxattr(source, _ACL))
    with suppress(PermissionError):  # Some file systems have no modes.
        copy.chmod(mode)
    return _set_owner(copy, user=wanted.st_uid) and has_group


def limit_folder(folder: Path, file: Path) -> None:
    """Let only those into the folder who may read the file. Only the folder's owner can do that."""
    with suppress(FileNotFoundError, PermissionError):
        wanted = file.stat()
        old_mode = stat.S_IMODE(folder.stat().st_mode)
        # The right to write was that of the folder's earlier group.
        mode = old_mode if folder.stat().st_gid == wanted.st_gid else old_mode & ~stat.S_IWGRP
        for read, enter, all_rights in (
            (stat.S_IRGRP, stat.S_IXGRP, stat.S_IRWXG),
            (stat.S_IROTH, stat.S_IXOTH, stat.S_IRWXO),
        ):
            if wanted.st_mode & read:
                mode |= read | enter
            else:
                mode &= ~all_rights
        if not _set_owner(folder, group=wanted.st_gid):
            mode = _without_group(mode)
        if mode != old_mode:
            folder.chmod(mode)


def _without_group(mode: int) -> int:
    """The mode in which the group has only the rights of all others."""
    return mode & ~stat.S_IRWXG | (mode & stat.S_IRWXO) << 3


def _set_owner(path: Path, *, user: int = -1, group: int = -1) -> bool:
    """Try to give the path this user and group. Return whether it has them now."""
    status = path.stat()
    if user in (-1, status.st_uid) and group in (-1, status.st_gid):
        return True
    try:
        os.chown(path, user, group)
    except OSError:  # Also for an id that a container does not know.
        return False
    return True
