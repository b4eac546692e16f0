"""Direct Kafka client: the idempotent producer. It writes each batch once and in order, even if
leaders change or links fail.

A *link* is a non-blocking connection to one broker.

A batch keeps its sequence number for good, and a broker knows the last five of a producer. So after
any doubt a partition starts again at its oldest batch without a response, and ignores the responses
to earlier attempts.

A batch that cannot be written fails the whole producer: later ones must not overtake it. `reset`
drops everything, and the producer goes on with a new id. Transactions are in `transaction.py`.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.base.logs import RARELY
from flowlog.client.errors import TIMED_OUT, UNSUPPORTED, ClientError, refusal
from flowlog.client.permissions import Permission
from flowlog.client.polling import TopicPart
from flowlog.client.remedies import has_remedy
from flowlog.records.batch import (
    HEADER,
    HEADER_BYTES,
    LENGTH_PREFIX_BYTES,
    MAGIC,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    TRANSACTIONAL_BIT,
    Codec,
    add_to_sequence,
)
from flowlog.records.builder import seal
from flowlog.records.compression import compress
from flowlog.wire import messages

from .brokers import ANY, Brokers, LeaderOf
from .call import BACKOFF_S, Call
from .link import Pending
from .rows import checking, topic_rows

log: Final = logging.getLogger("flowlog.client")

PRODUCE: Final = 0
IN_FLIGHT_MAX: Final = 5
"""Batches of a partition, and requests of a link."""
REQUEST_BYTES: Final = 1_000_000
"""A larger batch has a request to itself."""
ACK_TIMEOUT_MS: Final = 30_000
THROTTLED: Final = "the cluster throttles this client, which exceeds its quota (producer_byte_rate)"
STALL_S: Final = 0.5
WARN_S: Final = 5.0
TOPIC_WAIT_MS: Final = 30_000
"""A new topic may take so long to reach all brokers."""
EPOCH_MAX: Final = 2**15 - 1
_FORGOTTEN: Final = ("UNKNOWN_PRODUCER_ID", "OUT_OF_ORDER_SEQUENCE_NUMBER")
"""With one batch in flight, these say that the leader no longer knows the earlier ones."""

Body = tuple[int, int, int, int, bytes]
"""As `Batcher.take` returns it: partition, count, first and highest timestamp, records."""

BODY_PARTITION: Final = 0
BODY_COUNT: Final = 1
BODY_FIRST_TIMESTAMP: Final = 2
BODY_MAX_TIMESTAMP: Final = 3
BODY_RECORDS: Final = 4

GiveUp = Callable[[], bool]
"""Called every `STALL_S` of a wait; true ends it."""


class DeliveryError(ClientError):
    """The error raised when records cannot be written to `topic`."""

    def __init__(self, topic: str, error: ClientError) -> None:
        super().__init__(
            str(error), code=error.code, hint=error.hint, try_command=error.try_command
        )
        self.topic = topic


@dataclass(slots=True, eq=False)
class _Batch:
    """An encoded batch that is not acknowledged yet."""

    body: Body
    """Without its records, which follow the space for the header in `encoded`."""
    encoded: bytearray
    codec: Codec
    added_s: float
    is_numbered: bool = False
    failure_count: int = 0
    attempt: _Flight | None = None


@dataclass(slots=True, eq=False)
class _Queue:
    """A partition's batches that are not acknowledged. The first `sent_count` are in flight."""

    part: TopicPart
    batches: deque[_Batch] = field(default_factory=deque)
    sent_count: int = 0
    node_id: int = -1
    window: int = 1
    """1 until a batch is acknowledged: a broker that does not know the producer takes any sequence
    number, so the second batch could overtake a first one that fails."""
    due_s: float = -inf
    backoff_s: float = 0.0
    error: ClientError | None = None

    def rewind(self) -> None:
        for batch in self.batches:
            batch.attempt = None
        self.sent_count = 0
        self.window = 1


@dataclass(slots=True, eq=False)
class _Flight:
    """A Produce request in flight, and the batches that it carries."""

    pending: Pending
    batches: list[tuple[_Queue, _Batch]]


class Producer:
    """An idempotent producer. Used by one thread at a time; nothing moves between its calls."""

    transactional_id: str | None = None
    _window = IN_FLIGHT_MAX

    def __init__(self, brokers: Brokers, *, delivery_timeout_s: float = inf) -> None:
        """Set up a producer without an id. It gets one when it has its first batch."""
        self.brokers = brokers
        self.error: ClientError | None = None
        """Why it has failed. It then sends nothing until `reset`."""
        self.size_bytes = 0
        """Of the batches that are not acknowledged."""
        settings = brokers.settings
        self._codec = Codec[settings.text("compression.type", "none").upper()]
        self._delivery_timeout_s = delivery_timeout_s
        self._ack_timeout_ms = settings.number("request.timeout.ms", ACK_TIMEOUT_MS)
        # A leader is silent while it waits for its followers.
        silence_ms = max(self._ack_timeout_ms + 2000, round(1000 * brokers.timeout_s))
        self._silence_s = settings.number("socket.timeout.ms", silence_ms) / 1000
        self._retries = settings.number("retries", 2**31)
        self._request_bytes = min(
            REQUEST_BYTES, settings.number("message.max.bytes", REQUEST_BYTES)
        )
        self._topic_wait_s = (
            settings.number("topic.metadata.propagation.max.ms", TOPIC_WAIT_MS) / 1000
        )
        self._produce_versions = (3, 11)
        self._id = NO_PRODUCER_ID
        self._epoch = NO_PRODUCER_EPOCH
        self._sequences: dict[TopicPart, int] = {}
        self._epochs: dict[TopicPart, int] = {}
        """Of the partitions whose sequence numbers have started again."""
        self._queues: dict[TopicPart, _Queue] = {}
        self._flights: list[_Flight] = []
        self._call: Call | None = None
        """The request that batches wait for."""
        self._missing_since_s: dict[str, float] = {}
        self._next_look_s = inf

    def add(self, topic: str, body: Body) -> None:
        """Queue a batch. The caller bounds `size_bytes`, by `wait`."""
        if self.error is not None:
            return
        codec = self._codec
        records = body[BODY_RECORDS]
        if codec is not Codec.NONE:
            packed = compress(codec, records)
            codec, records = (
                (codec, packed) if len(packed) < len(records) else (Codec.NONE, records)
            )
        encoded = bytearray(HEADER_BYTES)
        encoded += records
        part = (topic, body[BODY_PARTITION])
        now_s = time.monotonic()
        if not self._queues:
            self._next_look_s = now_s + STALL_S
        if (queue := self._queues.get(part)) is None:
            queue = self._queues[part] = _Queue(part)
        queue.batches.append(_Batch((*body[:BODY_RECORDS], b""), encoded, codec, now_s))
        self.size_bytes += len(encoded)

    def partition_count(self, topic: str) -> int:
        """The topic's count of partitions, as far as known; 0 while it is looked up.

        Raises:
            DeliveryError: the topic is forbidden, or has been missing for too long.
        """
        known = self.brokers.topic(topic)
        if known is None:
            return 0
        if known.leaders:
            self._missing_since_s.pop(topic, None)
            return len(known.leaders)
        self.brokers.refresh()
        self._check_missing(topic, known.error)
        return 0

    def pump(self, timeout_s: float = 0.0) -> None:
        """Do the I/O that is possible, waiting up to `timeout_s` for some. A failure sets `error`."""
        if timeout_s > 0:
            due_s = min([inf, *(queue.due_s for queue in self._queues.values() if queue.due_s > 0)])
            due_s = min(due_s, self._call.due_s if self._call else inf)
            timeout_s = min(timeout_s, max(0.0, due_s - time.monotonic()))
        try:
            self.brokers.pump(timeout_s)
            self._take_responses()
            self._check_stalls()
            self._send()
            self._take_responses()  # A link may fail at once.
        except ClientError as error:
            self.fail(error)

    def wait(self, is_done: Callable[[], Any], give_up: GiveUp, call: Call | None = None) -> bool:
        """Pump until `is_done`, which may poll `call`; False if `give_up` ends it. Raises `error`."""
        ask_s = time.monotonic() + STALL_S
        timeout_s = 0.0
        warn_s = ask_s + WARN_S
        while True:
            self.pump(timeout_s)
            if self.error is not None:
                raise self.error
            if is_done():
                return True
            if time.monotonic() >= ask_s:
                if call and call.error and ask_s >= warn_s:
                    log.warning("%s; trying again", call.error, extra=RARELY)
                if give_up():
                    return False
                ask_s = time.monotonic() + STALL_S
            timeout_s = min(ask_s, call.due_s if call else inf) - time.monotonic()

    def flush(self, give_up: GiveUp) -> bool:
        """Wait until all batches are acknowledged; see `wait`."""
        return self.wait(lambda: not self._queues, give_up)

    def complete(self, call: Call, give_up: GiveUp) -> Any:
        """The response to a call; None if `give_up` ends the wait. Raises `ClientError`."""
        response = None

        def is_done() -> bool:
            nonlocal response
            response = call.poll()
            return response is not None

        self.wait(is_done, give_up, call)
        return response

    def fail(self, error: ClientError) -> None:
        """Drop all batches, and take no more until `reset`. The first error stays."""
        self.error = self.error or error
        for flight in self._flights:
            if flight.pending.sent_s == inf:  # It would only use up a quota.
                flight.pending.fail(error)
        self._queues = {}
        self._flights = []
        self._call = None
        self.size_bytes = 0
        self._take_id(NO_PRODUCER_ID, NO_PRODUCER_EPOCH)

    def reset(self) -> None:
        """Drop all batches, and forget a failure. Those in flight may still be written."""
        if self._queues:
            self.fail(ClientError("the batches were dropped", code=TIMED_OUT))
        self.error = None

    # What a transactional producer overrides

    def _admit(self, parts: Collection[TopicPart]) -> Collection[TopicPart]:
        """Of these partitions, which have leaders, those that may be written now."""
        if self._id != NO_PRODUCER_ID:
            return parts
        if self._call is None:
            request = messages.init_producer_id.InitProducerIdRequest(
                transactional_id=None, transaction_timeout_ms=2**31 - 1
            )
            self._call = Call(self.brokers, ANY, request, (0, 4), checking("get a producer id"))
        if (response := self._call.poll()) is None:
            return ()
        self._call = None
        self._take_id(response.producer_id, response.producer_epoch)
        return parts

    def _take_id(self, producer_id: int, epoch: int) -> None:
        self._id = producer_id
        self._epoch = epoch
        self._sequences.clear()
        self._epochs.clear()

    # Sending

    def _send(self) -> None:
        ready: dict[TopicPart, _Queue] = {}
        now_s = time.monotonic()
        for part, queue in self._queues.items():
            if now_s < queue.due_s:
                continue
            queue.due_s = -inf
            if (leader := self.brokers.leader(part)) is None:
                continue
            if leader.node_id != queue.node_id:  # The old leader may never respond.
                queue.node_id = leader.node_id
                queue.rewind()
            if _has_next(queue):
                ready[part] = queue
        if self._call is not None and self._call.due_s <= now_s and not ready:
            self._call.due_s = inf  # It goes on when a batch needs it.
        by_node: dict[int, list[_Queue]] = {}
        for part in self._admit(ready) if ready else ():
            by_node.setdefault(ready[part].node_id, []).append(ready[part])
        for node_id, queues in by_node.items():
            # The oldest first, so that no partition starves.
            queues.sort(key=lambda queue: queue.batches[queue.sent_count].added_s)
            waiting = deque(queues)
            link = self.brokers.link(node_id)
            while waiting and link.pending_count < IN_FLIGHT_MAX:
                batches = self._next_batches(waiting)
                pending = link.send(
                    PRODUCE,
                    self._produce_versions,
                    self._request(batches),
                    timeout_s=self._silence_s,
                )
                flight = _Flight(pending, batches)
                self._flights.append(flight)
                for queue, batch in batches:
                    batch.attempt = flight
                    if _has_next(queue):
                        waiting.append(queue)
                if pending.error is not None:
                    break  # Later batches must not go first on the next connection.

    def _next_batches(self, waiting: deque[_Queue]) -> list[tuple[_Queue, _Batch]]:
        """Take the batches of one request: at most one for each partition."""
        batches: list[tuple[_Queue, _Batch]] = []
        room_bytes = self._request_bytes
        while waiting:
            queue = waiting[0]
            batch = queue.batches[queue.sent_count]
            room_bytes -= len(batch.encoded)
            if batches and room_bytes < 0:
                break
            if not batch.is_numbered:
                self._number(queue.part, batch)
            queue.sent_count += 1
            batches.append((waiting.popleft(), batch))
        return batches

    def _number(self, part: TopicPart, batch: _Batch) -> None:
        _, count, first_timestamp_ms, max_timestamp_ms, _ = batch.body
        sequence = self._sequences.get(part, 0)
        self._sequences[part] = add_to_sequence(sequence, count)
        epoch = self._epochs.get(part, self._epoch)
        attributes = batch.codec | (TRANSACTIONAL_BIT if self.transactional_id else 0)
        HEADER.pack_into(
            batch.encoded,
            0,
            *(0, len(batch.encoded) - LENGTH_PREFIX_BYTES, -1, MAGIC, 0, attributes, count - 1),
            *(first_timestamp_ms, max_timestamp_ms, self._id, epoch, sequence, count),
        )
        seal(batch.encoded)
        batch.is_numbered = True

    def _request(self, batches: list[tuple[_Queue, _Batch]]) -> Any:
        kinds = messages.produce
        rows = (
            (queue.part[0], kinds.PartitionProduceData(index=queue.part[1], records=batch.encoded))
            for queue, batch in batches
        )
        return kinds.ProduceRequest(
            transactional_id=self.transactional_id,
            acks=-1,
            timeout_ms=self._ack_timeout_ms,
            topic_data=topic_rows(kinds.TopicProduceData, rows, "partition_data"),
        )

    # Responses

    def _take_responses(self) -> None:
        done = [flight for flight in self._flights if flight.pending.is_done]
        if done:
            self._flights = [flight for flight in self._flights if not flight.pending.is_done]
        for flight in done:
            error = flight.pending.error
            response = flight.pending.response
            if error is not None and error.code == UNSUPPORTED:
                raise error
            topics = () if error else response.responses
            rows = {
                (topic.name, row.index): row
                for topic in topics
                for row in topic.partition_responses
            }
            for queue, batch in flight.batches:
                if batch.attempt is flight:
                    batch.attempt = None
                    self._settle(queue, batch, rows.get(queue.part), flight.pending)

    def _settle(self, queue: _Queue, batch: _Batch, row: Any, pending: Pending) -> None:
        error = pending.error
        if row is not None and batch is queue.batches[0]:
            if row.error_code in (ErrorCode.none, ErrorCode.duplicate_sequence_number):
                queue.window = self._window
                queue.backoff_s = 0.0
                queue.error = None
                queue.sent_count -= 1
                return self._finish_first(queue, row.base_offset)
            topic, partition = queue.part
            action = f"write to {topic}-{partition}"
            needs = [Permission("Write", "topic", topic)]
            error = refusal(row.error_code, action, row.error_message, needs=needs)
            if not has_remedy(error.code):
                return self._give_up(queue, error)
        if error and pending.sent_s < inf and error.code != "CONCURRENT_TRANSACTIONS":
            batch.failure_count += 1
        self._retry(queue, error)
        if error and batch.failure_count > self._retries:
            self._give_up(queue, error)

    def _finish_first(self, queue: _Queue, outcome: int | ClientError) -> None:
        """A partition's oldest batch is done. `outcome` is its offset, or -1 if that is unknown."""
        self.size_bytes -= len(queue.batches.popleft().encoded)
        if not queue.batches:
            del self._queues[queue.part]

    def _give_up(self, queue: _Queue, error: ClientError) -> None:
        """A partition's oldest batch cannot be written."""
        raise DeliveryError(queue.part[0], error)

    def _retry(self, queue: _Queue, error: ClientError | None) -> None:
        queue.rewind()
        queue.backoff_s = BACKOFF_S.after(queue.backoff_s)
        queue.error = error
        queue.due_s = time.monotonic() + queue.backoff_s
        self.brokers.recover(LeaderOf(*queue.part), error.code if error else TIMED_OUT)

    def _check_stalls(self) -> None:
        now_s = time.monotonic()
        if now_s < self._next_look_s:
            return
        self._next_look_s = now_s + STALL_S
        gone: dict[str, ClientError] = {}
        for topic in {topic for topic, _ in self._queues}:
            try:
                self.partition_count(topic)
            except ClientError as missing:
                gone[topic] = missing
        for (topic, _), queue in list(self._queues.items()):
            while queue.batches and (error := gone.get(topic) or self._stall_error(queue, now_s)):
                self._give_up(queue, error)
        if any(flight.pending.sent_s < now_s - STALL_S for flight in self._flights):
            self.brokers.refresh()  # A dead machine is silent, and may have a successor already.

    def _stall_error(self, queue: _Queue, now_s: float) -> ClientError | None:
        topic, partition = queue.part
        added_s = queue.batches[0].added_s
        known = self.brokers.topic(topic)
        if known and 0 < len(known.leaders) <= partition and now_s >= added_s + 2 * STALL_S:
            return missing_partition(topic, partition)
        is_throttled = self.brokers.was_throttled(added_s)
        error = queue.error or (self._call and self._call.error)
        if now_s >= added_s + self._delivery_timeout_s:
            reason = (
                THROTTLED
                if is_throttled
                else error or self.brokers.last_error or "no broker responds"
            )
            text = f"records for {topic}-{partition} were not written in time: {reason}"
            return ClientError(text, code=TIMED_OUT)
        if (error or is_throttled) and now_s >= added_s + WARN_S:
            log.warning("%s", f"{error}; trying again" if error else THROTTLED, extra=RARELY)
        return None

    def _check_missing(self, name: str, code: ErrorCode) -> None:
        needs = [Permission("Write", "topic", name)]
        error = refusal(code or ErrorCode.leader_not_available, f"write to {name}", needs=needs)
        if not has_remedy(error.code):
            raise DeliveryError(name, error)
        now_s = time.monotonic()
        if code is not ErrorCode.unknown_topic_or_partition:
            self._missing_since_s.pop(name, None)
        elif now_s >= self._missing_since_s.setdefault(name, now_s) + self._topic_wait_s:
            del self._missing_since_s[name]
            raise DeliveryError(name, error)


class LastingProducer(Producer):
    """A producer that reports each batch's outcome, and goes on after one that fails.

    It is for callers that cannot redo their work.

    A partition has one batch in flight. After a failure it starts again at sequence 0 with a
    higher epoch, as in Java's producer (KIP-360), so the failed batch cannot land after a later
    one.
    """

    _window = 1

    def __init__(
        self,
        brokers: Brokers,
        report: Callable[[TopicPart, int, int | ClientError], None],
        *,
        delivery_timeout_s: float,
    ) -> None:
        """`report` gets a partition's batches in order: the count of records, and the offset or error."""
        super().__init__(brokers, delivery_timeout_s=delivery_timeout_s)
        self._report = report

    def is_busy(self, part: TopicPart) -> bool:
        return part in self._queues

    def fail(self, error: ClientError) -> None:
        for queue in list(self._queues.values()):
            while queue.batches:
                self._finish_first(queue, error)
        super().fail(error)

    def _finish_first(self, queue: _Queue, outcome: int | ClientError) -> None:
        count = queue.batches[0].body[BODY_COUNT]
        super()._finish_first(queue, outcome)
        self._report(queue.part, count, outcome)

    def _give_up(self, queue: _Queue, error: ClientError) -> None:
        batch = queue.batches[0]
        part = queue.part
        queue.rewind()
        was_first = self._sequences.get(part) == batch.body[BODY_COUNT]
        if batch.is_numbered:
            batch.is_numbered = False
            self._sequences[part] = 0
            self._epochs[part] = self._epochs.get(part, self._epoch) + 1
        if was_first or error.code not in _FORGOTTEN:
            self._finish_first(queue, error)
        if self._epochs.get(part) == EPOCH_MAX:
            raise ClientError("the producer needs a new id", code=TIMED_OUT)


def missing_partition(topic: str, partition: int) -> ClientError:
    text = f"cannot write to {topic}-{partition}: unknown partition"
    return ClientError(text, code="PARTITION_NOT_FOUND")


def _has_next(queue: _Queue) -> bool:
    return queue.sent_count < min(queue.window, len(queue.batches))
