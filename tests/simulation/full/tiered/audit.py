"""What the store holds, read without a broker, and the promises about it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Any

from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.tiering.head import Entry, Head, Page
from flowlog.broker.tiering.segment_objects import DATA, INDEX, unseal
from flowlog.records.batch import RecordBatchView, iter_batches
from tests.fakes.object_store import SimulatedStore


def folder_of(log: PartitionLog) -> str:
    return f"topics/{log.topic_id}-{log.partition}"


class Audit:
    """Checks each change of the store."""

    def __init__(self, store: SimulatedStore) -> None:
        self._store: Any = store
        self._objects = store.objects
        self._writers: dict[str, tuple[int, int]] = {}
        self.recorded: set[str] = set()
        """The stems that any head has named."""
        store.after_change = self._check_change

    def head(self, folder: str) -> Head:
        content = self._objects.get(f"{folder}/head")
        return Head() if content is None else unseal(self._store, folder, content, Head)

    def entries(self, folder: str) -> list[Entry]:
        head = self.head(folder)
        return [*self._read(head.pages), *head.entries]

    def aside(self, folder: str) -> list[Entry]:
        return list(self._read(self.head(folder).aside))

    def _read(self, pages: Iterable[Page]) -> Iterator[Entry]:
        for page in pages:
            assert page.path in self._objects, f"a recorded page is gone: {page.path}"
            yield from unseal(self._store, page.path, self._objects[page.path], list[Entry])

    def named(self, folder: str) -> set[str]:
        head, entries = self.head(folder), self.entries(folder) + self.aside(folder)
        pages = {page.path for page in (*head.pages, *head.aside)}
        return pages | {entry.stem + ending for entry in entries for ending in (DATA, INDEX)}

    def strays(self) -> set[str]:
        heads = {path for path in self._objects if path.endswith("/head")}
        named = (self.named(path.removesuffix("/head")) for path in heads)
        return self._objects.keys() - heads.union({"owner"}, *named)

    def batches(self, log: PartitionLog) -> list[RecordBatchView]:
        """All of a replica's batches, from both tiers."""
        remote = [
            batch
            for entry in self.entries(folder_of(log))
            for batch in iter_batches(self._objects[entry.stem + DATA])
            if entry.start_offset <= batch.last_offset < entry.end_offset
            and log.log_start_offset <= batch.last_offset < log.local_start_offset
        ]
        return [*remote, *log.reader.batches(log.local_start_offset)]

    def _check_change(self, path: str) -> None:
        folder, _, name = path.rpartition("/")
        if name != "head" and path in self._objects:
            return
        gone = self.named(folder) - self._objects.keys()
        assert not gone, f"a recorded object is gone: {min(gone)}"
        entries, writer = self.entries(folder), self.head(folder).writer
        assert all(a.end_offset == b.start_offset for a, b in pairwise(entries)), "a gap or overlap"
        assert writer >= self._writers.get(folder, writer), "a deposed leader has written the head"
        self._writers[folder] = writer
        self.recorded.update(entry.stem for entry in entries)
