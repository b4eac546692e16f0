"""`Parked`: a request that waits for partitions without a task.

Every replicated write waits for followers, and their fetches wait for it. A task with an event and a
timeout would cost more than all the rest of such a request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Sequence
from typing import Any, Generic, TypeVar

from flowlog.broker.replication.partition import Partition

R = TypeVar("R")


class Parked(Generic[R]):
    """A handler has it watch partitions and returns it. Its connection calls `answer` when it is due."""

    __slots__ = ("_is_ready", "_loop", "_on_due", "_partitions", "_timer", "answer", "is_due")

    reads_committed = False

    def __init__(
        self,
        partitions: Sequence[Partition],
        answer: Callable[[], R],
        *,
        timeout_ms: int,
        is_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        """It is due once a partition has news and `is_ready` agrees, or after the timeout."""
        self.answer = answer
        self.is_due = False
        self._partitions = partitions
        self._is_ready = is_ready
        self._on_due: Callable[[], None] | None = None
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(timeout_ms / 1000, self.end_wait)

    def when_due(self, callback: Callable[[], None]) -> None:
        """Have the event loop call back, so never in the middle of another request."""
        if self.is_due:
            self._loop.call_soon(callback)
        else:
            self._on_due = callback

    def on_readable(self, size_bytes: int) -> None:
        if self._is_ready():
            self.end_wait()

    def wake(self) -> None:
        self.on_readable(0)

    def end_wait(self) -> None:
        """Be due now, ready or not."""
        self.is_due = True
        self._timer.cancel()
        for partition in self._partitions:
            partition.unwatch(self)
        if self._on_due is not None:
            self._loop.call_soon(self._on_due)
            self._on_due = None

    def __await__(self) -> Generator[Any, None, R]:
        """For a request that has a task already."""
        due = asyncio.Event()
        self.when_due(due.set)
        try:
            yield from due.wait().__await__()
        finally:
            self.end_wait()
        return self.answer()
