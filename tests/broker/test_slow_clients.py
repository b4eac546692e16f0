"""What clients that dawdle, send too much or leave may cost a broker, in this process."""

from __future__ import annotations

import errno
import os
import random
import struct
import sys
from contextlib import AsyncExitStack, suppress
from itertools import cycle

import anyio
import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker import connection as connections
from flowlog.broker.connection import Connection
from flowlog.broker.handlers.common import context
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire import codec, messages
from tests.broker.local_broker import LocalBroker
from tests.waiting import until

from .disk_client import FETCH, PRODUCE, create, delete, fetch, produce, read
from .raw_client import API_VERSIONS, RawClient
from .sendfile import needs_sendfile

pytestmark = [pytest.mark.anyio, pytest.mark.thorough]

MIB = 1024 * 1024
DAY_MS = 24 * 3_600_000
METADATA = 3


def fetch_body(topic: str, *, max_bytes: int, max_wait_ms: int = 0, partitions: int = 1) -> bytes:
    m = messages.fetch
    rows = [
        m.FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=max_bytes)
        for index in range(partitions)
    ]
    request = m.FetchRequest(
        max_wait_ms=max_wait_ms,
        min_bytes=1,
        max_bytes=max_bytes * partitions,
        topics=[m.FetchTopic(topic=topic, partitions=rows)],
    )
    return codec.write_request(FETCH, 11, request)


def produce_body(topic: str, value: bytes) -> bytes:
    m = messages.produce
    rows = [m.PartitionProduceData(index=0, records=build_batch([Record(None, value, (), 0)]))]
    request = m.ProduceRequest(
        acks=-1,
        timeout_ms=9000,
        topic_data=[m.TopicProduceData(name=topic, partition_data=rows)],
    )
    return codec.write_request(PRODUCE, 9, request)


def connection_of(broker: LocalBroker, client: RawClient) -> Connection:
    port = client.stream.extra(anyio.abc.SocketAttribute.local_port)
    (found,) = (c for c in broker._server._connections if c.client.port == port)
    return found


def held_bytes(connection: Connection) -> int:
    """What the broker has in memory of a client's requests and of its own answers."""
    return (
        connection._frames.pending_bytes
        + sum(map(len, connection._waiting))
        + connection._transport.get_write_buffer_size()
    )


async def fill(client: RawClient, topic: str, *, partitions: int = 1, count: int = 12) -> None:
    """`count` records of half a MiB in each partition."""
    assert await create(client, topic, partitions) is ErrorCode.none
    rng = random.Random(1)
    for partition in range(partitions):
        for _ in range(count):
            value = rng.randbytes(MIB // 2)
            assert await produce(client, topic, value, partition=partition) is ErrorCode.none


async def test_a_large_answer_is_whole_and_in_order_however_slowly_it_is_read(
    broker: LocalBroker,
) -> None:
    async with (
        await RawClient.connect(broker.bootstrap) as client,
        await RawClient.connect(broker.bootstrap) as slow,
    ):
        await fill(client, "large", partitions=3)
        expected = [
            [(await fetch(client, "large", o, partition=p)).records for o in range(12)]
            for p in range(3)
        ]
        sent = await slow.send_body(FETCH, 11, fetch_body("large", max_bytes=8 * MIB, partitions=3))
        behind = await slow.send(METADATA, 9, messages.metadata.MetadataRequest(topics=[]))
        connection = connection_of(broker, slow)
        await until(lambda: connection._write_paused)
        assert held_bytes(connection) < 2 * MIB
        assert await produce(client, "large", b"others go on") is ErrorCode.none
        correlation_id, response = await slow.receive(FETCH, 11)
        assert correlation_id == sent
        rows = response.responses[0].partitions
        assert [bytes(row.records) for row in rows] == [b"".join(map(bytes, e)) for e in expected]
        assert (await slow.receive(METADATA, 9))[0] == behind
    assert broker._server._node.partitions.find("large", 0).log.environment.pool.pinned_count == 0


async def test_a_topic_that_is_deleted_under_a_slow_reader_is_sent_to_its_end(
    broker: LocalBroker,
) -> None:
    async with (
        await RawClient.connect(broker.bootstrap) as client,
        await RawClient.connect(broker.bootstrap) as slow,
    ):
        await fill(client, "large")
        pool = broker._server._node.partitions.find("large", 0).log.environment.pool
        whole = (await fetch(client, "large", max_bytes=8 * MIB)).records
        await slow.send_body(FETCH, 11, fetch_body("large", max_bytes=8 * MIB))
        connection = connection_of(broker, slow)
        await until(lambda: connection._write_paused)
        assert await delete(client, "large") is ErrorCode.none
        _, response = await slow.receive(FETCH, 11)
        assert response.responses[0].partitions[0].records == whole
        assert pool.pinned_count == 0


async def test_a_slow_reader_that_leaves_gives_everything_back(broker: LocalBroker) -> None:
    async with await RawClient.connect(broker.bootstrap) as client:
        await fill(client, "large")
        pool = broker._server._node.partitions.find("large", 0).log.environment.pool
        async with await RawClient.connect(broker.bootstrap) as slow:
            await slow.send_body(FETCH, 11, fetch_body("large", max_bytes=8 * MIB))
            connection = connection_of(broker, slow)
            await until(lambda: connection._write_paused)
            assert pool.pinned_count == 1
            assert connection._services.slow_readers == 1
        await until(lambda: pool.pinned_count == 0)
        await until(lambda: connection._services.slow_readers == 0)


async def test_many_slow_readers_get_smaller_pieces(
    broker: LocalBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(context, "SLOW_READERS_MAX", 0)
    async with await RawClient.connect(broker.bootstrap) as client:
        await fill(client, "large")
        await client.send_body(FETCH, 11, fetch_body("large", max_bytes=8 * MIB))
        connection = connection_of(broker, client)
        await until(lambda: connection._write_paused)
        # The socket may take part of a piece. The transport pauses only above its limit.
        _, limit = connection._transport.get_write_buffer_limits()
        assert held_bytes(connection) <= limit + context.READ_BYTES_SHORT + 100


async def test_a_fetch_ends_with_its_client(broker: LocalBroker) -> None:
    """Not with its longest wait, which may be 24 days."""
    async with await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "quiet") is ErrorCode.none
        partition = broker._server._node.partitions.find("quiet", 0)
        async with await RawClient.connect(broker.bootstrap) as waiting:
            await waiting.send_body(
                FETCH, 11, fetch_body("quiet", max_bytes=MIB, max_wait_ms=20 * DAY_MS)
            )
            await until(lambda: bool(partition._waiters))
        await until(lambda: not partition._waiters)
        await until(lambda: not broker._server._requests)


async def test_a_fetch_waits_no_longer_than_a_connection_may_be_idle() -> None:
    async with (
        LocalBroker(properties={"connections.max.idle.ms": "300"}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        assert await create(client, "quiet") is ErrorCode.none
        await client.send_body(
            FETCH, 11, fetch_body("quiet", max_bytes=MIB, max_wait_ms=20 * DAY_MS)
        )
        with anyio.fail_after(60):
            _, response = await client.receive(FETCH, 11)
        assert response.responses[0].partitions[0].error_code is ErrorCode.none


async def test_large_requests_behind_one_that_waits_stay_with_the_client(
    broker: LocalBroker,
) -> None:
    """Thirty of them would be 120 MB; all are answered in the end."""
    count = 30
    async with await RawClient.connect(broker.bootstrap) as client:
        assert await create(client, "quiet", max_message_bytes=str(8 * MIB)) is ErrorCode.none
        partition = broker._server._node.partitions.find("quiet", 0)
        async with (
            await RawClient.connect(broker.bootstrap) as eager,
            anyio.create_task_group() as tasks,
        ):
            await eager.send_body(FETCH, 11, fetch_body("quiet", max_bytes=MIB, max_wait_ms=DAY_MS))
            body = produce_body("quiet", b"x" * 4 * MIB)

            async def send() -> None:
                for _ in range(count):
                    await eager.send_body(PRODUCE, 9, body)

            await until(lambda: bool(partition._waiters))
            tasks.start_soon(send)
            connection = connection_of(broker, eager)
            await until(lambda: connection._read_paused)
            assert held_bytes(connection) < 2 * MIB
            assert await produce(client, "quiet", b"wakes the fetch") is ErrorCode.none
            assert (await eager.receive(FETCH, 11))[0] == 1
            for number in range(count):
                correlation_id, response = await eager.receive(PRODUCE, 9)
                assert correlation_id == number + 2
                row = response.responses[0].partition_responses[0]
                assert row.error_code is ErrorCode.none
    assert broker._server._request_memory.taken_bytes == 0


async def test_a_client_that_never_reads_is_held_up_and_then_hung_up_on() -> None:
    async with (
        LocalBroker(properties={"connections.max.idle.ms": "300"}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
    ):
        connection = connection_of(broker, client)
        requests = struct.pack(">ihhih", 10, API_VERSIONS, 0, 1, -1) * 1000
        most_bytes = 0
        with anyio.fail_after(60):
            while not connection._transport.is_closing():
                with anyio.move_on_after(0.1), suppress(anyio.BrokenResourceError):
                    await client.send_bytes(requests)
                most_bytes = max(most_bytes, held_bytes(connection))
        assert 0 < most_bytes < 2 * MIB


async def test_many_requests_in_one_read_do_not_hold_up_others(broker: LocalBroker) -> None:
    """In 64 kB there is room for minutes of work: questions for all topics of a large cluster."""
    count = 500
    async with (
        await RawClient.connect(broker.bootstrap) as other,
        await RawClient.connect(broker.bootstrap) as eager,
    ):
        assert await create(other, "wide", 100) is ErrorCode.none
        connection = connection_of(broker, eager)
        await eager.send_bytes(struct.pack(">ihhihi", 14, METADATA, 1, 1, -1, -1) * count)
        await eager.receive_frame()
        assert connection._waiting, "all were answered at once"
        assert await produce(other, "wide", b"in between") is ErrorCode.none
        for _ in range(count - 1):
            await eager.receive_frame()


async def test_a_few_requests_that_take_long_do_not_hold_up_others(
    broker: LocalBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Such as heartbeats of a group with hundreds of members, one after the other."""
    monkeypatch.setattr("flowlog.broker.connection.TURN_S", 0)
    count = 10
    async with await RawClient.connect(broker.bootstrap) as eager:
        connection = connection_of(broker, eager)
        await eager.send_bytes(struct.pack(">ihhihi", 14, METADATA, 1, 1, -1, -1) * count)
        await eager.receive_frame()
        assert connection._waiting, "all were answered at once"
        for _ in range(count - 1):
            await eager.receive_frame()


ALL_METADATA = struct.pack(">hhihi", METADATA, 1, 1, -1, -1)
LONG_FETCH = struct.pack(
    ">hhih iiiib ih1si", 1, 4, 1, -1, -1, 0, 0, MIB, 0, 1, 1, b"t", 40
) + b"".join(struct.pack(">iqi", partition, 0, MIB) for partition in range(40))


@pytest.mark.parametrize("costly", [ALL_METADATA, LONG_FETCH], ids=["metadata", "fetch"])
async def test_costly_requests_on_many_connections_do_not_hold_up_other_apis(
    broker: LocalBroker, monkeypatch: pytest.MonkeyPatch, costly: bytes
) -> None:
    monkeypatch.setattr("flowlog.broker.api_turns.API_TURN_S", 0)
    async with AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(await RawClient.connect(broker.bootstrap))
            for _ in range(5)
        ]
        *eager, other = (connection_of(broker, client) for client in clients)
        for connection in eager:  # All arrive in one pass of the event loop.
            connection.data_received(struct.pack(">i", len(costly)) + costly)
        other.data_received(struct.pack(">ihhih", 10, API_VERSIONS, 0, 1, -1))
        assert [len(one._waiting) for one in (*eager, other)] == [0, 1, 1, 1, 0]
        eager[1].abort()
        del clients[1]
        for client in clients:
            await client.receive_frame()


def half_a_frame(size_bytes: int) -> bytes:
    return struct.pack(">i", size_bytes) + b"\0" * (size_bytes // 2)


async def test_large_requests_wait_for_memory_until_others_are_served_or_leave() -> None:
    async with (
        LocalBroker(properties={"queued.max.request.bytes": str(MIB)}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
        await RawClient.connect(broker.bootstrap) as honest,
        anyio.create_task_group() as tasks,
    ):
        memory = broker._server._request_memory
        assert await create(client, "large", max_message_bytes=str(8 * MIB)) is ErrorCode.none
        async with await RawClient.connect(broker.bootstrap) as stuck:
            await stuck.send_bytes(half_a_frame(4 * MIB))
            await until(lambda: memory.taken_bytes >= 2 * MIB)
            tasks.start_soon(honest.send_body, PRODUCE, 9, produce_body("large", b"x" * 6 * MIB))
            await until(lambda: memory.has_waiting)
            assert held_bytes(connection_of(broker, honest)) < MIB
            assert await produce(client, "large", b"a small one goes on") is ErrorCode.none
        _, response = await honest.receive(PRODUCE, 9)
        assert response.responses[0].partition_responses[0].error_code is ErrorCode.none
        assert len(await read(client, "large")) == 2
    assert memory.taken_bytes == 0


async def test_one_client_with_more_in_flight_than_the_limit_is_served_to_the_end() -> None:
    count = 10
    properties = {"queued.max.request.bytes": str(MIB), "durability": "fsync"}
    async with (
        LocalBroker(properties=properties) as broker,
        await RawClient.connect(broker.bootstrap) as client,
        anyio.create_task_group() as tasks,
    ):
        assert await create(client, "large", max_message_bytes=str(8 * MIB)) is ErrorCode.none
        body = produce_body("large", b"x" * 3 * MIB)

        async def send() -> None:
            for _ in range(count):
                await client.send_body(PRODUCE, 9, body)

        tasks.start_soon(send)
        with anyio.fail_after(60):
            for _ in range(count):
                _, response = await client.receive(PRODUCE, 9)
                row = response.responses[0].partition_responses[0]
                assert row.error_code is ErrorCode.none
    assert broker._server._request_memory.taken_bytes == 0


async def test_a_request_that_was_only_announced_holds_up_nobody(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Fourteen bytes are no reason to keep ninety million free."""
    async with (
        LocalBroker(properties={"queued.max.request.bytes": str(MIB)}) as broker,
        AsyncExitStack() as stack,
    ):
        client = await stack.enter_async_context(await RawClient.connect(broker.bootstrap))
        assert await create(client, "large", max_message_bytes=str(8 * MIB)) is ErrorCode.none
        for _ in range(12):
            other = await stack.enter_async_context(await RawClient.connect(broker.bootstrap))
            await other.send_bytes(struct.pack(">ihhih", 90_000_000, 0, 9, 1, -1))
            connection = connection_of(broker, other)
            await until(lambda connection=connection: connection._arriving_since_ms)
        assert await produce(client, "large", b"x" * 6 * MIB) is ErrorCode.none
        assert broker._server._request_memory.taken_bytes == 0
    assert "others wait for memory" not in caplog.text


@pytest.mark.parametrize("limit", ["PATIENCE_MS", "STALLED_MS"])
async def test_a_request_that_does_not_arrive_gives_its_memory_to_those_that_wait(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, limit: str
) -> None:
    monkeypatch.setattr(connections, "PATIENCE_MS", 10**9)
    monkeypatch.setattr(connections, "STALLED_MS", 10**9)
    monkeypatch.setattr(connections, limit, 100)
    async with (
        LocalBroker(properties={"queued.max.request.bytes": str(MIB)}) as broker,
        await RawClient.connect(broker.bootstrap) as client,
        await RawClient.connect(broker.bootstrap) as stuck,
    ):
        assert await create(client, "large", max_message_bytes=str(8 * MIB)) is ErrorCode.none
        await stuck.send_bytes(half_a_frame(4 * MIB))
        await until(lambda: broker._server._request_memory.taken_bytes >= 2 * MIB)
        assert await produce(client, "large", b"x" * 6 * MIB) is ErrorCode.none
    assert len([r for r in caplog.records if "others wait for memory" in r.getMessage()]) == 1


BEGUN = struct.pack(">i", MIB) + bytes(70_000)
"""Enough of a request for the broker to allocate all of it."""


async def test_only_a_part_of_the_memory_is_given_in_advance_and_it_is_freed_on_close() -> None:
    async with LocalBroker(properties={"queued.max.request.bytes": str(4 * MIB)}) as broker:
        memory, begun = broker._server._request_memory, list[Connection]()
        async with AsyncExitStack() as stack:
            for _ in range(5):
                other = await stack.enter_async_context(await RawClient.connect(broker.bootstrap))
                await other.send_bytes(BEGUN)
                await until(lambda: len(broker._server._connections) > len(begun))
                begun.append(connection_of(broker, other))
                await until(lambda: begun[-1]._frames.pending_bytes == len(BEGUN))
            assert memory.taken_bytes == 4 + MIB + 4 * len(BEGUN)
        await until(lambda: memory.taken_bytes == 0)
        assert not any(one._frames.pending_bytes for one in begun)


@pytest.mark.skipif(sys.platform != "linux", reason="needs POLLRDHUP")
async def test_a_disconnect_is_noticed_while_reading_is_paused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("flowlog.broker.maintenance.housekeeping.MEMORY_CHECK_MS", 5)
    async with LocalBroker() as broker:
        async with await RawClient.connect(broker.bootstrap) as client:
            assert await create(client, "quiet") is ErrorCode.none
            connection = connection_of(broker, client)
            for _ in range(100):
                await client.send_body(
                    FETCH, 11, fetch_body("quiet", max_bytes=MIB, max_wait_ms=DAY_MS)
                )
            await until(lambda: connection._read_paused)
        await until(lambda: connection.client.is_gone)


@needs_sendfile
async def test_an_answer_is_whole_when_sendfile_takes_parts_of_it_or_fails(
    broker: LocalBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    sendfile, sizes = os.sendfile, []
    errors = cycle((0, 0, errno.EAGAIN, 0, errno.EINVAL))

    def send_some(socket_fd: int, fd: int, position: int, size: int) -> int:
        if code := next(errors):
            raise OSError(code, os.strerror(code))
        sizes.append(sendfile(socket_fd, fd, position, min(size, 70_001)))
        return sizes[-1]

    monkeypatch.setattr(os, "sendfile", send_some)
    async with await RawClient.connect(broker.bootstrap) as client:
        await fill(client, "large", partitions=3, count=6)
        await client.send_body(FETCH, 11, fetch_body("large", max_bytes=8 * MIB, partitions=3))
        _, response = await client.receive(FETCH, 11)
    logs = [broker._server._node.partitions.find("large", index).log for index in range(3)]
    found = [bytes(row.records) for row in response.responses[0].partitions]
    assert found == [log.reader.read(0, max_bytes=8 * MIB) for log in logs]
    assert sizes
