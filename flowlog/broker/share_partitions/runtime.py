"""Share groups: does a share partition's I/O, reading its records and saving its delivery state.

A *share partition* is one partition of a topic as one share group sees it. The *persister* stores
its state in `__share_group_state`.

Each write includes all changes made before it began; the first caller writes for all. A transient
failure rolls the write back. A fenced write means that the state was reinitialised: the share
partition is stale and must be reloaded.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.replication.partition import READ_COMMITTED, FetchWaiter, Partition
from flowlog.broker.share_partitions.delivery.requests import (
    Acknowledgement,
    Acquired,
    Acquisition,
    Extent,
    Limits,
    Reading,
)
from flowlog.broker.share_partitions.delivery.share_partition import SharePartition
from flowlog.broker.storage.log_reader import CHUNK_BYTES
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.broker.storage.segment.lookup import RangeCheck
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.broker.tiering.reader import Pending, RemoteReader
from flowlog.errors import KafkaError
from flowlog.records.batch import RecordBatchView, iter_batches

from .persister import SharePartitionKey, SharePersister, ShareStateUpdate


class Place(NamedTuple):
    """A batch's last offset, and the byte position of its end in the data read."""

    last_offset: int
    position: int


class ReadRecords(NamedTuple):
    """The bytes of whole batches, and which of their offsets are deliverable."""

    records: bytes
    places: tuple[Place, ...]
    reading: Reading

    def slice(self, acquired: Sequence[Acquired]) -> memoryview:
        """The batches from the first to the last of the records that were acquired."""
        first = acquired[0].first_offset
        last = acquired[-1].last_offset
        start = 0
        end = len(self.records)
        for place in self.places:
            if place.last_offset < first:
                start = place.position
            if place.last_offset >= last:
                end = place.position
                break
        return memoryview(self.records)[start:end]


def read(
    partition: Partition,
    start_offset: int,
    *,
    isolation_level: int,
    max_bytes: int,
    min_one_batch: bool,
    check_max_bytes: int,
    remote: RemoteReader | None = None,
) -> ReadRecords | RangeCheck | Pending | None:
    """Read from `start_offset` on; None if there is no data or no batch fits.

    A `RangeCheck` has to be run first, in a thread: its checksums take too long here.
    `Pending` records are on their way from remote storage.

    Raises:
        KafkaError: OFFSET_OUT_OF_RANGE, or CORRUPT_MESSAGE for a damaged log file.
        OSError: the disk failed.
    """
    end_offset = partition.readable_end(isolation_level)
    if start_offset >= end_offset:
        return None
    log = partition.log
    offset = start_offset
    if remote is not None and log.log_start_offset <= offset < log.local_start_offset:
        found = remote.read(
            log,
            offset,
            end_offset=end_offset,
            max_bytes=min(max_bytes, CHUNK_BYTES),
            min_one_batch=min_one_batch,
        )
        if isinstance(found, Pending):
            return found
        if found.records:
            is_committed = isolation_level == READ_COMMITTED
            return interpret(found.records, start_offset, found.aborted if is_committed else ())
        if (offset := found.next_offset) < log.local_start_offset:
            return None
    records = log.reader.maybe_read(
        offset,
        end_offset=end_offset,
        max_bytes=max_bytes,
        min_one_batch=min_one_batch,
        check_max_bytes=check_max_bytes,
    )
    assert not isinstance(records, StoredRecords), "no limit was set"
    if isinstance(records, RangeCheck):
        return records
    if not records:
        return None
    aborted: Sequence[AbortedTransaction] = ()
    if isolation_level == READ_COMMITTED:
        aborted = log.reader.aborted_transactions(offset, end_offset)
    return interpret(records, start_offset, aborted)


def interpret(
    records: bytes, start_offset: int, aborted: Sequence[AbortedTransaction] = ()
) -> ReadRecords:
    """Find the deliverable batches for a group that reads from `start_offset` on."""
    places = []
    extents = []
    end_offset = start_offset
    for batch in iter_batches(records):
        end_offset = batch.next_offset
        places.append(Place(batch.last_offset, batch.position + batch.size_bytes))
        if not batch.is_control and not (aborted and _is_aborted(batch, aborted)):
            extents.append(Extent(batch.base_offset, batch.last_offset))
    return ReadRecords(records, tuple(places), Reading(start_offset, end_offset, tuple(extents)))


def _is_aborted(batch: RecordBatchView, aborted: Sequence[AbortedTransaction]) -> bool:
    return batch.is_transactional and any(
        abort.producer_id == batch.producer_id
        and abort.first_offset <= batch.base_offset <= abort.last_offset
        for abort in aborted
    )


logger = logging.getLogger(__name__)

OVER: Final = frozenset(
    {
        ErrorCode.fenced_leader_epoch,
        ErrorCode.fenced_state_epoch,
        ErrorCode.invalid_request,
        ErrorCode.unknown_topic_or_partition,
    }
)
"""Write errors which mean that the in-memory state is stale."""


class _Write:
    """One write of the durable state, and its waiters."""

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.error: KafkaError | None = None


class SharePartitionRuntime:
    """The I/O side of one share partition, which reads its records and saves its delivery state.

    Times are monotonic milliseconds.
    """

    def __init__(
        self,
        key: SharePartitionKey,
        partition: Partition,
        machine: SharePartition,
        *,
        state_epoch: int,
        leader_epoch: int,
        persister: SharePersister,
        on_deadline: Callable[[SharePartitionRuntime], None],
        on_stale: Callable[[SharePartitionRuntime], None],
    ) -> None:
        """Args:
        on_deadline: told when `next_deadline_ms` may have become earlier.
        on_stale: called once this runtime no longer owns the durable state.
        """
        self.key = key
        self.partition = partition
        self.leader_epoch = leader_epoch
        self.is_stale = False
        self._machine = machine
        self._state_epoch = state_epoch
        self._persister = persister
        self._on_deadline = on_deadline
        self._on_stale = on_stale
        self._waiters: set[FetchWaiter] = set()
        self._next_write = _Write()
        self._writing: _Write | None = None

    def __repr__(self) -> str:
        return f"SharePartitionRuntime({self.key.group_id}, {self.partition!r})"

    @property
    def machine(self) -> SharePartition:
        """The state machine; read-only."""
        return self._machine

    @property
    def is_led_here(self) -> bool:
        """Whether this broker leads the partition, in the epoch for which the state was read."""
        return self.partition.is_led_here and self.partition.leader_epoch == self.leader_epoch

    # Delivery.

    @property
    def fetch_offset(self) -> int:
        """The next offset to read, skipping records deleted by retention."""
        if self._machine.move_log_start(self.partition.log.log_start_offset):
            self.wake()
        return self._machine.fetch_offset

    def can_acquire(self, limits: Limits) -> bool:
        return self._machine.can_acquire(limits)

    def acquire(
        self, found: ReadRecords, wanted: Acquisition, limits: Limits, now_ms: int
    ) -> list[Acquired]:
        """Acquire records for a member from a read that starts at `fetch_offset`."""
        acquired = self._machine.acquire(found.reading, wanted, limits, now_ms)
        if acquired:
            self._on_deadline(self)
        return acquired

    # Members.

    async def acknowledge(
        self,
        member_id: str,
        acknowledgements: Sequence[Acknowledgement],
        limits: Limits,
        now_ms: int,
    ) -> None:
        """Apply a member's acknowledgements; return once they are durable.

        Raises:
            KafkaError: INVALID_RECORD_STATE, INVALID_REQUEST, or what the write says; all of it
                is as it was before.
        """
        if self._machine.acknowledge(member_id, acknowledgements, limits, now_ms):
            await self._written(self._next_write)
        else:
            self._on_deadline(self)

    def release(self, member_id: str, limits: Limits) -> bool:
        """Release a departed member's records; return whether a `flush` is needed."""
        return self._freed(self._machine.release(member_id, limits))

    def on_timer(self, limits: Limits, now_ms: int) -> bool:
        """Release expired locks; return whether a `flush` is needed."""
        return self._freed(self._machine.on_timer(limits, now_ms))

    def next_deadline_ms(self) -> int | None:
        return None if self.is_stale else self._machine.next_deadline_ms()

    def _freed(self, is_freed: bool) -> bool:
        if is_freed:
            self.wake()
        return is_freed and not self.is_stale

    # Waiting fetches.

    def watch(self, waiter: FetchWaiter) -> None:
        """Notify `waiter` when new or released records can be read."""
        self._waiters.add(waiter)
        self.partition.watch(waiter)

    def unwatch(self, waiter: FetchWaiter) -> None:
        self._waiters.discard(waiter)
        self.partition.unwatch(waiter)

    def wake(self) -> None:
        for waiter in tuple(self._waiters):
            waiter.wake()

    # The durable state.

    @property
    def has_unwritten(self) -> bool:
        return not self.is_stale and self._machine.has_unwritten

    async def flush(self) -> None:
        """Write changes that no request waits for; on failure, the next write includes them."""
        if self.has_unwritten:
            try:
                await self._written(self._next_write)
            except KafkaError as error:
                logger.info("%r: state not written yet: %s", self, error)

    def mark_stale(self) -> None:
        """Give up ownership of the durable state; unwritten changes are rejected."""
        if not self.is_stale:
            self.is_stale = True
            self._on_stale(self)
            self.wake()

    async def _written(self, write: _Write) -> None:
        """Wait until this task or another one has performed the write."""
        while not write.done.is_set():
            if self._writing is not None:
                await self._writing.done.wait()
            else:
                await self._write()
        if write.error is not None:
            raise write.error

    async def _write(self) -> None:
        write = self._writing = self._next_write
        self._next_write = _Write()
        is_written = False
        change = self._machine.begin_write()
        update = ShareStateUpdate(
            self._state_epoch,
            self.leader_epoch,
            change.start_offset,
            change.batches,
            change.complete_count,
        )
        try:
            self._check_not_fenced()
            await self._persister.write(self.key, update)
            self._check_not_fenced()
            is_written = True
        except KafkaError as error:
            write.error = error
            if error.error_code in OVER:
                self.mark_stale()
        finally:
            start_offset = self._machine.start_offset
            freed = self._machine.end_write(is_written=is_written)
            if freed or self._machine.start_offset > start_offset:
                self.wake()
            self._on_deadline(self)
            if not is_written and write.error is None:  # cancelled, as the broker stops
                write.error = KafkaError(ErrorCode.coordinator_not_available)
            self._writing = None
            write.done.set()

    def _check_not_fenced(self) -> None:
        """Raises KafkaError FENCED_STATE_EPOCH once the state was reinitialised."""
        if self.is_stale:
            raise KafkaError(ErrorCode.fenced_state_epoch)
