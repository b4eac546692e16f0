"""`fl.io.tail`: finds a file's creation time.

That time tells a file from an earlier one with the same inode.
"""

from __future__ import annotations

import ctypes
import os
import struct
from typing import Final

# Python has no call for this on Linux. The numbers are those of statx(2), on every processor.
_STATX: Final = getattr(ctypes.CDLL(None), "statx", None)
_AT_EMPTY_PATH: Final = 0x1000
_STATX_BTIME: Final = 0x800
_MASK_AND_BIRTH: Final = struct.Struct("=I76xqI164x")


def birth_ns(descriptor: int) -> int:
    """The time at which the open file was made, or 0 if its file system does not tell."""
    if _STATX is None:
        return int(getattr(os.fstat(descriptor), "st_birthtime", 0) * 10**9)
    result = ctypes.create_string_buffer(_MASK_AND_BIRTH.size)
    if _STATX(descriptor, b"", _AT_EMPTY_PATH, _STATX_BTIME, result):
        return 0
    mask, seconds, nanoseconds = _MASK_AND_BIRTH.unpack(result.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else 0
