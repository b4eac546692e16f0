"""Topics of a run: made, filled with the events, watched, read back."""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import closing
from itertools import filterfalse
from types import TracebackType
from typing import Self

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.streams.events import PARTITION_COUNT, Row

_READ_S = 60.0
_COORDINATOR_S = 30.0
_KEPT = {"retention.ms": "-1"}


def create_topics(bootstrap: str, source: str, target: str) -> None:
    """An input and an output."""
    create_input(bootstrap, source)
    create_output(bootstrap, target)


def create_input(bootstrap: str, *names: str, partition_count: int = PARTITION_COUNT) -> None:
    """Topics that keep everything: the events lie in the past, and would be old enough to go."""
    _create(bootstrap, [NewTopic(n, partition_count, 1, config=_KEPT) for n in names])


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
    producer = ck.Producer(
        {
            "bootstrap.servers": bootstrap,
            "linger.ms": 50,
            "partitioner": "murmur2_random",
            "max.in.flight": 1,  # A retry must not change the order.
        }
    )
    total = 0
    for key, value, timestamp_ms in rows:
        while True:
            try:
                producer.produce(topic, value, key, timestamp=timestamp_ms)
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


def delete_topics(bootstrap: str, run_name: str) -> None:
    """Delete a run's topics, so that the broker does not compact them during a later run.

    Quix Streams has the run's name in the middle of its topics' names.
    """
    admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
    names = [name for name in admin.list_topics(timeout=30).topics if run_name in name]
    for future in admin.delete_topics(names).values():
        future.result(30)


class Output:
    """The committed records of a topic, as far as they have been read."""

    def __init__(self, bootstrap: str, topic: str) -> None:
        self._bootstrap, self._topic = bootstrap, topic
        self._offsets = dict.fromkeys(range(PARTITION_COUNT), 0)
        self.keys: list[bytes] = []
        self.values: list[bytes] = []
        self.appended_s = 0.0
        """When the last one was appended, in seconds since 1970."""

    def read(self) -> Self:
        """Add the records that were committed since the last call."""
        settings = {
            "bootstrap.servers": self._bootstrap,
            "group.id": "reader",
            "log_level": 0,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.queue.backoff.ms": 5,
            "fetch.wait.max.ms": 5,
        }
        with closing(ck.Consumer(settings)) as consumer:
            for partition, offset in self._offsets.items():
                consumer.assign([ck.TopicPartition(self._topic, partition, offset)])
                self._read_partition(consumer, partition)
        return self

    def _read_partition(self, consumer: ck.Consumer, partition: int) -> None:
        deadline = time.monotonic() + _READ_S
        while time.monotonic() < deadline:
            messages = consumer.consume(1_000, 0.01)
            if records := list(filterfalse(ck.Message.error, messages)):
                self.keys += map(ck.Message.key, records)
                self.values += map(ck.Message.value, records)
                self._offsets[partition] = records[-1].offset() + 1
                self.appended_s = max(self.appended_s, records[-1].timestamp()[1] / 1000)
            if len(records) < len(messages):  # The end of the partition comes as an error.
                return
        raise TimeoutError(f"read {len(self.keys)} answers, and there are more")
