"""Keeps a store's snapshot open between the pages of a table query, so that all are of one commit.

It serves a `FilteredRead`, or the read of an index.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final
from uuid import uuid4

from msgspec.structs import replace

from flowlog.streams.state.store import Store, StoreSnapshot
from flowlog.streams.topology.graph.nodes import StoreNode

from .filtered_rows import filtered_rows
from .query import PAGE_BYTES, Page, Query, Row, read_index_page, window_of
from .retention import complete_since_ms

IDLE_S: Final = 300.0
"""A reader merges the partitions in order, so one partition may wait long for its turn."""
OPEN_MAX: Final = 1_000
PAGE_STEPS: Final = 20_000
"""A page ends after it has looked at so many rows or entries."""


@dataclass(slots=True)
class _OpenRead:
    """A snapshot that is kept for a reader's next page."""

    store: Store
    snapshot: StoreSnapshot
    rows: Iterator[Row | None]
    """Empty for an index, whose queries say where to go on."""
    page_count: int = 0
    used_s: float = 0.0


class OpenReads:
    """The unfinished reads of this process.

    Any thread may use it. A read that fits one page leaves nothing behind.
    """

    def __init__(self) -> None:
        self._reads: dict[tuple[str, str, int, bytes], _OpenRead] = {}
        """The one that has waited longest is first."""
        self._lock = threading.Lock()
        self._timer: threading.Timer | None = None

    def next_page(self, store: Store, node: StoreNode, query: Query, partition: int) -> Page:
        """The next page of a filtered read.

        Each page can be asked for once. Raises `StoreClosedError`.
        """
        assert query.filtered is not None
        name = query.filtered.id, node.name, partition
        with self._lock:
            read = self._reads.pop((*name, query.begin), None)
        if not query.begin:
            snapshot = store.snapshot()
            read = _OpenRead(store, snapshot, filtered_rows(snapshot, node, query.filtered.filters))
        if read is None or read.store is not store:
            return Page([], snapshot="lost")
        with ExitStack() as stack:
            stack.callback(read.snapshot.close)
            rows, has_more = _take(read.rows, query.limit)
            time_ms, window = read.snapshot.position().stream_time_ms, window_of(node)
            since_ms = 0 if window is None else complete_since_ms(window, time_ms)
            if not has_more:
                return Page(rows, snapshot="held", complete_since_ms=since_ms)
            stack.pop_all()
        read.page_count += 1
        resume_at = b"%d" % read.page_count
        self._keep((*name, resume_at), read)
        return Page(rows, resume_at, snapshot="held", complete_since_ms=since_ms)

    def next_index_page(self, store: Store, node: StoreNode, query: Query, partition: int) -> Page:
        """The next page of an index. Raises `StoreClosedError`, or as `IndexEntries`."""
        snapshot_id = query.snapshot_id or uuid4().hex
        name = snapshot_id, node.name, partition, b""
        with self._lock:
            read = self._reads.pop(name, None)
        if not query.snapshot_id:
            read = _OpenRead(store, store.snapshot(), iter(()))
        if read is None or read.store is not store:
            return Page([], snapshot="lost")
        with ExitStack() as stack:
            stack.callback(read.snapshot.close)
            page = read_index_page(read.snapshot, node, query)
            if page.next is not None and not _is_enough(page.rows, node, query.wanted_rows):
                stack.pop_all()
                self._keep(name, read)
        return replace(page, snapshot_id=snapshot_id)

    def _keep(self, name: tuple[str, str, int, bytes], read: _OpenRead) -> None:
        read.used_s = time.monotonic()
        with self._lock:
            self._reads[name] = read
        self._close_abandoned()

    def _close_abandoned(self) -> None:
        """Close the reads that have waited too long, or are too many.

        A snapshot keeps old files on the disk, so a timer does this too.
        """
        with self._lock:
            for name, read in list(self._reads.items()):
                if len(self._reads) <= OPEN_MAX and time.monotonic() < read.used_s + IDLE_S:
                    break
                self._reads.pop(name).snapshot.close()
            if self._timer is threading.current_thread():
                self._timer = None
            if self._reads and self._timer is None:
                self._timer = threading.Timer(IDLE_S / 10, self._close_abandoned)
                self._timer.name, self._timer.daemon = "flowlog-snapshots", True
                self._timer.start()


def _is_enough(rows: list[Row], node: StoreNode, wanted: int | None) -> bool:
    """Whether the reader needs no further page. It skips rows whose keys it cannot decode."""
    if wanted is None or len(rows) < wanted:
        return False
    for row in rows:
        with suppress(Exception):  # A serde may raise anything on invalid input.
            node.state_key_serde.decode(row.key)
            wanted -= 1
    return wanted <= 0


def _take(scanned: Iterator[Row | None], limit: int) -> tuple[list[Row], bool]:
    """The next rows, and whether there may be more."""
    rows, size_bytes = [], 0
    for steps, row in enumerate(scanned, 1):
        if row is not None:
            rows.append(row)
            size_bytes += len(row.key) + len(row.value)
        if len(rows) >= limit or size_bytes >= PAGE_BYTES or steps == PAGE_STEPS:
            return rows, True
    return rows, False
