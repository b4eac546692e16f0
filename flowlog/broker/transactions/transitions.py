"""The transitions of a transaction: initializing its producer, adding partitions, and ending it.

Source: `TransactionCoordinator.prepareInitProducerIdTransit` in apache/kafka; KIP-360.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kio.schema.errors import ErrorCode

from .producer_ids import ProducerIdSource, take_id
from .requests import AddPartitions, End, Initialize
from .transaction import (
    EPOCH_BUMP_SINCE,
    EPOCH_MAX,
    LAST_USABLE_EPOCH,
    NEVER_MS,
    NO_EPOCH,
    NO_PRODUCER_ID,
    Producer,
    TopicPartition,
    Transaction,
    TransactionConfig,
    TransactionState,
)


def add_partitions(
    transaction: Transaction | None, request: AddPartitions, *, now_ms: int
) -> Transaction | ErrorCode:
    """Return the transaction with the partitions added, or an error; `none` if already added.

    Adding the first partitions begins the transaction.
    """
    if not request.transactional_id:
        return ErrorCode.invalid_request
    if transaction is None:
        return ErrorCode.invalid_producer_id_mapping
    error = _present_error(transaction, request.producer)
    if error is not ErrorCode.none:
        return error
    is_ongoing = transaction.state is TransactionState.ONGOING
    if is_ongoing and request.partitions <= transaction.partitions:
        return ErrorCode.none
    return transaction.become(
        TransactionState.ONGOING,
        now_ms,
        started_ms=transaction.started_ms if is_ongoing else now_ms,
        partitions=transaction.partitions | request.partitions,
        client_version=request.client_version,
    )


def verify(
    transaction: Transaction | None, producer: Producer, partitions: Collection[TopicPartition]
) -> Mapping[TopicPartition, ErrorCode]:
    """Whether each partition is part of the producer's ongoing transaction."""
    error = ErrorCode.none
    if transaction is None:
        error = ErrorCode.invalid_producer_id_mapping
    else:
        error = _present_error(transaction, producer)
    if transaction is None or error is not ErrorCode.none:
        return dict.fromkeys(partitions, error)
    return {
        partition: ErrorCode.none
        if partition in transaction.partitions
        else ErrorCode.transaction_abortable
        for partition in partitions
    }


def _present_error(transaction: Transaction, producer: Producer) -> ErrorCode:
    """Whether the producer may write now; its next epoch must wait for pending markers."""
    error = producer_error(transaction, producer)
    if not transaction.state.is_ending:
        return error
    may_soon = error is ErrorCode.none or producer == transaction.producer_after
    return ErrorCode.concurrent_transactions if may_soon else error


def producer_error(transaction: Transaction, producer: Producer) -> ErrorCode:
    """Whether the producer is the one that has the transactional id."""
    if producer.producer_id != transaction.producer_id:
        return ErrorCode.invalid_producer_id_mapping
    if producer.epoch != transaction.producer_epoch:
        return ErrorCode.producer_fenced
    return ErrorCode.none


_S = TransactionState


def end(
    transaction: Transaction | None,
    request: End,
    *,
    now_ms: int,
    producer_ids: ProducerIdSource,
) -> Transaction | ErrorCode:
    """Return the prepared transaction, or an error; `none` for a retry of a completed one.

    Raises:
        NoProducerIdError: the producer's epochs are used up, and it needs a new id.
    """
    if not request.transactional_id:
        return ErrorCode.invalid_request
    if transaction is None:
        return ErrorCode.invalid_producer_id_mapping
    if request.client_version < EPOCH_BUMP_SINCE:
        return _end_in_epoch(transaction, request, now_ms)
    return _end_epoch(transaction, request, now_ms, producer_ids)


def _end_in_epoch(transaction: Transaction, request: End, now_ms: int) -> Transaction | ErrorCode:
    """EndTxn for clients that keep their epoch; retries are recognised by state alone."""
    error = producer_error(transaction, request.producer)
    if error is not ErrorCode.none:
        return error
    state = transaction.state
    if state.is_ending:
        preparing = _S.PREPARE_COMMIT if request.is_commit else _S.PREPARE_ABORT
        is_retry = state is preparing
        return ErrorCode.concurrent_transactions if is_retry else ErrorCode.invalid_txn_state
    if state is not _S.ONGOING:
        done = _S.COMPLETE_COMMIT if request.is_commit else _S.COMPLETE_ABORT
        return ErrorCode.none if state is done else ErrorCode.invalid_txn_state
    return transaction.become(
        _S.PREPARE_COMMIT if request.is_commit else _S.PREPARE_ABORT,
        now_ms,
        next_producer_id=NO_PRODUCER_ID,
        client_version=0,
    )


def _end_epoch(
    transaction: Transaction, request: End, now_ms: int, producer_ids: ProducerIdSource
) -> Transaction | ErrorCode:
    """EndTxn for clients of transaction version 2."""
    state = transaction.state
    producer = request.producer
    if state.is_ending and producer == transaction.producer_after:
        return ErrorCode.concurrent_transactions
    if _is_retried_end(transaction, producer):
        return _answer_to_retry(state, is_commit=request.is_commit)
    if producer.producer_id != transaction.producer_id:
        return ErrorCode.invalid_producer_id_mapping
    if producer.epoch != transaction.producer_epoch or state.is_ending:
        return ErrorCode.producer_fenced
    if request.is_commit and state is not _S.ONGOING:
        return ErrorCode.invalid_txn_state
    return _prepared(
        transaction,
        _S.PREPARE_COMMIT if request.is_commit else _S.PREPARE_ABORT,
        now_ms,
        producer_ids,
    )


def _is_retried_end(transaction: Transaction, producer: Producer) -> bool:
    """Whether the producer is retrying the EndTxn that gave it its next epoch or a new id.

    Kafka does not check whether the last EndTxn bumped the epoch. An older client's does not, so a
    producer that is one epoch behind is then not retrying: it was fenced earlier.
    """
    if not transaction.bumps_epochs:
        return False
    if transaction.producer_epoch == 0:
        return producer == (transaction.previous_producer_id, LAST_USABLE_EPOCH)
    return producer == (transaction.producer_id, transaction.producer_epoch - 1)


def _answer_to_retry(state: TransactionState, *, is_commit: bool) -> ErrorCode:
    if state in (_S.EMPTY, _S.ONGOING):
        return ErrorCode.producer_fenced
    if state is (_S.PREPARE_COMMIT if is_commit else _S.PREPARE_ABORT):
        return ErrorCode.concurrent_transactions
    done = _S.COMPLETE_COMMIT if is_commit else _S.COMPLETE_ABORT
    return ErrorCode.none if state is done else ErrorCode.invalid_txn_state


def _prepared(
    transaction: Transaction,
    state: TransactionState,
    now_ms: int,
    producer_ids: ProducerIdSource,
) -> Transaction:
    """Prepare the outcome in the next epoch; exhausted epochs get a new id on completion."""
    epoch = transaction.producer_epoch
    return transaction.become(
        state,
        now_ms,
        producer_epoch=min(epoch + 1, EPOCH_MAX),
        last_producer_epoch=epoch,
        next_producer_id=take_id(producer_ids)
        if transaction.has_used_up_its_epochs
        else NO_PRODUCER_ID,
        started_ms=transaction.started_ms if transaction.state is _S.ONGOING else now_ms,
        client_version=EPOCH_BUMP_SINCE,
    )


def fence(
    transaction: Transaction,
    *,
    now_ms: int,
    producer_ids: ProducerIdSource,
    server_version: int,
) -> Transaction:
    """The coordinator aborts an ongoing transaction: it took too long, or a new producer came.

    Raises:
        NoProducerIdError: the producer's epochs are used up, and it needs a new id.
    """
    assert transaction.state is _S.ONGOING, transaction
    if server_version >= EPOCH_BUMP_SINCE:
        return _prepared(transaction, _S.PREPARE_ABORT, now_ms, producer_ids)
    return transaction.become(
        _S.PREPARE_ABORT,
        now_ms,
        producer_epoch=min(transaction.producer_epoch + 1, EPOCH_MAX),
        last_producer_epoch=NO_EPOCH,
        next_producer_id=NO_PRODUCER_ID,
        client_version=0,
    )


def complete(transaction: Transaction, *, now_ms: int) -> Transaction:
    """Complete the transaction, once every partition has its marker."""
    assert transaction.state.is_ending, transaction
    is_commit = transaction.state is _S.PREPARE_COMMIT
    producer = transaction.producer_after
    return transaction.become(
        _S.COMPLETE_COMMIT if is_commit else _S.COMPLETE_ABORT,
        now_ms,
        producer_id=producer.producer_id,
        producer_epoch=producer.epoch,
        next_producer_id=NO_PRODUCER_ID,
        partitions=frozenset(),
    )


def request_error(request: Initialize, config: TransactionConfig) -> ErrorCode:
    """Validate the request, independently of transaction state.

    Two-phase commit (KIP-939) is refused as Kafka does where it is not enabled.
    """
    if not request.transactional_id:
        return ErrorCode.invalid_request
    if request.is_two_phase:
        return ErrorCode.transactional_id_authorization_failed
    if request.keeps_prepared:
        return ErrorCode.unsupported_version
    if not 0 < request.timeout_ms <= config.max_timeout_ms:
        return ErrorCode.invalid_transaction_timeout
    return ErrorCode.none


def initialize(
    transaction: Transaction | None,
    request: Initialize,
    *,
    now_ms: int,
    producer_ids: ProducerIdSource,
    server_version: int,
) -> Transaction | ErrorCode:
    """Return the transaction to write, or an error.

    An ongoing transaction is returned in `PREPARE_ABORT`: it is aborted under an epoch that no
    producer receives, and the client must retry (CONCURRENT_TRANSACTIONS).

    Raises:
        NoProducerIdError: a new producer id is needed.
    """
    if transaction is None:
        return _first(request, take_id(producer_ids), now_ms)
    if transaction.state.is_ending:
        return ErrorCode.concurrent_transactions
    expected = request.expected
    if expected is not None and not _is_known(transaction, expected):
        return ErrorCode.producer_fenced
    if transaction.state is TransactionState.ONGOING:
        return fence(
            transaction, now_ms=now_ms, producer_ids=producer_ids, server_version=server_version
        )
    if _is_retried_begin(transaction, expected):
        return _renewed(transaction, request, now_ms)
    if expected is not None and expected.epoch != transaction.producer_epoch:
        return ErrorCode.producer_fenced
    if transaction.has_used_up_its_epochs or request.takes_new_id:
        return _renewed(
            transaction,
            request,
            now_ms,
            Producer(take_id(producer_ids), 0),
            last_producer_epoch=transaction.producer_epoch if expected is not None else NO_EPOCH,
        )
    return _renewed(
        transaction,
        request,
        now_ms,
        Producer(transaction.producer_id, transaction.producer_epoch + 1),
        last_producer_epoch=transaction.producer_epoch if expected is not None else NO_EPOCH,
    )


def _first(request: Initialize, producer_id: int, now_ms: int) -> Transaction:
    """The state of a new transactional id. An old producer id has expired, so it is replaced."""
    return Transaction(
        producer_id,
        producer_epoch=0,
        timeout_ms=request.timeout_ms,
        state=TransactionState.EMPTY,
        updated_ms=now_ms,
        previous_producer_id=producer_id,
    )


def _is_known(transaction: Transaction, expected: Producer) -> bool:
    """Whether the producer has, or just had, the transactional id; its epoch is checked later."""
    return expected.producer_id == transaction.producer_id or (
        expected.producer_id == transaction.previous_producer_id
        and expected.epoch >= LAST_USABLE_EPOCH
    )


def _is_retried_begin(transaction: Transaction, expected: Producer | None) -> bool:
    """Whether the producer is retrying InitProducerId: it sends the previous epoch."""
    return (
        expected is not None
        and expected.epoch != transaction.producer_epoch
        and expected.epoch == transaction.last_producer_epoch
    )


def _renewed(
    transaction: Transaction,
    request: Initialize,
    now_ms: int,
    producer: Producer | None = None,
    *,
    last_producer_epoch: int | None = None,
) -> Transaction:
    """Reset the transaction to EMPTY, with the given producer or the current one."""
    given = producer or transaction.producer
    return transaction.become(
        TransactionState.EMPTY,
        now_ms,
        producer_id=given.producer_id,
        producer_epoch=given.epoch,
        last_producer_epoch=transaction.last_producer_epoch
        if last_producer_epoch is None
        else last_producer_epoch,
        timeout_ms=request.timeout_ms,
        started_ms=NEVER_MS,
        partitions=frozenset(),
    )
