"""The consumers (`Cursor`s) behind subscriptions: one on flowlog's own client, one on librdkafka."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Collection
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.cluster import check_bootstrap
from flowlog.client.direct.fetcher import Fetcher
from flowlog.client.errors import (
    UNSUPPORTED,
    ClientError,
    reading_error,
)
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.client.settings import ClientSettings, new_client
from flowlog.errors import FlowlogError

from .following import Batch, Offsets, overtaken_error, recreated_error

log: Final = logging.getLogger("flowlog.streams.connection")

BATCH_RECORDS: Final = 1_000

_READER: Final = {
    # A fetch returns as soon as there are records. This only delays partitions that join late.
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 5,
    "queued.max.messages.kbytes": 4 << 10,
    "socket.nagle.disable": True,
    "allow.auto.create.topics": False,
}
_READER_ESSENTIALS: Final = {
    "auto.offset.reset": "error",
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
}
"""The user's settings do not override these."""
_REFUSALS: Final = ("TOPIC_AUTHORIZATION_FAILED", "_BAD_COMPRESSION", "_BAD_MSG", "INVALID_MSG")


class DirectCursor:
    """A `Cursor` on flowlog's own fetcher.

    At records that only librdkafka reads, it hands over to a `KafkaCursor`.
    """

    def __init__(self, settings: ClientSettings, offsets: Offsets) -> None:
        self._settings = settings
        buffer = {"queued.max.messages.kbytes": str(_READER["queued.max.messages.kbytes"])}
        self._fetcher = Fetcher(
            dataclasses.replace(settings, properties={**buffer, **settings.properties})
        )
        self._successor: KafkaCursor | None = None
        self.add(offsets)

    def add(self, offsets: Offsets) -> None:
        if self._successor is not None:
            return self._successor.add(offsets)
        self._fetcher.assign(
            {(part.topic, part.number): offset for part, offset in offsets.items()}
        )

    def poll(self, timeout_s: float) -> Batch:
        if self._successor is not None:
            return self._successor.poll(timeout_s)
        try:
            fetched = self._fetcher.poll(timeout_s, limit=BATCH_RECORDS)
        except ClientError as error:
            if error.code != UNSUPPORTED:
                raise
            self._successor = KafkaCursor(
                self._settings, self._positions(self._fetcher.assignment())
            )
            self._fetcher.close()
            return Batch()
        for jump in fetched.jumps:
            if jump.cause == "recreated":
                raise recreated_error(jump.part[0])
            raise overtaken_error(Partition(*jump.part), jump.offset)
        for problem in fetched.errors:
            log.warning("%s", problem, extra=RARELY)
        records = [
            ReceivedRecord.of(message)
            for messages in fetched.records.values()
            for message in messages
        ]
        return Batch(records, self._positions([*fetched.records, *fetched.ends]))

    def close(self) -> None:
        (self._successor or self._fetcher).close()

    def _positions(self, parts: Collection[tuple[str, int]]) -> Offsets:
        return {Partition(*part): self._fetcher.position(part) for part in parts}


class KafkaCursor:
    """A `Cursor` on librdkafka's consumer."""

    def __init__(self, settings: ClientSettings, offsets: Offsets) -> None:
        from confluent_kafka import Consumer

        check_bootstrap(settings)
        config = settings.for_reader(_READER) | _READER_ESSENTIALS
        self._consumer: Any = new_client(Consumer, config)
        self._next: Offsets = {}
        self._failure: FlowlogError | None = None
        self.add(offsets)

    def add(self, offsets: Offsets) -> None:
        from confluent_kafka import TopicPartition

        self._next |= offsets
        added = [
            TopicPartition(part.topic, part.number, offset) for part, offset in offsets.items()
        ]
        self._consumer.incremental_assign(added)

    def poll(self, timeout_s: float) -> Batch:
        if self._failure is not None:
            raise self._failure
        first = self._consumer.poll(timeout_s)  # `consume` would wait for a full batch.
        if first is None:
            return Batch()
        records = []
        ends = {}
        for message in (first, *self._consumer.consume(BATCH_RECORDS, 0)):
            if (error := message.error()) is None:
                records.append(record := ReceivedRecord.of(message))
                ends[record.topic, record.partition] = record.offset + 1
            elif error.name() == "_PARTITION_EOF":
                ends[message.topic(), message.partition()] = message.offset()
            elif failure := self._failure_of(message, ends):
                self._failure = failure  # The records before it are delivered first.
                break
        offsets = {Partition(*part): offset for part, offset in ends.items()}
        self._next |= offsets
        return Batch(records, offsets)

    def close(self) -> None:
        self._consumer.close()

    def _failure_of(self, event: Any, ends: dict[tuple[str, int], int]) -> FlowlogError | None:
        """The error for an event of the consumer. None if librdkafka recovers by itself."""
        error = event.error()
        if error.name() == "_AUTO_OFFSET_RESET":
            part = Partition(event.topic(), event.partition())
            return overtaken_error(part, ends.get((part.topic, part.number), self._next[part]))
        if error.fatal() or error.name() in _REFUSALS:
            return reading_error(error, event.topic())
        if error.name() != "GROUP_AUTHORIZATION_FAILED":  # It reads without its coordinator.
            log.warning("%s", error.str(), extra=RARELY)
        return None
