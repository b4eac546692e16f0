"""The threads that run a step's user function concurrently, if it is not `async def`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, Final

SPARE_THREADS: Final = 32
"""Beyond its concurrency a step has so many threads for calls that have timed out and still run."""

Outcome = tuple[Any, BaseException | None]


class StepThreads:
    """The threads of one step, used from the pool's loop.

    They are daemons, so a call that hangs cannot keep the process alive.
    """

    def __init__(self, name: str, concurrency: int) -> None:
        self._name = name
        self._most = concurrency + SPARE_THREADS
        self._count = 0
        self._idle = threading.Semaphore(0)
        self._jobs: SimpleQueue[tuple[Future[Outcome], Callable[[], Any]] | None] = SimpleQueue()

    async def run(self, function: Callable[[], Any], timeout_s: float | None) -> Outcome | None:
        """What the function returned or raised; None after the timeout, and then it goes on.

        If cancelled, it still waits for the function: the next call of its ordering key must not
        overlap it.
        """
        job: Future[Outcome] = Future()
        self._jobs.put((job, function))
        if not self._idle.acquire(blocking=False) and self._count < self._most:
            self._count += 1
            threading.Thread(target=self._serve, name=self._name, daemon=True).start()
        waited = asyncio.wrap_future(job)
        try:
            await asyncio.wait([waited], timeout=timeout_s)
        except asyncio.CancelledError:
            await asyncio.wait([waited], timeout=timeout_s)
            raise
        finally:
            is_late = waited.cancel()
        return None if is_late else waited.result()

    def close(self) -> None:
        """Let each thread end after its current call."""
        for _ in range(self._count):
            self._jobs.put(None)

    def _serve(self) -> None:
        while entry := self._jobs.get():
            job, function = entry
            if not job.set_running_or_notify_cancel():
                self._idle.release()
                continue
            try:
                outcome: Outcome = function(), None
            except BaseException as error:
                outcome = None, error
            self._idle.release()
            job.set_result(outcome)
