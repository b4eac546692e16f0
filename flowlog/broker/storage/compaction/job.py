"""Log compaction: the job that the broker sends to the cleaner process, and its results.

They are plain data, sent as JSON lines.

A segment is *sealed* once a newer one takes the appends.
"""

from __future__ import annotations

from typing import Final

import msgspec

LEAST_KEYS: Final = 1
ENTRY_BYTES: Final = 160
"""Memory per key in the offset map: the bytes object, the integer and the dict slot."""


class SegmentInput(msgspec.Struct, frozen=True):
    """A sealed and flushed segment; `next_offset` is exclusive."""

    base_offset: int
    next_offset: int
    size_bytes: int


class CleaningJob(msgspec.Struct, frozen=True):
    """One cleaning of one log, from its first segment to the end of the dirty range.

    Attributes:
        first_dirty_offset: offsets below it were cleaned before.
        first_uncleanable_offset: exclusive end of the dirty range.
        aborted: producer id, first and last offset (the marker's) of each aborted transaction.
        last_offsets: the last offset of each producer that may still write.
        markers_only: producer id and epoch of active producers whose epoch is known
            from markers alone.
        bytes_per_second: of reading and writing together; 0 is unlimited.
        keeps_expired: keep tombstones and markers beyond their delete horizon. A replica that is
            out of sync needs them, or it would serve deleted keys and aborted records.
        markers_kept_ms: for markers, a limit below `delete_retention_ms`.
    """

    directory: str
    segments: tuple[SegmentInput, ...]
    first_dirty_offset: int
    first_uncleanable_offset: int
    now_ms: int
    delete_retention_ms: int
    segment_bytes: int
    segment_index_bytes: int
    index_interval_bytes: int
    max_decompressed_bytes: int
    map_bytes: int
    aborted: tuple[tuple[int, int, int, int], ...] = ()
    last_offsets: frozenset[int] = frozenset()
    markers_only: frozenset[tuple[int, int]] = frozenset()
    bytes_per_second: int = 0
    keeps_expired: bool = False
    markers_kept_ms: int | None = None

    @property
    def keys_max(self) -> int:
        """How many keys the offset map may hold."""
        return max(LEAST_KEYS, self.map_bytes // ENTRY_BYTES)


class CleanedGroup(msgspec.Struct, frozen=True):
    """Segments merged into one, whose `.cleaned` files are on disk and ready to swap in."""

    replaced: tuple[int, ...]
    """Base offsets; the first is the new segment's."""
    size_bytes: int
    size_before_bytes: int
    aborted_count: int
    cleaned_end_offset: int
    """Up to here (exclusive) each key has one value, once this group is swapped in."""


class JobEnd(msgspec.Struct, frozen=True):
    """The cleaner's last message for a job, after all cleaned segments; `error` is empty on success."""

    error: str = ""
    is_end: bool = True
