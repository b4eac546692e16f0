"""Defines a query on one table partition, and runs it on that partition's state store.

Its result is a page of rows, and where to resume.

Queries and pages are plain data in bytes, because workers send them to each other. This module does
not know where partitions are.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Final, Literal

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.serdes.serde import BYTES, STR
from flowlog.streams.state.index_values import tags_in
from flowlog.streams.state.store import Store, StoreReader, StoreSnapshot, prefix_end
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.upkeep.indexers import index_checksums
from flowlog.streams.windows.kinds import SpanWindow, WindowKind
from flowlog.streams.windows.stored import TIME_MAX_MS, StoredWindow, find_windows, window_at

from .event_index import EventPlaces
from .index_entries import IndexEntries
from .retention import complete_since_ms
from .row_filter import FilteredRead

PAGE_ROWS: Final = 1000
PAGE_BYTES: Final = 256 << 10
SCANNED_MAX: Final = 50_000
"""The most entries scanned per page, so that no query occupies a worker for long."""
KEYS_AT_A_TIME: Final = 64
"""Rows may be large, so a page does not read all its keys before it finds that it is full."""


class Query(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request for a table's rows: by keys, by a range of keys and times, or through an index.

    from_key, to_key: the key range [from_key, to_key); None means no upper bound.
    filtered: read these rows instead, from one snapshot. `begin` is then the `next` of its last page.
    events_from: also list the events of an aggregate's `from_key`; see `find_events`.
    since_ms, until_ms: windows that overlap [since, until).
    begin: the store key to resume from.
    limit: the maximum rows per page.
    index: read the rows in the order of the index with this name. `begin` is then an entry.
    from_entry, to_entry: the range [from_entry, to_entry) of the index, as `encode_values` gives it.
    is_descending: read the index from its end. `begin` is then exclusive.
    is_one_page: a page ends only at `limit`, however large its rows are.
    wanted_rows: how many rows the reader may take; None means all. The worker keeps its snapshot
        if the page has fewer.
    snapshot_id: go on in the snapshot that the previous page has named.
    keys: read these keys of a table without windows, in this order, instead of a range.
    are_keys_together: the `keys` are sorted, and read like a range: in pages of one snapshot.
    gives_cursor: the reader of a gathered view hands out a cursor if there are `wanted_rows`. The worker
        then keeps the snapshot for that cursor.
    """

    table: str
    from_key: bytes = b""
    to_key: bytes | None = None
    since_ms: int = 0
    until_ms: int = TIME_MAX_MS
    begin: bytes = b""
    limit: int = PAGE_ROWS
    filtered: FilteredRead | None = None
    events_from: bytes | None = None
    index: str = ""
    from_entry: bytes = b""
    to_entry: bytes | None = None
    is_descending: bool = False
    is_one_page: bool = False
    wanted_rows: int | None = None
    snapshot_id: str = ""
    keys: list[bytes] | None = None
    are_keys_together: bool = False
    gives_cursor: bool = False

    @property
    def is_lookup(self) -> bool:
        """Whether it names its keys, and so is no scan."""
        return self.keys is not None or self.to_key == self.from_key + b"\0"


class Row(msgspec.Struct, frozen=True, array_like=True):
    """A key, or a window of one, with its value as readers see it.

    at: the store key or the index entry, which orders the rows.
    end_ms: as in `fl.Windowed`; -1, like `start_ms`, if the table has no windows.
    """

    at: bytes
    key: bytes
    value: bytes
    timestamp_ms: int
    start_ms: int = -1
    end_ms: int = -1
    is_closed: bool = False


class Page(msgspec.Struct, frozen=True, omit_defaults=True):
    """One page of a query's result: rows of one partition, as of the last commit.

    next: where to resume; None if there are no more rows.
    position: the input offsets that the rows reflect, as `{"clicks-3": 9120}`.
    commit_number: the rows are of this commit of their task, or a later one; 0 from a standby.
    lag: the serving standby's lag in changelog records; None if not served by a standby.
    complete_since_ms: windows before this time may be past their retention.
    snapshot: for a filtered read, "held", or "lost" if the read must start again. The snapshot
        of a `snapshot_id` may be "lost" too.
    snapshot_id: with an index or a gathered view, the snapshot that the next page must come from.
    events: None unless they were asked for, and the worker has an index of them.
    index_checksums: of the index that was read. The answer to a query of an index must have them.
    index_tags: if no row matches, the types of the values in some other entry.
    index_failure: between workers, the message of an INDEX_FAILED.
    partitions: the answer to `Forwarded.keys`: a page for each partition that the worker could read.
    """

    rows: list[Row]
    next: bytes | None = None
    partition: int = -1
    position: dict[str, int] = {}
    lag: int | None = None
    complete_since_ms: int = 0
    snapshot: Literal["", "held", "lost"] = ""
    snapshot_id: str = ""
    events: EventPlaces | None = None
    index_checksums: tuple[str, ...] = ()
    index_tags: bytes = b""
    index_failure: str = ""
    partitions: list[Page] | None = None
    commit_number: int = 0


def key_query(table: str, key: bytes, *, since_ms: int = 0, until_ms: int = TIME_MAX_MS) -> Query:
    """A query for all rows of one key."""
    return Query(table, key, key + b"\0", since_ms, until_ms)


def key_range_query(
    node: StoreNode, prefix: bytes | None, from_key: bytes | None, to_key: bytes | None
) -> Query:
    """A query for a key prefix, the range [from_key, to_key), or all keys.

    Raises:
        ConfigError: both are asked for, or the keys' bytes are not in the order of the keys.
    """
    if from_key is None and to_key is None:
        prefix = prefix or b""
        return Query(node.name, prefix, prefix_end(prefix))
    if prefix:
        raise ConfigError("give a prefix or a key range, not both")
    if node.state_key_serde not in (STR, BYTES):
        raise ConfigError(
            f"the keys of table {node.name} are {node.state_key_serde.name}, and not kept in order",
            hint="only keys that are str or bytes can be queried by from_key and to_key",
        )
    return Query(node.name, from_key or b"", to_key)


def window_of(node: StoreNode) -> WindowKind | None:
    """The kind of the table's windows, if it has any."""
    return node.window


def read_page(store: Store, node: StoreNode, query: Query) -> Page:
    """The next rows of a store. The query has no index."""
    if query.keys is not None and window_of(node) is None:
        return _page_of(_rows_of_keys(store, node, query.keys), store, node, query)
    if node.panes is None:
        return _page_of(scan_rows(store, node, query), store, node, query)
    with closing(store.snapshot()) as snapshot:
        return _page_of(scan_rows(snapshot, node, query), snapshot, node, query)


def read_snapshot_page(snapshot: StoreSnapshot, node: StoreNode, query: Query) -> Page:
    """The next rows of a snapshot. With an index, it raises as `IndexEntries`."""
    if query.index:
        return read_index_page(snapshot, node, query)
    if query.keys is None:
        return _page_of(scan_rows(snapshot, node, query), snapshot, node, query)
    return _page_of(_later_rows_of_keys(snapshot, node, query), snapshot, node, query)


def read_index_page(snapshot: StoreSnapshot, node: StoreNode, query: Query) -> Page:
    """The next rows of an index. It raises as `IndexEntries`."""
    entries = IndexEntries(snapshot, node, query.index)
    page = _page_of(_find_indexed_rows(entries, snapshot, node, query), snapshot, node, query)
    has_sample = not page.rows and entries.index.has_open_types
    return msgspec.structs.replace(
        page,
        index_checksums=index_checksums(entries.index),
        index_tags=b"".join(tags_in(entries.sample())) if has_sample else b"",
    )


def _page_of(
    entries: Iterator[tuple[bytes, Row | None]], store: StoreReader, node: StoreNode, query: Query
) -> Page:
    rows: list[Row] = []
    size_bytes = 0
    resume_at = None
    for scanned, (at, row) in enumerate(entries):
        is_full = size_bytes >= PAGE_BYTES and not query.is_one_page
        if len(rows) == query.limit or is_full or scanned == SCANNED_MAX:
            resume_at = at + b"\0" if query.is_descending else at
            break
        if row is not None:
            rows.append(row)
            size_bytes += len(row.key) + len(row.value)
    window = window_of(node)
    if window is None:
        return Page(rows, resume_at)
    key = query.from_key if query.to_key == query.from_key + b"\0" else None
    since_ms = complete_since_ms(window, store, key)  # after the rows: a commit may delete some
    return Page(rows, resume_at, complete_since_ms=since_ms)


def scan_rows(
    store: StoreReader, node: StoreNode, query: Query
) -> Iterator[tuple[bytes, Row | None]]:
    """Yield each scanned store key with its row, or with None if it does not match."""
    window = window_of(node)
    if window is not None:
        for store_key, stored_window in find_windows(
            node.visible(store, query.from_key, query.to_key),
            window,
            from_key=query.from_key,
            to_key=query.to_key,
            since_ms=query.since_ms,
            until_ms=query.until_ms,
            begin=query.begin,
        ):
            yield (
                store_key,
                None if stored_window is None else _window_row(node, store_key, stored_window),
            )
        return
    head = node.stored_key(b"")
    end = prefix_end(head) if query.to_key is None else node.stored_key(query.to_key)
    begin = max(query.begin, node.stored_key(query.from_key))
    for store_key, stored in store.scan(begin, end):
        timestamp_ms, value = node.stored_value(stored)
        yield store_key, Row(store_key, store_key[len(head) :], value, timestamp_ms)


def _rows_of_keys(
    store: Store, node: StoreNode, keys: list[bytes]
) -> Iterator[tuple[bytes, Row | None]]:
    """Like `scan_rows`. Of RocksDB's reads, only `get_many` lets other threads run meanwhile."""
    for start in range(0, len(keys), KEYS_AT_A_TIME):
        wanted = keys[start : start + KEYS_AT_A_TIME]
        store_keys = [node.stored_key(key) for key in wanted]
        for key, store_key, stored in zip(
            wanted, store_keys, store.get_many(store_keys), strict=True
        ):
            if stored is None:
                yield store_key, None
            else:
                timestamp_ms, value = node.stored_value(stored)
                yield store_key, Row(store_key, key, value, timestamp_ms)


def _later_rows_of_keys(
    snapshot: StoreSnapshot, node: StoreNode, query: Query
) -> Iterator[tuple[bytes, Row | None]]:
    """Like `scan_rows`, for the query's sorted keys."""
    for store_key in map(node.stored_key, query.keys or ()):
        if store_key >= query.begin and (stored := snapshot.get(store_key)) is not None:
            yield (
                store_key,
                stored_row(node, store_key, stored, -1, store=snapshot, place=store_key),
            )


def _find_indexed_rows(
    entries: IndexEntries, store: StoreReader, node: StoreNode, query: Query
) -> Iterator[tuple[bytes, Row | None]]:
    """Like `scan_rows`, with entries in place of store keys."""
    begin = query.from_entry
    end = query.to_entry
    if not query.is_descending:
        begin = max(begin, query.begin)
    elif query.begin:
        end = query.begin if end is None else min(end, query.begin)
    window = window_of(node)
    time_ms = -1 if window is None else store.position().closing_ms
    for entry, store_key, stored in entries.scan(begin, end, is_descending=query.is_descending):
        row = stored_row(node, store_key, stored, time_ms, store=store, place=entry)
        is_wanted = True
        if window is not None:
            last_ms = row.end_ms if isinstance(window, SpanWindow) else row.end_ms - 1
            is_wanted = query.since_ms <= last_ms and row.start_ms < query.until_ms
        is_wanted &= query.from_key <= row.key and (query.to_key is None or row.key < query.to_key)
        yield entry, row if is_wanted else None


def stored_row(
    node: StoreNode,
    store_key: bytes,
    stored: bytes,
    time_ms: int,
    *,
    store: StoreReader,
    place: bytes,
) -> Row:
    """The row of a store key, given the store's stream time. `place` becomes `Row.at`."""
    if node.window is not None:
        return _window_row(node, place, window_at(store, node.window, store_key, stored, time_ms))
    timestamp_ms, value = node.stored_value(stored)
    return Row(place, store_key[len(node.stored_key(b"")) :], value, timestamp_ms)


def _window_row(node: StoreNode, at: bytes, stored_window: StoredWindow) -> Row:
    times = stored_window.timestamp_ms, stored_window.start_ms, stored_window.end_ms
    return Row(
        at, stored_window.key, node.result_of(stored_window.value), *times, stored_window.is_closed
    )
