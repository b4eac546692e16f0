"""`Peer` against a node that answers well, badly, or not at all."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

import pytest

from flowlog.broker import peers
from flowlog.broker.listener import _bound
from flowlog.broker.peers import SMALL_BYTES, Address, Dialer, Peer, PeerError, _Link
from flowlog.broker.reachability import Reachability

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


@asynccontextmanager
async def forgetful_node() -> AsyncIterator[tuple[Address, Callable[[], None]]]:
    """A node that echoes, and a function after which only new connections are answered."""
    open_now: list[asyncio.StreamWriter] = []
    forgotten: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        open_now.append(writer)
        with closing(writer), suppress(EOFError, OSError):
            while True:
                request = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                if writer not in forgotten:
                    writer.write(struct.pack(">i", 4) + request[4:8])

    async with asyncio.TaskGroup() as tasks:

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            tasks.create_task(serve(reader, writer))

        async with await asyncio.start_server(accept, "127.0.0.1") as server:
            yield Address(*server.sockets[0].getsockname()), lambda: forgotten.extend(open_now)


@pytest.mark.parametrize("was_heard_just_now", [False, True])
async def test_one_timeout_renews_the_other_connections_to_that_node(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, was_heard_just_now: bool
) -> None:
    monkeypatch.setattr(peers, "HEARD_S", 600 if was_heard_just_now else -1)
    reachability = Reachability()
    reachability.node_at = lambda _: 7
    dialer = Dialer(reachability=reachability)

    async def call(peer: Peer, timeout_s: float = 60) -> None:
        await peer.exchange(API_VERSIONS, 0, b"", timeout_s=timeout_s)

    async with forgetful_node() as (address, forget), AsyncExitStack() as stack:
        first, idle, fetching, writing = all_peers = [
            stack.enter_context(
                closing(Peer(address, name, dialer, may_interrupt=name == "fetching"))
            )
            for name in ("first", "idle", "fetching", "writing")
        ]
        for peer in all_peers:
            await call(peer)
        assert not reachability.failures()
        forget()
        fetch, write = (asyncio.create_task(call(peer)) for peer in (fetching, writing))
        with pytest.raises(PeerError):
            await call(first, 0.05)
        assert caplog.messages == [
            f"node 7 at {address} does not answer first: no response in 0.05 s"
        ]
        assert list(reachability.failures()) == [address]
        await call(first if was_heard_just_now else idle)
        assert not reachability.failures()
        assert (fetch.done(), write.done()) == (not was_heard_just_now, False)
        for task in fetch, write:
            task.cancel()
        await asyncio.gather(fetch, write, return_exceptions=True)


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="needs Linux")
async def test_both_ends_of_a_connection_probe_it_and_give_up_within_a_minute() -> None:
    def limits_s(sock: Any) -> tuple[int, int]:
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        option = partial(sock.getsockopt, socket.IPPROTO_TCP)
        return option(socket.TCP_KEEPIDLE), option(socket.TCP_USER_TIMEOUT) // 1000

    with _bound(socket.AF_INET, ("127.0.0.1", 0)) as listening:
        listening.listen()
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_connection(_Link, *listening.getsockname())
        accepted, _ = await loop.sock_accept(listening)
        with accepted, closing(transport):
            assert limits_s(transport.get_extra_info("socket")) == (2, 5)
            assert limits_s(accepted) == (24, 60)
