"""Futures and stop signals for work that goes on in another thread."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from math import inf
from typing import Final

_LOOK_S: Final = 0.25


class FollowingEvent(threading.Event):
    """An event that is also set while another one is. Setting it leaves the other alone.

    A waiter notices the other event at once, and this one within a moment.
    """

    def __init__(self, other: threading.Event) -> None:
        super().__init__()
        self._other = other

    def is_set(self) -> bool:
        return super().is_set() or self._other.is_set()

    def wait(self, timeout: float | None = None) -> bool:
        end_s = time.monotonic() + (inf if timeout is None else timeout)
        while not self.is_set() and (left_s := end_s - time.monotonic()) > 0:
            self._other.wait(min(left_s, _LOOK_S))
        return self.is_set()


def new_future[T]() -> Future[T]:
    """A future that a waiter cannot cancel: the work goes on anyway."""
    future = Future[T]()
    future.set_running_or_notify_cancel()
    return future


def in_background[T](work: Callable[[], T], name: str) -> Future[T]:
    """Start a thread. A long wait must not take a place in the host's thread pool."""
    future: Future[T] = new_future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future
