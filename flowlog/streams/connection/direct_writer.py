"""The producer behind `topic.send`, on flowlog's own Kafka client. `writer` uses librdkafka.

A record for an idle partition goes out at once. Those that arrive meanwhile form its next batch.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from concurrent.futures import Future
from contextlib import closing
from dataclasses import replace
from math import inf
from typing import Any, Final, NamedTuple

from flowlog.base.background import new_future
from flowlog.client.direct.brokers import Brokers
from flowlog.client.direct.producer import REQUEST_BYTES, STALL_S, LastingProducer
from flowlog.client.errors import CANNOT_CONNECT, NOT_ALLOWED, TIMED_OUT, ClientError, denial
from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.records.native import codec
from flowlog.streams.partitioner import partition_of

from .records import Sent
from .writer import SETTINGS, full_error, timeout_error

GATHER_S: Final = 0.5
"""Behind a batch that is stuck, records form the next one after this time, and their timeout starts."""


class _Row(NamedTuple):
    """A record that waits to be sent. Its first fields are those of the codec's rows."""

    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: Any
    partition: int | None
    future: Future[Sent]
    queued_s: float
    size_bytes: int


class DirectWriter:
    """A producer that batches and sends records in a thread of its own.

    Any thread may write. It connects at the first record: a reader may lack the right to write.
    """

    def __init__(self, settings: ClientSettings) -> None:
        defaults = {name: str(value) for name, value in SETTINGS.items()}
        del defaults["socket.timeout.ms"]  # It would cut short a leader's wait for its followers.
        settings = self._settings = replace(
            settings, properties={**defaults, **settings.properties}
        )
        self._timeout_s = settings.number("delivery.timeout.ms", 0) / 1000 or inf
        self._record_bytes = settings.number("message.max.bytes", 0)
        self._room_bytes = settings.number("queue.buffering.max.kbytes", 2**20) << 10
        self._room = settings.number("queue.buffering.max.messages", 0)
        self._sticky_s = settings.number("sticky.partitioning.linger.ms", 10) / 1000
        batch_bytes = min(settings.number("batch.size", REQUEST_BYTES), self._record_bytes)
        self._batcher = codec.Batcher(1, batch_bytes)
        self._brokers = Brokers(settings)
        self._producer = LastingProducer(
            self._brokers, self._report, delivery_timeout_s=self._timeout_s
        )
        self._queue: deque[tuple[str, _Row]] = deque()
        self._unplaced = defaultdict[str, deque[_Row]](deque)
        self._gathered = defaultdict[TopicPart, list[_Row]](list)
        self._batched = defaultdict[TopicPart, deque[_Row]](deque)
        """A row passes through these four in turn. Only the first is shared with other threads."""
        self._is_closing = self._is_woken = False
        self._thread = threading.Thread(target=self._run, name="flowlog-send", daemon=True)
        self._thread.start()

    def write(self, topic: str, record: OutgoingRecord) -> Future[Sent]:
        """See `Connection.send`."""
        future: Future[Sent] = new_future()
        key = record.key
        value = record.value
        at_ms = record.timestamp_ms or time.time_ns() // 1_000_000
        size_bytes = len(key or b"") + len(value or b"")
        more = record.partition, future, time.monotonic(), size_bytes
        self._queue.append((topic, _Row(key, value, at_ms, record.headers, *more)))
        if not self._is_woken:
            self._is_woken = True
            self._brokers.wake()
        return future

    def close(self) -> None:
        """Wait until every record is acknowledged or has failed. Nothing may be written after it."""
        self._is_closing = True
        self._brokers.wake()
        self._thread.join()

    def _run(self) -> None:
        producer = self._producer
        room = self._room
        has_new = False
        with closing(self._brokers):
            while not self._is_closing or self._queue or self._room < room:
                try:
                    producer.pump(0.0 if has_new else STALL_S)
                except Exception as error:  # Without this thread, every send would wait for ever.
                    producer.fail(ClientError(f"cannot write: {error!r}", code="SEND_FAILED"))
                self._is_woken = False
                for _ in range(len(self._queue)):
                    self._admit(*self._queue.popleft())
                for topic in list(self._unplaced):
                    self._place(topic)
                producer.error = None  # Its batches are reported, and it goes on with a new id.
                has_new = self._hand_over()

    def _admit(self, topic: str, row: _Row) -> None:
        self._room -= 1
        self._room_bytes -= row.size_bytes
        if row.size_bytes > self._record_bytes:
            text = f"cannot write to {topic!r}: the record exceeds message.max.bytes"
            self._finish(row, ClientError(text, code="RECORD_TOO_LARGE"))
        elif self._room < 0 or self._room_bytes < 0:
            self._finish(row, full_error(topic))
        else:
            self._unplaced[topic].append(row)

    def _place(self, topic: str) -> None:
        """Give the rows their partitions, once the topic's metadata is there."""
        rows = self._unplaced[topic]
        now_s = time.monotonic()
        failure = self._producer.error
        count = 0
        try:
            count = self._producer.partition_count(topic)
        except ClientError as error:
            failure = error
        keyless = None
        while rows and count:
            if (number := (row := rows.popleft()).partition) is not None:
                pass
            elif row.key is not None:
                number = partition_of(row.key, count)
            else:
                number = keyless = self._keyless(topic, count) if keyless is None else keyless
            self._gathered[topic, number].append(row)
        while rows and (failure or now_s >= rows[0].queued_s + self._timeout_s):
            self._finish(rows.popleft(), failure or timeout_error(topic, self._settings))
        if not rows:
            del self._unplaced[topic]

    def _keyless(self, topic: str, count: int) -> int:
        """Choose a partition for keyless records: the same for a while, and with a leader if possible."""
        first = hash(f"{time.monotonic() // self._sticky_s}")
        numbers = ((first + step) % count for step in range(count))
        return next(
            (number for number in numbers if self._brokers.leader((topic, number))), first % count
        )

    def _hand_over(self) -> bool:
        """Pass the gathered rows to the producer, and return whether it has new batches."""
        count = len(self._gathered)
        late_s = time.monotonic() - GATHER_S
        for part, rows in list(self._gathered.items()):
            if not self._producer.is_busy(part) or rows[0].queued_s < late_s:
                del self._gathered[part]
                refused = self._batcher.add(rows, 0, 0)
                for error, row in refused:
                    self._finish(row, error)
                self._batched[part] += (
                    [row for row in rows if not row.future.done()] if refused else rows
                )
                for _, size, first_ms, max_ms, body in self._batcher.take(True):
                    self._producer.add(part[0], (part[1], size, first_ms, max_ms, body))
        return len(self._gathered) < count

    def _report(self, part: TopicPart, count: int, outcome: int | ClientError) -> None:
        topic, number = part
        rows = self._batched[part]
        for index in range(count):
            if isinstance(outcome, ClientError):
                self._finish(rows.popleft(), self._explained(outcome, topic))
            else:
                self._finish(rows.popleft(), Sent(number, outcome + index if outcome >= 0 else -1))

    def _explained(self, error: ClientError, topic: str) -> ClientError:
        if error.code in (TIMED_OUT, CANNOT_CONNECT):
            return timeout_error(topic, self._settings)
        # A user who may write to no topic gets no producer id, and is told that the cluster denies it.
        name = "TOPIC_AUTHORIZATION_FAILED" if error.code == NOT_ALLOWED else ""
        return denial(name, f"write to {topic!r}", [Permission("Write", "topic", topic)]) or error

    def _finish(self, row: _Row, outcome: Sent | Exception) -> None:
        self._room += 1
        self._room_bytes += row.size_bytes
        if isinstance(outcome, Exception):
            row.future.set_exception(outcome)
        else:
            row.future.set_result(outcome)
