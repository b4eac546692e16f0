"""`.txnindex`: the aborted transactions whose markers lie in one segment, in Kafka's format.

34 bytes an entry: version i16 = 0, producer id i64, first offset i64, last offset i64 (the
marker's), last stable offset i64 (exclusive: what was decided once the marker was written).

A read_committed consumer receives the entries that overlap what it reads, and leaves those
producers' records out from the first offset to the marker. The format has no checksum: `decode`
checks the invariants of a valid index, and the rest is left to `log verify`.

Source: TransactionIndex and AbortedTxn in apache/kafka, storage.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from operator import attrgetter
from struct import Struct
from typing import Final, NamedTuple

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file, write_file

from .index import CorruptIndexError

ENTRY: Final = Struct(">hqqqq")
VERSION: Final = 0
_last_offset: Final = attrgetter("last_offset")


class AbortedTransaction(NamedTuple):
    """A transaction that was aborted: one entry of the index.

    Offsets are inclusive except `last_stable_offset`; `last_offset` is the marker's.
    """

    producer_id: int
    first_offset: int
    last_offset: int
    last_stable_offset: int


class TransactionIndex:
    """Aborted transactions in the order of their markers."""

    __slots__ = ("_entries",)

    def __init__(self) -> None:
        self._entries: list[AbortedTransaction] = []

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[AbortedTransaction]:
        return iter(self._entries)

    def append(self, entry: AbortedTransaction) -> None:
        assert not self._entries or entry.last_offset > self._entries[-1].last_offset, entry
        self._entries.append(entry)

    def overlapping(
        self, start_offset: int, end_offset: int
    ) -> tuple[list[AbortedTransaction], bool]:
        """The aborted transactions that overlap [start, end), and whether the list is complete."""
        found = []
        first = bisect_left(self._entries, start_offset, key=_last_offset)
        for entry in self._entries[first:]:
            if entry.first_offset < end_offset:
                found.append(entry)
            if entry.last_stable_offset >= end_offset:
                return found, True
        return found, False

    def truncate(self, next_offset: int) -> None:
        """Drop entries whose markers are at or after `next_offset`."""
        del self._entries[bisect_left(self._entries, next_offset, key=_last_offset) :]

    def encode(self) -> bytes:
        return b"".join(ENTRY.pack(VERSION, *entry) for entry in self._entries)

    @classmethod
    def decode(cls, data: bytes, *, base_offset: int, next_offset: int) -> TransactionIndex:
        """Raises CorruptIndexError when these bytes cannot index a segment of that extent."""
        if len(data) % ENTRY.size:
            raise CorruptIndexError(f"{len(data)} bytes are not a whole number of transactions")
        index = cls()
        ends: dict[int, int] = {}
        before = AbortedTransaction(-1, -1, base_offset - 1, 0)
        for version, *fields in ENTRY.iter_unpack(data):
            entry = AbortedTransaction(*fields)
            if version != VERSION:
                raise CorruptIndexError(f"an aborted transaction of version {version}")
            if not before.last_offset < entry.last_offset < next_offset:
                raise CorruptIndexError(f"the marker of {entry} does not belong here")
            if not ends.get(entry.producer_id, -1) < entry.first_offset < entry.last_offset:
                raise CorruptIndexError(f"{entry} overlaps another of its producer")
            if not before.last_stable_offset <= entry.last_stable_offset <= entry.last_offset + 1:
                raise CorruptIndexError(f"the last stable offset of {entry} is out of range")
            if entry.producer_id < 0:
                raise CorruptIndexError(f"{entry} has no producer")
            index.append(entry)
            ends[entry.producer_id] = entry.last_offset
            before = entry
        return index


class SegmentTransactions:
    """The transactions aborted by markers in one segment."""

    __slots__ = ("_files", "has_any", "index", "path")

    def __init__(self, files: FileSystem, path: str) -> None:
        self.path = path
        self.has_any = False
        """There are aborted transactions: in `index`, or else in the file."""
        self.index: TransactionIndex | None = None
        self._files = files

    @property
    def size_bytes(self) -> int:
        """How long the file is once it is written; 0 where there is none."""
        if self.index is not None:
            return len(self.index) * ENTRY.size
        if not self.has_any:
            return 0
        try:
            return len(read_file(self._files, self.path))
        except FileNotFoundError:
            return ENTRY.size  # It was removed; a nonzero size lets the next start detect that.

    def add(self, entry: AbortedTransaction) -> None:
        """Record an abort marker appended to the active segment."""
        if self.index is None:
            assert not self.has_any, "a growing segment has its transaction index in memory"
            self.index = TransactionIndex()
        self.index.append(entry)
        self.has_any = True

    def read(self, *, base_offset: int, next_offset: int) -> TransactionIndex:
        """Decode the index file. Raises CorruptIndexError; changes nothing."""
        try:
            data = read_file(self._files, self.path)
        except FileNotFoundError:
            raise CorruptIndexError(f"{self.path} is missing") from None
        if not data:
            raise CorruptIndexError("it is empty, but is only written when a transaction aborts")
        return TransactionIndex.decode(data, base_offset=base_offset, next_offset=next_offset)

    def write(self) -> None:
        """Write the in-memory index to the file; not synced."""
        if self.index is not None:
            write_file(self._files, self.path, self.index.encode())

    def replace(self, index: TransactionIndex) -> None:
        """The file was damaged: put `index` in its place, durably."""
        self.index = index
        if len(index):
            replace_file(self._files, self.path, index.encode())
        else:
            self.clear()

    def truncate(self, next_offset: int) -> None:
        """Drop entries from `next_offset` on, after the segment was truncated."""
        if self.has_any:
            assert self.index is not None, "loaded before the cut"
            self.index.truncate(next_offset)
            if not len(self.index):
                self.clear()

    def clear(self) -> None:
        """Discard the index and remove its file."""
        self.index = None
        if self.has_any:
            self.has_any = False
            try:
                self._files.remove(self.path)
            except FileNotFoundError:
                return

    def unload(self) -> None:
        """Free the in-memory index; it can be reloaded from the file."""
        self.index = None
