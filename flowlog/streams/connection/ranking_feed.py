"""A subscription to a ranking (a table's top N rows), which works by polling it.

Following the changelog would read every change of the table to report a few, and would still need a
query whenever a leading row falls.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from math import inf
from typing import Final, Self

import anyio
import anyio.to_thread

from flowlog.base.logs import PERIOD_S
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.query import Row

from .feed_guard import FeedGuard

log: Final = logging.getLogger("flowlog.streams.connection")


READ_INTERVAL_S: Final = 0.25


class RankingFeed[T](AsyncIterator[T], Iterator[T]):
    """A whole ranking, at first and whenever it has changed: for `async for`, or a blocking `for`.

    The ranking is read four times a second, and only while the loop waits. So a slow reader skips to
    the latest ranking. The feed waits while a partition is unavailable, and goes on after a rebuild.
    It raises `StateError` if the rows no longer fit the program's code.
    """

    def __init__(
        self,
        read: Callable[[], list[Row]],
        decode: Callable[[list[Row]], T],
        timeout: Duration | None = None,
        guard: FeedGuard | None = None,
    ) -> None:
        self._guard = guard
        self._read = read
        self._decode = decode
        self._timeout_s = inf if timeout is None else to_ms(timeout) / 1000
        self._closed = threading.Event()
        self._next_read_s = self._next_warning_s = -inf
        self._last: object = None

    @property
    def is_closed(self) -> bool:
        """Whether `close` was called."""
        return self._closed.is_set()

    def close(self) -> None:
        """End the feed, and a loop over it."""
        self._closed.set()

    def __next__(self) -> T:
        deadline_s = time.monotonic() + self._timeout_s
        while not self._closed.wait(self._pause_s()):
            if (rows := self._try_read()) is not None and self._is_news(rows):
                return self._decode(rows)
            if time.monotonic() >= deadline_s:
                raise TimeoutError(f"the feed had nothing new for {self._timeout_s:g} s")
        raise StopIteration

    async def __anext__(self) -> T:
        while True:
            await anyio.sleep(self._pause_s())
            if self.is_closed:
                raise StopAsyncIteration
            rows = await anyio.to_thread.run_sync(self._try_read, abandon_on_cancel=True)
            if rows is not None and self._is_news(rows):
                return self._decode(rows)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _pause_s(self) -> float:
        return max(0.0, self._next_read_s - time.monotonic())

    def _try_read(self) -> list[Row] | None:
        try:
            return self._read()
        except NotHereError as error:
            if self._guard is not None:
                self._guard.check_ranking()
            if time.monotonic() >= self._next_warning_s:  # A program's own logging has no limit.
                self._next_warning_s = time.monotonic() + PERIOD_S
                log.warning("the feed of a ranking waits: %s", error)
            return None
        finally:
            self._next_read_s = time.monotonic() + READ_INTERVAL_S

    def _is_news(self, rows: list[Row]) -> bool:
        before = self._last
        self._last = [(row.at, row.value, row.is_closed) for row in rows]
        return self._last != before
