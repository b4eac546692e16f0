"""SQL queries: keeps locked children between statements, because a child takes most of a second to start.

A *locked child* is a child process that runs queries within limits, with no access to files.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Generator
from typing import Any, Final, NamedTuple

from flowlog.client.settings import ClientSettings

from .locked import LockedChild, LockedJob

IDLE_S: Final = 120.0
_POLL_S: Final = 0.05


class _IdleChild(NamedTuple):
    """A child that waits for a job, with its login and the time since which it waits."""

    child: LockedChild
    settings: ClientSettings
    since_s: float


class LockedPool:
    """A pool of at most `size` locked children.

    A child only ever works for one login. The pool is thread-safe.
    """

    def __init__(self, size: int, memory_bytes: int) -> None:
        self._size = size
        self._memory_bytes = memory_bytes
        self._changed = threading.Condition()
        self._idle: list[_IdleChild] = []
        self._queue: deque[object] = deque()
        self._busy_count = 0

    def run(
        self, settings: ClientSettings, job: LockedJob, check: Callable[[], None]
    ) -> Generator[Any]:
        """As `LockedChild.run`, after the jobs that came first. Close it to free the child."""
        child = self._wait_for_turn(settings, check)
        try:
            child = child or LockedChild(settings, self._memory_bytes)
            yield from child.run(job, check)
        finally:
            with self._changed:
                self._busy_count -= 1
                if child is not None:
                    self._idle.append(_IdleChild(child, settings, time.monotonic()))
                self._changed.notify_all()

    def end_idle(self, idle_s: float = IDLE_S) -> None:
        """End the children that have been idle for so long, or cannot take another job."""
        with self._changed:
            for idle in list(self._idle):
                if time.monotonic() - idle.since_s >= idle_s or not idle.child.is_reusable:
                    self._idle.remove(idle)
                    idle.child.close()

    def _wait_for_turn(
        self, settings: ClientSettings, check: Callable[[], None]
    ) -> LockedChild | None:
        with self._changed:
            self._queue.append(ticket := object())
            try:
                while self._queue[0] is not ticket or self._busy_count == self._size:
                    self._changed.wait(_POLL_S)
                    check()
            finally:
                self._queue.remove(ticket)
            self.end_idle()
            self._busy_count += 1
            for idle in reversed(self._idle):
                if idle.settings is settings:
                    self._idle.remove(idle)
                    return idle.child
            if self._busy_count + len(self._idle) > self._size:
                self._idle.pop(0).child.close()
            return None
