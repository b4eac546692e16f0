"""Detects whether the caller is a user's async or threaded stream function, run by a worker.

Some client methods are refused there.
"""

from __future__ import annotations

import threading
from typing import Final

STEP_THREAD: Final = "flowlog-async-steps"


def is_in_step() -> bool:
    """Whether the caller runs in a step of a worker's pool."""
    return threading.current_thread().name == STEP_THREAD
