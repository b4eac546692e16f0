"""`Partition`: what request handlers use to append to a partition, and to wait for its records.

It tracks the high watermark and the waiting fetches. A record is *kept* once it is on this broker's
disk, or in its log if the topic needs no sync. With one replica it is then committed. With several,
it is committed once all in-sync replicas have kept it (`Replicas`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Protocol
from uuid import UUID

import anyio
from kio.schema.errors import ErrorCode

from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.partition_log import AppendOrigin, AppendResult, PartitionLog
from flowlog.broker.storage.stored_records import StoredRecords
from flowlog.errors import KafkaError
from flowlog.records.batch import Buffer, RecordBatchView, end_offset_of
from flowlog.records.markers import ControlType, EndTransactionMarker

from .replicas import Replicas
from .verification import ONGOING, Verification, Verifications


class AppendWatcher(Protocol):
    """The interface of a waiter that is woken by new records in the log, committed or not."""

    def wake(self) -> None: ...


class Watcher(Protocol):
    """The interface of a waiter for changes to partitions. `FetchWaiter` documents the members."""

    reads_committed: bool

    def on_readable(self, size_bytes: int) -> None: ...

    def wake(self) -> None: ...


class FetchWaiter:
    """A waiter that counts the bytes arriving on a fetch's partitions, and wakes its owner in time.

    It wakes when `min_bytes` more have become readable, or at once when a partition is gone.
    """

    __slots__ = ("_event", "_missing_bytes", "reads_committed")

    def __init__(self, missing_bytes: int, *, reads_committed: bool = False) -> None:
        """With `reads_committed`, only records below the last stable offset are readable."""
        self.reads_committed = reads_committed
        self._missing_bytes = missing_bytes
        self._event = anyio.Event()

    def on_readable(self, size_bytes: int) -> None:
        """`size_bytes` more can be read."""
        self._missing_bytes -= size_bytes
        if self._missing_bytes <= 0:
            self._event.set()

    def wake(self) -> None:
        """A watched partition was deleted or moved: the fetch must look again now."""
        self._event.set()

    @property
    def is_awake(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout_ms: float) -> None:
        """Return when there is enough to read, at the latest after `timeout_ms`."""
        with anyio.move_on_after(timeout_ms / 1000):
            await self._event.wait()


READ_COMMITTED = 1
REPLICAS_WAIT_MS = 1_000
"""How often a waiter rechecks leadership; changes also wake it."""


class Partition:
    """A partition that this broker leads, or a follower replica that consumers may read.

    Invariant: `log_start_offset <= high_watermark <= log_end_offset`; the high watermark never
    goes back.
    """

    __slots__ = (
        "_append_waiters",
        "_flush_waiters",
        "_flushing_to",
        "_group_commit",
        "_is_checking",
        "_verifications",
        "_waiters",
        "flush_error",
        "high_watermark",
        "index",
        "is_led_here",
        "kept_offset",
        "lacks_replicas",
        "leader_epoch",
        "log",
        "replicas",
        "topic",
        "topic_id",
    )

    def __init__(
        self,
        topic: str,
        topic_id: UUID,
        index: int,
        log: PartitionLog,
        *,
        leader_epoch: int,
        group_commit: GroupCommit,
        replicas: Replicas | None = None,
        high_watermark: int | None = None,
    ) -> None:
        """`high_watermark`: the one known as a follower; None if this is the only replica."""
        self.topic = topic
        self.topic_id = topic_id
        self.index = index
        self.log = log
        self.leader_epoch = leader_epoch
        self.replicas = replicas
        """None if this is the only replica."""
        self.lacks_replicas = False
        """The ISR is smaller than `min.insync.replicas`, so acks=all writes are rejected.

        Nothing more is committed: the last replica to leave the ISR may become leader, and it has
        only the records committed earlier.
        """
        self.is_led_here = True
        # With a single replica, all recovered records are committed.
        self.high_watermark = log.log_end_offset if high_watermark is None else high_watermark
        log.on_high_watermark(self.high_watermark)
        self.kept_offset = self.high_watermark
        """The offset (exclusive) up to which this broker alone has kept the records (acks=1)."""
        self._group_commit = group_commit
        self.flush_error: Exception | None = None
        """Why the last flush has failed; None once another has begun."""
        self._flushing_to = 0
        """The highest end offset for which a flush is requested."""
        self._flush_waiters: set[Watcher] = set()
        self._is_checking = False
        self._waiters: set[Watcher] = set()
        self._append_waiters: dict[AppendWatcher, None] = {}
        """Followers' fetches, which may read what is not committed."""
        self._verifications = Verifications()

    def __repr__(self) -> str:
        return f"Partition({self.topic}-{self.index})"

    @property
    def last_stable_offset(self) -> int:
        """The offset (exclusive) below which all transactions are committed or aborted."""
        high_watermark = self.high_watermark
        if self.log.producers.transactions.first_unstable_offset is None:
            return high_watermark
        first = self.log.first_unstable_offset
        return high_watermark if first is None else min(first, high_watermark)

    def check_knows_committed(self) -> None:
        """Raise until the high watermark has reached the start of this leader's epoch.

        Its high watermark may be behind what consumers have seen, and would send them back (KIP-207).

        Raises:
            KafkaError: OFFSET_NOT_AVAILABLE.
        """
        if self.replicas is not None and self.high_watermark < self.replicas.epoch_start:
            raise KafkaError(ErrorCode.offset_not_available)

    def readable_end(self, isolation_level: int) -> int:
        """The offset (exclusive) up to which a consumer of that isolation level may read."""
        return self.last_stable_offset if isolation_level == READ_COMMITTED else self.high_watermark

    def aborted_transactions(
        self, start_offset: int, records: bytes | StoredRecords
    ) -> list[tuple[int, int]]:
        """(Producer id, first offset) of the aborted transactions in `records`.

        `records` were read from `start_offset`. A read_committed consumer skips those producers'
        records up to each marker. For `StoredRecords`, transactions that begin after them may be
        included.

        Raises:
            KafkaError: CORRUPT_MESSAGE for a damaged log file.
            OSError: the disk failed.
        """
        if not records:
            return []
        aborted = self.log.reader.aborted_transactions(start_offset, self.last_stable_offset)
        if aborted:
            end_offset = (
                records.end_offset_bound
                if isinstance(records, StoredRecords)
                else end_offset_of(records)
            )
            return [
                (abort.producer_id, abort.first_offset)
                for abort in aborted
                if abort.first_offset < end_offset
            ]
        return []

    def check_leader_epoch(self, current_leader_epoch: int) -> None:
        """Raise if the client's leader epoch is older or newer than ours; -1 skips the check.

        Raises:
            KafkaError: FENCED_LEADER_EPOCH or UNKNOWN_LEADER_EPOCH (KIP-320).
        """
        if current_leader_epoch in (-1, self.leader_epoch):
            return
        if current_leader_epoch < self.leader_epoch:
            raise KafkaError(ErrorCode.fenced_leader_epoch)
        raise KafkaError(ErrorCode.unknown_leader_epoch)

    def end_offset_for(self, leader_epoch: int) -> tuple[int, int]:
        """Where the epoch's records end: (the greatest epoch up to it, the end; exclusive).

        (-1, -1) for an epoch that the log never had.
        """
        if leader_epoch == self.leader_epoch:
            return leader_epoch, self.log.log_end_offset
        if (
            self.log.epochs.latest_epoch < leader_epoch < self.leader_epoch
            and self.replicas is None
        ):
            # The only replica lost that epoch's records, and has none of the current epoch yet.
            return leader_epoch, self.log.log_end_offset
        return self.log.epochs.end_offset_for(leader_epoch, self.log.log_end_offset)

    async def intact_end_for(self, leader_epoch: int) -> tuple[int, int]:
        """As `end_offset_for`, but only up to the first damage: the asker deletes its own copy.

        Damage shows only when it is read, so the log is checked first. Raises as `LogReader.read`.
        """
        if self._is_checking:  # The asker's last request has timed out.
            raise KafkaError(ErrorCode.offset_not_available)
        self._is_checking = True
        try:
            await self.log.reader.check_all()
        finally:
            self._is_checking = False
        self.log.check_open()
        epoch, end_offset = self.end_offset_for(leader_epoch)
        damaged = (damage for segment in self.log.segments for damage in segment.damaged)
        starts = (
            damage.start_offset
            for damage in damaged
            if damage.end_offset > self.log.log_start_offset
        )
        return epoch, min(end_offset, next(starts, end_offset))

    def append(
        self,
        batches: Buffer,
        *,
        now_ms: int,
        zstd_allowed: bool = True,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        verification: Verification | None = None,
        is_conformed: bool = False,
    ) -> AppendResult:
        """Append one batch; `wait_committed` tells when it may be acknowledged.

        `verification`: from `begin_verification`, confirmed by the coordinator.
        `is_conformed`: the batch was returned by `log.conform`.

        Raises:
            KafkaError: the batch breaks a rule, or another broker leads; nothing was written.
            NeedsThreadError: `log.conform` has to read it first; nothing was written.
            OSError: the disk failed.
        """
        if not self.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        if verification is not None:
            self._check_verified(RecordBatchView(batches), verification)
        result = self.log.append_as_leader(
            batches,
            leader_epoch=self.leader_epoch,
            now_ms=now_ms,
            zstd_allowed=zstd_allowed,
            origin=origin,
            is_conformed=is_conformed,
        )
        if verification is not None:
            self._verifications.end(RecordBatchView(batches).producer_id)
        self._after_append()
        return result

    def append_together(
        self, batches: Sequence[bytes], *, now_ms: int, zstd_allowed: bool
    ) -> list[int | None]:
        """As `PartitionLog.append_together`. Raises KafkaError or OSError; nothing was written."""
        if not self.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        base_offsets = self.log.append_together(
            batches, leader_epoch=self.leader_epoch, now_ms=now_ms, zstd_allowed=zstd_allowed
        )
        self._after_append()
        return base_offsets

    def _after_append(self) -> None:
        is_alone = self.replicas is None or len(self.replicas.isr) == 1
        if is_alone and not self.log.flusher.must_flush_before_ack:
            self._advance_high_watermark()
        if self._append_waiters:
            self._wake_followers()

    def begin_verification(self, batch: RecordBatchView, *, is_implicit: bool) -> Verification:
        """Begin verifying a client's transactional batch; `ONGOING` if its transaction is open.

        Otherwise the coordinator must be asked before the append. `is_implicit`: the coordinator is
        to add the partition (transaction version 2).
        """
        if self.log.producers.has_open_transaction(batch.producer_id, batch.producer_epoch):
            return ONGOING
        return self._verifications.begin(batch, is_implicit=is_implicit)

    def watch_markers(self, producer_id: int) -> Callable[[], bool]:
        """A function that tells whether a transaction of the producer may have ended here since."""
        has_marker = self._verifications.watch(producer_id)
        return lambda: has_marker() or not self.is_led_here

    def _check_verified(self, batch: RecordBatchView, verification: Verification) -> None:
        """Raises KafkaError INVALID_TXN_STATE or OUT_OF_ORDER_SEQUENCE_NUMBER."""
        producers = self.log.producers
        producer_id = batch.producer_id
        if not producers.has_open_transaction(producer_id, batch.producer_epoch):
            is_known = producers.get(producer_id) is not None
            self._verifications.check(batch, verification, is_known=is_known)

    def append_marker(
        self,
        *,
        producer_id: int,
        producer_epoch: int,
        committed: bool,
        coordinator_epoch: int,
        transaction_version: int,
        now_ms: int,
    ) -> int:
        """End a producer's transaction in this partition, as its coordinator decided.

        The producer may be unknown here. Returns the end offset for `wait_committed`: the
        transaction's outcome is readable from then on.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH, a newer epoch wrote here (or, from transaction
                version 2 on, this very one: the marker is late); TRANSACTION_COORDINATOR_FENCED,
                a newer coordinator did. Nothing was written.
            OSError: the disk failed.
        """
        if not self.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        outcome = ControlType.COMMIT if committed else ControlType.ABORT
        result = self.log.append_marker(
            EndTransactionMarker(outcome, coordinator_epoch),
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            transaction_version=transaction_version,
            leader_epoch=self.leader_epoch,
            now_ms=now_ms,
        )
        if transaction_version >= 2:
            self._verifications.end_before(producer_id, producer_epoch)
        else:
            self._verifications.end(producer_id)
        end_offset = result.last_offset + 1
        if self.log.flusher.must_flush_before_ack:
            self.start_flush()
            if self.replicas is None:
                self._release_ended(end_offset)
        else:
            self._advance_high_watermark()
        if self._append_waiters:
            self._wake_followers()
        return end_offset

    def _release_ended(self, end_offset: int) -> None:
        """Let consumers read the transactions whose markers are below `end_offset`, but not yet on disk.

        The coordinator has their outcome on its disk, and writes a marker again if that is lost.
        """
        stable_before = self.last_stable_offset
        self.log.on_high_watermark(end_offset)
        if self._waiters:
            size_bytes = self.log.segments.size_between(stable_before, self.last_stable_offset)
            for waiter in tuple(self._waiters):
                if waiter.reads_committed:
                    waiter.on_readable(size_bytes)

    def is_committed(self, end_offset: int) -> bool:
        """Whether every record below `end_offset` may be acknowledged and read."""
        return self.high_watermark >= end_offset

    async def wait_committed(self, end_offset: int, *, timeout_ms: float = inf) -> None:
        """Return once every record below `end_offset` may be acknowledged.

        Raises:
            StorageError: the disk could not keep them; they must not be acknowledged.
            KafkaError: NOT_LEADER_OR_FOLLOWER: another broker leads now, and they may be lost;
                REQUEST_TIMED_OUT: the followers did not take them in time.
        """
        until_s = anyio.current_time() + timeout_ms / 1000
        self.start_flush()
        while self.high_watermark < end_offset:
            if self.flush_error is not None:
                raise self.flush_error
            if anyio.current_time() >= until_s:
                raise KafkaError(ErrorCode.request_timed_out)
            await self._wait_for_change(min(timeout_ms, REPLICAS_WAIT_MS))

    async def _wait_for_change(self, timeout_ms: float) -> None:
        waiter = FetchWaiter(1)
        self.watch(waiter)
        try:
            if self.is_led_here:
                await waiter.wait(timeout_ms)
        finally:
            self.unwatch(waiter)
        if not self.is_led_here:
            raise KafkaError(ErrorCode.not_leader_or_follower)

    def start_flush(self) -> None:
        """Begin to sync all records of the log, if they must be on disk to count as kept.

        An append does not do so by itself, so that a record that nobody waits for costs no sync.
        """
        end_offset = self.log.log_end_offset
        if not self.log.flusher.must_flush_before_ack:
            self.flush_error = None
            if self.kept_offset < end_offset and self.is_led_here:
                self._advance_high_watermark()  # They need no sync, or somebody else has done it.
        elif self._flushing_to < end_offset:
            self.flush_error = None
            self._flushing_to = end_offset
            try:
                self._group_commit.request(self.log, end_offset, self._on_flushed)
            except (KafkaError, OSError) as error:
                self._on_flushed(error)

    def _on_flushed(self, error: Exception | None) -> None:
        if error is not None:
            self.flush_error = error
            self._flushing_to = 0
            self.wake_all()
        elif self.is_led_here:
            self._advance_high_watermark()
            for waiter in tuple(self._flush_waiters):
                waiter.wake()

    def on_replica_fetch(
        self,
        node_id: int,
        end_offset: int,
        now_ms: float,
        *,
        broker_epoch: int,
        start_offset: int = 0,
    ) -> None:
        """Note a follower's fetch from `end_offset`. Raises KafkaError if it is not a replica."""
        replicas = self.replicas
        if replicas is None or not replicas.has(node_id):
            raise KafkaError(ErrorCode.unknown_leader_epoch)  # Its metadata is newer than ours.
        replicas.on_fetch(
            node_id,
            end_offset,
            self.log.log_end_offset,
            now_ms,
            broker_epoch=broker_epoch,
            start_offset=start_offset,
        )
        if self.high_watermark < self.log.log_end_offset:
            self._advance_high_watermark()

    def on_replicas_changed(self) -> None:
        """The ISR has changed, so the high watermark may advance."""
        self._advance_high_watermark()

    def follow(self, high_watermark: int) -> None:
        """Follower only: adopt the leader's high watermark, whose records are in this log."""
        self._advance_to(high_watermark)

    def resign(self) -> None:
        """Stop leading, and wake all waiters."""
        self.is_led_here = False
        self.wake_all()

    def watch(self, waiter: Watcher) -> None:
        """Tell `waiter` of records that become readable."""
        self._waiters.add(waiter)

    def watch_flushes(self, waiter: Watcher) -> None:
        """As `watch`, and also wake `waiter` when `kept_offset` advances."""
        self._waiters.add(waiter)
        self._flush_waiters.add(waiter)

    def unwatch(self, waiter: Watcher) -> None:
        self._waiters.discard(waiter)
        self._flush_waiters.discard(waiter)

    def watch_appends(self, waiter: AppendWatcher) -> None:
        """Wake `waiter` as soon as more records are in the log, once."""
        self._append_waiters[waiter] = None

    def unwatch_appends(self, waiter: AppendWatcher) -> None:
        self._append_waiters.pop(waiter, None)

    def _wake_followers(self) -> None:
        waiters = self._append_waiters
        self._append_waiters = {}
        for waiter in waiters:
            waiter.wake()

    def wake_all(self) -> None:
        """Wake all waiting fetches: the partition goes away, or its log start has moved."""
        for waiter in (*self._waiters, *self._append_waiters):
            waiter.wake()

    def _advance_high_watermark(self) -> None:
        """Advance over the kept records, as far as the ISR has replicated them."""
        log = self.log
        end = log.recovery_point if log.flusher.must_flush_before_ack else log.log_end_offset
        end = self.kept_offset = max(self.kept_offset, end)
        if self.replicas is not None:
            if self.lacks_replicas:
                return
            end = self.replicas.committed_end(end)
        self._advance_to(end)

    def _advance_to(self, end: int) -> None:
        log = self.log
        if end > self.high_watermark:
            if log.producers.transactions.first_unstable_offset is not None:
                self._advance_with_transactions(end)
                return
            before = self.high_watermark
            self.high_watermark = end
            if self._waiters:
                size_bytes = log.segments.size_between(before, end)
                for waiter in tuple(self._waiters):
                    waiter.on_readable(size_bytes)

    def _advance_with_transactions(self, end_offset: int) -> None:
        """As `_advance_to`, when the last stable offset may trail the high watermark."""
        before = self.high_watermark
        stable_before = self.last_stable_offset
        self.high_watermark = end_offset
        self.log.on_high_watermark(end_offset)
        if self._waiters:
            size_bytes = self.log.segments.size_between(before, end_offset)
            stable_bytes = self.log.segments.size_between(stable_before, self.last_stable_offset)
            for waiter in tuple(self._waiters):
                waiter.on_readable(stable_bytes if waiter.reads_committed else size_bytes)
