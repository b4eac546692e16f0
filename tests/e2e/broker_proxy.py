"""A loopback proxy that makes a one-node flowlog broker behave like another system."""

from __future__ import annotations

import socket
import socketserver
import ssl
import struct
import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from typing import Any

from flowlog.client.settings import parse_bootstrap
from flowlog.wire import codec
from flowlog.wire.framing import read_request_header, response_start

PRODUCE, FETCH, LIST_OFFSETS, OFFSET_FETCH, INIT_PRODUCER_ID = 0, 1, 2, 9, 22
JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, CONSUMER_HEARTBEAT = 11, 12, 13, 68
METADATA, OFFSET_COMMIT, FIND_COORDINATOR, API_VERSIONS = 3, 8, 10, 18
CREATE_TOPICS, DELETE_RECORDS, TXN_OFFSET_COMMIT, DESCRIBE_CONFIGS = 19, 21, 28, 32

Rule = Callable[[Any, Callable[[], Any]], Any]
"""Takes a request and a function that sends it to the broker; returns the response."""


@dataclass
class Visit:
    """One connection of a client."""

    socket: Any
    port: int
    """The client's."""
    is_closed: bool = False
    api_keys: set[int] = field(default_factory=set)
    client_id: str = ""


class BrokerProxy:
    """Clients start at `bootstrap`, and are sent on to a second port, which can move."""

    def __init__(self, broker: str, tls: ssl.SSLContext | None = None) -> None:
        [address] = parse_bootstrap(broker)
        self.rules: dict[int, Rule] = {}
        self.visits: list[Visit] = []
        self._diverted = ""
        self._local = threading.local()
        self._tls = tls
        self._broker = address.host, address.port
        self._clients: set[socket.socket] = set()
        self._servers: list[socketserver.TCPServer] = []
        self._bootstrap_port = self._listen()
        self._advertised_port = self._listen()
        self.bootstrap = f"127.0.0.1:{self._bootstrap_port}"

    def move(self) -> None:
        """As when a container restarts: all connections end, and the old address serves no more."""
        self._advertised_port = self._listen()
        self._disconnect()

    def divert(self, broker: str) -> None:
        """From now on `bootstrap` leads to another broker, untouched. The second port stays."""
        self._diverted = broker
        for client in list(self._clients):
            with suppress(OSError):
                if client.getsockname()[1] == self._bootstrap_port:
                    client.shutdown(socket.SHUT_RDWR)

    def hide(self, *api_keys: int) -> None:
        """Do not offer these requests."""

        def rule(_request, send):
            response = send()
            response.api_keys = [one for one in response.api_keys if one.api_key not in api_keys]
            return response

        self.rules[API_VERSIONS] = rule

    def record(self, api_key: int, rule: Rule = lambda _, send: send()) -> list[Any]:
        """The list to which these requests are added as they arrive."""
        requests: list[Any] = []
        self.rules[api_key] = lambda request, send: requests.append(request) or rule(request, send)
        return requests

    def stay_silent(self, *_: Any) -> None:
        """A rule that waits until the client hangs up."""
        while self._local.visit.socket.recv(2**16):
            pass
        raise EOFError

    def hang_up(self, *_: Any) -> None:
        """A rule."""
        raise EOFError

    def close(self) -> None:
        for server in self._servers:
            server.shutdown()
            server.server_close()
        self._disconnect()

    def _listen(self) -> int:
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), self._serve)
        server.daemon_threads = True
        server.socket.listen(128)
        self._servers.append(server)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        return server.server_address[1]

    def _disconnect(self) -> None:
        for client in list(self._clients):
            with suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)

    def _serve(self, client: socket.socket, address: Any, server: Any) -> None:
        with suppress(OSError, EOFError), ExitStack() as stack:
            if self._tls is not None:
                client = stack.enter_context(self._tls.wrap_socket(client, server_side=True))
            self._clients.add(client)
            stack.callback(self._clients.discard, client)
            visit = self._local.visit = Visit(client, address[1])
            self.visits.append(visit)
            stack.callback(setattr, visit, "is_closed", True)
            if self._diverted and server.server_address[1] == self._bootstrap_port:
                _relay(client, self._diverted)
            broker = stack.enter_context(socket.create_connection(self._broker))
            for one in (client, broker):
                one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while server.server_address[1] in (self._bootstrap_port, self._advertised_port):
                client.sendall(self._answer(_read_frame(client), broker))

    def _answer(self, frame: bytes, broker: socket.socket) -> bytes:
        (key, version, number, client_id), body_at = read_request_header(frame)
        self._local.visit.api_keys.add(key)
        self._local.visit.client_id = client_id
        if key not in (*self.rules, METADATA, FIND_COORDINATOR):
            broker.sendall(_framed(frame))
            return _framed(_read_frame(broker))
        request = codec.read_request(key, version, frame[body_at:])

        def send() -> Any:
            broker.sendall(_framed(frame[:body_at] + codec.write_request(key, version, request)))
            header_bytes = len(response_start(key, version, number, 0)) - 4
            response = codec.read_response(key, version, _read_frame(broker)[header_bytes:])
            if key in (METADATA, FIND_COORDINATOR):
                self._advertise(response)
            return response

        rule = self.rules.get(key)
        body = codec.write_response(key, version, rule(request, send) if rule else send())
        return response_start(key, version, number, len(body)) + body

    def _advertise(self, response: Any) -> None:
        nodes = getattr(response, "brokers", None) or getattr(response, "coordinators", None)
        for node in nodes or [response]:
            if node.port > 0:
                node.port = self._advertised_port


def _relay(client: socket.socket, bootstrap: str) -> None:
    [address] = parse_bootstrap(bootstrap)
    with socket.create_connection((address.host, address.port)) as broker:
        while True:
            broker.sendall(_framed(_read_frame(client)))
            client.sendall(_framed(_read_frame(broker)))


def _framed(frame: bytes) -> bytes:
    return struct.pack(">i", len(frame)) + frame


def _read_frame(source: socket.socket) -> bytes:
    return _read(source, struct.unpack(">i", _read(source, 4))[0])


def _read(source: socket.socket, size: int) -> bytes:
    taken = b""
    while len(taken) < size:
        if not (piece := source.recv(size - len(taken))):
            raise EOFError
        taken += piece
    return taken
