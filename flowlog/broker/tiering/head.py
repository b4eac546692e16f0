"""Tiered storage: the head, an object that lists a partition's remote segments and lies beside them.

Pure.

    topics/<topic id>-<partition>/head          the only object that changes, by compare-and-swap
                                  *.page        older entries
                                  *.aside       entries that the leader's log does not continue
                                  *.log, *.index

No name but the head's is written twice, so a request that arrives late can only leave an unused object.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

TOPICS: Final = "topics"
HEAD: Final = "head"
PAGE: Final = ".page"
ASIDE: Final = ".aside"


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """The head's description of one remote segment, or of a part of one.

    The offsets `[start, end)` are read from these objects, which may hold others too.
    """

    stem: str
    """The objects' path without its ending."""
    start_offset: int
    end_offset: int
    size_bytes: int
    """The entry's size, without the bytes that an earlier entry has."""
    max_timestamp_ms: int
    retained_from_ms: int
    """The later of the largest timestamp and the time of the segment's last write."""
    epochs: tuple[tuple[int, int], ...]
    last_crc: int | None
    """The checksum of the last batch; None if compaction changed that batch.

    It is needed because a restored disk uses an epoch twice.
    """
    is_part: bool = False
    """Whether the entry was cut from another one, so that its objects may be in use twice."""
    producers: bytes | None = None
    """The producer snapshot at `end_offset`, for a part that ends before its objects do."""


class Page(Struct, frozen=True, array_like=True, gc=False):
    """A reference to an object that holds entries, with their range and totals."""

    path: str
    start_offset: int
    end_offset: int
    size_bytes: int
    max_timestamp_ms: int
    entry_count: int

    @classmethod
    def of(cls, path: str, entries: Sequence[Entry]) -> Page:
        return cls(
            path,
            min(entry.start_offset for entry in entries),
            max(entry.end_offset for entry in entries),
            sum(entry.size_bytes for entry in entries),
            max(entry.max_timestamp_ms for entry in entries),
            len(entries),
        )


class Head(Struct, frozen=True):
    """The list of a partition's remote segments: older ones in `pages`, newer ones in `entries`.

    Invariant: `pages` and then `entries` cover one range, without gaps or overlaps.

    The newest entry is never in a page.
    """

    writer: tuple[int, int] = (-1, -1)
    """The owner's generation and the leader epoch. A lower pair may not write."""
    nonce: str = ""
    """New at each write, so that no version comes back."""
    deleted_below: int = 0
    """Remote records that are missing below this offset were deleted on purpose."""
    pages: tuple[Page, ...] = ()
    entries: tuple[Entry, ...] = ()
    aside: tuple[Page, ...] = ()

    @property
    def parts(self) -> tuple[Page | Entry, ...]:
        return *self.pages, *self.entries

    @property
    def start_offset(self) -> int:
        """-1 without entries."""
        return (self.pages or self.entries)[0].start_offset if self.entries else -1

    @property
    def end_offset(self) -> int:
        """Exclusive; -1 without entries."""
        return self.entries[-1].end_offset if self.entries else -1

    @property
    def size_bytes(self) -> int:
        return sum(part.size_bytes for part in self.parts)

    @property
    def entry_count(self) -> int:
        return len(self.entries) + sum(page.entry_count for page in self.pages)
