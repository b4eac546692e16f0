"""The producer behind `topic.send`, on librdkafka: sends at once when idle, and batches under load.

Its thread hands all waiting records to librdkafka and flushes them. Records that arrive meanwhile form
the next batch. A fixed `linger.ms` would delay a single record, or else split the batches.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from flowlog.base.background import new_future
from flowlog.base.logs import RARELY
from flowlog.client.cluster import check_bootstrap
from flowlog.client.errors import TIMED_OUT, ClientError, writing_error
from flowlog.client.producing import ProducerLog, request_producer_id
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings, new_client

from .records import Sent

log: Final = logging.getLogger("flowlog.streams.connection")

FLUSH_S: Final = 0.02
"""How long a slow partition holds up the records for the others."""
IDLE_S: Final = 1.0
CONNECT_S: Final = 0.5

SETTINGS: Final = {
    "enable.idempotence": True,
    "partitioner": "murmur2_random",  # Keys go where Java clients and workers put them.
    "linger.ms": 20,  # The flush ends it.
    "socket.nagle.disable": True,
    "socket.timeout.ms": 10_000,
    "delivery.timeout.ms": 30_000,
    "message.max.bytes": 64 << 20,  # The topic decides.
    "queue.buffering.max.messages": 1_000_000,
    "allow.auto.create.topics": False,
    "topic.metadata.propagation.max.ms": 5_000,
    # While it connects to a silent leader, only a refresh finds the new one.
    "topic.metadata.refresh.interval.ms": 3_000,
}
_ESSENTIALS: Final = {"delivery.report.only.error": False}
"""The user's settings do not override these."""

_Queued = tuple[str, OutgoingRecord, Future[Sent]]


class Writer:
    """A producer that hands records to librdkafka in a thread of its own.

    Any thread may write. It connects at the first record: a reader may lack the right to write.
    """

    def __init__(self, settings: ClientSettings, topics: Sequence[str]) -> None:
        """`topics`: some that exist."""
        self._settings = settings
        self._topics = topics
        self._producer: Any = None
        self._queue: deque[_Queued] = deque()
        self._unanswered = 0
        self._fatal: Any = None
        """The error after which the producer must be replaced."""
        self._log = ProducerLog()
        self._is_closing = False
        self._wake = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flowlog-send", daemon=True)
        self._thread.start()

    def write(self, topic: str, record: OutgoingRecord) -> Future[Sent]:
        """See `Connection.send`."""
        future: Future[Sent] = new_future()
        self._queue.append((topic, record, future))
        if not self._wake.is_set():
            self._wake.set()
        return future

    def close(self) -> None:
        """Wait until every record is acknowledged or has failed. Nothing may be written after it."""
        self._is_closing = True
        self._wake.set()
        self._thread.join()

    def _new_producer(self) -> Any:
        from confluent_kafka import Producer

        check_bootstrap(self._settings)
        self._log = ProducerLog()
        config = self._settings.librdkafka({**SETTINGS, "logger": self._log})
        producer = new_client(Producer, config | _ESSENTIALS)
        if self._topics:
            request_producer_id(producer, self._topics[0])
        return producer

    def _run(self) -> None:
        while not self._is_closing or self._queue or self._unanswered:
            is_idle = not (self._unanswered or self._queue or self._wake.wait(IDLE_S))
            if is_idle and self._producer is not None:
                self._serve(self._producer.poll, 0)  # for the log and token callbacks
            self._wake.clear()
            if self._fatal is not None and not self._unanswered:
                self._producer = self._fatal = None
            for _ in range(len(self._queue)):
                self._produce(*self._queue.popleft())
            if self._unanswered:
                self._serve(self._producer.flush, FLUSH_S)
        self._producer = None

    def _serve(self, call: Callable[[float], object], timeout_s: float) -> None:
        """Call `poll` or `flush`, which raise a fatal error once. The records fail at the next call."""
        from confluent_kafka import KafkaException

        try:
            call(timeout_s)
        except KafkaException as error:
            self._fatal = error.args[0]
        except Exception:  # Without this thread, every later send would wait for ever.
            if self._log.fatal is None:
                log.exception("a callback of the producer has failed", extra=RARELY)
            else:  # It came as a SystemError.
                self._fatal = self._log.fatal
        self._log.fail_queued(self._producer)

    def _produce(self, topic: str, record: OutgoingRecord, future: Future[Sent]) -> None:
        from confluent_kafka import KafkaException

        try:
            if self._producer is None:
                self._producer = self._new_producer()
            self._producer.produce(
                topic,
                record.value,
                record.key,
                -1 if record.partition is None else record.partition,
                on_delivery=partial(self._on_delivery, topic, future),
                timestamp=record.timestamp_ms or 0,
                headers=list(record.headers) or None,
            )
        except KafkaException as error:
            if error.args[0].name() == "_FATAL" and self._fatal is None:
                self._serve(self._producer.poll, CONNECT_S)  # Only a poll gives the reason.
            future.set_exception(self._error_of(error.args[0], topic))
        except BufferError:
            future.set_exception(full_error(topic))
        except Exception as error:  # an argument of the wrong type, or a setting that is refused
            future.set_exception(error)
        else:
            self._unanswered += 1

    def _on_delivery(self, topic: str, future: Future[Sent], error: Any, message: Any) -> None:
        self._unanswered -= 1
        if error is None:
            offset = message.offset()  # Unknown if a retry found the record already written.
            future.set_result(Sent(message.partition(), -1 if offset is None else offset))
        else:
            future.set_exception(self._error_of(error, topic))

    def _error_of(self, error: Any, topic: str) -> ClientError:
        if error.fatal() or error.name() in ("_FATAL", "_PURGE_QUEUE", "_PURGE_INFLIGHT"):
            error = self._fatal = self._log.fatal or self._fatal or error
        failure = writing_error(error, topic)
        return timeout_error(topic, self._settings) if failure.code == TIMED_OUT else failure


def full_error(topic: str) -> ClientError:
    return ClientError(
        f"cannot write to {topic!r}: too many records wait for the broker",
        code=TIMED_OUT,
        hint="this record was not written; wait for the earlier ones",
        retriable=True,
    )


def timeout_error(topic: str, settings: ClientSettings) -> ClientError:
    return ClientError(
        f"cannot write to {topic!r}: no acknowledgement from {settings.bootstrap}",
        code=TIMED_OUT,
        hint="the record may have been written all the same. Is the broker running? To wait"
        ' longer, raise settings={"delivery.timeout.ms": ...}',
        retriable=True,
    )
