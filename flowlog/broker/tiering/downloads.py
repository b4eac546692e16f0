"""Tiered storage: brings indexes and chunks of remote segments into memory, on demand and ahead.

A *block* is a run of whole batches with one checksum, and a *chunk* is what one request downloads.

Readers that need the same thing share one request. A reader starts with one block. As long as it
goes on in order, more is read ahead for it, with several requests at once to hide their latency.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final

import anyio

from flowlog.base.clock import Clock
from flowlog.base.object_store import ObjectStore, ObjectStoreError
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import FlowlogError

from .catalogue import Catalogue
from .chunk_cache import Chunk, ChunkCache
from .head import Entry
from .segment_objects import BLOCK_BYTES, DATA, INDEX, SegmentIndex, read_blocks, read_index
from .threads import StoreThreads

REQUEST_BYTES_MAX: Final = 8 * 2**20
AHEAD_BYTES_MAX: Final = 32 * 2**20
AHEAD_SEGMENTS_MAX: Final = 16
GROWTH: Final = 4
"""The factor by which the distance grows with each chunk that a reader reaches."""
TIMEOUT_S: Final = 30.0
ROOM_WAIT_S: Final = 0.05
KEEP_MS: Final = 60_000


class Downloads:
    """The downloader and cache of the indexes and chunks of remote segments.

    A quarter of `cache_bytes` is for indexes. The coroutines raise ObjectStoreError.
    """

    def __init__(
        self,
        store: ObjectStore,
        catalogue: Callable[[PartitionLog], Catalogue],
        clock: Clock,
        threads: StoreThreads,
        *,
        cache_bytes: int,
    ) -> None:
        self.catalogue = catalogue
        self.downloaded_bytes = 0
        self._store = store
        self._clock = clock
        self._threads = threads
        self._index_bytes = 0
        self._index_bytes_max = cache_bytes // 4
        self._indexes: OrderedDict[str, SegmentIndex] = OrderedDict()
        self._chunks = ChunkCache(cache_bytes - self._index_bytes_max)
        self._tasks: dict[object, asyncio.Task[Any]] = {}

    @property
    def cached_bytes(self) -> int:
        return self._chunks.size_bytes + self._index_bytes

    async def run(self) -> None:
        """Free the memory that readers have left behind. Cancelling this ends all downloads."""
        try:
            while True:
                await anyio.sleep(KEEP_MS / 1000)
                self._chunks.discard_unused(self._clock.monotonic_ms() - KEEP_MS)
        finally:
            for task in self._tasks.values():
                task.cancel()

    def start[T](
        self, key: object, work: Callable[..., Coroutine[Any, Any, T]], *arguments: object
    ) -> asyncio.Task[T]:
        """Start a task that outlives its caller, unless one runs under that key."""

        def forget(task: asyncio.Task[T]) -> None:
            if self._tasks.get(key) is task:
                del self._tasks[key]
            if not task.cancelled() and not isinstance(task.exception(), FlowlogError):
                task.result()  # The loop logs a bug. The store's errors are for those who wait.

        if key not in self._tasks or self._tasks[key].done():
            self._tasks[key] = asyncio.create_task(work(*arguments))
            self._tasks[key].add_done_callback(forget)
        return self._tasks[key]

    @contextmanager
    def deadline(self, path: str) -> Iterator[None]:
        """Turn a store's silence into an error."""
        with anyio.move_on_after(TIMEOUT_S) as scope:
            yield
        if scope.cancelled_caught:
            raise ObjectStoreError(f"{self._store.name}/{path} was not read in {TIMEOUT_S:.0f} s")

    # Indexes

    async def index(self, entry: Entry) -> SegmentIndex:
        if entry.stem not in self._indexes:
            return await _result_of(self.start(entry.stem, self._download_index, entry.stem))
        self._indexes.move_to_end(entry.stem)
        return self._indexes[entry.stem]

    async def _download_index(self, stem: str) -> SegmentIndex:
        with self.deadline(stem + INDEX):
            index = self._indexes[stem] = await self._threads.run(read_index, self._store, stem)
        self._index_bytes += index.memory_bytes
        while self._index_bytes > self._index_bytes_max and len(self._indexes) > 1:
            self._index_bytes -= self._indexes.popitem(last=False)[1].memory_bytes
        return index

    # Chunks

    def cached(self, log: PartitionLog, offset: int) -> Chunk | None:
        """The chunk with that offset, if it is in memory. What follows it is read ahead."""
        chunk = self._find(log, offset)
        if chunk is None or chunk.blocks is None:
            return None
        if self._chunks.enter(chunk, self._clock.monotonic_ms()):
            self.start((chunk, "ahead"), self._read_ahead, log, chunk)
        return chunk

    async def chunk(self, log: PartitionLog, offset: int) -> Chunk:
        """Wait for the chunk with that offset."""
        while (chunk := self._find(log, offset)) is None or chunk.blocks is None:
            if chunk is not None:
                await _result_of(self._tasks[chunk])
            elif await self._request(log, offset, ahead_bytes=0) is None:
                await anyio.sleep(ROOM_WAIT_S)
        return chunk

    def _find(self, log: PartitionLog, offset: int) -> Chunk | None:
        chunk = self._chunks.find(log, offset)
        if chunk is None or chunk.blocks is None:
            return chunk
        if chunk.last_epoch == log.epochs.epoch_for_offset(chunk.end_offset - 1):
            return chunk
        self._chunks.discard(chunk)
        return None

    async def _read_ahead(self, log: PartitionLog, chunk: Chunk) -> None:
        """Download the chunks that follow `chunk`.

        A failure ends it silently: the reader is told when it gets there.
        """
        share_bytes = self._chunks.share_bytes(self._clock.monotonic_ms())
        ahead_bytes = min(GROWTH * (chunk.ahead_bytes or BLOCK_BYTES), AHEAD_BYTES_MAX, share_bytes)
        offset = chunk.end_offset
        left_bytes = ahead_bytes
        with anyio.move_on_after(TIMEOUT_S):
            end_offset = await self._request_indexes(log, offset, ahead_bytes)
            while offset < min(end_offset, log.local_start_offset) and left_bytes >= BLOCK_BYTES:
                found = self._find(log, offset) or await self._request(log, offset, ahead_bytes)
                if found is None:
                    return
                self._chunks.touch(found, self._clock.monotonic_ms())
                offset = found.end_offset
                left_bytes -= found.size_bytes

    async def _request_indexes(self, log: PartitionLog, offset: int, size_bytes: int) -> int:
        """Start on the indexes for so many bytes after this segment. Returns where they end."""
        count = 0
        async for entry in self.catalogue(log).entries(offset):
            if entry.stem not in self._indexes:
                self.start(entry.stem, self._download_index, entry.stem)
            size_bytes -= entry.size_bytes if count else 0
            offset = entry.end_offset
            count += 1
            if size_bytes <= 0 or count == AHEAD_SEGMENTS_MAX:
                break
        return offset

    async def _request(self, log: PartitionLog, offset: int, ahead_bytes: int) -> Chunk | None:
        """Start the download of a chunk. None if there is no room, or the log has changed."""
        entry = await self.catalogue(log).find(offset)
        end_offset = min(entry.end_offset, log.local_start_offset)
        epoch = log.epochs.epoch_for_offset(end_offset - 1)
        index = await self.index(entry)
        if offset >= end_offset or epoch != log.epochs.epoch_for_offset(end_offset - 1):
            return None
        if (chunk := self._find(log, offset)) is not None:
            return chunk
        numbers = index.blocks_between(offset, end_offset, min(ahead_bytes // 2, REQUEST_BYTES_MAX))
        before = index.block(numbers.start - 1)
        last = index.block(numbers.stop - 1)
        if numbers.stop < index.block_count:  # Compaction may have left a gap after the last one.
            end_offset = min(end_offset, last.next_offset)
        start_offset = min(offset, max(entry.start_offset, before.next_offset))
        chunk = Chunk(log, start_offset, end_offset, last.end - before.end, ahead_bytes)
        chunk.last_epoch = log.epochs.epoch_for_offset(end_offset - 1)
        if not self._chunks.add(chunk, self._clock.monotonic_ms()):
            return None
        self.start(chunk, self._download, chunk, index, numbers)
        return chunk

    async def _download(self, chunk: Chunk, index: SegmentIndex, numbers: range) -> None:
        try:
            with self.deadline(index.stem + DATA):
                blocks = await self._threads.run(read_blocks, self._store, index, numbers)
        except BaseException as error:
            self._chunks.discard(chunk)
            if chunk.ahead_bytes and isinstance(error, ObjectStoreError):
                return  # Those who wait ask for their own block, which may be whole.
            raise
        self.downloaded_bytes += chunk.size_bytes
        chunk.blocks = blocks
        chunk.aborted = index.aborted_between(chunk.start_offset, chunk.end_offset)
        self._chunks.touch(chunk, self._clock.monotonic_ms())


async def _result_of[T](task: asyncio.Task[T]) -> T:
    """Wait for a task that goes on if the caller is cancelled.

    `asyncio.shield` would then log the store's error as if it were a bug.
    """
    await asyncio.wait([task])
    return task.result()
