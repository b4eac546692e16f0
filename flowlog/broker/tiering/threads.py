"""Tiered storage: runs the store's blocking calls, so that a hung one delays only its caller."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import anyio

from flowlog.base.object_store import ObjectStoreError

TIMEOUT_S: Final = 60.0


class StoreThreads:
    """A pool of at most `count` threads for the object store's blocking calls.

    The threads are daemons, because Python joins an executor's when it exits.
    """

    def __init__(self, count: int) -> None:
        self._free = asyncio.Semaphore(count)

    async def run[T](
        self, function: Callable[..., T], *arguments: object, timeout_s: float = TIMEOUT_S
    ) -> T:
        """Call `function` in a thread, which goes on and stays counted if the caller gives up.

        Raises ObjectStoreError if the call takes longer than `timeout_s`.
        """
        await self._free.acquire()
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        try:
            start_thread(partial(function, *arguments), partial(self._finish, future))
        except RuntimeError as error:
            self._free.release()
            raise ObjectStoreError(f"no thread for remote storage: {error}") from None
        with anyio.move_on_after(timeout_s):
            return await future
        raise ObjectStoreError(f"remote storage has not answered for {timeout_s:.0f} s")

    def _finish[T](self, future: asyncio.Future[T], result: T, error: Exception | None) -> None:
        self._free.release()
        if future.done():
            return
        if error is None:
            future.set_result(result)
        else:
            future.set_exception(error)


def start_thread(work: Callable[[], Any], finish: Callable[[Any, Exception | None], None]) -> None:
    """Call `finish` on the event loop with the result of `work`, or its error."""
    loop = asyncio.get_running_loop()

    def report(result: Any, error: Exception | None) -> None:
        with suppress(RuntimeError):  # The broker has stopped.
            loop.call_soon_threadsafe(finish, result, error)

    def run() -> None:
        try:
            report(work(), None)
        except Exception as error:
            report(None, error)

    threading.Thread(target=run, name="flowlog-remote-storage", daemon=True).start()
