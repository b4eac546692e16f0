"""Keeps a store's snapshot open between the pages of a table query, so that all are of one commit.

It serves a `FilteredRead`, the read of an index, and any scan of a *gathered* view's table. Such a view
runs in one task, and promises that a scan sees the whole answer to its SQL for some state of the input.
While a change takes several commits, scans therefore share the snapshot that the task took before it.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any, Final, cast
from uuid import uuid4

from msgspec.structs import replace

from flowlog.base.logs import RARELY
from flowlog.streams.errors import MixedAnswersError
from flowlog.streams.state.store import Store, StoreSnapshot
from flowlog.streams.topology.graph.nodes import StoreNode

from .filtered_rows import filtered_rows
from .in_step import THIS_THREAD
from .query import PAGE_BYTES, Page, Query, Row, read_snapshot_page, window_of
from .retention import complete_since_ms

log: Final = logging.getLogger("flowlog.streams.reading")

IDLE_S: Final = 300.0
"""A reader merges the partitions in order, so one partition may wait long for its turn."""
OPEN_MAX: Final = 1_000
CURSOR_IDLE_S: Final = 60.0
CURSORS_MAX: Final = 64
"""Most cursors are never used, so they have lower limits, and never displace the other reads."""
PAGE_STEPS: Final = 20_000
"""A page ends after it has looked at so many rows or entries."""


@dataclass(slots=True)
class _OpenRead:
    """A snapshot that is kept for a reader's next page."""

    store: Store
    snapshot: StoreSnapshot
    rows: Iterator[Row | None]
    """Empty unless the read is filtered: other queries say where to go on."""
    is_for_cursor: bool = False
    page_count: int = 0
    used_s: float = 0.0


class _SharedSnapshot:
    """A proxy for a snapshot that several scans read. Its `close` leaves that snapshot open."""

    def __init__(self, snapshot: StoreSnapshot) -> None:
        self._snapshot = snapshot

    def __getattr__(self, name: str) -> Any:
        return getattr(self._snapshot, name)

    def close(self) -> None:
        """Leave it open."""


class OpenReads:
    """The unfinished reads of this process.

    Any thread may use it.
    """

    def __init__(
        self,
        shows_answers: Callable[[str], bool],
        last_answer_of: Callable[[str], StoreSnapshot | None],
    ) -> None:
        """See `Topology.shows_answers` and `ViewsTask.last_answer_of`."""
        self._shows_answers = shows_answers
        self._last_answer_of = last_answer_of
        self._reads: dict[tuple[str, str, int, bytes], _OpenRead] = {}
        """The one that has waited longest is first."""
        self._lock = threading.Lock()
        self._timer: threading.Timer | None = None

    def next_page(self, store: Store, node: StoreNode, query: Query, partition: int) -> Page:
        """The next page of a filtered read.

        Each page can be asked for once. Raises `StoreClosedError` or `MixedAnswersError`.
        """
        assert query.filtered is not None
        name = query.filtered.id, node.name, partition
        with self._lock:
            read = self._reads.pop((*name, query.begin), None)
        if not query.begin:
            snapshot = self._take_snapshot(store, node)
            read = _OpenRead(store, snapshot, filtered_rows(snapshot, node, query.filtered.filters))
        if read is None or read.store is not store:
            return Page([], snapshot="lost")
        with ExitStack() as stack:
            stack.callback(read.snapshot.close)
            rows, has_more = _take(read.rows, query.limit)
            window = window_of(node)
            since_ms = 0 if window is None else complete_since_ms(window, read.snapshot)
            if not has_more:
                return Page(rows, snapshot="held", complete_since_ms=since_ms)
            stack.pop_all()
        read.page_count += 1
        resume_at = b"%d" % read.page_count
        self._keep((*name, resume_at), read)
        return Page(rows, resume_at, snapshot="held", complete_since_ms=since_ms)

    def next_ordered_page(
        self, store: Store, node: StoreNode, query: Query, partition: int
    ) -> Page:
        """The next page of an index, or of a scan. Raises as `next_page`, or as `IndexEntries`."""
        snapshot_id = query.snapshot_id or uuid4().hex
        name = snapshot_id, node.name, partition, b""
        with self._lock:
            read = self._reads.pop(name, None)
        if not query.snapshot_id:
            read = _OpenRead(store, self._take_snapshot(store, node), iter(()), query.gives_cursor)
        if read is None or read.store is not store:
            return Page([], snapshot="lost")
        with ExitStack() as stack:
            stack.callback(read.snapshot.close)
            page = read_snapshot_page(read.snapshot, node, query)
            if _may_go_on(page, node, query):
                stack.pop_all()
                self._keep(name, read)
        return replace(page, snapshot_id=snapshot_id)

    def _take_snapshot(self, store: Store, node: StoreNode) -> StoreSnapshot:
        if not self._shows_answers(node.name):
            return store.snapshot()
        # A large change may end or begin while the snapshot is taken, so ask before and after.
        last_answer = self._last_answer_of(node.name)
        snapshot = store.snapshot()
        with ExitStack() as stack:
            stack.callback(snapshot.close)
            if snapshot.position().is_mixed:
                if (last_answer := self._last_answer_of(node.name) or last_answer) is not None:
                    return cast(StoreSnapshot, _SharedSnapshot(last_answer))
                _refuse_mix(node.name)
            stack.pop_all()
        return snapshot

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
            self._close_oldest(OPEN_MAX, IDLE_S, of_cursors=False)
            self._close_oldest(CURSORS_MAX, CURSOR_IDLE_S, of_cursors=True)
            if self._timer is threading.current_thread():
                self._timer = None
            if self._reads and self._timer is None:
                self._timer = threading.Timer(IDLE_S / 10, self._close_abandoned)
                self._timer.name = "flowlog-snapshots"
                self._timer.daemon = True
                self._timer.start()

    def _close_oldest(self, most: int, idle_s: float, *, of_cursors: bool) -> None:
        names = [name for name, read in self._reads.items() if read.is_for_cursor == of_cursors]
        for index, name in enumerate(names):
            if len(names) - index <= most and time.monotonic() < self._reads[name].used_s + idle_s:
                break
            self._reads.pop(name).snapshot.close()


def _refuse_mix(table: str) -> None:
    """Raises MixedAnswersError, unless the caller keeps its worker from publishing the rest."""
    if not THIS_THREAD.runs_plain_steps:
        raise MixedAnswersError(f"view {table} is publishing a large change")
    log.warning(
        "a plain step scans view %s, whose task has started during a large change, and gets rows of two"
        " answers. An async step would wait for the end of the change",
        table,
        extra=RARELY,
    )


def _may_go_on(page: Page, node: StoreNode, query: Query) -> bool:
    """Whether the reader may ask for more rows of this page's snapshot."""
    if not query.gives_cursor:
        return page.next is not None and not _is_enough(page.rows, node, query.wanted_rows)
    is_only_page = page.next is None and not query.snapshot_id
    return not is_only_page or len(page.rows) >= (query.wanted_rows or 0)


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
    rows = []
    size_bytes = 0
    for steps, row in enumerate(scanned, 1):
        if row is not None:
            rows.append(row)
            size_bytes += len(row.key) + len(row.value)
        if len(rows) >= limit or size_bytes >= PAGE_BYTES or steps == PAGE_STEPS:
            return rows, True
    return rows, False
