"""`FlushThreads`: runs syncs in threads, and reports their ends on the event loop.

A commit syncs dozens of files. With an executor's futures, the way to a thread and back would cost
more CPU time than each sync.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from threading import Thread
from typing import Final

THREADS_MAX: Final = 32
"""The partitions of a commit are synced at once. A thread starts only when all others are busy."""

type Work = Callable[[], None]
type OnEnd = Callable[[Exception | None], None]
"""Called on the event loop, with the error that the work has raised."""


class FlushThreads:
    """A pool of threads for one event loop. Work that ends at about the same time wakes it once."""

    def __init__(self) -> None:
        self._queue = SimpleQueue[tuple[Work, OnEnd] | None]()
        self._ended = deque[tuple[OnEnd, Exception | None]]()
        self._threads: list[Thread] = []
        self._unreported_count = 0
        self._is_woken = False

    def start(self, work: Work, on_end: OnEnd) -> None:
        self._unreported_count += 1
        if len(self._threads) < min(self._unreported_count, THREADS_MAX):
            loop = asyncio.get_running_loop()
            thread = Thread(target=self._serve, args=(loop,), name="flowlog-flush", daemon=True)
            thread.start()
            self._threads.append(thread)
        self._queue.put((work, on_end))

    def close(self) -> None:
        """End the threads, once they have finished their work."""
        for _ in self._threads:
            self._queue.put(None)
        while self._threads:
            self._threads.pop().join()

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        while (item := self._queue.get()) is not None:
            self._ended.append((item[1], _error_of(item[0])))
            del item  # An idle thread must not keep a deleted log alive.
            if not self._is_woken:
                self._is_woken = True
                with suppress(RuntimeError):  # The loop has ended, so nobody waits.
                    loop.call_soon_threadsafe(self._report)

    def _report(self) -> None:
        self._is_woken = False  # First, so that work which ends from now on wakes the loop again.
        for _ in range(len(self._ended)):
            on_end, error = self._ended.popleft()
            self._unreported_count -= 1
            try:
                on_end(error)
            except Exception as bug:  # The other callbacks must still run.
                context = {"message": "a flush's callback failed", "exception": bug}
                asyncio.get_running_loop().call_exception_handler(context)


def _error_of(work: Work) -> Exception | None:
    try:
        work()
    except Exception as error:
        return error
    return None
