"""Sends a file's records to a topic in whole batches: the fast path of `flowlog produce`.

It uses flowlog's own Kafka client and C extension in place of librdkafka. The size limits of a
batch and of a record are computed here too.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Mapping
from itertools import repeat
from typing import Final

from flowlog.cli.common.text import plural
from flowlog.client.cluster import Cluster
from flowlog.client.direct.brokers import Brokers
from flowlog.client.direct.producer import BODY_RECORDS, Producer
from flowlog.client.direct.settings import unsupported
from flowlog.client.errors import ClientError
from flowlog.client.records import Headers
from flowlog.records import native
from flowlog.records.batch import HEADER_BYTES

from .produce_lines import RecordList

_BATCH_BYTES: Final = 512 << 10
_UNCONFIRMED_BYTES: Final = 8 << 20
"""After so many bytes, the writer waits for the broker and counts them as written."""
_RECORD_BYTES: Final = 12
"""What a record that is alone in its batch needs beside its key, value and headers."""


def batch_limit(cluster: Cluster, topic_settings: Mapping[str, str]) -> int | None:
    """The bytes that a batch may have. None if the topic hides its limit, or compression decides."""
    properties = cluster.settings.properties
    codec = properties.get("compression.type", properties.get("compression.codec", "none"))
    if codec != "none" or not topic_settings.get("max.message.bytes"):
        return None
    limit_bytes = int(topic_settings["max.message.bytes"])
    return min(limit_bytes, cluster.settings.number("message.max.bytes", limit_bytes))


def record_limit(batch_bytes: int, headers: Headers) -> int:
    """The bytes that a key and a value may have together."""
    header_bytes = sum(4 + len(name.encode()) + len(value or b"") for name, value in headers)
    return batch_bytes - HEADER_BYTES - _RECORD_BYTES - header_bytes


def can_write_batches(cluster: Cluster) -> bool:
    """Whether the native codec is built, and the direct producer honours the client's settings."""
    return native.codec is not None and unsupported(cluster.settings) is None


class BatchLoader:
    """A producer that loads the records of a file into one topic, in whole batches.

    It counts deliveries and failures as `RecordWriter` does.

    A record that is too large fails alone. Any other failure ends the load with a `ClientError`.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        limit_bytes: int,
        headers: Headers,
        partition: int | None,
    ) -> None:
        self.delivered_count = self.failed_count = 0
        self.first_error: ClientError | None = None
        self._topic = topic
        self._headers = list(headers) or None
        self._partition = -1 if partition is None else partition
        self._partition_count = len(cluster.partitions_of(topic))
        self._keyless = random.randrange(self._partition_count)
        self._record_bytes = record_limit(limit_bytes, headers)
        settings = cluster.settings
        batch_bytes = min(settings.number("batch.size", _BATCH_BYTES), limit_bytes)
        self._batcher = native.codec.Batcher(self._partition_count, batch_bytes)
        # A silent leader uses up one time limit. The second attempt goes to its successor.
        timeout_ms = settings.number("message.timeout.ms", int(2000 * cluster.timeout_s))
        timeout_s = settings.number("delivery.timeout.ms", timeout_ms) / 1000 or float("inf")
        brokers = Brokers(settings, timeout_s=cluster.timeout_s)
        self._producer = Producer(brokers, delivery_timeout_s=timeout_s)
        self._unconfirmed_count = self._unconfirmed_bytes = 0

    def __enter__(self) -> BatchLoader:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._unconfirmed_count:
                self._confirm()
        finally:
            self._producer.brokers.close()

    def load(self, lists: Iterator[RecordList], count: int | None) -> None:
        """Write all records, or the first `count`."""
        brokers = self._producer.brokers
        brokers.wait_for_topics([self._topic], brokers.timeout_s)
        for records in lists:
            if count is not None and len(records.values) >= count:
                self._write(records.part(range(count)))
                return
            self._write(records)
            count = count and count - len(records.values)

    def _write(self, records: RecordList) -> None:
        if large := records.larger_than(self._record_bytes):
            self.failed_count += len(large)
            self.first_error = self.first_error or ClientError(
                f"line {records.numbers[min(large)]}: {too_large(large[min(large)], self._topic)}",
                code="RECORD_TOO_LARGE",
                hint="raise max.message.bytes of the topic",
            )
            records = records.part([at for at in range(len(records.values)) if at not in large])
        now_ms = time.time_ns() // 1_000_000
        rows = zip(
            records.keys, records.values, repeat(now_ms), repeat(self._headers), strict=False
        )
        refused = self._batcher.add(rows, self._partition, self._keyless_partition())
        assert not refused, refused[0]
        self._unconfirmed_count += len(records.values)
        self._hand_over(everything=False)
        if self._unconfirmed_bytes + self._batcher.size_bytes >= _UNCONFIRMED_BYTES:
            self._confirm()

    def _keyless_partition(self) -> int:
        """The partition for records without a key. Those that have a leader take turns."""
        for _ in range(self._partition_count):
            self._keyless = (self._keyless + 1) % self._partition_count
            if self._producer.brokers.leader((self._topic, self._keyless)):
                break
        return self._keyless

    def _hand_over(self, *, everything: bool) -> None:
        for body in self._batcher.take(everything):
            self._producer.add(self._topic, body)
            self._unconfirmed_bytes += len(body[BODY_RECORDS])
        self._producer.pump()

    def _confirm(self) -> None:
        self._hand_over(everything=True)
        count = self._unconfirmed_count
        self._unconfirmed_count = 0
        self._unconfirmed_bytes = 0
        try:
            self._producer.flush(lambda: False)
        except ClientError as error:
            doubt = f"{error}; up to {plural(count, 'record')} after those counted may be written"
            raise ClientError(
                doubt, code=error.code, hint=error.hint, try_command=error.try_command
            ) from None
        self.delivered_count += count


def too_large(size_bytes: int, topic: str) -> str:
    """Why a record is refused."""
    return f"a record of {size_bytes:,} bytes is too large for max.message.bytes of {topic!r}"
