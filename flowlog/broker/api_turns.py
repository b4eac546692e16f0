"""Limits how long the requests of one API may hold the broker's event loop, over all connections.

A *turn* is the time for which requests may run before they yield to the event loop.
A connection limits its own turn. But hundreds of connections with one costly request each would
still be served in one pass of the loop, while everybody else waits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

API_TURN_S: Final = 0.02


class ApiTurns:
    """The time budget that all requests of one API share.

    Once a turn is used up, requests wait in order for a later pass of the event loop.
    """

    def __init__(self) -> None:
        self.is_used_up = False
        self._spent_s = 0.0
        self._waiting: deque[Callable[[], None]] = deque()

    def charge(self, duration_s: float) -> None:
        """Count the time that a request took."""
        self._spent_s += duration_s
        if self._spent_s > API_TURN_S:
            self._end_turn()

    def enqueue(self, resume: Callable[[], None]) -> None:
        """Call `resume` in a later turn."""
        assert self.is_used_up
        self._waiting.append(resume)

    def _end_turn(self) -> None:
        if not self.is_used_up:
            self.is_used_up = True
            asyncio.get_running_loop().call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self.is_used_up = False
        self._spent_s = 0.0
        try:
            while self._waiting and not self.is_used_up:
                self._waiting.popleft()()
        finally:
            if self._waiting:  # A connection that fails must not strand the others.
                self._end_turn()
