"""`Refusals`: once a producer's batch has to be sent again, so have those that were sent behind it.

The cause may be gone when they arrive: the broker has just learned that it leads, for example. Kafka
then reports a gap in the sequence, and librdkafka changes its epoch and duplicates records
(confluentinc/librdkafka#4953). If the partition does not know the producer yet, the later batch
would even be written first. So these batches get the same error as the one before them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records.batch import HEADER_BYTES, Buffer, RecordBatchView, add_to_sequence

if TYPE_CHECKING:
    from flowlog.broker.storage.partition_log import PartitionLog

PASSING: Final = frozenset(
    {
        ErrorCode.not_leader_or_follower,
        ErrorCode.leader_not_available,
        ErrorCode.unknown_topic_or_partition,
        ErrorCode.unknown_topic_id,
        ErrorCode.not_enough_replicas,
        ErrorCode.kafka_storage_error,
    }
)
"""Errors that say nothing about the batch, and may end at any time."""
KEPT_MAX: Final = 1024
HALF_OF_SEQUENCES: Final = 2**30

Target = tuple[str | UUID | None, int]
"""A topic as the request names it, and a partition."""


class Refusals(dict[tuple[Target, int, int], tuple[int, ErrorCode]]):
    """One connection's last refused sequence and its error, by partition, producer id and epoch."""

    def note(self, target: Target, records: Buffer | None, error_code: int) -> None:
        """A batch was not written."""
        if error_code not in PASSING or records is None or len(records) < HEADER_BYTES:
            return
        batch = RecordBatchView(records)
        if batch.has_producer_id:
            key = target, batch.producer_id, batch.producer_epoch
            self[key] = batch.base_sequence, ErrorCode(error_code)
            if len(self) > KEPT_MAX:
                del self[next(iter(self))]

    def check(self, target: Target, records: Buffer, log: PartitionLog) -> None:
        """Raise KafkaError if the batch would overtake a refused one.

        A batch that is sent again passes, so a real gap is reported on the second attempt.
        """
        if len(records) < HEADER_BYTES:
            return
        batch = RecordBatchView(records)
        refused = self.pop((target, batch.producer_id, batch.producer_epoch), None)
        if refused is None:
            return
        sequence, error_code = refused
        is_later = 0 < add_to_sequence(batch.base_sequence, -sequence) < HALF_OF_SEQUENCES
        known = log.producers.get(batch.producer_id)
        is_next = (
            known is not None
            and known.epoch == batch.producer_epoch
            and add_to_sequence(known.last_sequence, 1) == batch.base_sequence
        )
        if is_later and not is_next:
            raise KafkaError(error_code, "an earlier batch has to be sent again first")
