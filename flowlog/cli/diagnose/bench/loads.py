"""The produce, consume and latency workloads of `flowlog bench`.

They run on confluent-kafka, with the defaults of current Kafka clients.

The results include Python's overhead: one to four microseconds a record.
"""

from __future__ import annotations

import random
import secrets
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count, cycle, islice
from typing import Any, Final

from flowlog.base.text_files import EncodingError, read_bytes, read_text
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError, reading_error, writing_error
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.producing import ProducerLog
from flowlog.client.settings import new_client
from flowlog.errors import ConfigError, FlowlogError

from .statistics import BYTES_PER_MB, Latencies, Throttle, rates

Report = Callable[[str], None]
"""Receives a progress line."""


@contextmanager
def writing_to(topic: str) -> Iterator[ProducerLog]:
    """The logger for a producer. Raises `ClientError` if that fails for good within the block."""
    from confluent_kafka import KafkaException

    log = ProducerLog()
    try:
        yield log
    except (KafkaException, SystemError) as error:
        raise log.error(error, topic) from None


def bench_producer(cluster: Cluster, on_delivery: Callable[[Any, Any], None], **own: Any) -> Any:
    """A producer. Precedence: the user's settings, `own`, defaults. Raises ConfigError."""
    from confluent_kafka import Producer

    settings = {
        "linger.ms": 5,
        "queue.buffering.max.kbytes": 32 * 1024,  # As much as a Java producer's buffer.memory.
        "delivery.timeout.ms": max(1000, int(cluster.timeout_s * 1000)),
        "allow.auto.create.topics": False,
        "on_delivery": on_delivery,
        **own,
    }
    if "acks" not in {*cluster.settings.properties, *own}:
        settings["enable.idempotence"] = True  # The default of current clients.
    return new_client(Producer, cluster.settings.librdkafka(settings))


def bench_consumer(cluster: Cluster, *, group: str | None, from_latest: bool) -> Any:
    """A consumer; without a group it commits nothing. Raises ConfigError."""
    from confluent_kafka import Consumer

    settings = {
        "group.id": group or "flowlog-bench",
        "enable.auto.commit": group is not None,
        "auto.offset.reset": "latest" if from_latest else "earliest",
        "allow.auto.create.topics": False,
        # With 100,000 records waiting librdkafka would fetch no more for a whole second.
        "fetch.queue.backoff.ms": 10,
    }
    return new_client(Consumer, cluster.settings.librdkafka(settings))


POOL_COUNT: Final = 1000
POOL_BYTES: Final = 32 * 1024 * 1024
_LETTERS: Final = bytes(ord("A") + i * 26 // 256 for i in range(256))


PAYLOAD_FILE_MAX_BYTES: Final = 128 * 2**20


def random_payloads(size_bytes: int, *, seed: int = 0) -> Iterator[bytes]:
    """Endless random payloads of letters A to Z, identical in each run. They come from a pool:
    generating each one would dominate the measurement.
    """
    rng = random.Random(seed)
    pool_count = max(1, min(POOL_COUNT, POOL_BYTES // max(1, size_bytes)))
    return cycle([rng.randbytes(size_bytes).translate(_LETTERS) for _ in range(pool_count)])


def file_payloads(path: str, delimiter: str, *, seed: int = 0) -> Iterator[bytes]:
    """Endless pieces of a file in random order.

    Raises:
        ConfigError: nothing is between the delimiters.
        OSError: the file cannot be read.
    """
    if not delimiter:
        raise ConfigError("--payload-delimiter is empty")
    try:
        data = read_text(path, max_bytes=PAYLOAD_FILE_MAX_BYTES).encode()
        separator = delimiter.replace("\r\n", "\n").replace("\r", "\n")
    except EncodingError:  # Binary payloads are sent as they are.
        data = read_bytes(path, max_bytes=PAYLOAD_FILE_MAX_BYTES)
        separator = delimiter
    pieces = [piece for piece in data.split(separator.encode()) if piece]
    if not pieces:
        raise ConfigError(f"{path} has no payloads", hint="one a line; see --payload-delimiter")
    random.Random(seed).shuffle(pieces)
    return cycle(pieces)


def numbered_payloads() -> Iterator[bytes]:
    """0, 1, 2 and so on as text."""
    return (b"%d" % number for number in count())


_SERVE_EVERY: Final = 64
"""Records between polls for delivery reports."""
_FULL_S: Final = 0.01


class ProduceLoad:
    """The produce benchmark, which writes records at full speed or at a rate.

    Latency is from the call to the acknowledgement.
    """

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        log: ProducerLog,
        *,
        num_records: int,
        warmup_records: int,
        throughput: float,
        report: Report,
        reporting_interval_s: float,
    ) -> None:
        cluster.partitions_of(topic)
        self._topic = topic
        self._num_records = num_records
        self._warmup_records = warmup_records
        self._throughput = throughput
        self._report = report
        self._interval_s = reporting_interval_s
        self._timeout_s = cluster.timeout_s
        self._producer = bench_producer(cluster, self._delivered, logger=log)
        self._answered = 0
        self._size_bytes = 0
        self.failed_count = 0
        self.first_error: ClientError | None = None
        self._latencies = Latencies(num_records - warmup_records)
        self._window = Latencies(0)
        self._window_started_s = 0.0

    def run(self, payloads: Iterator[bytes]) -> dict[str, Any]:
        """Send all records, wait for acknowledgements, and return results without the warm-up."""
        self._window_started_s = time.perf_counter()
        if self._warmup_records:
            self._send(payloads, self._warmup_records)
            self._producer.flush(self._timeout_s)
        started_s = time.perf_counter()
        self._send(payloads, self._num_records - self._warmup_records)
        unanswered = self._producer.flush(self._timeout_s)
        self.failed_count += unanswered
        seconds = time.perf_counter() - started_s
        return {
            "records": self._latencies.count,
            "failed": self.failed_count,
            "seconds": round(seconds, 3),
            **rates(self._latencies.count, self._size_bytes, seconds),
            **self._latencies.summary(),
        }

    def _send(self, payloads: Iterator[bytes], count: int) -> None:
        throttle = Throttle(self._throughput, time.perf_counter())
        is_throttled = self._throughput > 0
        for number, payload in enumerate(islice(payloads, count), start=1):
            self._write(payload)
            wait_s = throttle.wait_s(number, time.perf_counter()) if is_throttled else 0.0
            if wait_s or not number % _SERVE_EVERY:
                self._producer.poll(wait_s)
                self._maybe_report()

    def _write(self, payload: bytes) -> None:
        from confluent_kafka import KafkaException

        while True:
            try:
                self._producer.produce(self._topic, payload)
                return
            except BufferError:
                self._producer.poll(_FULL_S)
                self._maybe_report()
            except KafkaException as error:  # Such as a record that is too large.
                raise writing_error(error.args[0], self._topic) from None

    def _delivered(self, error: Any, message: Any) -> None:
        self._answered += 1
        if error is not None:
            self.failed_count += 1
            if self.first_error is None:
                self.first_error = writing_error(error, self._topic)
            return
        latency_s = message.latency() or 0.0
        self._window.add(latency_s)
        if self._answered > self._warmup_records:
            self._latencies.add(latency_s)
            self._size_bytes += len(message)

    def _maybe_report(self) -> None:
        now_s = time.perf_counter()
        seconds = now_s - self._window_started_s
        if seconds < self._interval_s:
            return
        window = self._window
        self._window = Latencies(0)
        self._window_started_s = now_s
        mean_ms = 1000 * window.total_s / max(1, window.count)
        self._report(
            f"{window.count:,} records, {window.count / seconds:,.0f} records/s, "
            f"{mean_ms:.1f} ms average, {1000 * window.max_s:.1f} ms maximum"
        )


_BATCH: Final = 1000


def consume_load(
    cluster: Cluster,
    topic: str,
    *,
    num_records: int,
    group: str | None,
    from_latest: bool,
    report: Report,
    reporting_interval_s: float,
) -> dict[str, Any]:
    """Read `num_records`, as a group member or with manual assignment. If no record arrives
    within the cluster's timeout, it stops early and `timed_out` is true.
    """
    partitions = cluster.partitions_of(topic)
    assigned_s: list[float] = []
    started_s = time.perf_counter()
    consumer = bench_consumer(cluster, group=group, from_latest=from_latest)
    try:
        if group is None:
            _assign(consumer, topic, partitions, from_latest=from_latest)
            assigned_s.append(started_s)
        else:
            consumer.subscribe(
                [topic], on_assign=lambda _c, _p: assigned_s.append(time.perf_counter())
            )
        count, size_bytes, last_s = _drain(
            consumer, num_records, cluster.timeout_s, report, reporting_interval_s
        )
    finally:
        consumer.close()
    ended_s = last_s or time.perf_counter()
    first_s = assigned_s[0] if assigned_s else ended_s
    return {
        "records": count,
        "mb": round(size_bytes / BYTES_PER_MB, 3),
        "seconds": round(ended_s - started_s, 3),
        **rates(count, size_bytes, ended_s - started_s),
        "rebalance_ms": round((first_s - started_s) * 1000, 3),
        "fetch_ms": round((ended_s - first_s) * 1000, 3),
        **rates(count, size_bytes, ended_s - first_s, "fetch_"),
        "timed_out": count < num_records,
    }


def _drain(
    consumer: Any, num_records: int, idle_s: float, report: Report, interval_s: float
) -> tuple[int, int, float]:
    """Records and bytes read, and when the last one came (0: none did)."""
    count = size_bytes = reported = 0
    last_s = 0.0
    idle_since_s = window_s = time.perf_counter()
    while count < num_records:
        messages = consumer.consume(min(_BATCH, num_records - count), 0.1)
        now_s = time.perf_counter()
        for message in messages:
            error = message.error()
            if error is None:
                count += 1
                size_bytes += len(message) + len(message.key() or b"")
                last_s = idle_since_s = now_s
            elif error.fatal() or not error.retriable():
                raise reading_error(error)
        if now_s - idle_since_s > idle_s:
            break
        if now_s - window_s >= interval_s:
            report(f"{count:,} records, {(count - reported) / (now_s - window_s):,.0f} records/s")
            reported = count
            window_s = now_s
    return count, size_bytes, last_s


def _assign(consumer: Any, topic: str, partitions: tuple[int, ...], *, from_latest: bool) -> None:
    from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, TopicPartition

    offset = OFFSET_END if from_latest else OFFSET_BEGINNING
    consumer.assign([TopicPartition(topic, number, offset) for number in partitions])


PAYLOAD_MIN_BYTES: Final = 12
"""Four characters identify the run, eight the record."""
_READY_POLL_S: Final = 0.05


def latency_load(
    cluster: Cluster,
    topic: str,
    log: ProducerLog,
    *,
    num_records: int,
    warmup_records: int,
    record_size: int,
    acks: str,
) -> dict[str, Any]:
    """Write and read one record at a time; latency is from the produce call to its arrival.

    Raises:
        ClientError: a record could not be written, or did not come within the time limit.
    """
    partitions = [Partition(topic, number) for number in cluster.partitions_of(topic)]
    ends = end_offsets(cluster, partitions)
    failures: list[ClientError] = []

    def delivered(error: Any, _message: Any) -> None:
        if error is not None:
            failures.append(writing_error(error, topic))

    own = {} if "acks" in cluster.settings.properties else {"acks": acks}
    producer = bench_producer(cluster, delivered, logger=log, **{"linger.ms": 0, **own})
    consumer = bench_consumer(cluster, group=None, from_latest=True)
    latencies = Latencies(num_records)
    mark = secrets.token_hex(2)
    try:
        _assign_at(consumer, ends)
        started_s = 0.0
        for number in range(-warmup_records, num_records):
            if number == 0:
                started_s = time.perf_counter()
            payload = f"{mark}{number & 0xFFFFFFFF:08x}".encode().ljust(record_size, b"x")
            sent_s = time.perf_counter()
            producer.produce(topic, payload)
            _wait_for(consumer, producer, payload, failures, cluster.timeout_s)
            if number >= 0:
                latencies.add(time.perf_counter() - sent_s)
        seconds = time.perf_counter() - started_s
        producer.flush(cluster.timeout_s)
    finally:
        consumer.close()
    return {
        "records": num_records,
        "record_size": record_size,
        "seconds": round(seconds, 3),
        **rates(num_records, num_records * record_size, seconds),
        **latencies.summary(),
    }


def _assign_at(consumer: Any, ends: Mapping[Partition, int]) -> None:
    from confluent_kafka import TopicPartition

    consumer.assign([TopicPartition(p.topic, p.number, offset) for p, offset in ends.items()])
    consumer.poll(_READY_POLL_S)


def _wait_for(
    consumer: Any, producer: Any, payload: bytes, failures: list[ClientError], timeout_s: float
) -> None:
    """Wait for the record, skipping records of other producers."""
    deadline_s = time.perf_counter() + timeout_s
    while time.perf_counter() < deadline_s:
        message = consumer.poll(min(0.1, timeout_s))
        producer.poll(0)
        if failures:
            raise failures[0]
        if message is None:
            continue
        error = message.error()
        if error is None:
            if message.value() == payload:
                return
        elif error.fatal() or not error.retriable():
            raise reading_error(error)
    raise FlowlogError(f"a record did not come back within {timeout_s:g} s", code="TIMED_OUT")
