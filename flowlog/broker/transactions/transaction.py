"""`Transaction`: the immutable state of one transactional id, from its latest record.

The phases of a transaction and the coordinator's settings are defined here too.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple


class TransactionState(enum.IntEnum):
    """The phase that a transaction is in, numbered as in `__transaction_state`."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def label(self) -> str:
        """The name that ListTransactions shows and filters by."""
        return LABELS[self]

    @property
    def is_ending(self) -> bool:
        """The outcome is decided and the markers are being written."""
        return self in (TransactionState.PREPARE_COMMIT, TransactionState.PREPARE_ABORT)

    @property
    def is_idle(self) -> bool:
        """There is no transaction; its transactional id may begin one, or expire."""
        return self in IDLE


_S = TransactionState

LABELS: Final[Mapping[TransactionState, str]] = {
    _S.EMPTY: "Empty",
    _S.ONGOING: "Ongoing",
    _S.PREPARE_COMMIT: "PrepareCommit",
    _S.PREPARE_ABORT: "PrepareAbort",
    _S.COMPLETE_COMMIT: "CompleteCommit",
    _S.COMPLETE_ABORT: "CompleteAbort",
}
FOREIGN_LABELS: Final = frozenset({"Dead", "PrepareEpochFence"})
"""Kafka state names that clients know but this coordinator never uses."""

IDLE: Final[Set[TransactionState]] = frozenset({_S.EMPTY, _S.COMPLETE_COMMIT, _S.COMPLETE_ABORT})

PREVIOUS: Final[Mapping[TransactionState, Set[TransactionState]]] = {
    _S.EMPTY: IDLE,
    _S.ONGOING: IDLE | {_S.ONGOING},
    _S.PREPARE_COMMIT: frozenset({_S.ONGOING}),
    # Transaction version 2 also allows aborting an empty transaction.
    _S.PREPARE_ABORT: IDLE | {_S.ONGOING},
    _S.COMPLETE_COMMIT: frozenset({_S.PREPARE_COMMIT}),
    _S.COMPLETE_ABORT: frozenset({_S.PREPARE_ABORT}),
}


NO_PRODUCER_ID: Final = -1
NO_EPOCH: Final = -1
NEVER_MS: Final = -1

EPOCH_MAX: Final = 2**15 - 1
LAST_USABLE_EPOCH: Final = EPOCH_MAX - 1
"""A client is never given the last epoch, so that there is always one left to fence it with."""

EPOCH_BUMP_SINCE: Final = 2
"""The first transaction version that bumps the epoch at every commit or abort (KIP-890)."""

TopicPartition = tuple[str, int]


class Producer(NamedTuple):
    """A producer id and epoch. Only the latest epoch may write."""

    producer_id: int
    epoch: int


@dataclass(frozen=True, slots=True)
class Transaction:
    """A transactional id's producer and its transaction.

    Times in milliseconds since 1970. `next_producer_id` is set while a producer with exhausted
    epochs completes a transaction. `previous_producer_id` is the one before the last change.
    """

    producer_id: int
    producer_epoch: int
    timeout_ms: int
    state: TransactionState
    updated_ms: int
    started_ms: int = NEVER_MS
    partitions: frozenset[TopicPartition] = frozenset()
    previous_producer_id: int = NO_PRODUCER_ID
    next_producer_id: int = NO_PRODUCER_ID
    client_version: int = 0
    """The transaction version that the client spoke when it last changed the state."""
    last_producer_epoch: int = field(default=NO_EPOCH, compare=False)
    """The previous epoch, used to recognise retries.

    As in Kafka it is not persisted, so a retry after the coordinator moves is fenced.
    """

    @property
    def producer(self) -> Producer:
        return Producer(self.producer_id, self.producer_epoch)

    @property
    def has_used_up_its_epochs(self) -> bool:
        return self.producer_epoch >= LAST_USABLE_EPOCH

    @property
    def bumps_epochs(self) -> bool:
        return self.client_version >= EPOCH_BUMP_SINCE

    @property
    def deadline_ms(self) -> int:
        """When the ongoing transaction is aborted, if nobody ends it."""
        return self.started_ms + self.timeout_ms

    @property
    def producer_after(self) -> Producer:
        """The producer id and epoch after a prepared transaction completes, else the current ones.

        The client receives them without waiting for completion.
        """
        if self.bumps_epochs and self.next_producer_id != NO_PRODUCER_ID:
            return Producer(self.next_producer_id, 0)
        return self.producer

    def become(self, state: TransactionState, now_ms: int, **changes: Any) -> Transaction:
        """The transaction in its next state; only along `PREVIOUS`."""
        assert self.state in PREVIOUS[state], f"{self.state!r} to {state!r}"
        return replace(
            self,
            state=state,
            updated_ms=now_ms,
            previous_producer_id=self.producer_id,
            **changes,
        )


DAY_MS = 24 * 3_600_000


@dataclass(frozen=True, slots=True)
class TransactionConfig:
    """The transaction coordinator's settings. Times are in milliseconds; defaults are Kafka's."""

    partition_count: int = 50  # transaction.state.log.num.partitions
    max_timeout_ms: int = 900_000  # transaction.max.timeout.ms
    id_expiration_ms: int = 7 * DAY_MS  # transactional.id.expiration.ms
    id_expiration_check_interval_ms: int = 3_600_000
    """transaction.remove.expired.transaction.cleanup.interval.ms"""
    can_be_deposed: bool = False
    """In a cluster: another coordinator may have taken over, unknown to this one."""
    sees_all_partitions: bool = False
    """On a single broker with one data folder: each start finds all transactions that are open.

    So neither the beginning of a transaction nor its completion needs a sync of its own.
    """
    verifies_partitions: bool = True  # transaction.partition.verification.enable
