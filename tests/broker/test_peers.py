"""`Peer` against a node that answers well, badly, or not at all."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from unittest.mock import Mock, patch

import pytest

from flowlog.broker.peers import SMALL_BYTES, Address, Peer, PeerError, _Link

pytestmark = pytest.mark.anyio

API_VERSIONS = 18


@asynccontextmanager
async def echo(change: Callable[[bytes], bytes | None]) -> AsyncIterator[Peer]:
    """A node that answers with the request's body, after `change`; for None it hangs up."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(EOFError, OSError):
            while True:
                request = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                response = request[4:8] + request[10:]
                if (changed := change(struct.pack(">i", len(response)) + response)) is None:
                    return
                writer.write(changed)

    async with asyncio.TaskGroup() as tasks:

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            tasks.create_task(serve(reader, writer))

        async with await asyncio.start_server(accept, "127.0.0.1") as server:
            with closing(Peer(Address(*server.sockets[0].getsockname()), "")) as peer:
                yield peer


async def test_responses_of_any_size_stay_as_they_came() -> None:
    sizes = (0, 9, SMALL_BYTES - 9, SMALL_BYTES - 8, SMALL_BYTES - 7, 3_000_000, 5)
    bodies = [random.Random(size).randbytes(size) for size in sizes]
    async with echo(lambda response: response) as peer:
        got = [await peer.exchange(API_VERSIONS, 0, body, timeout_s=60) for body in bodies]
    assert list(map(bytes, got)) == bodies


@pytest.mark.parametrize(
    ("change", "timeout_s"),
    [
        pytest.param(lambda response: None, 600, id="hangs up"),
        pytest.param(lambda response: response[:-1], 0.05, id="stalls"),
        pytest.param(lambda response: response * 2, 600, id="answers twice"),
        pytest.param(lambda response: b"\x7f" + response[1:], 600, id="announces 2 GB"),
    ],
)
async def test_a_bad_response_is_an_error_and_the_next_request_is_served(
    change: Callable[[bytes], bytes | None], timeout_s: float
) -> None:
    async with echo(lambda response: change(response) if b"bad" in response else response) as peer:
        with pytest.raises(PeerError):
            await peer.exchange(API_VERSIONS, 0, b"bad", timeout_s=timeout_s)
        assert bytes(await peer.exchange(API_VERSIONS, 0, b"good", timeout_s=60)) == b"good"


async def test_a_request_that_waited_for_its_turn_has_its_whole_timeout() -> None:
    peer = Peer(Address("", 0), "")
    with patch.object(peer, "_exchange") as exchange:
        async with peer._turn:
            with pytest.raises(PeerError, match="earlier requests"):
                await peer.exchange(API_VERSIONS, 0, b"impatient", timeout_s=0.01)
            patient = asyncio.create_task(peer.exchange(API_VERSIONS, 0, b"", timeout_s=60))
            await asyncio.sleep(0)
        await patient
    exchange.assert_called_once_with(API_VERSIONS, 0, b"", 60, None)


async def test_a_large_response_on_a_slow_link_times_out_only_when_it_stalls() -> None:
    link, transport = _Link(), Mock(is_closing=lambda: False)
    link.connection_made(transport)
    with patch.object(asyncio.get_running_loop(), "call_later") as call_later:
        exchange = asyncio.create_task(link.exchange(b"request", 10))
        await asyncio.sleep(0)
        link.get_buffer(-1)[:4] = struct.pack(">i", 4_000_000)
        link.buffer_updated(4)
        for arrived_bytes in (1_000_000, 1_000_000, 1):
            assert not transport.abort.called
            link.buffer_updated(arrived_bytes)
            _, on_timeout, *arguments = call_later.call_args.args
            on_timeout(*arguments)
    with pytest.raises(TimeoutError):
        await exchange


async def test_the_unsent_part_of_a_request_that_timed_out_never_arrives() -> None:
    request = bytes(200_000)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        with pytest.raises(PeerError):
            await Peer(Address(*listener.getsockname()), "").exchange(
                API_VERSIONS, 0, request, timeout_s=0.5
            )
        with (
            listener.accept()[0] as late,
            late.makefile("rb") as received,
            pytest.raises(ConnectionResetError),
        ):
            await asyncio.to_thread(received.read)


async def test_follow_ups_are_sent_until_there_is_none() -> None:
    def count_on(response: memoryview) -> bytes | None:
        return bytes([response[0] + 1]) if response[0] < 9 else None

    async with echo(lambda response: response) as peer:
        last = await peer.exchange(API_VERSIONS, 0, b"\0", timeout_s=60, follow_up=count_on)
        assert bytes(last) == b"\x09"
        with pytest.raises(IndexError):
            await peer.exchange(API_VERSIONS, 0, b"", timeout_s=60, follow_up=count_on)
        assert bytes(await peer.exchange(API_VERSIONS, 0, b"good", timeout_s=60)) == b"good"


async def test_large_responses_of_one_exchange_do_not_mix() -> None:
    sizes = (100_000, 50_000, 5, 200_000, 30_000)
    bodies = [random.Random(size).randbytes(size) for size in sizes]
    got: list[bytes] = []

    def next_body(response: memoryview) -> bytes | None:
        got.append(bytes(response))
        return bodies[len(got)] if len(got) < len(bodies) else None

    async with echo(lambda response: response) as peer:
        last = await peer.exchange(API_VERSIONS, 0, bodies[0], timeout_s=60, follow_up=next_body)
        await peer.exchange(API_VERSIONS, 0, bodies[0], timeout_s=60)
    assert (got, bytes(last)) == (bodies, bodies[-1])


async def test_each_follow_up_has_the_whole_timeout() -> None:
    link, transport = _Link(), Mock(is_closing=lambda: False)
    link.connection_made(transport)
    loop = link._loop = Mock(create_future=asyncio.get_running_loop().create_future)
    exchange = asyncio.create_task(link.exchange(b"first", 10, lambda _: b"next"))
    await asyncio.sleep(0)
    loop.time.return_value = 7
    link.get_buffer(-1)[:8] = struct.pack(">ii", 4, 1)
    link.buffer_updated(8)
    transport.write.assert_called_with(b"next")
    for now_s, expected_s in ((10, 10), (17, 7)):
        assert not transport.abort.called
        loop.time.return_value = now_s
        delay_s, on_timeout, *arguments = loop.call_later.call_args.args
        assert delay_s == expected_s
        on_timeout(*arguments)
    with pytest.raises(TimeoutError):
        await exchange
