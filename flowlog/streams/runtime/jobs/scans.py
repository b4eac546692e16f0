"""Reads a state store in resumable batches, for long jobs on a table's rows.

These jobs migrate, backfill, re-emit or erase the rows.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from flowlog.streams.state.entry import Update
from flowlog.streams.state.layout import Retention, RowKind, scan_kinds
from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import RowCursor
from flowlog.streams.topology.graph.nodes import StoreNode

from .job import IsOver

BATCH_ROWS: Final = 20_000
BATCH_BYTES: Final = 4 << 20
CURSOR_BYTES: Final = 96
CHUNK_ROWS: Final = 128


class RowScan:
    """A resumable scan of some kinds of a store's rows, or by default of all, from a cursor on."""

    def __init__(self, store: Store, cursor: RowCursor, *kinds: RowKind) -> None:
        self._store = store
        self._kinds = kinds
        self._head = cursor.head
        self._count = cursor.count
        self.next_key = max(kinds[0].begin, cursor.head) if kinds else cursor.head
        """All keys below it have been read."""
        for key, _ in islice(self._unread_rows(), cursor.count):
            if key[:CURSOR_BYTES] == cursor.head:
                self.next_key = key + b"\0"
        self.is_done = False

    def _unread_rows(self) -> Iterator[tuple[bytes, bytes]]:
        if self._kinds:
            return scan_kinds(self._store, self._kinds, self.next_key)
        return self._store.scan(self.next_key, None)

    @property
    def cursor(self) -> RowCursor:
        return RowCursor(self._head, self._count)

    def batch(self, is_over: IsOver) -> Iterator[tuple[bytes, bytes]]:
        """The next keys and stored values. The caller takes all of them."""
        return chain.from_iterable(self.chunks(is_over))

    def chunks(self, is_over: IsOver) -> Iterator[list[tuple[bytes, bytes]]]:
        """Like `batch`, in lists. The first ones are short, because rows may be large or slow."""
        rows = self._unread_rows()
        count = 0
        size_bytes = 0
        while chunk := list(islice(rows, min(count + 1, CHUNK_ROWS, BATCH_ROWS - count))):
            yield chunk
            head = chunk[-1][0][:CURSOR_BYTES]
            earlier_count = self._count if head == self._head else 0
            self._count = earlier_count + len(chunk) - bisect_left(chunk, (head, b""))
            self.next_key = chunk[-1][0] + b"\0"
            self._head = head
            count += len(chunk)
            size_bytes += sum(map(len, chain.from_iterable(chunk)))
            if count >= BATCH_ROWS or size_bytes >= BATCH_BYTES or is_over():
                return
        self.is_done = True


class StoredRows:
    """A reader of the committed rows of one table partition.

    It gives them as updates that the table can emit again.
    """

    def __init__(self, node: StoreNode, store: Store) -> None:
        self._node = node
        self._store = store
        self._layout = node.layout
        self._decode = bytes if node.mirrors_topic else node.result_serde.decode
        self.time_ms = store.position().stream_time_ms

    def scan(self, cursor: RowCursor) -> RowScan:
        """A scan of the rows, without the operator's internal entries."""
        return RowScan(self._store, cursor, self._layout.main)

    def update(self, at: bytes, stored: bytes) -> Update:
        """A stored row as a new one. `at` is its key in the store."""
        timestamp_ms, encoded = self._node.stored_value(stored)
        return self._layout.emitted_key(at), self._decode(encoded), timestamp_ms, encoded, None

    def is_held_back(self, at: bytes, time_ms: int) -> bool:
        """See `StoreNode.holds_back`."""
        return self._node.holds_back(self._store, at, time_ms)

    def may_have_expired(self, at: bytes) -> bool:
        """Whether the table may have forgotten a row with this key, without a delete."""
        expiry = self._layout.main.expiry
        if not isinstance(expiry, Retention):
            return False
        return expiry.may_have_expired(at, self._node.expiry_time_ms(self._store, at, self.time_ms))
