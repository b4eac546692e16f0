"""Outgoing connections to the other nodes of the cluster, using Kafka's protocol."""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from struct import Struct
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from flowlog.base.keepalive import close_when_silent
from flowlog.base.logs import RARELY
from flowlog.broker.reachability import Reachability
from flowlog.wire import codec
from flowlog.wire.framing import API_VERSIONS_KEY, SIZE_BYTES
from flowlog.wire.primitives import Buffer, ProtocolError
from flowlog.wire.schema import is_flexible

if TYPE_CHECKING:
    from flowlog.security.sasl import Requests, SaslLogin
    from flowlog.security.tls import Tls

RESPONSE_BYTES_MAX: Final = 128 * 2**20
SMALL_BYTES: Final = 16 * 1024
CONNECT_S: Final = 2.0
LOGIN_S: Final = 10.0
UNREACHABLE_S: Final = 5
"""A connection is closed after this long without a TCP acknowledgement. A request with a longer
timeout then waits for a slow node, but not for a cut link."""
HEARD_S: Final = 1.0
"""A connection that has received something so recently works, whatever happens to the others."""
NO_ROUTE: Final = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EINVAL)
"""Linux reports a route of the type blackhole as EINVAL."""
CORRELATION_ID_MAX: Final = 2**31 - 1
NO_LINGER: Final = Struct("ii").pack(1, 0)

_request_start: Final = Struct(">ihhih")
_size: Final = Struct(">i")

ANY_REPLICA: Final = -3
"""Replica id that lets the controller's leader search query followers. Clients send -1 and -2."""

logger = logging.getLogger(__name__)


class Address(NamedTuple):
    """The address at which a node listens."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class Dialer:
    """The TLS and login with which this node connects to one kind of listener on the others."""

    tls: Tls | None = None
    login: SaslLogin | None = None
    certified_hosts: dict[Address, str] = field(default_factory=dict)
    """For this node's local address, the host that its certificate names."""
    reachability: Reachability | None = None
    """Shared by all connections of a node. None: each connection stands alone."""

    def tls_options(self, address: Address) -> dict[str, Any]:
        if self.tls is None:
            return {}
        host = self.certified_hosts.get(address, address.host)
        return {"ssl": self.tls.current(), "server_hostname": host}


PLAIN_DIALER: Final = Dialer()


class PeerError(OSError):
    """The error raised when another node is unreachable, times out or sends an invalid response."""


class PeerGoneError(PeerError):
    """The error raised when another node refuses the connection.

    Its machine is up, but the process has ended.
    """


FollowUp = Callable[[memoryview], Buffer | None]
"""Takes a response, and returns the next request; None ends the exchange. Otherwise the response's
memory is used again."""


class _Link(asyncio.BufferedProtocol):
    """A socket with at most one response under way. A large one is read into a buffer of its own."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._buffer = self._small = memoryview(bytearray(SMALL_BYTES))
        self._spare = bytearray()
        """Shared by the large responses of one exchange: a new buffer would have to be zeroed."""
        self._filled = 0
        self._response: asyncio.Future[memoryview] | None = None
        self._follow_up: FollowUp | None = None
        self._follow_up_s = 0.0
        """When the latest follow-up request was sent."""
        self.login_due_s = -math.inf
        """When to log in, or log in again, by the event loop's clock."""
        self.heard_s = self._loop.time()

    async def exchange(
        self, request: bytes, timeout_s: float, follow_up: FollowUp | None = None
    ) -> memoryview:
        """The last response without its size. Raises OSError or EOFError."""
        if self.transport.is_closing():
            raise EOFError("it closed the connection")
        self._response = self._loop.create_future()
        self._follow_up = follow_up
        self._set_timer(timeout_s, timeout_s)
        try:
            self.transport.write(request)
            return await self._response
        finally:
            self._response = self._follow_up = None
            self._spare = bytearray()
            self._timer.cancel()

    def _set_timer(self, delay_s: float, timeout_s: float) -> None:
        before = self._filled, self._follow_up_s
        self._timer = self._loop.call_later(delay_s, self._on_timeout, timeout_s, *before)

    def _on_timeout(self, timeout_s: float, filled_before: int, follow_up_s: float) -> None:
        if self._follow_up_s != follow_up_s:  # Follow-up requests share the timer.
            self._set_timer(self._follow_up_s + timeout_s - self._loop.time(), timeout_s)
            return
        if self._filled - filled_before > SMALL_BYTES:  # On a slow link a retry would fail too.
            self._set_timer(timeout_s, timeout_s)
            return
        self.give_up(TimeoutError(f"no response in {timeout_s:.3g} s"))

    def give_up(self, error: Exception) -> None:
        """Hang up, and discard unsent bytes: they could arrive after the request's successors."""
        if (sock := self.transport.get_extra_info("socket")) is not None:
            with suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
        self._fail(error)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        sock = transport.get_extra_info("socket")
        if sock is not None:
            close_when_silent(sock, after_s=UNREACHABLE_S)

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(exc or EOFError("it closed the connection"))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self._filled += nbytes
        self.heard_s = self._loop.time()
        buffer = self._buffer
        filled = self._filled
        if filled < SIZE_BYTES:
            return
        (size,) = _size.unpack_from(buffer)
        end = SIZE_BYTES + size
        if not SIZE_BYTES <= size <= RESPONSE_BYTES_MAX:
            self._fail(PeerError(f"invalid response size: {size} bytes"))
        elif filled > end or self._response is None or self._response.done():
            self._fail(PeerError("a response without a request"))
        elif end > len(buffer):
            if len(self._spare) < end:
                self._spare = bytearray(end)
            self._buffer = memoryview(self._spare)[:end]
            self._buffer[:filled] = buffer[:filled]
        elif filled == end:
            frame = buffer[SIZE_BYTES:end]
            self._buffer = self._small
            self._filled = 0
            self._deliver(memoryview(bytes(frame)) if buffer is self._small else frame)

    def _deliver(self, frame: memoryview) -> None:
        assert self._response is not None
        try:
            request = None if self._follow_up is None else self._follow_up(frame)
        except Exception as error:
            self._fail(error)  # It is raised in the task that waits.
            return
        if self._response.done():
            return  # It was cancelled meanwhile.
        if request is None:
            self._response.set_result(frame)
        else:
            self._follow_up_s = self._loop.time()
            self.transport.write(request)

    def _fail(self, error: Exception) -> None:
        if self._response is not None and not self._response.done():
            self._response.set_exception(error)
        self.transport.abort()


class Peer:
    """A connection to another node, opened when it is needed. It sends one request at a time."""

    def __init__(
        self,
        address: Address,
        client_id: str,
        dialer: Dialer = PLAIN_DIALER,
        *,
        may_interrupt: bool = False,
    ) -> None:
        """`may_interrupt`: its requests are answered soon, and do no harm if they are sent twice."""
        self.address = address
        self._dialer = dialer
        self._reachability = dialer.reachability or Reachability()
        self._may_interrupt = may_interrupt
        self._client_id = client_id.encode()
        self._correlation_id = 0
        self._turn = asyncio.Lock()
        self._link: _Link | None = None

    async def call(self, api_key: int, version: int, request: Any, *, timeout_s: float) -> Any:
        """Send a request and return its response. Raises PeerError, and closes the connection."""
        body = codec.write_request(api_key, version, request)
        frame = await self.exchange(api_key, version, body, timeout_s=timeout_s)
        try:
            return codec.read_response(api_key, version, frame)
        except ProtocolError as error:
            self.close()
            raise PeerError(f"{self.address}: {error}") from error

    async def exchange(
        self,
        api_key: int,
        version: int,
        body: Buffer,
        *,
        timeout_s: float,
        follow_up: FollowUp | None = None,
    ) -> memoryview:
        """As `call`, for bodies that are bytes already.

        `follow_up` gets each response as it arrives. While it returns another request of the same
        kind, that is sent at once, without waking the caller's task.
        """
        await self._take_turn(timeout_s)
        try:
            return await self._exchange(api_key, version, body, timeout_s, follow_up)
        except ConnectionRefusedError as error:
            self.close()
            self._reachability.note_refusal(self.address)
            raise PeerGoneError(f"nothing is listening on {self.address}") from error
        except (TimeoutError, OSError, EOFError) as error:
            self.close()
            why = str(error) or type(error).__name__
            if _is_silence(error):
                caller = self._client_id.decode()
                self._reachability.note_silence(self.address, caller=caller, why=why)
            raise PeerError(f"{self.address} did not respond: {why}") from error
        except asyncio.CancelledError:
            self.close()  # The response would be mistaken for the next request's.
            raise
        finally:
            self._turn.release()

    async def _take_turn(self, timeout_s: float) -> None:
        """Wait until the earlier requests on this connection are done.

        This wait has its own timeout, so that a request is never sent without time for it.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await self._turn.acquire()
        except TimeoutError:
            raise PeerError(f"{self.address} has not responded to earlier requests") from None

    async def _exchange(
        self, api_key: int, version: int, body: Buffer, timeout_s: float, follow_up: FollowUp | None
    ) -> memoryview:
        if self._link is None or self._link.transport.is_closing():
            self._link = await self._connect(timeout_s)
            self._reachability.add(self.address, self)
        link = self._link
        login = self._dialer.login
        if login is None:
            return await self._send(link, api_key, version, body, timeout_s, follow_up)
        now_s = asyncio.get_running_loop().time
        held: list[Buffer] = [body]

        def follow_up_in_session(response: memoryview) -> Buffer | None:
            """Holds the next request back when a login is due."""
            request = follow_up(response) if follow_up else None
            if request is None or now_s() < link.login_due_s:
                return request
            held.append(request)
            return None

        while True:
            if now_s() >= link.login_due_s:
                await self._log_in(link, login.requests(), timeout_s)
            last = await self._send(
                link, api_key, version, held.pop(), timeout_s, follow_up_in_session
            )
            if not held:
                return last

    async def _connect(self, timeout_s: float) -> _Link:
        loop = asyncio.get_running_loop()
        options = self._dialer.tls_options(self.address)
        try:
            async with asyncio.timeout(min(CONNECT_S, timeout_s)):
                _, link = await loop.create_connection(_Link, *self.address, **options)
        except ssl.SSLError as error:
            logger.error("TLS with the node at %s failed: %s", self.address, error, extra=RARELY)
            raise
        return link

    async def _log_in(self, link: _Link, requests: Requests, timeout_s: float) -> None:
        """A refusal is logged here: callers retry quietly, as they do for a node that is down."""
        from flowlog.security.sasl import LoginError, advance

        started_s = asyncio.get_running_loop().time()
        response = None
        try:
            while isinstance(step := await asyncio.to_thread(advance, requests, response), tuple):
                api_key, version, request = step
                body = codec.write_request(api_key, version, request)
                frame = await self._send(
                    link, api_key, version, body, min(LOGIN_S, timeout_s), None
                )
                response = codec.read_response(api_key, version, frame)
        except (LoginError, ProtocolError) as error:
            logger.error(
                "the login to the node at %s failed: %s", self.address, error, extra=RARELY
            )
            raise PeerError(f"the login failed: {error}") from None
        link.login_due_s = started_s + step

    async def _send(
        self,
        link: _Link,
        api_key: int,
        version: int,
        body: Buffer,
        timeout_s: float,
        follow_up: FollowUp | None,
    ) -> memoryview:
        name = self._client_id
        tags = b"\0" if is_flexible(api_key, version) else b""
        header_bytes = _request_start.size - SIZE_BYTES + len(name) + len(tags)
        body_start = SIZE_BYTES + (0 if api_key == API_VERSIONS_KEY else len(tags))

        def framed(body: Buffer) -> bytes:
            number = self._correlation_id = self._correlation_id % CORRELATION_ID_MAX + 1
            size = header_bytes + len(body)
            start = _request_start.pack(size, api_key, version, number, len(name))
            return b"".join((start, name, tags, body))

        def body_of(frame: memoryview) -> memoryview:
            if _size.unpack_from(frame)[0] != self._correlation_id:
                raise PeerError("a response to another request")
            return frame[body_start:]

        def next_frame(frame: memoryview) -> bytes | None:
            self._reachability.note_answer(self.address)
            request = follow_up(body_of(frame)) if follow_up else None
            return None if request is None else framed(request)

        return body_of(await link.exchange(framed(body), timeout_s, next_frame))

    def renew_if_silent(self) -> None:
        """Another connection to the node has timed out, so this one may be dead too.

        A request that must not be interrupted is left to the probes of TCP.
        """
        link = self._link
        is_free = self._may_interrupt or not self._turn.locked()
        if (
            link
            and is_free
            and not link.transport.is_closing()
            and _now_s() > link.heard_s + HEARD_S
        ):
            link.give_up(EOFError("another connection to it has timed out"))

    def close(self) -> None:
        """Hang up; the next call connects again."""
        self._reachability.remove(self.address, self)
        if self._link is not None:
            with suppress(OSError, RuntimeError):
                self._link.transport.abort()
        self._link = None


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _is_silence(error: Exception) -> bool:
    """Whether nothing came back. A node that hangs up, or refuses TLS or a login, was reached."""
    if isinstance(error, ssl.SSLError):
        return False
    is_lost = isinstance(error, OSError) and error.errno in NO_ROUTE
    return is_lost or isinstance(error, TimeoutError | socket.gaierror)


async def is_gone(address: Address) -> bool:
    """Whether connections are refused. A timeout does not count: the network may be slow."""
    try:
        async with asyncio.timeout(CONNECT_S):
            _, writer = await asyncio.open_connection(*address)
    except ConnectionRefusedError:
        return True
    except TimeoutError, OSError:
        return False
    writer.close()
    return False


class Peers:
    """This node's connections to the other nodes, by address.

    Each purpose has its own, so that none waits for another.
    """

    def __init__(
        self, client_id: str, dialer: Dialer = PLAIN_DIALER, *, may_interrupt: bool = False
    ) -> None:
        """See `Peer` for `may_interrupt`."""
        self._may_interrupt = may_interrupt
        self._client_id = client_id
        self._dialer = dialer
        self._peers: dict[Address, Peer] = {}

    def at(self, address: Address) -> Peer:
        """The connection to an address."""
        peer = self._peers.get(address)
        if peer is None:
            peer = self._peers[address] = Peer(
                address, self._client_id, self._dialer, may_interrupt=self._may_interrupt
            )
        return peer

    def close(self) -> None:
        for peer in self._peers.values():
            peer.close()
        self._peers.clear()
