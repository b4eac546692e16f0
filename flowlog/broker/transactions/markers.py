"""Transaction markers, and `MarkerSender`, which gets one into each partition of a transaction.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final, NamedTuple, Protocol

import anyio
from anyio.abc import TaskGroup
from kio.schema.errors import ErrorCode

from flowlog.base.backoff import Backoff
from flowlog.broker.background_tasks import attempt, retrying
from flowlog.broker.shard_runtime.runtime import ShardRuntime
from flowlog.errors import KafkaError

from .shard import TransactionShard
from .transaction import TopicPartition, Transaction, TransactionState

logger = logging.getLogger(__name__)

type Partitions = Collection[TopicPartition]
type Outcomes = Mapping[TopicPartition, ErrorCode]

SETTLED: Final = frozenset(
    {
        ErrorCode.none,
        # A newer epoch has written here, so this marker's transaction has already ended.
        ErrorCode.invalid_producer_epoch,
    }
)


class Marker(NamedTuple):
    """The outcome of a producer's transaction, with the epoch of the deciding coordinator."""

    producer_id: int
    producer_epoch: int
    is_commit: bool
    coordinator_epoch: int
    transaction_version: int


class MarkerPort(Protocol):
    """The interface through which markers are written to partitions."""

    def write(
        self, marker: Marker, partitions: Collection[TopicPartition]
    ) -> Outcomes | Awaitable[Outcomes]:
        """Write the marker to each partition; `none` once its outcome will survive a crash.

        A partition whose topic was deleted needs no marker: `none`. Never raises for a partition
        that cannot be written.
        """
        ...


def marker_of(transaction: Transaction, coordinator_epoch: int) -> Marker:
    """Build the marker for a prepared transaction."""
    return Marker(
        transaction.producer_id,
        transaction.producer_epoch,
        transaction.state is TransactionState.PREPARE_COMMIT,
        coordinator_epoch,
        transaction.client_version,
    )


def partitions_to_retry(outcomes: Outcomes) -> Partitions:
    """The partitions to which the marker must be resent."""
    refused = {key: code.name for key, code in outcomes.items() if code not in SETTLED}
    if refused:
        logger.warning("retrying markers that partitions refused: %s", refused)
    return tuple(refused)


WAIT_SECONDS: Final = 0.5
"""How long a request waits for a completing transaction before the client must retry."""
BACKOFF_S: Final = Backoff(0.1, 5.0)

type FindShard = Callable[[str], ShardRuntime[TransactionShard]]


class Ending(NamedTuple):
    """A transaction whose outcome is decided, and the marker to write to its partitions."""

    transactional_id: str
    transaction: Transaction
    marker: Marker
    shard: ShardRuntime[TransactionShard]


Left = Partitions | Awaitable[Outcomes]
"""The partitions that still need their marker, or the writes that are on their way."""


class MarkerSender:
    """A sender of each ended transaction's markers, which then records it as complete.

    Does not yield to the event loop if every partition can be written at once. `run` finishes
    writes that must wait or were rejected.
    """

    def __init__(
        self, find_shard: FindShard, port: MarkerPort, coordinator_epoch: Callable[[str], int]
    ) -> None:
        """Args:
        find_shard: returns a transactional id's shard; raises KafkaError if not served here.
        coordinator_epoch: the leader epoch of the partition that holds a transactional id.
        """
        self._find_shard = find_shard
        self._port = port
        self._coordinator_epoch = coordinator_epoch
        self._new: list[str] = []
        self._unfinished: list[tuple[Ending, Left]] = []
        self._over: dict[str, anyio.Event] = {}
        self._wake = anyio.Event()

    def add(self, transactional_id: str) -> None:
        """Queue a transaction whose outcome is committed; `send` or `run` sends its markers."""
        self._new.append(transactional_id)
        self._over.setdefault(transactional_id, anyio.Event())
        self._wake.set()

    async def wait_for(self, transactional_id: str) -> None:
        """Wait until the transaction completes, for at most `WAIT_SECONDS`."""
        over = self._over.get(transactional_id)
        if over is not None:
            with anyio.move_on_after(WAIT_SECONDS):
                await over.wait()

    def send(self) -> None:
        """Send markers for newly queued transactions; complete those that need no waiting."""
        while self._new:
            transactional_id = self._new.pop()
            ending = self._current_ending(transactional_id)
            if ending is None:
                self._notify_ended(transactional_id)
                continue
            left: Left | None = ending.transaction.partitions
            try:
                left = self._send_first(ending)
            finally:  # Also after an error, or the transaction would stay open.
                if left is not None:
                    self._unfinished.append((ending, left))

    def _send_first(self, ending: Ending) -> Left | None:
        """Try the markers for the first time; return what is left, or None if all is complete."""
        outcomes = self._write(ending, ending.transaction.partitions)
        if isinstance(outcomes, Awaitable):
            return outcomes
        refused = partitions_to_retry(outcomes)
        return refused if refused or not self._complete(ending) else None

    async def run(self) -> None:
        """Complete the transactions that `send` left unfinished, until cancelled."""
        async with anyio.create_task_group() as tasks:
            await retrying(self._start_unfinished, tasks)

    async def _start_unfinished(self, tasks: TaskGroup) -> None:
        while True:
            self._wake = anyio.Event()
            self.send()
            while self._unfinished:
                tasks.start_soon(self._finish, *self._unfinished.pop())
            await self._wake.wait()

    async def _finish(self, ending: Ending, left: Left) -> None:
        """Write the remaining markers; after an error, write all of them again.

        After an error it is unknown which markers were written. A second one does no harm.
        """
        if not await attempt(self._write_rest, ending, left):
            await retrying(self._write_rest, ending, ending.transaction.partitions)

    async def _write_rest(self, ending: Ending, partitions: Left) -> None:
        """Retry until every partition has its marker and the completion is recorded."""
        if isinstance(partitions, Awaitable):
            partitions = partitions_to_retry(await partitions)
        pause_seconds = BACKOFF_S.first
        while partitions or not self._complete(ending):
            await anyio.sleep(pause_seconds)
            pause_seconds = BACKOFF_S.after(pause_seconds)
            if (renewed := self._renew(ending)) is None:
                return
            ending = renewed
            outcomes = self._write(ending, partitions)
            partitions = partitions_to_retry(
                await outcomes if isinstance(outcomes, Awaitable) else outcomes
            )

    def _current_ending(self, transactional_id: str) -> Ending | None:
        """The prepared transaction; None if it has completed or its coordinator has moved."""
        try:
            shard = self._find_shard(transactional_id)
            epoch = self._coordinator_epoch(transactional_id)
        except KafkaError:
            return None
        transaction = shard.machine.transactions.get(transactional_id)
        if transaction is None or not transaction.state.is_ending:
            return None
        return Ending(transactional_id, transaction, marker_of(transaction, epoch), shard)

    def _renew(self, ending: Ending) -> Ending | None:
        """The same ending in the coordinator's current epoch, which a reassignment may have raised.

        None if it is no longer needed; a reloaded coordinator starts it again.
        """
        current = self._current_ending(ending.transactional_id)
        if current is None:
            self._notify_ended(ending.transactional_id)
            return None
        is_same = current.shard is ending.shard and current.transaction == ending.transaction
        return current if is_same else None

    def _write(self, ending: Ending, partitions: Partitions) -> Outcomes | Awaitable[Outcomes]:
        return self._port.write(ending.marker, partitions) if partitions else {}

    def _complete(self, ending: Ending) -> bool:
        """Record that every partition has its marker; return False if this must be retried.

        Does nothing if the coordinator has moved or another transaction has begun.
        """
        transactional_id = ending.transactional_id
        try:
            shard = self._find_shard(transactional_id)
            decision = shard.machine.complete(transactional_id, ending.transaction, shard.now())
            if decision is not None:
                shard.carry_out(decision)
        except KafkaError as error:
            logger.warning(
                "cannot write the completion of transaction %s: %s", transactional_id, error
            )
            return False
        self._notify_ended(transactional_id)
        return True

    def _notify_ended(self, transactional_id: str) -> None:
        over = self._over.pop(transactional_id, None)
        if over is not None:
            over.set()
