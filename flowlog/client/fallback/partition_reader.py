"""Reads changelogs and the topics of global tables with librdkafka."""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from itertools import groupby
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.bounded import Polled, TopicPart
from flowlog.client.cluster import check_bootstrap
from flowlog.client.errors import NOT_ALLOWED, client_error, code_of
from flowlog.client.permissions import Permission
from flowlog.client.settings import ClientSettings, new_client

from .watched_consumer import WatchedConsumer

log: Final = logging.getLogger("flowlog.streams.restore")

_SETTINGS: Final = {
    "auto.offset.reset": "earliest",
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
    "queued.min.messages": 100_000,
    "fetch.message.max.bytes": 1 << 20,
    "fetch.wait.max.ms": 50,
    "fetch.queue.backoff.ms": 5,
}


class KafkaPartitionReader:
    """See `PartitionReader`."""

    def __init__(self, settings: ClientSettings, *, is_strict: bool) -> None:
        from confluent_kafka import Consumer

        check_bootstrap(settings)
        self._consumer = WatchedConsumer(new_client(Consumer, settings.for_reader(_SETTINGS)))
        self._is_strict = is_strict

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        from confluent_kafka import TopicPartition

        self._consumer.assign([TopicPartition(*part, offset) for part, offset in offsets.items()])

    def unassign(self, part: TopicPart) -> None:
        from confluent_kafka import TopicPartition

        self._consumer.incremental_unassign([TopicPartition(*part)])

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        from confluent_kafka import Message

        polled, messages = Polled(), self._consumer.consume(limit, timeout_s)
        records = [message for message in messages if message.error() is None]
        if len(records) < len(messages):
            for event in messages:
                if event.error() is not None:
                    self._handle_event(event, polled)
        for topic, of_topic in groupby(records, Message.topic):  # They arrive in long runs.
            for number, run in groupby(of_topic, Message.partition):
                polled.batches.setdefault((topic, number), []).extend(run)
        return polled

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self._consumer.seen_ends(parts)

    def close(self) -> None:
        self._consumer.close()

    def _handle_event(self, event: Any, polled: Polled) -> None:
        error, part = event.error(), (event.topic(), event.partition())
        if error.name() == "_PARTITION_EOF":
            polled.ends[part] = event.offset()
        elif error.name() == "GROUP_AUTHORIZATION_FAILED":
            pass  # librdkafka insists on a group, but reads without its coordinator.
        elif self._is_strict or error.fatal() or code_of(error) == NOT_ALLOWED:
            needs = [Permission("Read", "topic", part[0])]
            raise client_error(error, f"read {part[0]}-{part[1]}", needs=needs)
        else:
            log.warning("%s", error.str(), extra=RARELY)
