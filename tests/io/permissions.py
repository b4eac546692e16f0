"""Makes the modes of files count, also if the tests run as root."""

import ctypes
import os
from contextlib import contextmanager

VERSION_3 = 0x20080522
OVERRIDE_MODES = 0b110  # CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH; see capset(2)


@contextmanager
def without_privileges():
    """Within the block, this thread has only the rights that a file's mode gives it."""
    if os.geteuid():
        yield
        return
    libc = ctypes.CDLL(None)
    header, usual = (ctypes.c_uint32 * 2)(VERSION_3, 0), (ctypes.c_uint32 * 6)()
    assert libc.capget(header, usual) == 0
    assert libc.capset(header, type(usual)(usual[0] & ~OVERRIDE_MODES, *usual[1:])) == 0
    try:
        yield
    finally:
        assert libc.capset(header, usual) == 0
