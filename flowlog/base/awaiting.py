"""Lets async code await a `concurrent.futures.Future`, under asyncio or trio."""

from __future__ import annotations

import asyncio
from collections import deque
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

import anyio.to_thread


async def result_of[T](future: Future[T], timeout_s: float | None = None) -> T:
    """Await a future of `new_future`. Raises TimeoutError if it is not done in time."""
    if future.done():
        return future.result()
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:  # trio
        return await anyio.to_thread.run_sync(future.result, timeout_s, abandon_on_cancel=True)
    # Every command and lookup waits here. This costs far less than `wrap_future` in a cancel scope.
    woken = loop.create_future()
    waker = _wakers.get(loop) or _wakers.setdefault(loop, _Waker())
    future.add_done_callback(partial(waker.wake_soon, woken))
    timer = None if timeout_s is None else loop.call_later(timeout_s, _wake, woken)
    try:
        await woken
    finally:
        if timer is not None:
            timer.cancel()
    return future.result(0)


def _wake(woken: asyncio.Future[None]) -> None:
    if not woken.done():
        woken.set_result(None)


class _Waker:
    """A helper through which other threads wake the waiters of one event loop.

    Answers come in batches. A signal to the loop for each would cost a system call, at which the
    two threads would also trade the interpreter lock.
    """

    def __init__(self) -> None:
        self._due: deque[asyncio.Future[None]] = deque()
        self._is_signalled = False

    def wake_soon(self, woken: asyncio.Future[None], _done: object) -> None:
        self._due.append(woken)
        if not self._is_signalled:
            self._is_signalled = True
            with suppress(RuntimeError):  # The loop has closed.
                woken.get_loop().call_soon_threadsafe(self._wake_due)

    def _wake_due(self) -> None:
        self._is_signalled = False  # First, so that a waiter that is added meanwhile is not missed.
        while self._due:
            _wake(self._due.popleft())


_wakers: Final = WeakValueDictionary[asyncio.AbstractEventLoop, _Waker]()
"""An entry lasts while a future refers to its waker."""


async def settled(future: Future[Any]) -> None:
    """Await a future, and leave its error to whoever asks for its result."""
    with suppress(Exception):
        await result_of(future)
