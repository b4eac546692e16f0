"""`TransactionCoordinator`: runs the pure state machines of transactions for request handlers.

A producer with the transactional id "pay" commits records to the partitions a-0 and b-0:

    event                          stored in `__transaction_state`    what follows
    InitProducerId                 Empty                              a producer id and epoch
    AddPartitionsToTxn a-0, b-0    Ongoing, with a-0 and b-0          the timeout begins
    Produce to a-0 and to b-0                                         each leader asks `admit`
    EndTxn, commit                 PrepareCommit                      the answer, and the markers
    a-0 and b-0 have the marker    CompleteCommit                     the next one may begin

The outcome is final once PrepareCommit is committed: a coordinator that takes over finds that
record, and sends the markers again. A read_committed consumer gets a partition's records only after
the marker. If the transaction times out while it is Ongoing, or a new producer initializes "pay",
the coordinator writes PrepareAbort with a higher epoch, which fences the old producer.

With transaction version 2, a single broker with one data folder syncs twice in a row for a commit:
the records of all partitions at once, and then PrepareCommit.
If a power cut loses Ongoing, the next start aborts the transaction
(`coordinators/open_transactions.py`). If it loses a marker or CompleteCommit, the markers are sent again.

With transaction version 2 (KIP-890), `admit` adds the partitions, and each EndTxn raises the epoch.
`transitions` has these rules, `shard` applies them to stored state, and `markers` sends markers.

A method returns its response, or an awaitable if it must wait for a log commit, a producer id or a
completing transaction. Client errors and unavailable shards are reported in the response, not
raised.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress

import anyio
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock, ExpiryTime
from flowlog.broker.admin.topics import TRANSACTIONS_TOPIC
from flowlog.broker.background_tasks import retrying
from flowlog.broker.shard_runtime.machine import CommitLog, Decision, Now
from flowlog.broker.shard_runtime.runtime import (
    Answer,
    Decide,
    ShardRuntime,
    answer_or_error,
    client_error,
    result_of,
)
from flowlog.broker.shard_runtime.shards import Coordinator, Shards
from flowlog.errors import KafkaError

from .markers import MarkerPort, MarkerSender, Outcomes
from .producer_ids import NoProducerIdError, RefillableIds, RefillingIds
from .records import TransactionRecord
from .requests import AddPartitions, End, Ended, Filters, Initialize, Initialized, TransactionView
from .shard import TransactionShard
from .transaction import EPOCH_BUMP_SINCE, Producer, TopicPartition, TransactionConfig
from .transitions import request_error


class TransactionCoordinator(Coordinator[TransactionShard]):
    """The coordinator of the transactional ids assigned to this broker."""

    def __init__(
        self,
        config: TransactionConfig,
        clock: Clock,
        open_log: Callable[[int], CommitLog],
        *,
        producer_ids: RefillableIds,
        markers: MarkerPort,
        server_version: Callable[[], int],
        coordinator_epoch: Callable[[int], int],
        partition_count: Callable[[], int | None] = lambda: None,
        expiry: ExpiryTime | None = None,
    ) -> None:
        """Args:
        server_version: the level of the feature transaction.version now.
        coordinator_epoch: the leader epoch of a partition of `__transaction_state`.
        expiry: time source for expiring transactional ids; by default one per shard.
        """
        self.config = config
        self._clock = clock
        self._producer_ids = ids = RefillingIds(producer_ids)
        self._marker_sender = MarkerSender(
            self._shard, markers, lambda name: coordinator_epoch(self.partition_for(name))
        )
        shards = Shards(
            TRANSACTIONS_TOPIC,
            clock=clock,
            new_machine=lambda: TransactionShard(
                config,
                producer_ids=ids,
                server_version=server_version,
                on_ended=self._marker_sender.add,
                expiry=expiry,
            ),
            open_log=open_log,
        )
        super().__init__(shards, partition_count, config.partition_count)

    # Lifecycle.

    async def run(self) -> None:
        """Serve timers and commits, and send markers, until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._shards.run)
            tasks.start_soon(self._marker_sender.run)
            tasks.start_soon(retrying, self._producer_ids.run)

    async def load(self, partition: int) -> None:
        """Load the partition and resume sending markers for its prepared transactions."""
        await super().load(partition)
        self._marker_sender.send()

    async def wait_for_markers(self, transactional_id: str) -> None:
        """Wait briefly for the transaction to complete, if its outcome is decided."""
        await anyio.lowlevel.checkpoint()
        await self._marker_sender.wait_for(transactional_id)

    # Producer requests.

    def initialize(self, request: Initialize) -> Answer[Initialized]:
        """InitProducerId with a transactional id."""
        error = request_error(request, self.config)
        if error is not ErrorCode.none:
            return Initialized(error)
        return self._write(
            request.transactional_id,
            lambda shard, now: shard.initialize(request, now),
            Initialized,
        )

    def add_partitions(self, request: AddPartitions) -> Answer[ErrorCode]:
        """Add the partitions to the transaction; the first addition begins it."""
        return self._write(
            request.transactional_id,
            lambda shard, now: shard.add_partitions(request, now),
            lambda error: error,
        )

    def verify(
        self,
        transactional_id: str,
        producer: Producer,
        partitions: Collection[TopicPartition],
    ) -> Answer[Outcomes]:
        """Whether each partition is part of the producer's ongoing transaction."""
        if not transactional_id:
            return dict.fromkeys(partitions, ErrorCode.invalid_request)

        def decide(shard: TransactionShard, _: Now) -> Decision[Outcomes, TransactionRecord]:
            verified = shard.verify(transactional_id, producer, partitions)
            if all(error is ErrorCode.none for error in verified.values()):
                return Decision(verified)
            return shard.confirmed(transactional_id, Decision(verified))

        return answer_or_error(
            lambda: self._shard(transactional_id).execute(decide),
            lambda error: dict.fromkeys(partitions, error.error_code),
        )

    def _verify_now(
        self, transactional_id: str, producer: Producer, partitions: Collection[TopicPartition]
    ) -> Outcomes:
        """Like `verify`, but against state that may not be committed yet."""
        try:
            shard = self._shard(transactional_id).machine
        except KafkaError as error:
            return dict.fromkeys(partitions, error.error_code)
        return shard.verify(transactional_id, producer, partitions)

    def end(self, request: End) -> Answer[Ended]:
        """EndTxn; responds once the outcome is committed, even if markers are still pending."""
        return self._write(
            request.transactional_id, lambda shard, now: shard.end(request, now), Ended
        )

    async def admit(
        self,
        transactional_id: str,
        *,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        is_implicit: bool,
    ) -> Outcomes:
        """Whether records may be written to each partition within the producer's transaction.

        `is_implicit`: add the partitions to the transaction, as clients of transaction version 2
        expect. The result is current at the moment the caller resumes.
        """
        producer = Producer(producer_id, producer_epoch)
        if is_implicit:
            added = self.add_partitions(
                AddPartitions(transactional_id, producer, frozenset(partitions), EPOCH_BUMP_SINCE)
            )
            error = await result_of(added)
            if error is not ErrorCode.none:
                return dict.fromkeys(partitions, _produce_error(error))
        elif not self.config.verifies_partitions:
            return dict.fromkeys(partitions, ErrorCode.none)
        verified = self.verify(transactional_id, producer, partitions)
        if isinstance(verified, Awaitable):
            before = await verified
            after = self._verify_now(transactional_id, producer, partitions)
            verified = {key: _first_error(before[key], after[key]) for key in partitions}
        return {key: _produce_error(error) for key, error in verified.items()}

    # Administration.

    def describe(self, transactional_id: str) -> TransactionView:
        """A transaction as it is now.

        Raises:
            KafkaError: TRANSACTIONAL_ID_NOT_FOUND, INVALID_REQUEST for an empty id, or it is not
                served here, or not yet.
        """
        if not transactional_id:
            raise KafkaError(ErrorCode.invalid_request)
        transaction = self._shard(transactional_id).machine.transactions.get(transactional_id)
        if transaction is None:
            raise KafkaError(ErrorCode.transactional_id_not_found)
        return TransactionView(transactional_id, transaction)

    def list_transactions(self, filters: Filters) -> list[TransactionView]:
        """The transactions of this broker that match the filters.

        Raises:
            KafkaError: any of them is being loaded, or this broker is cut off.
        """
        now_ms = self._clock.now_ms()
        found: list[TransactionView] = []
        for shard in self._shards.all_active():
            views = (TransactionView(*item) for item in shard.machine.transactions.items())
            found += (view for view in views if filters.accepts(view, now_ms))
        return found

    # Internals.

    def _write[R](
        self,
        transactional_id: str,
        decide: Decide[TransactionShard, R],
        failed: Callable[[ErrorCode], R],
    ) -> Answer[R]:
        """Execute a producer's request, then send the markers of a transaction that it ended.

        Waits briefly for a completing transaction, which is faster than making the client retry.
        """

        def attempt() -> Answer[R]:
            shard = self._shard(transactional_id)
            if not shard.machine.is_ending(transactional_id):
                with suppress(NoProducerIdError):
                    return self._write_now(shard, transactional_id, decide)
            return self._write_later(transactional_id, decide)

        return answer_or_error(attempt, lambda error: failed(error.error_code))

    def _write_now[R](
        self,
        shard: ShardRuntime[TransactionShard],
        transactional_id: str,
        decide: Decide[TransactionShard, R],
    ) -> Answer[R]:
        answer = shard.execute(
            lambda machine, now: machine.confirmed(transactional_id, decide(machine, now)),
        )
        self._marker_sender.send()
        return answer

    async def _write_later[R](
        self, transactional_id: str, decide: Decide[TransactionShard, R]
    ) -> R:
        """First wait for pending markers or a producer id."""
        await self._marker_sender.wait_for(transactional_id)
        while True:
            shard = self._shard(transactional_id)
            with suppress(NoProducerIdError):
                return await result_of(self._write_now(shard, transactional_id, decide))
            try:
                await self._producer_ids.refill()
            except (KafkaError, OSError) as error:
                raise KafkaError(client_error(error)) from error


def _first_error(*errors: ErrorCode) -> ErrorCode:
    return next((error for error in errors if error is not ErrorCode.none), ErrorCode.none)


def _produce_error(error: ErrorCode) -> ErrorCode:
    """The produce path reports fencing as INVALID_PRODUCER_EPOCH, not PRODUCER_FENCED."""
    return ErrorCode.invalid_producer_epoch if error is ErrorCode.producer_fenced else error
