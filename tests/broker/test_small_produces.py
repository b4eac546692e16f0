"""Small Produce requests share a write, and are answered as if each had been served alone."""

from __future__ import annotations

import asyncio
import errno
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.connection import PIPELINED_MAX, Connection
from flowlog.broker.controller.image import PartitionImage
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.replication.replicas import Replicas
from flowlog.broker.small_produces import SmallProduces, Written
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import codec, messages
from flowlog.wire.framing import frame

from .local_broker import LocalBroker
from .raw_client import RawClient

pytestmark = pytest.mark.anyio

PRODUCE, METADATA, VERSION = 0, 3, 8
TOPIC = "orders"
FOLLOWER = 2
BATCH = build_batch([Record(None, b"value", (), 1)])


def request(batch: bytes = BATCH, *, number: int = 0, acks: int = -1, wait_ms: int = 9000) -> bytes:
    m = messages.produce
    rows = [m.PartitionProduceData(index=0, records=batch)]
    topics = [m.TopicProduceData(name=TOPIC, partition_data=rows)]
    message = m.ProduceRequest(acks=acks, timeout_ms=wait_ms, topic_data=topics)
    data = struct.pack(">hhih", PRODUCE, VERSION, number, -1)
    data += codec.write_request(PRODUCE, VERSION, message)
    return frame(len(data)) + data


async def settle() -> None:
    for _ in range(20):
        await asyncio.sleep(0)


class Socket(asyncio.Transport):
    """Keeps the responses: correlation id, error and base offset."""

    connection: Connection

    def __init__(self) -> None:
        super().__init__()
        self.answers: list[tuple[int, ErrorCode, int]] = []
        self.is_closed = False

    def write(self, data: Any) -> None:
        while data:
            size, number = struct.unpack_from(">ii", data)
            response = codec.read_response(PRODUCE, VERSION, data[8 : 4 + size])
            row = response.responses[0].partition_responses[0]
            self.answers.append((number, row.error_code, row.base_offset))
            data = data[4 + size :]

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    abort = close


class Scene:
    """A partition with one record, and connections whose bytes arrive when the test says."""

    def __init__(self, broker: LocalBroker) -> None:
        self._server: Any = broker._server
        self._small_produces = SmallProduces()
        self.partition = self._server._services.partitions.find(TOPIC, 0)
        self.partition.append(BATCH, now_ms=self._server._services.clock.now_ms())

    def send(self, *pieces: bytes) -> Socket:
        socket = Socket()
        socket.connection = Connection(
            self._server._services,
            self._small_produces,
            spawn=self._server._spawn,
            on_open=lambda _: True,
            on_close=lambda _: None,
            listener=self._server.config.client_listeners[0],
        )
        socket.connection.connection_made(socket)
        for piece in pieces:
            socket.connection.data_received(piece)
        return socket

    @contextmanager
    def segment_file(self) -> Iterator[Mock]:
        """A spy on the partition's file only: the broker writes others at times of its own."""
        pooled = self.partition.log.segments.active.log
        with patch.object(pooled, "descriptor", Mock(wraps=pooled.descriptor)) as file:
            yield file

    def add_follower(self) -> None:
        image = PartitionImage(0, (1, FOLLOWER), (1, FOLLOWER), 1, 0, 0)
        self.partition.replicas = Replicas(1, image, 1, 0)

    def replicate(self, end_offset: int) -> None:
        self.partition.on_replica_fetch(FOLLOWER, end_offset, 0, broker_epoch=1)


@pytest.fixture
async def scene(broker: LocalBroker) -> Scene:
    m = messages.metadata
    topics = [m.MetadataRequestTopic(name=TOPIC)]
    async with await RawClient.connect(broker.bootstrap) as client:
        await client.call(
            METADATA, 4, m.MetadataRequest(topics=topics, allow_auto_topic_creation=True)
        )
    return Scene(broker)


def ok(base_offset: int, number: int = 0) -> tuple[int, ErrorCode, int]:
    return number, ErrorCode.none, base_offset


async def test_requests_of_one_pass_share_a_write_and_fail_independently(scene: Scene) -> None:
    first = build_batch(
        [Record(None, b"v", (), 1)], producer_id=5, producer_epoch=0, base_sequence=0
    )
    with scene.segment_file() as file:
        sockets = [scene.send(request(b)) for b in (BATCH, BATCH[:-1] + b"?", first, first, BATCH)]
        await settle()
    corrupt = (0, ErrorCode.corrupt_message, -1)
    assert [s.answers for s in sockets] == [[ok(1)], [corrupt], [ok(2)], [ok(2)], [ok(3)]]
    assert (file.pwrite.call_count, scene.partition.high_watermark) == (1, 4)


async def test_nothing_is_acknowledged_if_the_write_fails(scene: Scene) -> None:
    with scene.segment_file() as file:
        file.pwrite.side_effect = OSError(errno.ENOSPC, "full")
        sockets = [scene.send(request()) for _ in range(2)]
        await settle()
    assert [s.answers for s in sockets] == [[(0, ErrorCode.kafka_storage_error, -1)]] * 2
    assert scene.partition.log.log_end_offset == 1


async def test_a_topic_that_flushes_is_not_acknowledged_from_memory(scene: Scene) -> None:
    log = scene.partition.log
    log.config = replace(log.config, flush_messages=1)
    socket = scene.send(request(acks=1))
    while not socket.answers:
        await settle()
    assert (socket.answers, log.recovery_point) == ([ok(1)], 2)


async def test_nothing_is_acknowledged_if_the_flush_fails(scene: Scene) -> None:
    log = scene.partition.log
    log.config = replace(log.config, flush_messages=1)
    with scene.segment_file() as file:
        file.sync.side_effect = OSError(errno.EIO, "broken")
        sockets = [scene.send(request()) for _ in range(2)]
        while not sockets[0].answers:
            await settle()
    assert [s.answers for s in sockets] == [[(0, ErrorCode.kafka_storage_error, -1)]] * 2


async def test_only_acks_all_waits_for_the_follower(scene: Scene) -> None:
    scene.add_follower()
    waiting, hasty = scene.send(request()), scene.send(request(acks=1))
    await settle()
    assert (waiting.answers, hasty.answers) == ([], [ok(2)])
    scene.replicate(2)
    await settle()
    assert waiting.answers == [ok(1)]


def shrink_isr(scene: Scene) -> None:
    scene.replicate(scene.partition.log.log_end_offset)
    scene.partition.lacks_replicas = True


@pytest.mark.parametrize(
    ("event", "error"),
    [
        (lambda scene: scene.partition.resign(), ErrorCode.not_leader_or_follower),
        (lambda scene: None, ErrorCode.request_timed_out),
        (shrink_isr, ErrorCode.not_enough_replicas_after_append),
    ],
)
async def test_what_is_not_safely_replicated_is_not_acknowledged(
    scene: Scene, event: Callable[[Scene], None], error: ErrorCode
) -> None:
    scene.add_follower()
    sockets = [scene.send(request(wait_ms=30)) for _ in range(2)]
    await asyncio.sleep(0)
    event(scene)
    while not sockets[0].answers:
        await settle()
    assert [s.answers for s in sockets] == [[(0, error, -1)]] * 2


async def test_acks_all_is_refused_while_the_isr_is_too_small(scene: Scene) -> None:
    scene.partition.lacks_replicas = True
    socket = scene.send(request())
    await settle()
    assert socket.answers == [(0, ErrorCode.not_enough_replicas, -1)]


def numbered(sequence: int) -> bytes:
    records = [Record(None, b"value", (), 1)]
    batch = build_batch(records, producer_id=7, producer_epoch=0, base_sequence=sequence)
    return request(batch, number=sequence)


@pytest.mark.parametrize("first", [0, 1], ids=["new producer", "known producer"])
@pytest.mark.parametrize(
    ("switch", "error"),
    [
        ("is_led_here", ErrorCode.not_leader_or_follower),
        ("lacks_replicas", ErrorCode.not_enough_replicas),
    ],
)
async def test_batches_behind_a_refused_one_get_its_error_and_no_gap_is_reported(
    scene: Scene, first: int, switch: str, error: ErrorCode
) -> None:
    socket = scene.send(*map(numbered, range(first)))
    await settle()
    with patch.object(scene.partition, switch, not getattr(scene.partition, switch)):
        socket.connection.data_received(numbered(first))
        await settle()
    for sequence in 1, 2, 0, 1, 2:
        socket.connection.data_received(numbered(first + sequence))
    await settle()
    sequences = range(first, first + 3)
    refused, written = [(n, error, -1) for n in sequences], [ok(n + 1, n) for n in sequences]
    assert socket.answers[first:] == refused + written


@pytest.mark.parametrize("first", [0, 1], ids=["new producer", "known producer"])
@pytest.mark.parametrize("cut", [0, 5], ids=["small", "in pieces"])
async def test_a_batch_does_not_overtake_one_that_was_truncated_under_another_leader(
    scene: Scene, first: int, cut: int
) -> None:
    socket = scene.send(*map(numbered, range(first)))
    await settle()
    scene.add_follower()
    data = numbered(first)
    for piece in filter(None, (data[:cut], data[cut:])):
        socket.connection.data_received(piece)
    await settle()
    scene.partition.resign()
    await settle()
    scene.partition.log.truncate_to(1 + first)
    scene.partition.is_led_here, scene.partition.replicas = True, None
    scene.partition.leader_epoch += 2
    for sequence in 1, 0, 1:
        socket.connection.data_received(numbered(first + sequence))
    await settle()
    sequences = first, first + 1
    refused = [(n, ErrorCode.not_leader_or_follower, -1) for n in sequences]
    assert socket.answers[first:] == refused + [ok(n + 1, n) for n in sequences]


async def test_batches_behind_a_gap_at_a_deposed_leader_get_the_retriable_error(
    scene: Scene,
) -> None:
    socket = scene.send(numbered(0))
    await settle()
    scene.add_follower()
    cluster = Mock(confirm_leadership=AsyncMock(side_effect=[set(), {scene.partition}]))
    with patch.object(RequestContext, "cluster", cluster):
        for sequence in 2, 3:  # Between the two, this broker is elected again.
            socket.connection.data_received(numbered(sequence))
            await settle()
    assert socket.answers[1:] == [(n, ErrorCode.not_leader_or_follower, -1) for n in (2, 3)]


@pytest.mark.parametrize(
    ("later", "errors"),
    [
        ((5, 5), [ErrorCode.not_enough_replicas, ErrorCode.out_of_order_sequence_number]),
        ((1,), [ErrorCode.none]),
    ],
    ids=["a real gap", "the refused one is in the log"],
)
async def test_a_refusal_hides_no_gap_and_delays_no_batch_that_is_next(
    scene: Scene, later: tuple[int, ...], errors: list[ErrorCode]
) -> None:
    socket = scene.send(numbered(0))
    await settle()
    with patch.object(scene.partition, "lacks_replicas", True):
        socket.connection.data_received(numbered(0))
    for data in map(numbered, later):  # In two pieces it is served like a large request.
        socket.connection.data_received(data[:5])
        socket.connection.data_received(data[5:])
    await settle()
    assert [error for _, error, _ in socket.answers[2:]] == errors


async def test_later_requests_are_appended_ahead_and_answered_in_order(scene: Scene) -> None:
    scene.add_follower()
    socket = scene.send(*(request(number=number) for number in range(8)))
    await settle()
    assert (socket.answers, scene.partition.log.log_end_offset) == ([], 1 + PIPELINED_MAX)
    for _ in range(2):
        scene.replicate(scene.partition.log.log_end_offset)
        await settle()
    assert socket.answers == [ok(number + 1, number) for number in range(8)]


async def test_a_response_that_is_ready_does_not_overtake(scene: Scene) -> None:
    scene.add_follower()
    socket = scene.send(request(), request(b"no batch", number=1))
    await settle()
    assert socket.answers == []
    scene.replicate(2)
    await settle()
    assert socket.answers == [ok(1), (1, ErrorCode.invalid_record, -1)]


@pytest.mark.parametrize("end", [Connection.eof_received, Connection.drain])
async def test_a_connection_that_ends_in_the_same_pass_gets_its_response(
    scene: Scene, end: Callable[[Connection], object]
) -> None:
    socket = scene.send(request())
    if end(socket.connection) is False:
        socket.close()
    await settle()
    assert (socket.answers, socket.is_closed) == ([ok(1)], True)


async def test_the_wait_ends_when_the_last_sender_has_left(scene: Scene) -> None:
    scene.add_follower()
    for socket in [scene.send(request()) for _ in range(2)]:
        await settle()
        assert scene.partition._waiters
        socket.close()
    await settle()
    assert not scene.partition._waiters


async def test_a_bug_disconnects_the_senders(scene: Scene) -> None:
    with patch.object(Written, "acknowledge", side_effect=AssertionError):
        sockets = [scene.send(request()) for _ in range(2)]
        await settle()
    assert all(socket.is_closed for socket in sockets)


async def test_after_a_half_close_all_writes_are_appended_and_no_response_is_skipped(
    scene: Scene,
) -> None:
    scene.add_follower()
    acks = [*[-1] * PIPELINED_MAX, 1, 0]
    socket = scene.send(b"".join(request(number=n, acks=one) for n, one in enumerate(acks)))
    assert socket.connection.eof_received()
    scene.replicate(scene.partition.log.log_end_offset)
    await settle()
    assert (scene.partition.log.log_end_offset, socket.answers) == (1 + len(acks), [])


async def test_a_waiting_request_that_fails_unexpectedly_closes_its_connection(
    scene: Scene,
) -> None:
    scene.add_follower()
    socket = scene.send(request() + frame(10) + struct.pack(">hhih", METADATA, 1, 1, -1))
    with patch.object(socket.connection, "_serve", side_effect=OSError(errno.EMFILE, "full")):
        scene.replicate(2)
        await settle()
    assert (socket.answers, socket.is_closed) == ([(0, ErrorCode.none, 1)], True)
