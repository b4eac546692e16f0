"""Futures for work that goes on in another thread."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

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
