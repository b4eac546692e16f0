"""Detects whether the caller is a user's stream function, run by a worker.

Some client methods are refused in an async or threaded one. A plain one cannot wait for a commit.
"""

from __future__ import annotations

import threading
from typing import Final

STEP_THREAD: Final = "flowlog-async-steps"


class _ThreadState(threading.local):
    """A thread-local flag that says whether the current thread runs plain steps."""

    runs_plain_steps = False
    """Whether it is a worker's task thread, within a call of the app's functions."""


THIS_THREAD: Final = _ThreadState()


def is_in_step() -> bool:
    """Whether the caller runs in a step of a worker's pool."""
    return threading.current_thread().name == STEP_THREAD
