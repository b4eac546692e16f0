"""Awaits what threads do, on any event loop."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import anyio.to_thread

T = TypeVar("T")


async def result_of(future: Future[T], timeout_s: float | None = None) -> T:
    """Await a future of `new_future`. Raises TimeoutError if it is not done in time."""
    if future.done():
        return future.result()
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:  # trio
        return await anyio.to_thread.run_sync(future.result, timeout_s, abandon_on_cancel=True)
    # Every command waits here. This costs far less than `wrap_future` in a cancel scope.
    woken = loop.create_future()
    future.add_done_callback(partial(_wake_from_thread, woken))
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


def _wake_from_thread(woken: asyncio.Future[None], _: object) -> None:
    with suppress(RuntimeError):  # The loop has closed.
        woken.get_loop().call_soon_threadsafe(_wake, woken)


async def settled(future: Future[Any]) -> None:
    """Await a future, and leave its error to whoever asks for its result."""
    with suppress(Exception):
        await result_of(future)
