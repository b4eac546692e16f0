"""Transaction coordinator requests and responses, independent of protocol versions."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from kio.schema.errors import ErrorCode

from .transaction import (
    FOREIGN_LABELS,
    LABELS,
    NO_EPOCH,
    NO_PRODUCER_ID,
    Producer,
    TopicPartition,
    Transaction,
)


class Initialize(NamedTuple):
    """An InitProducerId request with a transactional id.

    `expected` is the producer that is recovering from an error (KIP-360). None starts a new
    producer incarnation and fences the previous owner of the transactional id.
    """

    transactional_id: str
    timeout_ms: int
    expected: Producer | None = None
    is_two_phase: bool = False
    keeps_prepared: bool = False
    takes_new_id: bool = False
    """Replace the producer id, which fences all its epochs. Clients cannot request this."""


class Initialized(NamedTuple):
    """The answer to an `Initialize`."""

    error: ErrorCode
    producer_id: int = NO_PRODUCER_ID
    producer_epoch: int = NO_EPOCH


class AddPartitions(NamedTuple):
    """A request to add partitions atomically: AddPartitionsToTxn, or another that adds them.

    `client_version`: the transaction version that the client speaks.
    """

    transactional_id: str
    producer: Producer
    partitions: frozenset[TopicPartition]
    client_version: int = 0


class End(NamedTuple):
    """An EndTxn request, which commits or aborts the producer's transaction."""

    transactional_id: str
    producer: Producer
    is_commit: bool
    client_version: int = 0


class Ended(NamedTuple):
    """The answer to an `End`; with the producer's next epoch from transaction version 2 on."""

    error: ErrorCode
    producer_id: int = NO_PRODUCER_ID
    producer_epoch: int = NO_EPOCH


class TransactionView(NamedTuple):
    """A transactional id and its transaction."""

    transactional_id: str
    transaction: Transaction


class Filters(NamedTuple):
    """Filters for listing transactions; an empty or None filter matches all."""

    states: frozenset[str] = frozenset()
    producer_ids: frozenset[int] = frozenset()
    longer_than_ms: int | None = None
    matches: Callable[[str], bool] | None = None
    """Predicate on the transactional id."""

    def accepts(self, view: TransactionView, now_ms: int) -> bool:
        """Whether the transaction matches; one that never began has no known duration."""
        transaction = view.transaction
        return (
            (not self.producer_ids or transaction.producer_id in self.producer_ids)
            and (not self.states or transaction.state.label in self.states)
            and (
                self.longer_than_ms is None or now_ms - transaction.started_ms > self.longer_than_ms
            )
            and (self.matches is None or self.matches(view.transactional_id))
        )


def unknown_states(names: Iterable[str]) -> list[str]:
    """The names that are not transaction states, in order and without duplicates."""
    known = {*LABELS.values(), *FOREIGN_LABELS}
    return [name for name in dict.fromkeys(names) if name not in known]
