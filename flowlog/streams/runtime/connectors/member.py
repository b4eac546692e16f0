"""A connector's place in its own consumer group, which says what this worker is to run."""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import NOT_ALLOWED, ClientError, client_error, code_of
from flowlog.client.settings import ClientSettings, new_client
from flowlog.streams.ports import Committed, Polled
from flowlog.streams.transports.kafka.sender import SILENT_BROKER_MS, to_client
from flowlog.streams.transports.kafka.watched_consumer import WatchedConsumer

log: Final = logging.getLogger("flowlog.streams.connectors")

TIMEOUT_S: Final = 10.0
LEAVE_WAIT_S: Final = 3.0
POLL_INTERVAL_MS: Final = 300_000
_DEFAULTS: Final = {
    "socket.timeout.ms": SILENT_BROKER_MS,
    "session.timeout.ms": 6_000,  # the least that Apache Kafka allows by default
    "heartbeat.interval.ms": 1_000,
    "max.poll.interval.ms": POLL_INTERVAL_MS,
    "queued.max.messages.kbytes": 16 << 10,
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 5,
}
_FIXED: Final = {
    "group.protocol": "classic",  # Its members may read what they like, from where they like.
    "partition.assignment.strategy": "roundrobin",
    "enable.auto.commit": False,
    "enable.partition.eof": True,
    "isolation.level": "read_committed",
    "auto.offset.reset": "error",
}
"""The user's settings are meant for the app's own group, and do not change these."""


class ConnectorMember:
    """Reads nothing until `read_from`, and stops reading at each rebalance. One thread uses it."""

    def __init__(self, settings: ClientSettings, group: str, topic: str, client_id: str) -> None:
        from confluent_kafka import Consumer

        self.partitions: Sequence[int] = ()
        self.rebalance_count = 0
        self._topic = topic
        config = settings.librdkafka({**_DEFAULTS, "group.id": group, "client.id": client_id})
        config.pop("group.remote.assignor", None)
        consumer = new_client(Consumer, {**config, **_FIXED, "group.id": group})
        self.consumer = WatchedConsumer(consumer, group_wait_s=POLL_INTERVAL_MS / 1000)
        self.consumer.subscribe([topic], on_assign=self._on_assign, on_revoke=self._on_revoke)

    def poll(self, timeout_s: float, *, limit: int = 1) -> Polled:
        """Wait until it has `limit` messages, or the time is over.

        Raises:
            ClientError: the cluster refuses, or records were deleted before they were read.
        """
        from confluent_kafka import Message

        polled, messages = Polled(), self.consumer.consume(limit, timeout_s)
        if any(map(Message.error, messages)):
            for event in filter(Message.error, messages):
                self._handle_event(event, polled)
            messages = [message for message in messages if message.error() is None]
        for number, run in groupby(messages, Message.partition):
            polled.batches.setdefault((self._topic, number), []).extend(run)
        return polled

    def read_from(self, offsets: Mapping[int, int]) -> None:
        """Read only these partitions, from these offsets."""
        self.consumer.assign(
            to_client([Committed(self._topic, *one, "") for one in offsets.items()])
        )

    def committed(self) -> dict[int, Committed]:
        """The group's offsets for those of its partitions that have one."""
        from confluent_kafka import KafkaException, TopicPartition

        asked = [TopicPartition(self._topic, number) for number in self.partitions]
        try:
            found = self.consumer.committed(asked, timeout=TIMEOUT_S)
        except KafkaException as error:
            raise client_error(error.args[0], "read the committed offsets") from None
        if problem := next((one.error for one in found if one.error), None):
            raise client_error(problem, "read the committed offsets")
        return {
            one.partition: Committed(one.topic, one.partition, one.offset, one.metadata)
            for one in found
            if one.offset >= 0
        }

    def commit(self, offsets: Sequence[Committed]) -> None:
        """Raises ClientError only for a denial. After any other failure, some records come twice."""
        from confluent_kafka import KafkaException

        try:
            self.consumer.commit(offsets=to_client(offsets), asynchronous=False)
        except KafkaException as error:
            if code_of(error.args[0]) == NOT_ALLOWED:
                raise client_error(error.args[0], "commit") from None
            log.debug("offsets of %s not committed: %s", self._topic, error.args[0].str())

    def close(self) -> None:
        """Leave the group, and only then close the consumer.

        librdkafka's close runs the rebalance callbacks that are queued, but ends the group's handler
        without waiting for them. One that is just then asking it waits for ever, and holds the GIL.
        """
        from confluent_kafka import KafkaException

        with suppress(KafkaException):
            self._leave()
        self.consumer.close()

    def _leave(self) -> None:
        """librdkafka finishes a rebalance before it unsubscribes. Then it drops the member's id."""
        self.consumer.unsubscribe()
        end_s = time.monotonic() + LEAVE_WAIT_S
        while time.monotonic() < end_s:
            has_id, count = bool(self.consumer.memberid()), self.rebalance_count
            self.consumer.consume(100, 0.01)
            if not has_id and count == self.rebalance_count:
                return

    def _on_assign(self, _consumer: Any, partitions: Sequence[Any]) -> None:
        self.read_from({})
        self.partitions = sorted(one.partition for one in partitions)
        self.rebalance_count += 1

    def _on_revoke(self, _consumer: Any, _partitions: Sequence[Any]) -> None:
        self.partitions = ()
        self.rebalance_count += 1

    def _handle_event(self, event: Any, polled: Polled) -> None:
        error = event.error()
        if error.name() == "_PARTITION_EOF":
            polled.ends[self._topic, event.partition()] = event.offset()
        elif error.name() == "_AUTO_OFFSET_RESET":  # The next start finds out why.
            text = f"cannot read {self._topic}: {error.str()}"
            raise ClientError(text, code="OFFSET_OUT_OF_RANGE", retriable=True)
        elif error.fatal() or error.name() == "INVALID_MSG" or code_of(error) == NOT_ALLOWED:
            raise client_error(error, f"read {self._topic}")
        else:
            log.warning("%s", error.str(), extra=RARELY)
