"""The threads in which a worker's HTTP server runs its queries, which block.

AnyIO's pool takes several passes of the event loop for a call, and so costs more than a lookup.
A `ThreadPoolExecutor` refuses work once the main thread has ended, which a worker may outlive.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from queue import Empty, SimpleQueue
from typing import Final

from starlette.responses import Response

from flowlog.base.awaiting import result_of
from flowlog.base.background import new_future

IDLE_S: Final = 1.0
"""A thread ends after this time without a query."""


class QueryThreads:
    """A thread pool for one kind of query, so that one kind cannot starve another."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._queue: SimpleQueue[tuple[Callable[[], Response], Future[Response]]] = SimpleQueue()
        self._lock = threading.Lock()
        self._thread_count = 0
        self._query_count = 0
        """Of the queries that wait or run."""

    async def run(self, handle: Callable[[], Response]) -> Response:
        """Run the handler once a thread is free."""
        answer: Future[Response] = new_future()
        with self._lock:
            if self._thread_count < min(self._query_count + 1, self._limit):
                threading.Thread(target=self._serve, name="flowlog-query", daemon=True).start()
                self._thread_count += 1
            self._query_count += 1
        self._queue.put((handle, answer))
        return await result_of(answer)

    def _serve(self) -> None:
        while True:
            try:
                self._answer(*self._queue.get(timeout=IDLE_S))
            except Empty:
                with self._lock:
                    if self._thread_count > self._query_count:
                        self._thread_count -= 1
                        return

    def _answer(self, handle: Callable[[], Response], answer: Future[Response]) -> None:
        try:
            answer.set_result(handle())
        except BaseException as error:
            answer.set_exception(error)
        with self._lock:
            self._query_count -= 1
