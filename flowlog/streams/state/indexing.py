"""Updates the secondary indexes of a state store as its rows change.

Indexes have a key space of their own, which is written in the same batch as the rows:

    ""                                  -> `IndexCatalog`
    id | "e" | values | END | row key   -> row key       an entry
    id | "f" | row key                  -> the error     a row whose values cannot be computed
    id | "b" | row key                  -> values        or a zero byte, if they cannot be computed

The last kind leads from a row to its entry. So an old entry is removed even if the index's function
would now give another value for the old row. See docs/decisions/0011-queries.md.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import chain, islice
from typing import Final, Protocol

import msgspec

from .index_values import END
from .spilled_times import clear_spilled
from .store import Change, Store, StorePosition, StoreSnapshot, prefix_end

CATALOG_KEY: Final = b""
ENTRY: Final = b"e"
FAILURE: Final = b"f"
_POINTER: Final = b"b"
_FAILED: Final = b"\0"
BUILD_ROWS: Final = 2_000
RETRY_INTERVAL_S: Final = 10.0


class RowIndexer(Protocol):
    """The interface that computes the values of one index from a store's rows.

    The store's keys in [begin, end) are rows.
    """

    begin: bytes
    end: bytes | None

    @property
    def id(self) -> bytes:
        """Identifies the index.

        Indexes with the same id have the same entries. All ids have the same length.
        """
        ...

    @property
    def is_reusable(self) -> bool:
        """Whether the id changes whenever the entries would. If not, each opening builds them."""
        ...

    def values_of(self, keys: list[bytes], stored: list[bytes]) -> Sequence[bytes | str]:
        """For each row, its encoded values, or the text of an error."""
        ...


class IndexProgress(msgspec.Struct, array_like=True):
    """The stored progress of an index's build.

    `next_row` is the store key at which the build goes on; None if the index is complete.
    """

    next_row: bytes | None
    failure_count: int = 0


class IndexCatalog(msgspec.Struct):
    """The stored list of a store's indexes, with the progress of each.

    position: if the store has another, it was written without its indexes since.
    ids: by the name of the index.
    progress: by id.
    """

    position: StorePosition = StorePosition()
    ids: dict[str, bytes] = {}
    progress: dict[bytes, IndexProgress] = {}


_decode_catalog: Final = msgspec.msgpack.Decoder(IndexCatalog).decode


def read_catalog(snapshot: StoreSnapshot) -> IndexCatalog:
    row = next(snapshot.scan_index(CATALOG_KEY, CATALOG_KEY + b"\0"), None)
    return IndexCatalog() if row is None else _decode_catalog(row[1])


def failed_rows(snapshot: StoreSnapshot, index_id: bytes, limit: int) -> dict[bytes, str]:
    """By store key, the errors of the first rows that have no entry."""
    head = index_id + FAILURE
    failures = islice(snapshot.scan_index(head, prefix_end(head)), limit)
    return {key[len(head) :]: error.decode() for key, error in failures}


def attach_indexes(store: Store, indexers: Mapping[str, RowIndexer]) -> None:
    """Give a store these indexes, and delete the entries of all others.

    Call it before an opened store is written.
    """
    clear_spilled(store)
    [stored] = store.read_index([CATALOG_KEY])
    store.indexes = None
    if indexers:
        before = IndexCatalog() if stored is None else _decode_catalog(stored)
        store.indexes = StoreIndexes(store, indexers, before)
    elif stored is not None:
        store.write_index((), cleared=[b""])


class StoreIndexes:
    """The secondary indexes of one store, which this builds and updates.

    Only the thread that writes the store uses it.
    """

    def __init__(
        self, store: Store, indexers: Mapping[str, RowIndexer], before: IndexCatalog
    ) -> None:
        self._store = store
        self._ids = {name: indexer.id for name, indexer in indexers.items()}
        self._indexers = list({indexer.id: indexer for indexer in indexers.values()}.values())
        self._retry_s = 0.0
        valid = before.progress if before.position == store.position() else {}
        kept = {
            indexer.id: valid[indexer.id]
            for indexer in self._indexers
            if indexer.is_reusable and indexer.id in valid
        }
        self._progress = {
            indexer.id: IndexProgress(indexer.begin) for indexer in self._indexers
        } | kept
        store.write_index([self._catalog(store.position())], before.progress.keys() - kept.keys())
        self.build(0.0)

    @property
    def is_building(self) -> bool:
        return any(progress.next_row is not None for progress in self._progress.values())

    def is_due(self, now_s: float) -> bool:
        has_failures = any(progress.failure_count for progress in self._progress.values())
        return self.is_building or (has_failures and now_s >= self._retry_s)

    def changes_for(self, changes: Collection[Change], position: StorePosition) -> Iterable[Change]:
        rows = dict(changes)
        changes_by_index = [
            self._entry_changes(indexer, rows) for indexer in self._indexers if rows
        ]
        return chain(*changes_by_index, [self._catalog(position)])

    def note_cleared(self) -> None:
        self._progress = {indexer.id: IndexProgress(None) for indexer in self._indexers}

    def build(self, now_s: float) -> None:
        may_retry = now_s >= self._retry_s
        for indexer in self._indexers:
            progress = self._progress[indexer.id]
            if progress.next_row is not None:
                rows = dict(islice(self._store.scan(progress.next_row, indexer.end), BUILD_ROWS))
                progress.next_row = max(rows) + b"\0" if len(rows) == BUILD_ROWS else None
                self._index_stored(indexer, rows)
            elif progress.failure_count and may_retry:
                has_recovered = self._retry(indexer, 1) and self._retry(indexer, BUILD_ROWS)
                if not has_recovered:
                    self._retry_s = now_s + RETRY_INTERVAL_S

    def _retry(self, indexer: RowIndexer, limit: int) -> bool:
        """Index failed rows again; return whether fewer fail, as when a schema registry is back."""
        progress = self._progress[indexer.id]
        before = progress.failure_count
        with closing(self._store.snapshot()) as snapshot:
            rows = {key: snapshot.get(key) for key in failed_rows(snapshot, indexer.id, limit)}
        self._index_stored(indexer, rows)
        return progress.failure_count < before

    def _index_stored(self, indexer: RowIndexer, rows: Mapping[bytes, bytes | None]) -> None:
        changes = self._entry_changes(indexer, rows)
        self._store.write_index([*changes, self._catalog(self._store.position())])

    def _catalog(self, position: StorePosition) -> Change:
        catalog = IndexCatalog(position, self._ids, self._progress)
        return CATALOG_KEY, msgspec.msgpack.encode(catalog)

    def _entry_changes(
        self, indexer: RowIndexer, rows: Mapping[bytes, bytes | None]
    ) -> Iterator[Change]:
        """What these rows change in an index.

        The entries are sorted, which RocksDB writes much faster.
        """
        head = indexer.id
        progress = self._progress[indexer.id]
        if indexer.end is not None:
            rows = {key: row for key, row in rows.items() if indexer.begin <= key < indexer.end}
        keys, values = _values_of(indexer, rows)
        old_values = self._store.read_index(keys, head + _POINTER)
        entry_head = head + ENTRY
        pointer_head = head + _POINTER
        pointers: dict[bytes, bytes | None] = {}
        entries: dict[bytes, bytes | None] = {}
        for key, value, old in zip(keys, values, old_values, strict=True):
            if value == old:
                continue
            if old == _FAILED:
                entries[head + FAILURE + key] = None
                progress.failure_count -= 1
            elif old is not None:
                entries[b"".join((entry_head, old, END, key))] = None
            if isinstance(value, str):
                entries[head + FAILURE + key] = value.encode(errors="backslashreplace")
                progress.failure_count += 1
                value = _FAILED
            elif value is not None:
                entries[b"".join((entry_head, value, END, key))] = key
            pointers[pointer_head + key] = value
        in_order = sorted(entries)
        return chain(pointers.items(), zip(in_order, map(entries.get, in_order), strict=True))


def _values_of(
    indexer: RowIndexer, rows: Mapping[bytes, bytes | None]
) -> tuple[list[bytes], list[bytes | str | None]]:
    """The keys, and for each its `values_of`. Deleted rows come last, with None."""
    stored = [row for row in rows.values() if row is not None]
    keys = [key for key, row in rows.items() if row is not None]
    deleted = [key for key, row in rows.items() if row is None]
    return keys + deleted, [*indexer.values_of(keys, stored), *[None] * len(deleted)]
