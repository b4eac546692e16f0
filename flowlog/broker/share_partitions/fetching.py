"""ShareFetch: wait for data, and acquire records only when about to respond.

A waiting fetch only counts readable bytes. Once there are enough or the wait times out, it reads
the partitions in turn, acquiring each one's records in the same step as the read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import anyio
import anyio.lowlevel
from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.broker.acls.authorizer import Rights
from flowlog.broker.replication.partition import READ_COMMITTED, FetchWaiter
from flowlog.broker.shard_runtime.runtime import COORDINATOR_AWAY
from flowlog.broker.share_partitions.delivery.requests import Acquired, AcquireMode, Acquisition
from flowlog.broker.storage.log_reader import NO_LIMIT
from flowlog.broker.storage.segment.lookup import RangeCheck
from flowlog.broker.tiering.reader import Pending
from flowlog.errors import KafkaError

from .partitions import SharePartitions, ShareSettings
from .persister import SharePartitionKey, fetch_error
from .runtime import SharePartitionRuntime, read
from .sessions import ShareSession, TopicPartition

logger = logging.getLogger(__name__)

CHECK_MAX_BYTES: Final = 256 * 1024
"""More than this is checked in a thread before it is served."""


@dataclass(slots=True)
class WantedRecords:
    """The parameters of a ShareFetch. Limits of bytes are soft: the first batch comes whole."""

    max_wait_ms: int
    min_bytes: int
    max_bytes: int
    max_records: int
    batch_size: int
    mode: AcquireMode
    rights: Rights | None = None
    """Asked before each read; None without an authorizer."""
    is_throttled: Callable[[], bool] | None = None
    """Asked before each read; None without quotas."""


@dataclass(slots=True)
class SharedRecords:
    """One partition's result in a ShareFetch: its records and the acquired offsets, or an error."""

    partition: TopicPartition
    error: KafkaError | None = None
    records: memoryview | bytes = b""
    acquired: Sequence[Acquired] = ()


@dataclass(slots=True)
class _Snapshot:
    """A fetch's partitions at one moment: those served, their readable bytes, and the errors."""

    live: list[SharePartitionRuntime] = field(default_factory=list)
    rows: dict[TopicPartition, SharedRecords] = field(default_factory=dict)  # errors alone
    size_bytes: int = 0  # what could be delivered
    downloads: list[Pending] = field(default_factory=list)


class ShareFetch:
    """One ShareFetch request in progress.

    It waits for records, then acquires them for the member.
    """

    def __init__(
        self, service: SharePartitions, session: ShareSession, wanted: WantedRecords
    ) -> None:
        self._service = service
        self._session = session
        self._wanted = wanted
        self._settings: ShareSettings = service.settings(session.group_id)
        self._order = session.in_turn()
        self._deadline_ms = service.clock.monotonic_ms() + wanted.max_wait_ms

    async def run(self) -> list[SharedRecords]:
        """Return the acquired records and the errors, by partition."""
        if self._wanted.max_records <= 0 or self._wanted.max_bytes <= 0:
            return []
        while True:
            snapshot = await self._snapshot()
            if self._wanted.is_throttled is not None and self._wanted.is_throttled():
                return list(snapshot.rows.values())
            left_ms = self._deadline_ms - self._service.clock.monotonic_ms()
            is_last = (
                min(left_ms, self._wanted.min_bytes) <= 0
                or bool(snapshot.rows)
                or not snapshot.live
                or self._must_end
            )
            if is_last or snapshot.size_bytes >= self._wanted.min_bytes:
                rows = await self._take(snapshot)
                if is_last or rows:
                    return [*snapshot.rows.values(), *rows]
                await anyio.lowlevel.checkpoint()
                continue  # the read had no deliverable records: look for more
            await self._wait(snapshot, left_ms)

    @property
    def _must_end(self) -> bool:
        return self._session.is_closed or self._service.is_closing

    # Waiting.

    async def _snapshot(self) -> _Snapshot:
        snapshot = _Snapshot()
        unread = [wanted for wanted in self._order if not self._add_partition(wanted, snapshot)]
        if unread:  # All at once: another broker may have their states.
            async with anyio.create_task_group() as tasks:
                for wanted in unread:
                    tasks.start_soon(self._load, wanted, snapshot)
        return snapshot

    def _add_partition(self, wanted: TopicPartition, snapshot: _Snapshot) -> bool:
        """Add a partition to `snapshot`; return False if its state must be loaded first."""
        try:
            if self._wanted.rights is not None:
                self._wanted.rights.require_read(None, wanted.topic_id)
            live = self._service.find(SharePartitionKey(self._session.group_id, *wanted))
            if live is None:
                return False
            snapshot.size_bytes += self._readable_bytes(live, snapshot)
            snapshot.live.append(live)
        except (KafkaError, OSError) as error:
            snapshot.rows[wanted] = self._failed(wanted, error)
        return True

    async def _load(self, wanted: TopicPartition, snapshot: _Snapshot) -> None:
        try:
            await self._service.load(SharePartitionKey(self._session.group_id, *wanted))
        except (KafkaError, OSError) as error:
            snapshot.rows[wanted] = self._failed(wanted, error)
        else:
            self._add_partition(wanted, snapshot)

    def _readable_bytes(self, live: SharePartitionRuntime, snapshot: _Snapshot) -> int:
        offset = live.fetch_offset
        end_offset = live.partition.readable_end(self._settings.isolation_level)
        if offset >= end_offset or not live.can_acquire(self._settings.limits):
            return 0
        log = live.partition.log
        remote = self._service.remote
        if remote is None or not log.log_start_offset <= offset < log.local_start_offset:
            return max(log.segments.size_between(offset, end_offset), 1)
        found = remote.read(log, offset, end_offset=end_offset, max_bytes=0, min_one_batch=False)
        if isinstance(found, Pending):
            snapshot.downloads.append(found)
            return 0
        return self._wanted.min_bytes  # A backlog: no use in waiting for new records.

    async def _wait(self, snapshot: _Snapshot, timeout_ms: int) -> None:
        partitions = snapshot.live
        missing_bytes = self._wanted.min_bytes - snapshot.size_bytes
        waiter = FetchWaiter(
            missing_bytes, reads_committed=self._settings.isolation_level == READ_COMMITTED
        )
        for live in partitions:
            live.watch(waiter)
        for download in snapshot.downloads:
            download.waiters.append(waiter.wake)
        self._session.on_closed = waiter.wake
        try:
            await waiter.wait(timeout_ms)
        finally:
            self._session.on_closed = None
            for live in partitions:
                live.unwatch(waiter)

    # Acquiring.

    async def _take(self, snapshot: _Snapshot) -> list[SharedRecords]:
        """Read and acquire, partition by partition, within the request's overall limits."""
        rows: list[SharedRecords] = []
        left_bytes = self._wanted.max_bytes
        left_records = self._wanted.max_records
        for live in snapshot.live:
            if left_records <= 0 or left_bytes <= 0 or self._must_end:
                break
            row = await self._take_from(live, left_bytes, left_records, is_first=not rows)
            if row is None:
                continue
            rows.append(row)
            left_bytes -= len(row.records)
            left_records -= sum(
                acquired.last_offset - acquired.first_offset + 1 for acquired in row.acquired
            )
        return rows

    async def _take_from(
        self, live: SharePartitionRuntime, max_bytes: int, max_records: int, *, is_first: bool
    ) -> SharedRecords | None:
        partition = TopicPartition(live.key.topic_id, live.key.partition)
        check_max_bytes = CHECK_MAX_BYTES
        try:
            while not self._must_end and not live.is_stale:
                found = self._try_to_take(
                    live, partition, max_bytes, max_records, is_first, check_max_bytes
                )
                if not isinstance(found, RangeCheck):
                    return found
                await live.partition.log.reader.run_check(found)
                check_max_bytes = NO_LIMIT
        except (KafkaError, OSError) as error:
            return self._failed(partition, error)
        return None

    def _try_to_take(
        self,
        live: SharePartitionRuntime,
        partition: TopicPartition,
        max_bytes: int,
        max_records: int,
        is_first: bool,
        check_max_bytes: int,
    ) -> SharedRecords | RangeCheck | None:
        """Read and acquire atomically, so that no other member can acquire in between."""
        limits = self._settings.limits
        if not live.can_acquire(limits):
            return None
        found = read(
            live.partition,
            live.fetch_offset,
            isolation_level=self._settings.isolation_level,
            max_bytes=max_bytes,
            min_one_batch=is_first,
            check_max_bytes=check_max_bytes,
            remote=self._service.remote,
        )
        if isinstance(found, Pending):
            return None
        if found is None or isinstance(found, RangeCheck):
            return found
        wanted = Acquisition(
            self._session.member_id,
            max_records,
            max(self._wanted.batch_size, 1),
            self._wanted.mode,
        )
        acquired = live.acquire(found, wanted, limits, self._service.clock.monotonic_ms())
        if not acquired:
            self._service.flush_later(live)
            return None
        return SharedRecords(partition, None, found.slice(acquired), acquired)

    def _failed(self, partition: TopicPartition, error: KafkaError | OSError) -> SharedRecords:
        if isinstance(error, OSError):
            name = self._service.name(*partition)
            logger.error("%s: cannot read: %s", name, error, extra=RARELY)
            return SharedRecords(partition, KafkaError(ErrorCode.kafka_storage_error))
        if error.error_code in COORDINATOR_AWAY:  # Consumers would fail: they know no coordinator.
            return SharedRecords(partition, KafkaError(ErrorCode.offset_not_available))
        return SharedRecords(partition, fetch_error(error))
