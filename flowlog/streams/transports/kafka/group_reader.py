"""A worker's consumer on librdkafka: delivers batches by partition and handles rebalances.

With either protocol of groups partition p of every topic of a sub-topology goes to the same member,
so that a task gets all of its inputs. Offsets and metadata are committed by the worker.
"""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from math import inf
from typing import Any, Final

from flowlog.client.cluster import Cluster, check_bootstrap
from flowlog.client.errors import NOT_ALLOWED, client_error, code_of, reading_error
from flowlog.client.fallback.watched_consumer import WatchedConsumer
from flowlog.client.reading.consuming import ConsumerLog
from flowlog.client.settings import new_client
from flowlog.streams.errors import StateError
from flowlog.streams.ports import (
    BATCH_RECORDS,
    Committed,
    GroupListener,
    GroupTerms,
    Polled,
    TopicPart,
)
from flowlog.streams.transports.shared.group_input import POLL_INTERVAL_MS, ClusterInput
from flowlog.streams.transports.shared.group_protocol import GroupProtocol, protocol_lost
from flowlog.streams.transports.shared.producer_rules import SILENT_BROKER_MS

from .leader_watch import LeaderWatch
from .sender import end_transaction_of

log: Final = logging.getLogger("flowlog.streams.group")

GIVE_BACK_S: Final = 10.0
_NOT_FETCHING: Final = ("_STATE", "_PREV_IN_PROGRESS")
"""librdkafka's seek errors for a partition not yet fetched; it will start at its first offset."""
_NO_ASSIGNOR: Final = re.compile("Fatal.*(assignor|not supported)", re.IGNORECASE)
"""Only the text of a fatal error has its cause."""
_SETTINGS: Final = {
    "socket.timeout.ms": SILENT_BROKER_MS,
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "auto.offset.reset": "earliest",
    "isolation.level": "read_committed",
    "enable.partition.eof": True,  # says that a task need not wait for more
    "max.poll.interval.ms": POLL_INTERVAL_MS,
    "queued.min.messages": 50_000,
    "queued.max.messages.kbytes": 65_536,
    "fetch.message.max.bytes": 1 << 20,
    "fetch.wait.max.ms": 100,
    "fetch.error.backoff.ms": 100,
    "fetch.queue.backoff.ms": 5,  # otherwise a full queue stalls fetching for a second
    "topic.metadata.refresh.fast.interval.ms": 100,
    "metadata.max.age.ms": 60_000,
}


class GroupReader(ClusterInput):
    """A worker's consumer on librdkafka: it joins the group, applies rebalances and polls records."""

    last_error_s = -inf

    def __init__(
        self, cluster: Cluster, protocol: GroupProtocol, terms: GroupTerms, stop: threading.Event
    ) -> None:
        from confluent_kafka import Consumer

        super().__init__(cluster, protocol, terms, stop)
        self.membership: Any = None
        """The group metadata as of the last assignment. Commits must use it: an evicted worker has
        no member id, and the broker accepts commits without one from anybody. With it, the group
        rejects a commit for partitions that it has reassigned (KIP-1251)."""
        self._member_id = ""
        self._log = ConsumerLog()
        own = {"group.id": self._group, "error_cb": self._note_error, "logger": self._log}
        check_bootstrap(cluster.settings)
        consumer = new_client(Consumer, protocol.librdkafka(cluster.settings, {**_SETTINGS, **own}))
        self.consumer = WatchedConsumer(consumer, group_wait_s=self.poll_interval_s)
        self._leaders = LeaderWatch(cluster)
        self._is_in_callback = self._is_closed = False
        self._callback_error: Exception | None = None

    def subscribe(self, listener: GroupListener) -> None:
        self._listener = listener
        if self._topics:
            self._subscribe()

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        """Return up to about `limit` messages, waiting only for the first.

        Raises:
            ClientError: the client has failed.
        """
        if not (limit := self.ration.allow(limit, timeout_s)):
            return Polled()
        first = self.consumer.poll(timeout_s)
        self._raise_callback_error()
        if not self._member_id and self._topics:  # a member without partitions has an id too
            self._note_member_id()
        messages = [] if first is None else [first, *self.consumer.consume(limit, 0)]
        self._raise_callback_error()
        self.ration.count += len(messages)
        polled = self._split(messages)
        polled.skipped = self._log.take_skipped()
        return polled

    def linger(self, wait_s: float, *, limit: int) -> Polled:
        """Wait, and then poll. The client fetches in the background meanwhile."""
        self._stop.wait(wait_s)
        return self.poll(0.0, limit=limit)

    def keep_alive(self) -> None:
        """Restart the poll interval. Asking for no message runs no callback either.

        Does nothing in a rebalance: after a nested call, confluent-kafka aborts the process at the
        next callback of the same poll.
        """
        if not self._is_in_callback:
            self.consumer.consume(0, 0)

    def pause(self, parts: Collection[TopicPart]) -> None:
        """Pause fetching these partitions."""
        if parts:
            self.consumer.pause(_topic_partitions(parts))

    def resume(self, parts: Collection[TopicPart]) -> None:
        """Resume paused partitions."""
        if parts:
            self.consumer.resume(_topic_partitions(parts))

    def read_again(self, offsets: Mapping[TopicPart, int]) -> None:
        """Seek to these offsets; an unknown offset means the partition's initial position.

        Buffered messages are dropped. Other partitions keep being read, whatever the group does.
        """
        from confluent_kafka import KafkaException

        for part, offset in offsets.items():
            try:
                self.consumer.seek(self._start_position(part, offset))
            except KafkaException as error:
                if error.args[0].name() not in _NOT_FETCHING:
                    raise client_error(error.args[0], f"read {part[0]} again") from None

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        return self.consumer.seen_ends(parts)

    def find_cut_off(self, parts: Collection[TopicPart], now_s: float) -> set[TopicPart]:
        return self._leaders.find_cut_off(parts, self.seen_ends(parts), now_s)

    def confirmed_s(self, part: TopicPart, seen_end: int) -> float:
        return self._leaders.confirmed_s(part, seen_end)

    def leader_epoch(self, part: TopicPart) -> int:
        return self._leaders.epoch(part)

    def connection_lost_s(self, part: TopicPart) -> float:
        """For any broker: the consumer does not say which one leads a partition."""
        return self._log.fetch_timed_out_s

    def ask_leaders(self, parts: Collection[TopicPart]) -> None:
        self._leaders.ask_now(parts)

    def _note_error(self, _: Any) -> None:
        self.last_error_s = time.monotonic()

    def member_id(self) -> str:
        """This worker's member id; "" before it has one. Thread-safe."""
        return self._member_id

    def _note_member_id(self) -> None:
        """Cache the member id: reading it while another thread polls can take seconds."""
        self._member_id = str(self.consumer.memberid() or "")

    def rejoin(self) -> None:
        """Rejoin the group so that new partitions are assigned.

        librdkafka does not rejoin by itself. With the consumer protocol, the broker handles it.
        """
        if self.is_incremental or not self._topics:
            return
        self.consumer.unsubscribe()
        self._subscribe()

    def _subscribe(self) -> None:
        self.consumer.subscribe(
            self._topics, on_assign=self._assign, on_revoke=self._revoke, on_lost=self._lose
        )

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Committed]:
        """The partitions with offset and metadata of the group's last commit.

        Raises:
            ClientError: the cluster does not say; also while a commit is under way.
        """
        from confluent_kafka import KafkaException

        if not parts:
            return []
        action = "read the committed offsets"
        try:
            entries = self.consumer.committed(
                _topic_partitions(parts), timeout=self._committed_timeout_s
            )
        except KafkaException as error:
            raise client_error(error.args[0], action) from None
        for part in entries:
            if part.error is not None:
                raise client_error(part.error, action)
        return [
            Committed(entry.topic, entry.partition, entry.offset, entry.metadata)
            for entry in entries
        ]

    def close(self) -> None:
        """Leave the group.

        Unsubscribes first: librdkafka can deadlock, hanging the whole process, if a consumer is
        closed while it is receiving an assignment.
        """
        from confluent_kafka import KafkaException

        if self._is_closed:
            return
        self._is_closed = True
        self._leaders.close()
        deadline_s = time.monotonic() + GIVE_BACK_S
        with suppress(KafkaException):
            self.consumer.unsubscribe()
            self.consumer.poll(0.02)
            while self.consumer.assignment() and time.monotonic() < deadline_s:
                self.consumer.poll(0.02)
        self.consumer.close()

    def _split(self, messages: Sequence[Any]) -> Polled:
        polled = Polled()
        batch: list[Any] = []
        last_topic = None
        last_partition = -1
        for message in messages:
            topic = message.topic()
            partition = message.partition()
            if topic != last_topic or partition != last_partition or message.error() is not None:
                last_topic = topic
                last_partition = partition
                if message.error() is not None:
                    self._handle_event(message, polled)
                    last_topic = None
                    continue
                batch = polled.batches.setdefault((topic, partition), [])
            batch.append(message)
        return polled

    def _handle_event(self, message: Any, polled: Polled) -> None:
        """Handle an EOF or error event; most errors are transient.

        Raises:
            ClientError: the client has failed.
            StateError: records are damaged.
        """
        error = message.error()
        if error.name() == "_PARTITION_EOF":
            polled.ends[message.topic(), message.partition()] = message.offset()
        elif error.name() == "INVALID_MSG":
            raise StateError(
                f"{message.topic()}-{message.partition()} has records that cannot be read:"
                f" {error.str()}",
                code="RECORDS_DAMAGED",
                hint="flowlog log verify shows what can be recovered; the broker's log shows"
                " where to resume",
            )
        elif code_of(error) == NOT_ALLOWED:
            raise reading_error(error, message.topic(), self._group)
        elif self.is_incremental and _NO_ASSIGNOR.search(error.str()):
            raise protocol_lost(error.str())
        elif error.fatal():
            raise client_error(error, "read")
        else:
            log.warning("%s", error.str())

    # Rebalances

    @contextmanager
    def _in_callback(self) -> Iterator[None]:
        """Keep an exception out of librdkafka's callback, for `poll` to raise afterwards."""
        self._is_in_callback = True
        try:
            with self.consumer.in_callback():
                yield
        except Exception as error:
            self._callback_error = error
        finally:
            self._is_in_callback = False

    def _assign(self, _consumer: Any, partitions: Sequence[Any]) -> None:
        with self._in_callback():
            self.membership = self.consumer.consumer_group_metadata()
            self._note_member_id()
            self._take_partitions(_parts(partitions))

    def _end_transaction_of(self, transactional_id: str) -> None:
        end_transaction_of(self._quick_cluster.settings, transactional_id)

    def _start_fetching(self, offsets: Mapping[TopicPart, int]) -> None:
        starts = [self._start_position(part, offset) for part, offset in offsets.items()]
        if self.is_incremental:
            self.consumer.incremental_assign(starts)
        else:
            self.consumer.assign(starts)

    def _start_position(self, part: TopicPart, offset: int) -> Any:
        from confluent_kafka import TopicPartition

        return TopicPartition(*part, self._start_offset(part, offset))

    def _revoke(self, _consumer: Any, partitions: Sequence[Any]) -> None:
        self.is_assigned = self.is_incremental
        with self._in_callback():
            self._listener.on_revoked(_parts(partitions))

    def _lose(self, _consumer: Any, _partitions: Sequence[Any]) -> None:
        self.is_assigned = False
        with self._in_callback():
            self._listener.on_lost()

    def _raise_callback_error(self) -> None:
        if self._callback_error is not None:
            error = self._callback_error
            self._callback_error = None
            raise error


def _parts(partitions: Sequence[Any]) -> list[TopicPart]:
    return [(partition.topic, partition.partition) for partition in partitions]


def _topic_partitions(parts: Collection[TopicPart]) -> list[Any]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(topic, partition) for topic, partition in parts]
