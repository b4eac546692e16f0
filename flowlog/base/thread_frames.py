"""Gets another thread's current frame without risking a deadlock, for profiling and watchdogs."""

from __future__ import annotations

import gc
import sys
import threading
from types import FrameType
from typing import Final

_LOOKING: Final = threading.Lock()


def current_frame_of(thread_id: int) -> FrameType | None:
    """The thread's innermost frame; None if the thread has ended.

    Python 3.11 may collect garbage while it has locked its list of threads. If a finalizer then lets
    another thread start or end, the whole process hangs (CPython's gh-106883).
    """
    with _LOOKING:
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            return sys._current_frames().get(thread_id)
        finally:
            if was_enabled:
                gc.enable()
