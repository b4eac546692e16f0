"""Reads a table's secondary index in one partition. It raises rather than give partial results."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from flowlog.streams.errors import IndexBuildingError, StateError
from flowlog.streams.state.index_values import END, NAN
from flowlog.streams.state.indexing import ENTRY, failed_rows, read_catalog
from flowlog.streams.state.store import StoreSnapshot, prefix_end
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.upkeep.indexers import TableIndexer

INDEX_FAILED: Final = "INDEX_FAILED"


def index_failure(message: str) -> StateError:
    return StateError(
        message,
        code="INDEX_FAILED",
        hint="correct or delete that row, or correct the index: its function must accept every row,"
        " and depend on nothing else",
    )


class IndexEntries:
    """A complete index in a snapshot of its store."""

    def __init__(self, snapshot: StoreSnapshot, node: StoreNode, name: str) -> None:
        """Check that the index has an entry for every row.

        Raises:
            IndexBuildingError: it is being built, or this worker does not have it.
            StateError: INDEX_FAILED, the values of a row could not be computed.
        """
        self._snapshot = snapshot
        self._node = node
        self._subject = f"index {name} of table {node.name}"
        catalog = read_catalog(snapshot)
        if name not in catalog.ids:
            raise IndexBuildingError(f"{self._subject} was not declared when its worker started")
        self.index = node.indexes[name]
        self._head = catalog.ids[name] + ENTRY
        progress = catalog.progress[catalog.ids[name]]
        if progress.next_row is not None:
            raise IndexBuildingError(f"{self._subject} is being built")
        if progress.failure_count:
            [(row_key, error)] = failed_rows(snapshot, catalog.ids[name], 1).items()
            raise index_failure(f"{self._subject} failed at key {self._shown(row_key)}: {error}")

    def scan(
        self, begin: bytes, end: bytes | None, *, is_descending: bool
    ) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yield each entry in [begin, end), with the store key and the stored value of its row."""
        head = self._head
        last = prefix_end(head) if end is None else head + end
        indexer = TableIndexer(self._node, self.index) if self.index.functions else None
        for key, row_key in self._snapshot.scan_index(head + begin, last, is_descending):
            entry = key[len(head) :]
            stored = self._snapshot.get(row_key)
            assert stored is not None, "entries are written together with their rows"
            values = entry[: -len(END + row_key)]
            if indexer is not None and indexer.values_of([row_key], [stored])[0] != values:
                raise index_failure(
                    f"{self._subject} now gives another value for key {self._shown(row_key)}"
                    " than when the row was written"
                )
            yield entry, row_key, stored

    def sample(self) -> bytes:
        """Any entry, to show the types of the values; b"" if there is none."""
        first = next(self._snapshot.scan_index(self._head, self._head + NAN), None)
        return b"" if first is None else first[0][len(self._head) :]

    def _shown(self, row_key: bytes) -> str:
        return repr((self._node.layout.owner_of(row_key) or b"").decode(errors="replace")[:100])
