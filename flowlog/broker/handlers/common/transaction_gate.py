"""Decides which of a produce request's transactional batches may be appended (KIP-890).

A batch that continues a transaction open in its partition needs no check. The first batch is
verified with the transaction coordinator, through the `TransactionGate` interface.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final, Protocol
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.verification import ONGOING, Verification
from flowlog.errors import KafkaError
from flowlog.records.batch import MAGIC, TRANSACTIONAL_BIT, CorruptBatchError, RecordBatchView

IMPLICIT_SINCE: Final = 12
"""From this version of Produce on the client leaves adding partitions to the broker."""
ABORTABLE_SINCE: Final = 11
RETRIABLE: Final = frozenset(
    {
        ErrorCode.concurrent_transactions,
        ErrorCode.network_exception,
        ErrorCode.coordinator_load_in_progress,
        ErrorCode.coordinator_not_available,
        ErrorCode.not_coordinator,
    }
)
_MAGIC: Final = 16  # position of the magic byte in a batch
_LOW_ATTRIBUTES: Final = 22  # position of the byte with the transactional bit

TopicPartition = tuple[str, int]
BatchKey = tuple[str | UUID | None, int]  # a topic as the request names it, and an index
Admission = Verification | KafkaError
Admissions = Mapping[BatchKey, Admission]
NO_ADMISSIONS: Final[Admissions] = {}


class TransactionGate(Protocol):
    """The interface through which a leader asks a transaction's coordinator to admit batches."""

    async def admit(
        self,
        transactional_id: str,
        *,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        is_implicit: bool,
    ) -> Mapping[TopicPartition, ErrorCode]:
        """Whether each partition is part of the producer's ongoing transaction; `none` if it is.

        With `is_implicit`, add the partitions if the transaction is writable. If the previous
        transaction is still completing, this may wait briefly (100 ms in Kafka) before returning
        CONCURRENT_TRANSACTIONS. Never raises KafkaError.
        """
        ...


def is_transactional(records: memoryview) -> bool:
    """Whether an unvalidated batch has the transactional bit set."""
    return (
        len(records) > _LOW_ATTRIBUTES
        and bool(records[_LOW_ATTRIBUTES] & TRANSACTIONAL_BIT)
        and records[_MAGIC] == MAGIC  # In other formats the bit means something else.
    )


def admitted(admissions: Admissions, key: BatchKey) -> Verification:
    """The verification needed to append a transactional batch.

    Raises:
        KafkaError: the coordinator rejected the batch.
    """
    admission = admissions.get(key)
    if admission is None:  # Its partition was not here yet when the coordinator was asked.
        raise KafkaError(ErrorCode.unknown_topic_or_partition)
    if isinstance(admission, KafkaError):
        raise admission
    return admission


class BatchVerification:
    """The verification of one request's transactional batches; used once."""

    def __init__(self, gate: TransactionGate | None, version: int) -> None:
        self._gate = gate
        self._version = version
        self._admissions: dict[BatchKey, Admission] = {}
        self._pending: dict[BatchKey, tuple[TopicPartition, Verification]] = {}
        self._partitions: dict[BatchKey, Partition] = {}
        self._producers: set[tuple[int, int]] = set()

    def add(self, key: BatchKey, partition: Partition, records: memoryview) -> None:
        """Register one batch for verification."""
        if not is_transactional(records):
            return
        try:
            batch = RecordBatchView(records)
        except CorruptBatchError as error:
            self._admissions[key] = KafkaError(ErrorCode.corrupt_message, str(error))
            return
        if batch.producer_id < 0:
            what = "a transactional batch without producer id"
            self._admissions[key] = KafkaError(ErrorCode.invalid_record, what)
            return
        self._producers.add((batch.producer_id, batch.producer_epoch))
        is_implicit = self._version >= IMPLICIT_SINCE
        verification = partition.begin_verification(batch, is_implicit=is_implicit)
        self._admissions[key] = verification
        self._partitions[key] = partition
        if verification is not ONGOING:
            self._pending[key] = (partition.topic, partition.index), verification

    async def verify(self, transactional_id: str) -> Admissions:
        """Verify all pending partitions in one call to the coordinator."""
        if len(self._producers) > 1:
            what = "transactional records of several producers"
            return dict.fromkeys(
                self._admissions, KafkaError(ErrorCode.invalid_producer_id_mapping, what)
            )
        if not self._pending:
            return self._admissions
        if self._gate is None:
            return dict.fromkeys(self._admissions, KafkaError(ErrorCode.coordinator_not_available))
        ((producer_id, producer_epoch),) = self._producers
        errors = await self._gate.admit(
            transactional_id,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            partitions=[partition for partition, _ in self._pending.values()],
            is_implicit=self._version >= IMPLICIT_SINCE,
        )
        for key, (partition, verification) in self._pending.items():
            self._admissions[key] = self._admission(errors[partition], verification)
        for key, led in self._partitions.items():
            # Even if this broker leads again, it has missed the markers of the time between.
            if not led.is_led_here:
                self._admissions[key] = KafkaError(ErrorCode.not_leader_or_follower)
        return self._admissions

    def _admission(self, code: ErrorCode, verification: Verification) -> Admission:
        """Map the coordinator's error: older producers retry only the original Produce errors."""
        if code is ErrorCode.none:
            return verification
        if code in RETRIABLE:
            return KafkaError(
                ErrorCode.not_enough_replicas,
                f"cannot tell whether the partition is part of the transaction: {code.name}",
            )
        if code is ErrorCode.transaction_abortable and self._version < ABORTABLE_SINCE:
            code = ErrorCode.invalid_txn_state
        if code is ErrorCode.invalid_txn_state:
            return KafkaError(code, "the partition was not added to the transaction")
        return KafkaError(code)
