"""`Listener`: accepts connections within the broker's connection limits, and closes the rest.

The event loops' own servers accept connections before they can be counted, and neither copes well
with running out of descriptors: one logs a traceback a second.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from flowlog.base.keepalive import close_when_silent
from flowlog.base.ports import refuse_taken
from flowlog.broker.connection_quota import ConnectionQuota
from flowlog.broker.storage.files.file_system import NO_DESCRIPTORS

BACKLOG: Final = 1024
ACCEPTED_AT_ONCE: Final = 4
"""Then yield to existing connections: thousands of new ones may arrive per second."""
PAUSE_SECONDS: Final = 0.1
"""How long to stop accepting when the system is out of resources."""
LINE_EVERY_SECONDS: Final = 60.0
VANISHED_S: Final = 60
"""A client whose machine acknowledges nothing for so long is gone. Linux would wait for two hours."""
NOT_HERE: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
"""`localhost` may have an address of IPv6 where IPv6 is off."""

logger = logging.getLogger(__name__)


class Accepted(Protocol):
    """The object that serves an accepted connection, as the listener sees it."""

    def outermost(self) -> asyncio.BaseProtocol:
        """The protocol that gets the socket's bytes."""
        ...


class Listener:
    """A listening socket that accepts connections within the quota.

    It does so from `open` to `close`, on the event loop's thread.
    """

    def __init__(
        self,
        make_protocol: Callable[[], Accepted],
        quota: ConnectionQuota,
        *,
        connections_max: int,
        is_for_nodes: bool,
        throttle_ms: Callable[[str], int],
    ) -> None:
        """`quota` is shared by all listeners; `connections_max` is this one's own limit.

        `is_for_nodes`: clients have other listeners, and this one may use the quota's reserve.
        `throttle_ms` counts a connection from an address, and is above 0 if they come too fast.
        """
        self._connections_max = connections_max
        self._is_for_nodes = is_for_nodes
        self._make_protocol = make_protocol
        self._quota = quota
        self._throttle_ms = throttle_ms
        self._throttled: set[socket.socket] = set()
        self._loop = asyncio.get_running_loop()
        self._sockets: list[socket.socket] = []
        self._opening: dict[Accepted, asyncio.Task[object]] = {}
        self._taken: dict[Accepted, tuple[str, bool]] = {}
        """Each connection's quota entry: its address, and whether that is remote."""
        self._refused_count = 0
        self._next_line_s = 0.0

    @property
    def address(self) -> tuple[str, int]:
        """The host and port that it really listens on."""
        host, port = self._sockets[0].getsockname()[:2]
        return host, port

    async def open(self, host: str, port: int, *, backlog: int = BACKLOG) -> None:
        """Listen on every address of `host` that this machine has. Raises OSError."""
        found = await self._loop.getaddrinfo(
            host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        failed: OSError | None = None
        for family, address in dict.fromkeys(
            (family, address) for family, _, _, _, address in found
        ):
            try:
                self._sockets.append(_bound(family, address))
            except OSError as error:
                failed = error
                if error.errno not in NOT_HERE:
                    break
        if failed is not None and (not self._sockets or failed.errno not in NOT_HERE):
            self.close()
            raise failed
        for sock in self._sockets:
            sock.listen(backlog)
            self._loop.add_reader(sock, self._accept, sock)

    def close(self) -> None:
        """Stop accepting connections."""
        for sock in self._sockets:
            self._loop.remove_reader(sock)
            sock.close()
        for sock in self._throttled:
            sock.close()

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                sock, (address, *_) = listening.accept()
            except BlockingIOError, InterruptedError:
                return
            except ConnectionAbortedError:
                continue
            except OSError as error:
                self._pause(listening, error)
                return
            try:
                is_remote = address != sock.getsockname()[0] and not self._is_for_nodes
            except OSError:  # The client has already disconnected.
                sock.close()
                continue
            if len(self._taken) >= self._connections_max:
                refusal: str | None = (
                    f"{len(self._taken)} are open (the listener's max.connections)"
                )
            else:
                refusal = self._quota.take(address, is_remote=is_remote)
            if refusal is not None:
                sock.close()
                self._note_refused(refusal)
                continue
            if not self._is_for_nodes and (throttle_ms := self._throttle_ms(address)):
                # Closed at once, it would come back at once.
                self._throttled.add(sock)
                self._loop.call_later(throttle_ms / 1000, self._drop, sock, address, is_remote)
                self._note_refused(f"{address} connects too often (connection_creation_rate)")
                continue
            sock.setblocking(False)
            protocol = self._make_protocol()
            self._taken[protocol] = address, is_remote
            task: asyncio.Task[object] = self._loop.create_task(
                self._loop.connect_accepted_socket(protocol.outermost, sock)
            )
            self._opening[protocol] = task
            task.add_done_callback(partial(self._on_ended, protocol, sock))

    def _drop(self, sock: socket.socket, address: str, is_remote: bool) -> None:
        self._throttled.remove(sock)
        sock.close()
        self._quota.give_back(address, is_remote=is_remote)

    def on_made(self, protocol: Accepted) -> None:
        """Note that the protocol's `connection_made` was called; `on_lost` will follow."""
        self._opening.pop(protocol, None)

    def on_lost(self, protocol: Accepted) -> None:
        """Release the quota of a closed connection."""
        address, is_remote = self._taken.pop(protocol)
        self._quota.give_back(address, is_remote=is_remote)

    def _on_ended(
        self, protocol: Accepted, sock: socket.socket, task: asyncio.Task[object]
    ) -> None:
        if self._opening.pop(protocol, None) is not None:
            self.on_lost(protocol)
        if task.cancelled() or task.exception() is not None:
            sock.close()  # The client left meanwhile.

    def _pause(self, listening: socket.socket, error: OSError) -> None:
        """Pause accepting: the connection stays in the backlog, so retrying at once would spin."""
        if error.errno not in (*NO_DESCRIPTORS, errno.ENOBUFS, errno.ENOMEM):
            logger.error("cannot accept a connection: %s", error)
        else:
            self._note_refused(error.strerror or str(error))
        self._loop.remove_reader(listening)
        self._loop.call_later(PAUSE_SECONDS, self._resume, listening)

    def _resume(self, listening: socket.socket) -> None:
        if listening.fileno() >= 0:
            self._loop.add_reader(listening, self._accept, listening)

    def _note_refused(self, reason: str) -> None:
        """Log at most one line a minute, with the number of refused connections."""
        self._refused_count += 1
        now_s = time.monotonic()
        if now_s >= self._next_line_s:
            logger.warning("no room for %d connections: %s", self._refused_count, reason)
            self._refused_count = 0
            self._next_line_s = now_s + LINE_EVERY_SECONDS


def _bound(family: int, address: tuple[object, ...]) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        close_when_silent(sock, after_s=VANISHED_S)  # Accepted sockets inherit this.
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        refuse_taken(family, address)
        sock.bind(address)
    except OSError:
        sock.close()
        raise
    return sock
