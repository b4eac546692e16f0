"""`RequestMemory`: a bound on the bytes of large requests that are in memory at once.

Announcing a size costs a client nothing, so only a quarter of the memory is given in advance.
When memory is exhausted, clients sending large requests wait and proceed one at a time. So partly
received requests never deadlock, and the limit is exceeded by at most one request.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

COUNTED_BYTES_MIN: Final = 64 * 1024
"""A smaller request is neither counted nor held back."""
PATIENCE_MS: Final = 30_000
"""How long a large request may take to arrive while others wait: clients give up by then."""
STALLED_MS: Final = 2_000
"""How long a large request may make no progress while others wait."""


class RequestMemory:
    """The memory budget for large requests, which enforces `queued.max.request.bytes`.

    All connections share it, on the event loop.
    """

    def __init__(self, max_bytes: int) -> None:
        """`max_bytes` below 0: no limit."""
        self.taken_bytes = 0
        self._max_bytes = max_bytes
        self._waiting: deque[Callable[[], None]] = deque()
        self._turn: Callable[[], None] | None = None
        """The callback of the one client that may exceed the limit."""

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    @property
    def is_ample(self) -> bool:
        """Whether a request may get its whole buffer before its bytes have arrived."""
        return self._max_bytes < 0 or self.taken_bytes < self._max_bytes // 4

    def may_keep_sending(self, on_room: Callable[[], None]) -> bool:
        """Whether a client may send more of a large request.

        If not, `on_room`, which also identifies the client, is called when it can try again.
        """
        if self._has_room or on_room == self._turn:
            return True
        if self._turn is None:
            self._turn = on_room
            return True
        self._waiting.append(on_room)
        return False

    def leave(self, on_room: Callable[[], None]) -> None:
        """Remove a client whose request is complete, or that has disconnected."""
        if on_room != self._turn:
            with suppress(ValueError):
                self._waiting.remove(on_room)
            return
        self._turn = None
        while self._turn is None and self._waiting:
            self._waiting.popleft()()

    def change(self, more_bytes: int) -> None:
        """Count received bytes, or release bytes if `more_bytes` is negative."""
        self.taken_bytes += more_bytes
        for _ in range(len(self._waiting)):  # A client that finds no room is queued again.
            if not self._has_room or not self._waiting:
                break
            self._waiting.popleft()()

    @property
    def _has_room(self) -> bool:
        return self._max_bytes < 0 or self.taken_bytes < self._max_bytes
