"""Tiered storage: reads the records below a log's local start, by offset and by time.

A read by offset never waits. It returns what is in memory, or a `Pending` download, so one fetch
serves its other partitions meanwhile. The store's failures become errors at which clients keep their
offset: CORRUPT_MESSAGE for a missing or damaged object, and otherwise KAFKA_STORAGE_ERROR.

A *chunk* is a run of batches that were downloaded together.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.base.object_store import ObjectStoreError
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.record_reading import TimestampOffset
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.errors import KafkaError
from flowlog.records.batch import NO_TIMESTAMP, RecordBatchView, iter_batches

from .segment_objects import DamagedObjectError

if TYPE_CHECKING:  # A broker without a store does not load these.
    from .chunk_cache import Chunk
    from .downloads import Downloads

WAIT_S: Final = 30.0
PENDING_MAX: Final = 1024
RETRY_S: Final = 0.5
"""How long a failure is repeated to clients before the store is asked again."""
EMPTY_BATCHES_MAX: Final = 10_000
"""How many batches without records one read skips."""

logger = logging.getLogger(__name__)


class RemoteReadError(KafkaError):
    """The error raised when a read from remote storage fails.

    The message names the store or the object, and is meant for the client.
    """


class RemoteRecords(NamedTuple):
    """The whole batches that a remote read has found.

    Without any, `next_offset` is where the next one may be, perhaps on disk.
    """

    records: bytes
    aborted: list[AbortedTransaction]
    next_offset: int


class Pending:
    """A download that readers wait for. When it ends, each of `waiters` is called once."""

    def __init__(self) -> None:
        self.waiters: list[Callable[[], None]] = []
        self.error: KafkaError | None = None
        self.is_reported = anyio.Event()


class RemoteReader:
    """The reader of all logs' remote records, by offset and by time. Each broker has one."""

    def __init__(self, downloads: Downloads) -> None:
        self.downloads = downloads
        self.error_count = 0
        self._pending: dict[tuple[PartitionLog, int], Pending] = {}

    # By offset

    def read(
        self,
        log: PartitionLog,
        offset: int,
        *,
        end_offset: int,
        max_bytes: int,
        min_one_batch: bool,
    ) -> RemoteRecords | Pending:
        """As `LogReader.read`, up to the local start. Raises RemoteReadError."""
        taken = _Batches(offset, max_bytes, min_one_batch)
        end_offset = min(end_offset, log.local_start_offset)
        while taken.offset < end_offset and not taken.is_full:
            chunk = self.downloads.cached(log, taken.offset)
            if chunk is not None:
                before = taken.offset
                taken.add(chunk, min(end_offset, chunk.end_offset))
                chunk.has_served |= taken.offset > before
            elif taken.parts:
                break
            else:
                return self._wait_for(log, taken.offset)
        return taken.result()

    def _wait_for(self, log: PartitionLog, offset: int) -> Pending:
        pending = self._pending.get((log, offset))
        if pending is None:
            pending = Pending()
            if len(self._pending) < PENDING_MAX:  # Otherwise the client's next fetch starts it.
                self._pending[log, offset] = pending
                self.downloads.start(pending, self._download, log, offset, pending)
        if pending.error is not None:
            pending.is_reported.set()
            raise pending.error.with_traceback(None)
        return pending

    async def _download(self, log: PartitionLog, offset: int, pending: Pending) -> None:
        try:
            try:
                with self.downloads.deadline(self.downloads.catalogue(log).folder):
                    await self.downloads.chunk(log, offset)
            except ObjectStoreError as error:
                pending.error = await self._error(log, offset, error)
            while pending.waiters:
                pending.waiters.pop()()
            if pending.error is not None:
                with anyio.move_on_after(WAIT_S):  # The client may be between two fetches.
                    await pending.is_reported.wait()
                    await anyio.sleep(RETRY_S)
        finally:
            del self._pending[log, offset]

    async def _error(self, log: PartitionLog, offset: int, error: ObjectStoreError) -> KafkaError:
        if isinstance(error, DamagedObjectError):
            try:  # Retention may have deleted it a moment ago, or the whole store may be away.
                with suppress(DamagedObjectError), anyio.move_on_after(WAIT_S):
                    await self.downloads.catalogue(log).refresh()
            except ObjectStoreError as outage:
                error = outage
        is_damage = isinstance(error, DamagedObjectError)
        if log.is_closed or offset < log.log_start_offset:
            return KafkaError(ErrorCode.offset_not_available)
        self.error_count += 1
        text = f"{error}; {error.hint}" if error.hint else str(error)
        logger.error("tiering.read: %s: %s", log.name, text, extra=RARELY)
        code = ErrorCode.corrupt_message if is_damage else ErrorCode.kafka_storage_error
        return RemoteReadError(code, text)

    # By time

    async def look_up_timestamp(
        self, log: PartitionLog, timestamp_ms: int | None
    ) -> TimestampOffset | None:
        """As `LogReader.look_up_timestamp`, in both tiers. The caller sets a timeout."""
        while True:
            start_offset = log.log_start_offset
            local_offset = log.local_start_offset
            found = await log.reader.look_up_timestamp(timestamp_ms)
            if local_offset != log.local_start_offset:
                continue
            try:
                if timestamp_ms is None:
                    found = await self._latest(log, found)
                else:
                    found = await self._first_at(log, timestamp_ms, start_offset) or found
            except ObjectStoreError as error:
                raise await self._error(log, start_offset, error) from None
            if found is None or found.offset >= log.log_start_offset:
                return found

    async def uploaded_end(self, log: PartitionLog) -> int:
        """The offset after the last uploaded record, or -1. Raises KafkaError."""
        try:
            return await self.downloads.catalogue(log).end_offset()
        except ObjectStoreError as error:
            raise await self._error(log, log.log_start_offset, error) from None

    async def _first_at(
        self, log: PartitionLog, timestamp_ms: int, offset: int
    ) -> TimestampOffset | None:
        async for entry in self.downloads.catalogue(log).entries(offset, timestamp_ms):
            index = await self.downloads.index(entry)
            offset = max(offset, entry.start_offset)
            end_offset = min(entry.end_offset, log.local_start_offset)
            while (
                at := index.offset_for_time(timestamp_ms, offset)
            ) is not None and at < end_offset:
                chunk = await self.downloads.chunk(log, at)
                chunk.is_read = chunk.is_left = True
                for batch in _batches_in(chunk, at):
                    if batch.max_timestamp_ms >= timestamp_ms and (
                        found := await log.reader.find_in_batch(batch, timestamp_ms, at)
                    ):
                        return found
                offset = chunk.end_offset
        return None

    async def _latest(
        self, log: PartitionLog, local: TimestampOffset | None
    ) -> TimestampOffset | None:
        """The catalogue's largest timestamp may be that of a deleted record. Then this bisects."""
        low_ms = NO_TIMESTAMP + 1 if local is None else local.timestamp_ms
        tried_ms = high_ms = await self.downloads.catalogue(log).max_timestamp_ms()
        latest = local
        while low_ms <= high_ms:
            if found := await self._first_at(log, tried_ms, log.log_start_offset):
                latest = found
                low_ms = found.timestamp_ms + 1
            else:
                high_ms = tried_ms - 1
            tried_ms = (low_ms + high_ms) // 2
        return latest


async def look_up_timestamp(
    log: PartitionLog, timestamp_ms: int | None, remote: RemoteReader | None
) -> TimestampOffset | None:
    """Look in the tiers that the log has."""
    if remote is None or not log.has_remote_part:
        found = await log.reader.look_up_timestamp(timestamp_ms)
        if remote is None or not log.has_remote_part:  # Its first segment may just have left.
            return found
    return await remote.look_up_timestamp(log, timestamp_ms)


def _batches_in(chunk: Chunk, offset: int) -> Iterator[RecordBatchView]:
    for next_offset, data in chunk.blocks or ():
        for batch in iter_batches(data) if next_offset > offset else ():
            if offset < batch.next_offset <= chunk.end_offset:
                yield batch


class _Batches:
    """A collector of one read's batches from chunks. Leading batches without records are left out.

    librdkafka takes a response that has only those for a truncated one.
    """

    def __init__(self, offset: int, max_bytes: int, min_one_batch: bool) -> None:
        self.offset = offset
        self.parts: list[memoryview] = []
        self.is_full = False
        self._start_offset = offset
        self._room_bytes = max_bytes
        self._min_one_batch = min_one_batch
        self._aborted: dict[AbortedTransaction, None] = {}
        self._empty: list[memoryview] = []

    def add(self, chunk: Chunk, end_offset: int) -> None:
        self._aborted |= dict.fromkeys(chunk.aborted)
        for next_offset, data in chunk.blocks or ():
            if next_offset <= self.offset:
                continue
            first = RecordBatchView(data)
            is_wanted = first.next_offset > self.offset and next_offset <= end_offset
            if is_wanted and first.record_count and len(data) <= self._room_bytes:
                self._take(data, next_offset)
            elif is_wanted and self.parts and len(data) > self._room_bytes:
                self.is_full = True  # The next read starts at a block, and walks over no batches.
            else:
                self._add_batches(data, end_offset)
            if self.is_full:
                return
        self.offset = end_offset

    def result(self) -> RemoteRecords:
        """The bytes are a copy, so that a slow client keeps no chunk in memory."""
        aborted = [
            abort
            for abort in self._aborted
            if abort.last_offset >= self._start_offset and abort.first_offset < self.offset
        ]
        return RemoteRecords(b"".join(self.parts or self._empty[-1:]), aborted, self.offset)

    def _add_batches(self, data: memoryview, end_offset: int) -> None:
        for batch in iter_batches(data):
            if not self.offset < batch.next_offset <= end_offset:
                continue
            if not (batch.record_count or self.parts) and len(self._empty) < EMPTY_BATCHES_MAX:
                self._empty.append(batch.encoded)
                self.offset = batch.next_offset
            elif batch.size_bytes <= self._room_bytes or (self._min_one_batch and not self.parts):
                self._take(batch.encoded, batch.next_offset)
            else:
                self.is_full = True
                self._empty = []
                return

    def _take(self, data: memoryview, next_offset: int) -> None:
        self.parts.append(data)
        self._room_bytes -= len(data)
        self.offset = next_offset
