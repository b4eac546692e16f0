"""A worker's consumer: delivers batches by partition and handles rebalances.

With either protocol of groups partition p of every topic of a sub-topology goes to the same member,
so that a task gets all of its inputs. Offsets and metadata are committed by the worker.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from flowlog.client.consuming import ConsumerLog
from flowlog.client.errors import ClientError, client_error, is_transient
from flowlog.client.settings import ClientSettings
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.tasks.task_set import Assigned, TopicPart

from .group_protocol import GroupProtocol
from .positions import decode_position

log: Final = logging.getLogger("flowlog.streams.group")

BATCH_RECORDS: Final = 1_000  # larger batches fall out of the processor's cache between two steps
COMMITTED_TIMEOUT_S: Final = 10.0
RETRY_PAUSE_S: Final = 0.2
POLL_INTERVAL_MS: Final = 300_000
GIVE_BACK_S: Final = 10.0
OFFSET_BEGINNING: Final = -2
OFFSET_UNKNOWN: Final = -1001
_NOT_FETCHING: Final = ("_STATE", "_PREV_IN_PROGRESS")
"""librdkafka's seek errors for a partition not yet fetched; it will start at its first offset."""
SILENT_BROKER_MS: Final = 10_000
"""After this a request goes to the new leader; by default a dead machine stalls it for a minute."""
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


@dataclass(slots=True)
class Polled:
    """Messages by topic and partition, and the end offsets of partitions that reached EOF."""

    batches: dict[TopicPart, list[Any]] = field(default_factory=dict)
    ends: dict[TopicPart, int] = field(default_factory=dict)


class GroupReader:
    """Used by the task thread only."""

    def __init__(
        self,
        settings: ClientSettings,
        protocol: GroupProtocol,
        group: str,
        topics: Sequence[str],
        *,
        tables: Collection[str],
        from_start: Collection[str] = (),
        before_assigned: Callable[[Sequence[TopicPart]], Sequence[TopicPart]],
        on_assigned: Callable[[Sequence[Assigned]], Collection[TopicPart]],
        on_revoked: Callable[[Sequence[TopicPart]], None],
        on_lost: Callable[[], None],
        on_no_offsets: Callable[[], None],
        stop: threading.Event,
    ) -> None:
        """The callbacks are called from within `poll` and `close`.

        Args:
            tables: topics that are read from their start unless the app has committed an offset.
            from_start: more topics for which `auto.offset.reset` does not count.
            before_assigned: called with new partitions before the committed offsets are read.
                Returns those whose tasks are whole now, which may have partitions from before.
            on_assigned: called with these; returns the ones that are not to be read yet.
            on_no_offsets: called before each new attempt to read the committed offsets.
            stop: a broker that is away is waited for until this is set.
        """
        from confluent_kafka import Consumer, KafkaException

        self.is_assigned = not topics  # A pattern may match nothing yet.
        self.membership: Any = None
        """The group metadata as of the last assignment. Commits must use it: an evicted worker has
        no member id, and the broker accepts commits without one from anybody. With it, the group
        rejects a commit for partitions that it has reassigned (KIP-1251)."""
        self._member_id = ""
        self.last_error_s = -inf
        """When a broker was last unreachable; the worker's backlog is unknown at such times."""
        interval_ms = settings.properties.get("max.poll.interval.ms", POLL_INTERVAL_MS)
        self._stop = stop
        self._protocol = protocol
        self._log = ConsumerLog()
        own = {**_SETTINGS, "group.id": group, "error_cb": self._note_error, "logger": self._log}
        try:
            self.consumer: Any = Consumer(protocol.librdkafka(settings, own))
        except KafkaException as error:
            raise client_error(error.args[0], "start the worker's consumer") from None
        self.poll_interval_s = int(interval_ms) / 1000
        self._tables = tables
        self._from_start = {*tables, *from_start}
        self._before_assigned = before_assigned
        self._on_assigned = on_assigned
        self._on_revoked = on_revoked
        self._on_lost = on_lost
        self._on_no_offsets = on_no_offsets
        self._is_in_callback = False
        self._callback_error: Exception | None = None
        self._topics = list(topics)
        if topics:
            self._subscribe()

    def poll(self, timeout_s: float, *, limit: int = BATCH_RECORDS) -> Polled:
        """Return up to about `limit` messages, waiting only for the first.

        Raises:
            ClientError: the client has failed.
        """
        first = self.consumer.poll(timeout_s)
        self._raise_callback_error()
        if not self._member_id and self._topics:  # a member without partitions has an id too
            self._note_member_id()
        messages = [] if first is None else [first, *self.consumer.consume(limit, 0)]
        self._raise_callback_error()
        if skipped := self._log.take_skipped():
            self._report_skipped(skipped)
        return self._split(messages)

    def _report_skipped(self, skipped: Mapping[TopicPart, int]) -> None:
        """Log deleted records, unless another worker processed them while this one was frozen."""
        committed = {}
        with suppress(ClientError):
            committed = {(p.topic, p.partition): p.offset for p in self.committed(skipped)}
        for part, offset in skipped.items():
            if committed.get(part, OFFSET_UNKNOWN) <= offset:
                log.error(
                    "%s-%d no longer has offset %d, which the app was to read next, so its results"
                    " may lack records. Check the topic's retention",
                    *part,
                    offset,
                )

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
        from confluent_kafka import KafkaException, TopicPartition

        for part, offset in offsets.items():
            try:
                self.consumer.seek(self._start_position(TopicPartition(*part, offset)))
            except KafkaException as error:
                if error.args[0].name() not in _NOT_FETCHING:
                    raise client_error(error.args[0], f"read {part[0]} again") from None

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The cached end offsets from each partition's last fetch; sends no request."""
        ends = {}
        for part in parts:
            with suppress(Exception):  # the partition is being revoked
                _, end = self.consumer.get_watermark_offsets(
                    *_topic_partitions([part]), cached=True
                )
                if end >= 0:
                    ends[part] = end
        return ends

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
        if self._protocol.is_incremental or not self._topics:
            return
        self.consumer.unsubscribe()
        self._subscribe()

    def _subscribe(self) -> None:
        self.consumer.subscribe(
            self._topics, on_assign=self._assign, on_revoke=self._revoke, on_lost=self._lose
        )

    def committed(self, parts: Collection[TopicPart]) -> Sequence[Any]:
        """The partitions with offset and metadata of the group's last commit.

        Raises:
            ClientError: the cluster does not say; also while a commit is under way.
        """
        from confluent_kafka import KafkaException

        if not parts:
            return []
        action = "read the committed offsets"
        try:
            found = self.consumer.committed(_topic_partitions(parts), timeout=COMMITTED_TIMEOUT_S)
        except KafkaException as error:
            raise client_error(error.args[0], action) from None
        for part in found:
            if part.error is not None:
                raise client_error(part.error, action)
        return found  # type: ignore[no-any-return]

    def close(self) -> None:
        """Leave the group.

        Unsubscribes first: librdkafka can deadlock, hanging the whole process, if a consumer is
        closed while it is receiving an assignment.
        """
        from confluent_kafka import KafkaException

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
        last_topic, last_partition = None, -1
        for message in messages:
            topic, partition = message.topic(), message.partition()
            if topic != last_topic or partition != last_partition or message.error() is not None:
                last_topic, last_partition = topic, partition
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
        elif error.fatal():
            raise client_error(error, "read")
        else:
            log.warning("%s", error.str())

    # Rebalances

    @contextmanager
    def _in_callback(self) -> Iterator[None]:
        """An exception must not get into librdkafka's callback; `poll` raises it afterwards."""
        self._is_in_callback = True
        try:
            yield
        except Exception as error:
            self._callback_error = error
        finally:
            self._is_in_callback = False

    def _assign(self, consumer: Any, partitions: Sequence[Any]) -> None:
        with self._in_callback():
            self.membership = consumer.consumer_group_metadata()
            self._note_member_id()
            new = {(p.topic, p.partition): p for p in partitions}
            committed = {(p.topic, p.partition): p for p in self._wait_for_committed(new)}
            for entry in committed.values():  # A table needs all rows, whatever a tool has set.
                position = decode_position(entry.metadata, entry.offset)
                if entry.topic in self._tables and position is None:
                    entry.offset = OFFSET_UNKNOWN
            assigned = [
                Assigned(p.topic, p.partition, p.offset, p.metadata) for p in committed.values()
            ]
            waiting = set(self._on_assigned(assigned))
            starts = [self._start_position(committed.get(part, new[part])) for part in new]
            if self._protocol.is_incremental:
                consumer.incremental_assign(starts)
            else:
                consumer.assign(starts)
            self.pause([part for part in new if part in waiting or part not in committed])
            earlier = committed.keys() - new.keys()
            self.read_again({part: committed[part].offset for part in earlier})
            self.resume(earlier - waiting)
            self.is_assigned = True

    def _wait_for_committed(self, parts: Collection[TopicPart]) -> Sequence[Any]:
        """The partitions to start and their committed offsets; retries while a broker is down.

        Raises:
            ClientError: it refuses, or the worker has to stop.
        """
        while True:
            try:
                return self.committed(self._before_assigned(list(parts)))
            except ClientError as error:
                if not is_transient(error) or self._stop.wait(RETRY_PAUSE_S):
                    raise
                log.warning("cannot start the assigned partitions yet: %s", error)
            self._on_no_offsets()

    def _start_position(self, partition: Any) -> Any:
        """Some topics without an offset are read from the start, whatever the reset policy."""
        if partition.offset < 0 and partition.topic in self._from_start:
            partition.offset = OFFSET_BEGINNING
        return partition

    def _revoke(self, _consumer: Any, partitions: Sequence[Any]) -> None:
        self.is_assigned = self._protocol.is_incremental
        with self._in_callback():
            self._on_revoked(_parts(partitions))

    def _lose(self, _consumer: Any, _partitions: Sequence[Any]) -> None:
        self.is_assigned = False
        with self._in_callback():
            self._on_lost()

    def _raise_callback_error(self) -> None:
        if self._callback_error is not None:
            error, self._callback_error = self._callback_error, None
            raise error


def _parts(partitions: Sequence[Any]) -> list[TopicPart]:
    return [(partition.topic, partition.partition) for partition in partitions]


def _topic_partitions(parts: Collection[TopicPart]) -> list[Any]:
    from confluent_kafka import TopicPartition

    return [TopicPartition(topic, partition) for topic, partition in parts]
