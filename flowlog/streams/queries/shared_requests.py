"""Batches the key lookups that wait for the same worker and table into one HTTP request.

A lookup goes out at once if no request is under way. Those that arrive meanwhile form the next one.
Each worker and table has its own queue and thread, so a worker that hangs delays only its own keys.

This is only a shortcut. A key that gets no answer here is left to `RoutedTables.find`, which waits
for tasks that move, turns to standbys, and explains failures.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple

from flowlog.base.background import new_future

from .query import PAGE_ROWS, Page

IDLE_S: Final = 1.0
"""A queue's thread ends after this time without a lookup."""
SKIP_S: Final = 1.0
"""How long a worker gets no shared request after it has failed to answer one."""


class Route(NamedTuple):
    """The worker and table that a batch of lookups goes to.

    partition_count: the one by which their partitions were chosen; the worker checks it.
    """

    address: str
    table: str
    partition_count: int


Places = Iterator[tuple[int, Route | None]]
"""The partitions that may have a key, each with the route to its owner, or None if there is none."""

SendKeys = Callable[[Route, dict[int, list[bytes]]], list[Page] | None]
"""Asks a worker for keys, by partition, and returns `Page.partitions`."""


@dataclass(slots=True)
class _Lookup:
    """A key that waits for its row, with the partitions that are still to be asked."""

    key: bytes
    places: Places
    answer: Future[Page | None]
    partition: int = -1


class SharedRequests:
    """The queues that batch one client's or worker's key lookups into HTTP requests.

    Any thread may use them.
    """

    def __init__(self, send: SendKeys) -> None:
        self._send = send
        self._process_id = os.getpid()
        self._lock = threading.Lock()
        self._queues: dict[Route, SimpleQueue[_Lookup]] = {}
        """Each has a thread for as long as it is here."""

    def start(self, key: bytes, places: Places) -> Future[Page | None]:
        """Queue a lookup without blocking; see `QueryService.ask_owner`."""
        lookup = _Lookup(key, places, new_future())
        if self._process_id == os.getpid():
            self._queue_for_next_place(lookup, None)
        else:  # A forked child has the queues, but not their threads.
            lookup.answer.set_result(None)
        return lookup.answer

    def _queue_for_next_place(self, lookup: _Lookup, last_page: Page | None) -> None:
        """Queue a lookup for the next partition that may have its key.

        `last_page` is the answer if no place is left.
        """
        place = next(lookup.places, None)
        if place is None:
            lookup.answer.set_result(last_page)
            return
        lookup.partition, route = place
        if route is None:
            lookup.answer.set_result(None)
            return
        try:
            with self._lock:
                queue = self._queues.get(route) or self._open_queue(route)
                queue.put(lookup)
        except RuntimeError:  # Python starts no thread while it exits.
            lookup.answer.set_result(None)

    def _open_queue(self, route: Route) -> SimpleQueue[_Lookup]:
        queue: SimpleQueue[_Lookup] = SimpleQueue()
        threading.Thread(
            target=self._serve, args=(route, queue), name="flowlog-lookups", daemon=True
        ).start()
        self._queues[route] = queue
        return queue

    def _serve(self, route: Route, queue: SimpleQueue[_Lookup]) -> None:
        skip_until_s = 0.0
        while lookups := self._take_waiting(route, queue):
            failure = None
            try:
                if time.monotonic() >= skip_until_s and not self._ask(route, lookups):
                    skip_until_s = time.monotonic() + SKIP_S
            except Exception as error:  # For example, the worker refuses the login.
                failure = error
            for lookup in lookups:
                if failure is None:
                    lookup.answer.set_result(None)
                else:
                    lookup.answer.set_exception(failure)

    def _take_waiting(self, route: Route, queue: SimpleQueue[_Lookup]) -> list[_Lookup]:
        """The lookups of the next request. If none come, the queue is removed."""
        try:
            lookups = [queue.get(timeout=IDLE_S)]
        except Empty:
            lookups = []
        with self._lock:
            while not queue.empty() and len(lookups) < PAGE_ROWS:
                lookups.append(queue.get())
            if not lookups:
                del self._queues[route]
        return lookups

    def _ask(self, route: Route, lookups: list[_Lookup]) -> bool:
        """Ask until the list is empty, and return True; or until the worker gives no answer."""
        while lookups:
            pages = self._send(route, _keys_by_partition(lookups))
            if pages is None:
                return False
            lookups[:] = self._hand_out(lookups, pages)
        return True

    def _hand_out(self, lookups: Sequence[_Lookup], pages: Sequence[Page]) -> list[_Lookup]:
        """Give each lookup its row. Return those for which their page had no room."""
        page_of = {page.partition: page for page in pages}
        row_of = {(page.partition, row.key): row for page in pages for row in page.rows}
        left = []
        for lookup in lookups:
            page = page_of.get(lookup.partition)
            if page is None:
                lookup.answer.set_result(None)
                continue
            own_page = Page([], partition=page.partition, position=dict(page.position))
            if row := row_of.get((page.partition, lookup.key)):
                own_page.rows.append(row)
                lookup.answer.set_result(own_page)
            elif page.next is not None:
                left.append(lookup)
            else:
                try:
                    self._queue_for_next_place(lookup, own_page)
                except Exception as error:  # Its caller would otherwise wait for ever.
                    lookup.answer.set_exception(error)
        return left


def _keys_by_partition(lookups: Sequence[_Lookup]) -> dict[int, list[bytes]]:
    keys: dict[int, list[bytes]] = {}
    for partition, key in dict.fromkeys((lookup.partition, lookup.key) for lookup in lookups):
        keys.setdefault(partition, []).append(key)
    return keys
