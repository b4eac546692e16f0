"""Awaits what threads do, on any event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

import anyio.to_thread

T = TypeVar("T")


def new_future() -> Future[T]:
    """A future that a waiter cannot cancel: the work goes on anyway."""
    future = Future[T]()
    future.set_running_or_notify_cancel()
    return future


def in_background(work: Callable[[], T], name: str) -> Future[T]:
    """Start a thread. A long wait must not take a place in the host's thread pool."""
    future: Future[T] = new_future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future


async def result_of(future: Future[T]) -> T:
    """Await a future of `new_future`."""
    if future.done():
        return future.result()
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:  # trio
        return await anyio.to_thread.run_sync(future.result, abandon_on_cancel=True)
    return await asyncio.wrap_future(future, loop=loop)
