"""Encodes a worker's output for one topic as Kafka record batches, without a Python call per record."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import Any

from flowlog.client.direct.producer import BODY_RECORDS, Producer
from flowlog.records.batch import HEADER_BYTES
from flowlog.records.native import codec
from flowlog.streams.errors import RecordTooLargeError
from flowlog.streams.ports import OUT_KEY, Refused, SignedRows


class TopicBatches:
    """A buffer that collects a topic's rows in batches, by partition.

    Full batches go to the producer at once, and the others at `hand_over`.
    """

    def __init__(
        self,
        producer: Producer,
        topic: str,
        partition_count: int,
        *,
        batch_bytes: int,
        record_bytes_max: int,
        sticky_s: float,
    ) -> None:
        """`sticky_s`: how long rows without a key go to the same partition."""
        self.partition_count = partition_count
        self._producer = producer
        self._topic = topic
        self._body_bytes_max = record_bytes_max - HEADER_BYTES
        self._batcher = codec.Batcher(partition_count, min(batch_bytes, record_bytes_max))
        self._sticky_s = sticky_s
        self._keyless = random.randrange(partition_count)
        self._keyless_until_s = 0.0

    @property
    def size_bytes(self) -> int:
        """The size of the rows that the producer does not have yet."""
        return int(self._batcher.size_bytes)

    def add(self, rows: Sequence[Any], partition: int) -> list[Refused]:
        """Add rows. Return those that cannot be encoded, or are too large for any topic."""
        before_bytes = self._batcher.size_bytes
        plain, suffix = (rows.unsigned, rows.signature) if type(rows) is SignedRows else (rows, b"")
        keyless = self._keyless_partition()
        refused: list[Refused] = self._batcher.add(plain, partition, keyless, suffix)
        may_have_giant = self._batcher.size_bytes - before_bytes > self._body_bytes_max
        has_giant = False
        for body in self._batcher.take(may_have_giant):
            if len(body[BODY_RECORDS]) > self._body_bytes_max:  # It is one row.
                has_giant = True
            else:
                self._producer.add(self._topic, body)
        return refused + self._giants(rows) if has_giant else refused

    def hand_over(self) -> None:
        """Give the producer the batches that are not full."""
        for body in self._batcher.take(True):
            self._producer.add(self._topic, body)

    def _giants(self, rows: Sequence[Any]) -> list[Refused]:
        """The rows that are too large even for a batch of their own, each with its error."""
        batcher = codec.Batcher(1, 1)
        refused = []
        for row in rows:
            batcher.add([row], 0, 0)
            if (size_bytes := batcher.size_bytes) > self._body_bytes_max:
                key = row[OUT_KEY].encode() if isinstance(row[OUT_KEY], str) else row[OUT_KEY]
                error: Exception = RecordTooLargeError(self._topic, HEADER_BYTES + size_bytes, key)
                refused.append((error, row))
            batcher.take(True)
        return refused

    def _keyless_partition(self) -> int:
        """The partition for rows without a key. The partitions that have a leader take turns."""
        if (now_s := time.monotonic()) >= self._keyless_until_s:
            self._keyless_until_s = now_s + self._sticky_s
            for _ in range(self.partition_count):
                self._keyless = (self._keyless + 1) % self.partition_count
                if self._producer.brokers.leader((self._topic, self._keyless)):
                    break
        return self._keyless
