"""The record of one partition's remote segments, as it is stored beside them. Pure.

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
    """The offsets `[start, end)` are read from these objects, which may hold others too."""

    stem: str
    """The objects' path without its ending."""
    start_offset: int
    end_offset: int
    size_bytes: int
    """Without the bytes that an earlier entry has."""
    max_timestamp_ms: int
    retained_from_ms: int
    """The largest timestamp, or the file's time if there is none."""
    epochs: tuple[tuple[int, int], ...]
    last_crc: int | None
    """Of its last batch, because a restored disk uses an epoch twice. None if compaction changed it."""
    is_part: bool = False
    """It was cut from another entry, so its objects may be in use twice."""
    producers: bytes | None = None
    """For a part that ends before its objects do: the producer snapshot there."""


class Page(Struct, frozen=True, array_like=True, gc=False):
    """An object with entries, and their sums."""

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
            min(one.start_offset for one in entries),
            max(one.end_offset for one in entries),
            sum(one.size_bytes for one in entries),
            max(one.max_timestamp_ms for one in entries),
            len(entries),
        )


class Head(Struct, frozen=True):
    """Invariant: `pages` and then `entries` cover one range, without gaps or overlaps.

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
