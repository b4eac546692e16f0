"""Keeps a topic's async sends in order while some wait for the schema registry or a subscription."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from flowlog.base.awaiting import settled
from flowlog.base.background import new_future
from flowlog.registry.errors import RegistryError
from flowlog.registry.waiting import Pending


class Line:
    """A queue that keeps a topic's async sends in order.

    Tasks wake in no fixed order, so the first to wake runs all that wait.
    """

    def __init__(self) -> None:
        self._waiting = OrderedDict[Future[Any], Callable[[], Any]]()
        self._lock = threading.Lock()

    async def call[T](self, attempt: Callable[[], T]) -> T:
        """Run `attempt` after the earlier calls, and again each time that it raises `Pending`."""
        if not self._waiting:
            with suppress(Pending):
                return attempt()
        result: Future[T] = new_future()
        with self._lock:
            self._waiting[result] = partial(copy_context().run, attempt)
        try:
            while (obstacle := self._advance()) and not result.done():
                await settled(obstacle)
        finally:
            with self._lock:
                self._waiting.pop(result, None)
        return result.result()

    def _advance(self) -> Future[Any] | None:
        """Make the calls that can be made. Returns what the next one waits for."""
        with self._lock:
            while self._waiting:
                result, attempt = next(iter(self._waiting.items()))
                try:
                    result.set_result(attempt())
                except Pending as pending:
                    return pending.done
                except RegistryError as error:  # Else each would wait for a timeout of its own.
                    for waiter in self._waiting:
                        waiter.set_exception(error)
                    self._waiting.clear()
                except Exception as error:
                    result.set_exception(error)
                self._waiting.pop(result, None)
        return None
