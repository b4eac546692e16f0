"""`TransactionShard`: the pure state machine of one partition of `__transaction_state`.

It decides producers' requests, aborts transactions that time out, and expires idle transactional
ids.

`transactions` is durable and only `replay` changes it; timers are in memory only. A transaction
whose outcome is committed is handed to `on_ended` for its markers; `complete` is called when all
are written.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.base.clock import ExpiryTime
from flowlog.broker.shard_runtime.machine import (
    CoordinatorRecord,
    DeadlineQueue,
    Decision,
    LogEntry,
    Now,
)

from . import records
from .producer_ids import NoProducerIdError, ProducerIdSource
from .records import TransactionRecord
from .requests import AddPartitions, End, Ended, Initialize, Initialized
from .transaction import (
    EPOCH_BUMP_SINCE,
    Producer,
    TopicPartition,
    Transaction,
    TransactionConfig,
    TransactionState,
)
from .transitions import add_partitions, complete, end, fence, initialize, verify

RETRY_MS: Final = 1_000
TOMBSTONES_MAX: Final = 1_000  # in one batch


class TransactionShard:
    """The state machine of one transaction coordinator shard."""

    def __init__(
        self,
        config: TransactionConfig,
        *,
        producer_ids: ProducerIdSource,
        server_version: Callable[[], int],
        on_ended: Callable[[str], None],
        expiry: ExpiryTime | None = None,
    ) -> None:
        """Args:
        server_version: the level of the feature transaction.version now.
        on_ended: told of each transactional id whose transaction has an outcome to hand out.
        expiry: time source for expiring transactional ids.
        """
        self.config = config
        self.transactions: dict[str, Transaction] = {}
        self._producer_ids = producer_ids
        self._server_version = server_version
        self._on_ended = on_ended
        self._deadlines: DeadlineQueue[str] = DeadlineQueue()
        self._expiration_check_ms: int | None = None
        self._expiry = expiry or ExpiryTime()

    # The log.

    def encode(self, record: TransactionRecord) -> CoordinatorRecord:
        return records.encode(record, value_version=min(self._server_version(), 1))

    def decode(self, entry: LogEntry) -> TransactionRecord | None:
        return records.decode(entry) if isinstance(entry, CoordinatorRecord) else None

    def replay(self, record: TransactionRecord) -> None:
        if record.transaction is None:
            self.transactions.pop(record.transactional_id, None)
        else:
            self.transactions[record.transactional_id] = record.transaction

    def on_loaded(self, now: Now) -> None:
        """Resume prepared transactions and schedule the timeouts of ongoing ones."""
        for transactional_id, transaction in self.transactions.items():
            self._reschedule(transactional_id, transaction, now)
            if transaction.state.is_ending:
                self._on_ended(transactional_id)
        self._schedule_expiration(now)
        self._expiry.at(now_ms=now.wall_ms, monotonic_ms=now.monotonic_ms)

    def on_unloaded(self) -> None:
        """Nothing is ever parked here."""

    # Time.

    def next_deadline_ms(self) -> int | None:
        deadline_ms = self._deadlines.next_deadline_ms()
        check_ms = self._expiration_check_ms
        if deadline_ms is None or check_ms is None:
            return check_ms if deadline_ms is None else deadline_ms
        return min(deadline_ms, check_ms)

    def on_timer(self, now: Now) -> Iterable[Decision[None, TransactionRecord]]:
        for transactional_id in list(self._deadlines.pop_due(now.monotonic_ms)):
            decision = self._time_out(transactional_id, now)
            if decision is not None:
                yield decision
        if self._expiration_check_ms is not None and self._expiration_check_ms <= now.monotonic_ms:
            self._schedule_expiration(now)
            expiry_ms = self._expiry.at(now_ms=now.wall_ms, monotonic_ms=now.monotonic_ms)
            yield from self._expire_ids(expiry_ms)

    def _time_out(
        self, transactional_id: str, now: Now
    ) -> Decision[None, TransactionRecord] | None:
        """Abort a timed-out transaction; retry soon if that fails."""
        transaction = self.transactions.get(transactional_id)
        if transaction is None or transaction.state is not TransactionState.ONGOING:
            return None
        try:
            aborted = fence(
                transaction,
                now_ms=now.wall_ms,
                producer_ids=self._producer_ids,
                server_version=self._server_version(),
            )
        except NoProducerIdError:
            self._deadlines.schedule(transactional_id, now.monotonic_ms + RETRY_MS)
            return None
        return self._written(transactional_id, aborted, None, now)

    def _expire_ids(self, now_ms: int) -> Iterable[Decision[None, TransactionRecord]]:
        oldest_ms = now_ms - self.config.id_expiration_ms
        expired = [
            TransactionRecord(transactional_id, None)
            for transactional_id, transaction in self.transactions.items()
            if transaction.state.is_idle and transaction.updated_ms <= oldest_ms
        ]
        for start in range(0, len(expired), TOMBSTONES_MAX):
            yield Decision(None, tuple(expired[start : start + TOMBSTONES_MAX]))

    def _schedule_expiration(self, now: Now) -> None:
        interval_ms = self.config.id_expiration_check_interval_ms
        self._expiration_check_ms = now.monotonic_ms + interval_ms

    def _reschedule(
        self, transactional_id: str, transaction: Transaction, now: Now, at_least_ms: int = 0
    ) -> None:
        """Schedule the timeout, converting the stored wall-clock start to monotonic time."""
        deadline_ms = None
        if transaction.state is TransactionState.ONGOING:
            left_ms = min(transaction.deadline_ms - now.wall_ms, transaction.timeout_ms)
            deadline_ms = now.monotonic_ms + max(left_ms, at_least_ms)
        self._deadlines.schedule(transactional_id, deadline_ms)

    def _take_back(self, transactional_id: str, now: Now) -> None:
        """Restore an ongoing transaction's timeout after a failed write, to retry any abort."""
        transaction = self.transactions.get(transactional_id)
        if transaction is not None:
            self._reschedule(transactional_id, transaction, now, at_least_ms=RETRY_MS)

    # Producer requests.

    def is_ending(self, transactional_id: str) -> bool:
        """Whether the transaction is waiting for markers, which defers most requests."""
        transaction = self.transactions.get(transactional_id)
        return transaction is not None and transaction.state.is_ending

    def initialize(self, request: Initialize, now: Now) -> Decision[Initialized, TransactionRecord]:
        """Decide an InitProducerId request. Raises `NoProducerIdError`."""
        decided = initialize(
            self.transactions.get(request.transactional_id),
            request,
            now_ms=now.wall_ms,
            producer_ids=self._producer_ids,
            server_version=self._server_version(),
        )
        if isinstance(decided, ErrorCode):
            return Decision(Initialized(decided))
        answer = (
            Initialized(ErrorCode.concurrent_transactions)
            if decided.state.is_ending
            else Initialized(ErrorCode.none, decided.producer_id, decided.producer_epoch)
        )
        return self._written(request.transactional_id, decided, answer, now)

    def add_partitions(
        self, request: AddPartitions, now: Now
    ) -> Decision[ErrorCode, TransactionRecord]:
        transaction = self.transactions.get(request.transactional_id)
        decided = add_partitions(transaction, request, now_ms=now.wall_ms)
        if isinstance(decided, ErrorCode):
            return Decision(decided)
        decision = self._written(request.transactional_id, decided, ErrorCode.none, now)
        assert transaction is not None
        return decision._replace(may_be_lost=self._may_lose_addition(transaction, request))

    def _may_lose_addition(self, before: Transaction, request: AddPartitions) -> bool:
        """Whether the next start would abort the partitions' records if it did not find the addition.

        It may first repeat the markers of the last transaction, so that must have had another epoch.
        """
        return (
            self.config.sees_all_partitions
            and min(request.client_version, self._server_version()) >= EPOCH_BUMP_SINCE
            and (before.state is TransactionState.EMPTY or before.bumps_epochs)
        )

    def verify(
        self, transactional_id: str, producer: Producer, partitions: Iterable[TopicPartition]
    ) -> Mapping[TopicPartition, ErrorCode]:
        return verify(self.transactions.get(transactional_id), producer, tuple(partitions))

    def end(self, request: End, now: Now) -> Decision[Ended, TransactionRecord]:
        """Decide an EndTxn request. Raises `NoProducerIdError`."""
        transaction = self.transactions.get(request.transactional_id)
        decided = end(transaction, request, now_ms=now.wall_ms, producer_ids=self._producer_ids)
        if isinstance(decided, ErrorCode):
            is_retry = decided is ErrorCode.none and request.client_version >= 2
            known = transaction.producer if is_retry and transaction is not None else ()
            return Decision(Ended(decided, *known))
        after = decided.producer_after if decided.bumps_epochs else ()
        return self._written(request.transactional_id, decided, Ended(ErrorCode.none, *after), now)

    def confirmed[R](
        self, transactional_id: str, decision: Decision[R, TransactionRecord]
    ) -> Decision[R, TransactionRecord]:
        """Make a decision without records (a retry, a rejection) prove that this is the coordinator.

        A response from stale state could fence a healthy producer. So the transaction is rewritten
        unchanged: a deposed coordinator cannot commit that.
        """
        if decision.records or not self.config.can_be_deposed:
            return decision
        record = TransactionRecord(transactional_id, self.transactions.get(transactional_id))
        return Decision(decision.response, (record,))

    # Completion.

    def complete(
        self, transactional_id: str, ended: Transaction, now: Now
    ) -> Decision[None, TransactionRecord] | None:
        """Record that all markers of `ended` are written; None if already recorded."""
        if self.transactions.get(transactional_id) != ended:
            return None
        completed = complete(ended, now_ms=now.wall_ms)
        record = TransactionRecord(transactional_id, completed)
        return Decision(None, (record,), may_be_lost=self.config.sees_all_partitions)

    def _written[R](
        self, transactional_id: str, transaction: Transaction, answer: R, now: Now
    ) -> Decision[R, TransactionRecord]:
        """Build the decision that writes the transaction, with its commit callback."""
        before = self.transactions.get(transactional_id)
        # An ongoing transaction keeps its monotonic deadline: the wall clock may have been set.
        if before is None or before.state is not transaction.state:
            self._reschedule(transactional_id, transaction, now)

        def on_written(error: ErrorCode, now: Now) -> None:
            if error is not ErrorCode.none:
                self._take_back(transactional_id, now)
            elif transaction.state.is_ending:
                self._on_ended(transactional_id)

        record = TransactionRecord(transactional_id, transaction)
        return Decision(answer, (record,), on_written)
