"""Replication: transactional batches awaiting verification, and markers that arrive meanwhile.

A leader appends a transaction's first batch only after the coordinator confirms that the partition
is part of it. If the transaction ends before the append, the batch must be rejected: it would start
a hanging transaction. Pure.

Source: KIP-890; VerificationStateEntry and ProducerAppendInfo.checkSequence in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records.batch import RecordBatchView

VERIFICATIONS_MAX: Final = 1_000
"""The most pending verifications per partition; the oldest are evicted."""


class Verification:
    """A pending check that a producer's transaction includes the partition, shared by its batches."""

    __slots__ = ("is_implicit", "lowest_sequence", "producer_epoch")

    def __init__(self, producer_epoch: int, lowest_sequence: int, *, is_implicit: bool) -> None:
        self.producer_epoch = producer_epoch
        self.lowest_sequence = lowest_sequence
        self.is_implicit = is_implicit


ONGOING: Final = Verification(-1, -1, is_implicit=False)
"""No verification is needed: the batch's transaction is already open in the partition."""


class Verifications:
    """One partition's pending verifications, by producer id."""

    __slots__ = ("_by_producer",)

    def __init__(self) -> None:
        self._by_producer: dict[int, Verification] = {}

    def __len__(self) -> int:
        return len(self._by_producer)

    def begin(self, batch: RecordBatchView, *, is_implicit: bool) -> Verification:
        """Begin or join a verification for a producer with no open transaction here.

        `is_implicit`: the producer does not add partitions itself (transaction version 2), and
        counts from 0 in each epoch.
        """
        known = self._by_producer.get(batch.producer_id)
        if known is None or known.producer_epoch < batch.producer_epoch:
            known = Verification(batch.producer_epoch, batch.base_sequence, is_implicit=is_implicit)
            self._remember(batch.producer_id, known)
        elif known.producer_epoch == batch.producer_epoch:
            known.lowest_sequence = min(known.lowest_sequence, batch.base_sequence)
        return known

    def watch(self, producer_id: int) -> Callable[[], bool]:
        """A function that tells whether a marker of the producer has come since this call.

        This is for a group's offsets, which have no sequences.
        """
        known = self._by_producer.get(producer_id) or Verification(-1, -1, is_implicit=False)
        self._remember(producer_id, known)
        return lambda: self._by_producer.get(producer_id) is not known

    def _remember(self, producer_id: int, verification: Verification) -> None:
        self._by_producer[producer_id] = verification
        if len(self._by_producer) > VERIFICATIONS_MAX:
            del self._by_producer[next(iter(self._by_producer))]

    def check(self, batch: RecordBatchView, verification: Verification, *, is_known: bool) -> None:
        """Decide whether the batch may start the transaction that its coordinator knows of.

        `is_known`: the partition has seen the producer before.

        Raises:
            KafkaError: INVALID_TXN_STATE, the transaction ended meanwhile;
                OUT_OF_ORDER_SEQUENCE_NUMBER, an earlier batch is still to come.
        """
        if self._by_producer.get(batch.producer_id) is not verification:
            raise KafkaError(
                ErrorCode.invalid_txn_state, "the record was not part of an ongoing transaction"
            )
        must_be_first = verification.is_implicit and not is_known
        expected = 0 if must_be_first else verification.lowest_sequence
        if batch.base_sequence > expected:
            raise KafkaError(
                ErrorCode.out_of_order_sequence_number,
                f"sequence {batch.base_sequence} of producer {batch.producer_id}; "
                f"expected {expected}",
            )

    def end(self, producer_id: int) -> None:
        """A transaction began or ended here, so the producer's pending verification is stale."""
        self._by_producer.pop(producer_id, None)

    def end_before(self, producer_id: int, producer_epoch: int) -> None:
        """End only older epochs' verifications: a version 2 marker has the next one's epoch."""
        known = self._by_producer.get(producer_id)
        if known is not None and known.producer_epoch < producer_epoch:
            self.end(producer_id)
