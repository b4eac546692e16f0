"""Controls how a thread waits for an answer from the schema registry.

By default it waits, up to the client's timeout. A worker's task thread waits without a limit, and an
event loop must not wait at all. Serdes are plain functions, so the caller says this around the call.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

from .errors import RegistryError


class Pending(BaseException):
    """The exception raised in place of waiting, while a registry request runs in another thread.

    Repeat the call once `done` has finished. It passes `except Exception`.
    """

    def __init__(self, done: Future[Any]) -> None:
        self.done = done


class _ThisThread(threading.local):
    """How the current thread waits for the registry."""

    on_failure: Callable[[RegistryError], None] | None = None
    """Called after each failed attempt, in place of the timeout. It raises to end the attempts."""
    may_block = True


this_thread: Final = _ThisThread()


def without_blocking[T](call: Callable[[], T]) -> T:
    """Make the call, but raise `Pending` where it would ask the registry."""
    this_thread.may_block = False
    try:
        return call()
    finally:
        this_thread.may_block = True
