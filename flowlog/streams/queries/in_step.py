"""Tells the calls of async and threaded steps from the user's other code."""

from __future__ import annotations

import threading
from typing import Final

STEP_THREAD: Final = "flowlog-async-steps"


def is_in_step() -> bool:
    """Whether the caller runs in a step of a worker's pool."""
    return threading.current_thread().name == STEP_THREAD
