"""Connections to the other nodes of the cluster: requests of our own, in Kafka's protocol."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from struct import Struct
from typing import Any, Final, NamedTuple

from flowlog.wire import codec
from flowlog.wire.framing import API_VERSIONS_KEY, SIZE_BYTES
from flowlog.wire.primitives import ProtocolError
from flowlog.wire.schema import is_flexible

RESPONSE_BYTES_MAX: Final = 128 * 2**20
CONNECT_S: Final = 2.0

_request_start: Final = Struct(">ihhih")
_size: Final = Struct(">i")

ANY_COPY: Final = -3
"""The controller's search for a leader asks followers, too. Clients send -1 and -2."""


class Address(NamedTuple):
    """Where a node listens."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class PeerError(OSError):
    """The other node cannot be reached, did not answer in time, or answered with nonsense."""


class PeerGoneError(PeerError):
    """Its machine answers, and says that nobody listens there: the process has ended."""


class Peer:
    """One connection, opened when it is needed; one request at a time, others wait their turn."""

    def __init__(self, address: Address, client_id: str) -> None:
        self.address = address
        self._client_id = client_id.encode()
        self._numbers = itertools.count(1)
        self._turn = asyncio.Lock()
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def call(self, api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        """The answer to a request. Raises PeerError; then the connection is closed."""
        body = codec.write_request(api_key, version, request)
        frame = await self.exchange(api_key, version, body, timeout_s=timeout_s)
        try:
            return codec.read_response(api_key, version, frame)
        except ProtocolError as error:
            self.close()
            raise PeerError(f"{self.address}: {error}") from error

    async def exchange(
        self, api_key: int, version: int, body: bytes, *, timeout_s: float
    ) -> memoryview:
        """As `call`, for bodies that are bytes already."""
        deadline_s = asyncio.get_running_loop().time() + timeout_s  # The wait for its turn counts.
        async with self._turn:
            try:
                async with asyncio.timeout_at(deadline_s):
                    return await self._exchange(api_key, version, body)
            except ConnectionRefusedError as error:
                self.close()
                raise PeerGoneError(f"nobody listens on {self.address}") from error
            except (TimeoutError, OSError, EOFError) as error:
                self.close()
                why = str(error) or type(error).__name__
                raise PeerError(f"{self.address} did not answer: {why}") from error
            except asyncio.CancelledError:
                self.close()  # The answer would pass for that of the next request.
                raise

    async def _exchange(self, api_key: int, version: int, body: bytes) -> memoryview:
        if self._writer is None or self._reader is None:
            async with asyncio.timeout(CONNECT_S):
                self._reader, self._writer = await asyncio.open_connection(*self.address)
        number, name = next(self._numbers), self._client_id
        tags = b"\0" if is_flexible(api_key, version) else b""
        size = _request_start.size - SIZE_BYTES + len(name) + len(tags) + len(body)
        start = _request_start.pack(size, api_key, version, number, len(name))
        self._writer.writelines((start, name, tags, body))
        await self._writer.drain()
        (size,) = _size.unpack(await self._reader.readexactly(SIZE_BYTES))
        if not SIZE_BYTES <= size <= RESPONSE_BYTES_MAX:
            raise PeerError(f"an answer of {size} bytes")
        answer = memoryview(await self._reader.readexactly(size))
        if int.from_bytes(answer[:SIZE_BYTES], "big") != number:
            raise PeerError("a response to another request")
        has_tags = api_key != API_VERSIONS_KEY and is_flexible(api_key, version)
        return answer[SIZE_BYTES + has_tags :]

    def close(self) -> None:
        """Hang up; the next call connects again."""
        if self._writer is not None:
            with suppress(OSError, RuntimeError):
                self._writer.close()
        self._reader = self._writer = None


async def is_gone(address: Address) -> bool:
    """Whether nobody listens there; not: nobody answers, which a slow network does, too."""
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(*address)
    except ConnectionRefusedError:
        return True
    except (TimeoutError, OSError):
        return False
    writer.close()
    return False


class Peers:
    """Connections by address; each purpose has its own, so that none waits for another."""

    def __init__(self, client_id: str) -> None:
        self._client_id = client_id
        self._peers: dict[Address, Peer] = {}

    def at(self, address: Address) -> Peer:
        """The connection to an address."""
        peer = self._peers.get(address)
        if peer is None:
            peer = self._peers[address] = Peer(address, self._client_id)
        return peer

    def close(self) -> None:
        for peer in self._peers.values():
            peer.close()
        self._peers.clear()


Connect = Callable[[str], Peers]
