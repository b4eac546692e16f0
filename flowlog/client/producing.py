"""Produces records to one topic with librdkafka, and reports each delivery or failure.

`flowlog produce`, the web console and admin code use it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from .cluster import Cluster, check_bootstrap
from .errors import ClientError, writing_error
from .records import OutgoingRecord
from .settings import librdkafka_log, new_client

_QUEUE_POLL_S: Final = 0.1
_CONNECT_S: Final = 0.5
_ATTEMPTS: Final = 2
"""A silent leader uses up one time limit. The second attempt goes to its successor."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """One record's delivery report: its partition and offset, or an error."""

    topic: str
    partition: int
    offset: int
    """-1 after an error, and if only a later record's acknowledgement has confirmed this record."""
    error: ClientError | None = None


class ProducerLog:
    """A producer's `logger`, which remembers why the producer has failed for good.

    confluent-kafka raises that error inside `poll`, where later callbacks turn it into a
    `SystemError`, or lose it.
    """

    def __init__(self) -> None:
        self.fatal: Any = None
        """That error, once a poll has passed it."""

    def log(self, level: int, form: str, facility: str, name: str, text: str) -> None:
        if facility != "FATAL":
            librdkafka_log.log(level, form, facility, name, text)
            return
        from confluent_kafka import KafkaError

        is_denial = "authorization failed" in text
        code = KafkaError.TOPIC_AUTHORIZATION_FAILED if is_denial else KafkaError._FATAL
        self.fatal = KafkaError(code, text.partition("]: ")[2])

    def fail_queued(self, producer: Any) -> None:
        """If the producer has failed for good, fail the records that it will never send.

        librdkafka does that once. A record that it accepts at that moment would wait for its timeout.
        """
        if self.fatal is not None:
            producer.purge(in_flight=False)

    def error(self, raised: Exception, topic: str) -> Exception:
        """What to raise in place of an exception from the producer."""
        return raised if self.fatal is None else writing_error(self.fatal, topic)


class RecordWriter:
    """An idempotent producer to one topic that exists; counts what was delivered and what failed.

    A context manager: leaving it waits for all deliveries, up to twice the time limit.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        *,
        on_delivery: Callable[[Delivery], None] | None = None,
    ) -> None:
        cluster.partitions_of(topic)
        self.delivered_count = 0
        self.failed_count = 0
        self.first_error: ClientError | None = None
        self._topic = topic
        self._timeout_s = _ATTEMPTS * cluster.timeout_s + 2  # The delivery timeout comes first.
        self._on_delivery = on_delivery
        self._log = ProducerLog()
        self._producer = _producer(cluster, self._log)
        request_producer_id(self._producer, topic)

    def __enter__(self) -> RecordWriter:
        return self

    def __exit__(self, *_: object) -> None:
        self.flush()

    def write(self, record: OutgoingRecord) -> None:
        """Queue one record; waits while the queue is full."""
        from confluent_kafka import KafkaException

        partition = -1 if record.partition is None else record.partition
        while True:
            try:
                self._producer.produce(
                    self._topic,
                    value=record.value,
                    key=record.key,
                    headers=list(record.headers) or None,
                    on_delivery=self._delivered,
                    partition=partition,
                    timestamp=record.timestamp_ms or 0,
                )
            except BufferError:
                self._serve(self._producer.poll, _QUEUE_POLL_S)
                continue
            except KafkaException as error:
                failure = writing_error(error.args[0], self._topic)
                self._note(Delivery(self._topic, partition, -1, failure))
            break
        self._serve(self._producer.poll, 0)

    def flush(self) -> None:
        """Wait for all deliveries; those still pending after the timeout count as failed."""
        left = self._serve(self._producer.flush, self._timeout_s)
        if left:
            self._producer.purge()
            self._serve(self._producer.flush, self._timeout_s)

    def wait(self, seconds: float) -> None:
        """Poll for delivery reports for that long; used for pacing."""
        self._serve(self._producer.poll, seconds)

    def _serve(self, call: Callable[[float], int], timeout_s: float) -> int:
        """Call `poll` or `flush`. Raises `ClientError` if the producer has failed for good."""
        from confluent_kafka import KafkaException

        try:
            return call(timeout_s)
        except (KafkaException, SystemError) as error:
            self._log.fail_queued(self._producer)
            raise self._log.error(error, self._topic) from None

    def _delivered(self, error: Any, message: Any) -> None:
        if error is not None:
            cause = self._log.fatal if error.name() == "_PURGE_QUEUE" else None
            failure = writing_error(cause or error, self._topic)
            self._note(Delivery(self._topic, message.partition(), -1, failure))
        else:
            offset = message.offset()
            self._note(Delivery(self._topic, message.partition(), -1 if offset is None else offset))

    def _note(self, delivery: Delivery) -> None:
        if delivery.error is None:
            self.delivered_count += 1
        else:
            self.failed_count += 1
            self.first_error = self.first_error or delivery.error
        if self._on_delivery is not None:
            self._on_delivery(delivery)


def request_producer_id(producer: Any, topic: str) -> None:
    """Get a producer id now, instead of after librdkafka's retry delay of 0.5 to 1 s.

    librdkafka asks for the id after a metadata response. The first one comes over the bootstrap
    connection, which it then closes, so it takes two. Errors are left to the delivery reports.
    """
    from confluent_kafka import KafkaException

    with suppress(KafkaException):
        for _ in range(2):
            producer.list_topics(topic, timeout=_CONNECT_S)


def _producer(cluster: Cluster, log: ProducerLog) -> Any:
    from confluent_kafka import Producer

    check_bootstrap(cluster.settings)
    timeout_ms = min(max(1000, int(cluster.timeout_s * 1000)), 300_000)  # librdkafka's maximum
    settings = cluster.settings.librdkafka(
        {
            "logger": log,
            "enable.idempotence": True,
            "linger.ms": 5,
            # Keys go where Java clients and flowlog's own workers put them.
            "partitioner": "murmur2_random",
            "socket.timeout.ms": timeout_ms,
            "delivery.timeout.ms": max(1000, int(_ATTEMPTS * cluster.timeout_s * 1000)),
            # While it connects to a silent leader, only a refresh finds the new one.
            "topic.metadata.refresh.interval.ms": 1000,
            "metadata.max.age.ms": 900_000,
            "allow.auto.create.topics": False,
        }
    )
    return new_client(Producer, settings)
