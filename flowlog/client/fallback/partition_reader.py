"""Reads partitions outside of any group, with librdkafka.

It is the fallback for settings, brokers and record formats that flowlog's own client does not support.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from itertools import groupby
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import NOT_ALLOWED, ClientError, code_of, reading_error
from flowlog.client.polling import Polled, TopicPart
from flowlog.client.settings import ClientSettings, new_client

from .watched_consumer import WatchedConsumer

log: Final = logging.getLogger("flowlog.client")

_SETTINGS: Final = {
    "queued.min.messages": 100_000,
    "fetch.message.max.bytes": 1 << 20,
    "fetch.wait.max.ms": 50,
    "fetch.queue.backoff.ms": 5,
}


class EmptyBatches:
    """A detector of a spurious MSG_SIZE_TOO_LARGE, caused by many empty batches.

    Compaction leaves such batches. librdkafka mistakes them for a record too large for a
    response, and continues after them. A real oversized record fails again at the same offset.
    """

    def __init__(self) -> None:
        self._too_large_at: dict[TopicPart, int] = {}

    def explain(self, event: Any) -> bool:
        """Whether a consumer may ignore this error."""
        if event.error().name() != "MSG_SIZE_TOO_LARGE":
            return False
        part = (event.topic(), event.partition())
        offset = int(event.offset())
        last_offset = self._too_large_at.get(part)
        self._too_large_at[part] = offset
        return offset != last_offset


class KafkaPartitionReader:
    """A reader of assigned partitions that uses librdkafka's consumer, without joining a group."""

    def __init__(
        self, settings: ClientSettings, *, is_strict: bool, committed_only: bool = True
    ) -> None:
        from confluent_kafka import Consumer

        essentials = {
            "auto.offset.reset": "earliest",
            "enable.partition.eof": True,
            "isolation.level": "read_committed" if committed_only else "read_uncommitted",
        }
        config = settings.for_reader(_SETTINGS | essentials)
        if is_strict:  # The user's properties must not hide an end or a loss.
            config |= essentials
        self._consumer = WatchedConsumer(new_client(Consumer, config))
        self._is_strict = is_strict
        self._empty_batches = EmptyBatches()
        self._failure: ClientError | None = None
        """To raise once the records before it are delivered."""

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        from confluent_kafka import TopicPartition

        self._consumer.assign([TopicPartition(*part, offset) for part, offset in offsets.items()])

    def unassign(self, part: TopicPart) -> None:
        from confluent_kafka import TopicPartition

        self._consumer.incremental_unassign([TopicPartition(*part)])

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        from confluent_kafka import Message

        polled = Polled()
        records = [] if self._failure else self._consume(timeout_s, limit, polled)
        if self._failure is not None and not records:
            failure = self._failure
            self._failure = None
            raise failure
        for topic, of_topic in groupby(records, Message.topic):  # They arrive in long runs.
            for number, run in groupby(of_topic, Message.partition):
                polled.batches.setdefault((topic, number), []).extend(run)
        return polled

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self._consumer.seen_ends(parts)

    def close(self) -> None:
        self._consumer.close()

    def _consume(self, timeout_s: float, limit: int, polled: Polled) -> list[Any]:
        """The records up to the first failure. The ends among them go to `polled`."""
        records = []
        for message in self._consumer.consume(limit, timeout_s):
            if message.error() is None:
                records.append(message)
            else:
                self._handle_event(message, polled)
                if self._failure is not None:
                    break
        return records

    def _handle_event(self, event: Any, polled: Polled) -> None:
        error = event.error()
        part = (event.topic(), event.partition())
        if error.name() == "_PARTITION_EOF":
            polled.ends[part] = event.offset()
        elif error.name() == "GROUP_AUTHORIZATION_FAILED":
            pass  # librdkafka insists on a group, but reads without its coordinator.
        elif self._empty_batches.explain(event):
            pass
        elif self._is_strict or error.fatal() or code_of(error) == NOT_ALLOWED:
            self._failure = reading_error(error, part[0])
        else:
            log.warning("%s", error.str(), extra=RARELY)
