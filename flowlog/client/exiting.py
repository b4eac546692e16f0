"""Keeps librdkafka's threads from crashing a process that ends.

The C library's `exit` runs a handler of OpenSSL, which frees its global state. A client that a
daemon thread holds is never destroyed, so its threads may be in a TLS handshake or a SCRAM login
just then. librdkafka has its own copy of OpenSSL, and offers no way to turn that handler off.
"""

from __future__ import annotations

import atexit
import threading
from contextlib import suppress
from functools import cache


@cache
def guard_exit() -> None:
    """Call it before making a client that uses OpenSSL."""
    atexit.register(_skip_c_handlers)


def _skip_c_handlers() -> None:
    """Once Python has shut down in full, flush C's streams and leave with the same exit code.

    Handlers run in reverse order, so these come first. macOS has no `on_exit`.
    """
    if not any(thread.daemon for thread in threading.enumerate()):
        return
    import ctypes

    with suppress(OSError, AttributeError):
        libc = ctypes.CDLL(None)
        register = libc["__cxa_atexit"]
        on_exit = libc.on_exit
        on_exit(libc._exit, None)
        register(libc.fflush, None, None)
