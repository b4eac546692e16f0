"""Tiered storage: decides which downloaded records stay in memory, and how far to read ahead. Pure.

A *chunk* is a run of batches that one request downloads. It counts against the limit from the
moment its download is planned. Chunks that their reader has left go first. One that still waits for
its reader stays, so many readers take turns and do not evict each other.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass
from typing import Final

from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction

IDLE_MS: Final = 5_000
"""After this time without use, a chunk's reader counts as gone."""
CHUNKS_MAX: Final = 1024
"""The most chunks that are kept, however small they are: they are searched one by one."""


@dataclass(slots=True, eq=False)
class Chunk:
    """The unit of download: a log's batches in `[start_offset, end_offset)`, and maybe more."""

    log: Hashable
    start_offset: int
    end_offset: int
    size_bytes: int
    ahead_bytes: int = 0
    """How far its reader was reading ahead; 0 if the reader had to ask for it."""
    last_epoch: int = -1
    """The leader epoch at its end. If the log has another one there, its history has changed."""
    blocks: Sequence[tuple[int, memoryview]] | None = None
    """Each block's next offset and bytes; None during the download."""
    aborted: Sequence[AbortedTransaction] = ()
    used_ms: int = 0
    is_read: bool = False
    has_served: bool = False
    """Whether a read has taken records from it. A read takes nothing if its response is full."""
    is_left: bool = False


class ChunkCache:
    """A cache of downloaded chunks: at most `max_bytes`, or a single chunk that is larger."""

    def __init__(self, max_bytes: int) -> None:
        self.size_bytes = 0
        self._max_bytes = max_bytes
        self._by_use: OrderedDict[Chunk, None] = OrderedDict()
        self._by_log: dict[Hashable, list[Chunk]] = {}

    def find(self, log: Hashable, offset: int) -> Chunk | None:
        """The newest chunk with that offset."""
        chunks = reversed(self._by_log.get(log, ()))
        return next(
            (chunk for chunk in chunks if chunk.start_offset <= offset < chunk.end_offset), None
        )

    def touch(self, chunk: Chunk, now_ms: int) -> None:
        chunk.used_ms = now_ms
        self._by_use.move_to_end(chunk)

    def enter(self, chunk: Chunk, now_ms: int) -> bool:
        """Note a read. Returns whether a reader has just arrived in this chunk."""
        self.touch(chunk, now_ms)
        if chunk.is_read and not chunk.is_left:
            return False
        chunk.is_read = True
        chunk.is_left = False
        if (before := self.find(chunk.log, chunk.start_offset - 1)) is not None:
            before.is_left = before.is_read
        return True

    def share_bytes(self, now_ms: int) -> int:
        """How far each reader may read ahead: together they get half of the memory."""
        reader_count = sum(
            (chunk.is_read or not chunk.ahead_bytes) and not _is_spare(chunk, now_ms)
            for chunk in self._by_use
        )
        return self._max_bytes // 2 // max(1, reader_count)

    def add(self, chunk: Chunk, now_ms: int) -> bool:
        """Make room for a download; False if there is none yet."""
        self._discard_left()
        if not self._has_room(chunk):
            victims = [cached for cached in self._by_use if _is_spare(cached, now_ms)]
            victims.sort(key=lambda cached: not cached.is_left)
            if not chunk.ahead_bytes:
                victims += [cached for cached in self._by_use if cached.has_served]
            for victim in victims:
                self.discard(victim)
                if self._has_room(chunk):
                    break
            else:
                return False
        self._by_use[chunk] = None
        self._by_log.setdefault(chunk.log, []).append(chunk)
        self.size_bytes += chunk.size_bytes
        return True

    def discard(self, chunk: Chunk) -> None:
        if chunk in self._by_use:
            del self._by_use[chunk]
            self.size_bytes -= chunk.size_bytes
            self._by_log[chunk.log].remove(chunk)
            if not self._by_log[chunk.log]:
                del self._by_log[chunk.log]

    def discard_unused(self, since_ms: int) -> None:
        for chunk in list(self._by_use):
            if chunk.blocks is not None and chunk.used_ms < since_ms:
                self.discard(chunk)

    def _discard_left(self) -> None:
        """Keep a few for a reader close behind. Reused memory is much faster than fresh memory."""
        room_bytes = self._max_bytes // 8
        for chunk in [cached for cached in reversed(self._by_use) if cached.is_left]:
            if (room_bytes := room_bytes - chunk.size_bytes) < 0:
                self.discard(chunk)

    def _has_room(self, chunk: Chunk) -> bool:
        fits = self.size_bytes + chunk.size_bytes <= self._max_bytes
        return not self._by_use or (fits and len(self._by_use) < CHUNKS_MAX)


def _is_spare(chunk: Chunk, now_ms: int) -> bool:
    return chunk.blocks is not None and (chunk.is_left or now_ms - chunk.used_ms >= IDLE_MS)
