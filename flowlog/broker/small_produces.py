"""Small Produce requests of many connections, appended together.

With one record a request, the work around the record costs more than the record. So the requests
that arrive in one pass of the event loop are grouped by partition. Each batch gets all its checks,
and each sender needs its own right to write, but a group has one lookup, one write, one wake-up of
the readers and one wait for the commit.

Only the common case is handled here. A request that is refused, repeats a batch or begins a segment
goes back to its connection unchanged, and `handlers/produce.py` serves it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import Final, Protocol

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.acls import Operation
from flowlog.broker.durations import Durations
from flowlog.broker.handlers import produce
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.leader_hints import add_leader_hints
from flowlog.broker.handlers.common.parked import ParkedProduce, ParkedWaiter
from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError
from flowlog.wire.framing import response_start
from flowlog.wire.produce import ProducePartitionResult, ProduceTopicResult, write_produce_response
from flowlog.wire.small_produce import ProduceTemplate, SmallProduce

SMALL_BYTES_MAX: Final = 16 * 1024
"""The batches of a group are copied into one buffer."""

logger = logging.getLogger(__name__)


class Sender(Protocol):
    """The connection of a request. It gets one call of `answer_small` or `serve_alone`."""

    context: RequestContext

    def answer_small(self, response: bytes) -> None: ...

    def serve_alone(self, framed: bytes) -> None: ...

    def abort(self) -> None: ...


class Written(msgspec.Struct):
    """Produce requests that were appended together, below `end_offset`, and await their responses."""

    partition: Partition
    end_offset: int
    append_time_ms: int
    log_start_offset: int
    requests: list[tuple[Sender, SmallProduce, int]]
    """Each request with its sender and its batch's base offset."""
    timing: tuple[Durations, float] | None
    """Where to count the requests once they are answered, and when they began."""

    def acknowledge(self) -> None:
        append_time_ms = self.append_time_ms
        log_start_offset = self.log_start_offset
        for sender, request, base_offset in self.requests:
            sender.answer_small(
                request.template.response(request, base_offset, append_time_ms, log_start_offset)
            )
        if self.timing is not None:
            self.timing[0].add(perf_counter() - self.timing[1], len(self.requests))

    def answer_committed(self, acks: int) -> None:
        """The wait is over: only what enough replicas have kept is acknowledged."""
        error_code = produce.replication_error(self.partition, self.end_offset, acks)
        if error_code is None:
            self.acknowledge()
        else:
            self.fail(error_code)

    def fail(self, error_code: ErrorCode) -> None:
        for sender, request, _ in self.requests:
            template = request.template
            version = request.template.version
            row = ProducePartitionResult(
                request.index, error_code, -1, self.append_time_ms, self.log_start_offset
            )
            topics = [ProduceTopicResult(template.topic, template.topic_id, [row])]
            endpoints = add_leader_hints(topics, sender.context)
            body = write_produce_response(version, topics, node_endpoints=endpoints)
            start = response_start(produce.API_KEY, version, request.correlation_id, len(body))
            sender.answer_small(start + body)
        if self.timing is not None:
            self.timing[0].add(perf_counter() - self.timing[1], len(self.requests))


class ProduceGroup:
    """Requests for one partition with the same version, acks and timeout; one for each sender."""

    def __init__(self, template: ProduceTemplate, index: int) -> None:
        self._template = template
        self._index = index
        self.requests: list[tuple[Sender, SmallProduce]] = []
        self.is_appended = False
        self._wait: tuple[ParkedProduce[None], ParkedWaiter] | None = None
        self._waiting_count = 0

    def append(self) -> None:
        """Write the batches; answer now, or once the disk and the followers have them."""
        self.is_appended = True
        self._abort_on_bug(self._append)

    def leave(self) -> None:
        """A waiting sender has disconnected. The wait ends when the last one has."""
        self._waiting_count -= 1
        if self._wait is not None and not self._waiting_count:
            self._wait[0].end_wait()

    def _append(self) -> None:
        template = self._template
        services = self.requests[0][0].context.services
        if services.authorizer is not None and not self._keep_authorized():
            return
        now_ms = services.clock.now_ms()
        durations = services.request_durations
        timing = None if durations is None else (durations[produce.API_KEY], perf_counter())
        try:
            partition = produce.find_partition(
                services, template.topic, template.topic_id, self._index
            )
            produce.check_replicas(partition, template.acks)
            base_offsets = partition.append_together(
                [request.batch for _, request in self.requests],
                now_ms=now_ms,
                zstd_allowed=template.version >= produce.ZSTD_SINCE,
            )
        except KafkaError, OSError:
            for sender, request in self.requests:
                sender.serve_alone(request.framed)
            return
        log = partition.log
        append_time_ms = now_ms if log.config.takes_append_time else -1
        written = Written(
            partition, log.log_end_offset, append_time_ms, log.log_start_offset, [], timing
        )
        for (sender, request), base_offset in zip(self.requests, base_offsets, strict=True):
            if base_offset is None:
                sender.serve_alone(request.framed)
            else:
                written.requests.append((sender, request, base_offset))
        self._waiting_count = len(written.requests)
        if partition.is_committed(written.end_offset) or not written.requests:
            written.acknowledge()
            return
        if log.producers:
            target = template.topic or template.topic_id, self._index
            for sender, request, _ in written.requests:
                order = sender.context.client.batch_order
                order.note_written(target, request.batch, partition, services.metadata)
        self._wait_for_replicas(written)

    def _keep_authorized(self) -> bool:
        """Hand back the requests of senders that may not write; return whether any are left."""
        topic = self._template.topic
        topic_id = self._template.topic_id
        requests = self.requests
        self.requests = []
        for sender, request in requests:
            if sender.context.rights.topic_error(Operation.WRITE, topic, topic_id) is None:
                self.requests.append((sender, request))
            else:
                sender.serve_alone(request.framed)
        return bool(self.requests)

    def _wait_for_replicas(self, written: Written) -> None:
        """The records are in the leader's log. The answers wait until `acks` replicas have kept them."""
        acks = self._template.acks
        answer = partial(written.answer_committed, acks)
        parked = ParkedProduce([], answer, timeout_ms=self._template.timeout_ms)
        appended = [(written.partition, written.end_offset, None)]
        if parked.watch(appended, needs_all=acks == produce.ALL):
            waiter = ParkedWaiter(self._finish)
            self._wait = parked, waiter
            waiter.wait(parked)
        else:
            answer()

    def _finish(self) -> None:
        assert self._wait is not None
        parked, waiter = self._wait
        self._wait = None
        waiter.close()
        self._abort_on_bug(parked.answer)

    def _abort_on_bug(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception:  # The event loop would only log it, and leave the senders waiting.
            self._abort()

    def _abort(self) -> None:
        """Log a bug, and leave no sender waiting for ever: they retry after reconnecting."""
        logger.exception("Produce failed")
        for sender, _ in self.requests:
            sender.abort()


class SmallProduces:
    """A collector that groups the small Produce requests of one event loop pass by partition.

    All connections share it.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._groups: dict[tuple[bytes, int], ProduceGroup] = {}

    def add(self, sender: Sender, request: SmallProduce, *, schedules: bool) -> ProduceGroup:
        """Add a request to its group. With `schedules` false, the caller must call `append_all`."""
        key = request.template.key, request.index
        group = self._groups.get(key)
        if group is None:
            if schedules and not self._groups:
                self._loop.call_soon(self.append_all)
            group = self._groups[key] = ProduceGroup(request.template, request.index)
        group.requests.append((sender, request))
        return group

    def append_all(self) -> None:
        """Append the requests collected so far."""
        groups = self._groups
        self._groups = {}
        for group in groups.values():
            group.append()
