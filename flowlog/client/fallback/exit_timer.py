"""Ends the process when a C call hangs while it holds the GIL, so that no Python code can run.

Two POSIX timers call functions of the C library: one prints the message, the next exits.
`faulthandler` can do the same, but it starts a thread for each call. macOS has no such timers.
"""

from __future__ import annotations

import ctypes
import sys
import time
from functools import cache
from typing import Any, Final

_SIGEV_THREAD: Final = 2
_PRINT_S: Final = 1.0


class _Event(ctypes.Structure):
    """Linux's `struct sigevent`, which has 64 bytes."""

    _fields_ = (
        ("argument", ctypes.c_void_p),
        ("signal", ctypes.c_int),
        ("notify", ctypes.c_int),
        ("function", ctypes.c_void_p),
        ("rest", ctypes.c_byte * 64),
    )


_Setting = ctypes.c_long * 4
"""`struct itimerspec`: the interval and the delay, each in seconds and nanoseconds."""
_OFF: Final = _Setting()


class ExitTimer:
    """A timer that ends the process if a `with` block takes longer than `limit_s`.

    A block costs about 10 microseconds. It does nothing on a system without timers.
    """

    def __init__(self, limit_s: float, message: str, exit_code: int) -> None:
        self._timers: list[tuple[ctypes.c_void_p, Any]] = []
        self._message = ctypes.create_string_buffer(message.replace("%", "%%").encode())
        if _library() is not None:
            self._add(limit_s, _library().warnx, ctypes.addressof(self._message))
            self._add(limit_s + _PRINT_S, _library()._exit, exit_code)

    def __enter__(self) -> None:
        for timer, setting in self._timers:
            _library().timer_settime(timer, 0, setting, None)

    def __exit__(self, *_: object) -> None:
        for timer, _setting in self._timers:
            _library().timer_settime(timer, 0, _OFF, None)

    def close(self) -> None:
        """Delete the timers."""
        while self._timers:
            _library().timer_delete(self._timers.pop()[0])

    def _add(self, delay_s: float, function: Any, argument: int) -> None:
        event = _Event(argument, 0, _SIGEV_THREAD, ctypes.cast(function, ctypes.c_void_p))
        timer = ctypes.c_void_p()
        clock = time.CLOCK_MONOTONIC
        if _library().timer_create(clock, ctypes.byref(event), ctypes.byref(timer)) == 0:
            self._timers.append((timer, _Setting(0, 0, int(delay_s), int(delay_s % 1 * 1e9))))


@cache
def _library() -> Any:
    """glibc, whose functions are called without releasing the GIL; None on other systems."""
    try:
        return ctypes.PyDLL("librt.so.1") if sys.platform == "linux" else None
    except OSError:
        return None
