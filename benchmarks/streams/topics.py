"""Topics of a run: made, filled with the events, watched, read back."""

from __future__ import annotations

import time
from collections.abc import Iterable
from types import TracebackType
from typing import Protocol, Self

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.streams.events import PARTITION_COUNT

_READ_S = 60.0
_COORDINATOR_S = 30.0
_KEPT = {"retention.ms": "-1"}


class Row(Protocol):
    """What can be published."""

    @property
    def key(self) -> str: ...
    @property
    def at_ms(self) -> int: ...
    @property
    def partition(self) -> int: ...

    def encoded(self) -> bytes: ...


def create_topics(bootstrap: str, source: str, target: str) -> None:
    """An input and an output."""
    create_input(bootstrap, source)
    create_output(bootstrap, target)


def create_input(bootstrap: str, *names: str) -> None:
    """Topics that keep everything: the events lie in the past, and would be old enough to go."""
    _create(bootstrap, [NewTopic(n, PARTITION_COUNT, 1, config=_KEPT) for n in names])


def create_output(bootstrap: str, name: str) -> None:
    """A topic that notes when the broker appended each record."""
    config = {"message.timestamp.type": "LogAppendTime"}
    _create(bootstrap, [NewTopic(name, PARTITION_COUNT, 1, config=config)])


def _create(bootstrap: str, new: list[NewTopic]) -> None:
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    for future in admin.create_topics(new).values():
        future.result(30)


def publish(bootstrap: str, topic: str, rows: Iterable[Row]) -> int:
    """Write the rows; return how many records that made."""
    producer = ck.Producer({"bootstrap.servers": bootstrap, "linger.ms": 20})
    total = 0
    for row in rows:
        while True:
            try:
                producer.produce(
                    topic,
                    key=row.key,
                    value=row.encoded(),
                    timestamp=row.at_ms,
                    partition=row.partition,
                )
                break
            except BufferError:
                producer.poll(0.1)
        total += 1
    if producer.flush(60):
        raise TimeoutError("the rows were not acknowledged within a minute")
    return total


class CommittedOffsets:
    """Asks again and again how far a group has committed a topic; `with` ends it."""

    def __init__(self, bootstrap: str, group: str, topic: str) -> None:
        # read_uncommitted: what a transaction is about to commit is not waited for, nor counted.
        self._consumer = ck.Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": group,
                "isolation.level": "read_uncommitted",
                "log_level": 0,
            }
        )
        self._partitions = [ck.TopicPartition(topic, p) for p in range(PARTITION_COUNT)]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._consumer.close()

    def count(self) -> int:
        """The sum of the committed offsets."""
        return sum(max(0, p.offset) for p in self._consumer.committed(self._partitions, timeout=30))


def wait_coordinator(bootstrap: str, group: str, topic: str) -> None:
    """Return once the group has a coordinator.

    A new Apache Kafka makes its offsets topic only now, and a librdkafka admin client that asks
    meanwhile crashes its process (confluentinc/librdkafka#5040).
    """
    deadline = time.monotonic() + _COORDINATOR_S
    with CommittedOffsets(bootstrap, group, topic) as committed:
        while True:
            try:
                committed.count()
                return
            except ck.KafkaException:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)


def read_all(bootstrap: str, topic: str) -> tuple[list[tuple[bytes, bytes]], float]:
    """Every committed answer's key and value, and when the last was appended, in s since 1970."""
    consumer = ck.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "reader",
            "log_level": 0,
            "enable.partition.eof": True,
            "fetch.queue.backoff.ms": 5,
        }
    )
    records: list[tuple[bytes, bytes]] = []
    last_ms = 0
    try:
        consumer.assign([ck.TopicPartition(topic, p, 0) for p in range(PARTITION_COUNT)])
        left = set(range(PARTITION_COUNT))
        deadline = time.monotonic() + _READ_S
        while left:
            if time.monotonic() > deadline:
                raise TimeoutError(f"read {len(records)} answers, and there are more")
            for message in consumer.consume(10_000, 0.1):  # It waits for the last one in full.
                if message.error() is not None:
                    left.discard(message.partition())
                else:
                    records.append((message.key(), message.value()))
                    last_ms = max(last_ms, message.timestamp()[1])
    finally:
        consumer.close()
    return records, last_ms / 1000
