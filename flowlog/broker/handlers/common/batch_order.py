"""Keeps an idempotent producer's later batches from overtaking one that it has to send again.

A batch may be refused, or be truncated while another broker leads. By the time the next one arrives,
this broker may lead again. Kafka then reports a gap in the sequence, and librdkafka changes its epoch
and duplicates records (confluentinc/librdkafka#4953). If the partition does not know the producer,
Kafka writes the later batch, and librdkafka takes that as an acknowledgement of the lost one.
Here the later batch gets the error of the earlier one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.records.batch import HEADER_BYTES, Buffer, RecordBatchView, add_to_sequence

if TYPE_CHECKING:
    from flowlog.broker.controller.image import MetadataImage
    from flowlog.broker.replication.partition import Partition

TRANSIENT: Final = frozenset(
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
HALF_OF_SEQUENCES: Final = 2**30

Target = tuple[str | UUID | None, int]
"""A topic as the request names it, and a partition."""


class _Last(NamedTuple):
    """A producer's last batch for a partition."""

    producer_epoch: int
    base_sequence: int
    error_code: int
    leader_epoch: int | None
    """The leader epoch in which the batch was written; None if it was refused.

    The error applies only in a later epoch.
    """


class BatchOrder(dict[int, _Last]):
    """A check of the order of one connection's batches.

    It goes by each producer's last batch for each partition.

    Keys are hashed: a topic name may be as long as a client likes.
    """

    def note_refused(
        self, target: Target, records: Buffer | None, error_code: int, image: MetadataImage
    ) -> None:
        """A batch was not written."""
        if error_code in TRANSIENT and records is not None and len(records) >= HEADER_BYTES:
            self._note(target, records, error_code, None, image)

    def note_written(
        self, target: Target, records: Buffer, partition: Partition, image: MetadataImage
    ) -> None:
        """A batch was written, and is not committed yet."""
        self._note(target, records, ErrorCode.not_leader_or_follower, partition.leader_epoch, image)

    def _note(
        self,
        target: Target,
        records: Buffer,
        error_code: int,
        leader_epoch: int | None,
        image: MetadataImage,
    ) -> None:
        batch = RecordBatchView(records)
        if batch.has_producer_id:
            key = hash((target, batch.producer_id))
            self.pop(key, None)  # The oldest stays first.
            self[key] = _Last(batch.producer_epoch, batch.base_sequence, error_code, leader_epoch)
            if len(self) > image.names_max:
                del self[next(iter(self))]

    def check(self, target: Target, records: Buffer, partition: Partition) -> None:
        """Raise KafkaError if the batch would overtake one that has to be sent again.

        A batch that is sent again passes, so a real gap is reported on the second attempt.
        """
        if len(records) < HEADER_BYTES:
            return
        batch = RecordBatchView(records)
        last = self.pop(hash((target, batch.producer_id)), None)
        if last is None or last.leader_epoch == partition.leader_epoch:
            return
        distance = add_to_sequence(batch.base_sequence, -last.base_sequence)
        is_later = last.producer_epoch == batch.producer_epoch and 0 < distance < HALF_OF_SEQUENCES
        known = partition.log.producers.get(batch.producer_id)
        is_next = (
            known is not None
            and known.epoch == batch.producer_epoch
            and add_to_sequence(known.last_sequence, 1) == batch.base_sequence
        )
        if is_later and not is_next:
            raise KafkaError(
                ErrorCode(last.error_code), "an earlier batch has to be sent again first"
            )
