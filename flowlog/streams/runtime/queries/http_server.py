"""The worker's HTTP server in a thread of its own; imported and started only when asked for."""

from __future__ import annotations

import errno
import logging
import os
import socket
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from flowlog.client.settings import Address
from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from flowlog.streams.connection.events import ChangeEvents
    from flowlog.streams.runtime.worker import Worker

    from .remote import RoutedTables

log: Final = logging.getLogger("flowlog.streams.http")

STOP_WAIT_S: Final = 5.0
_THREAD: Final = "flowlog-http"
PORTS_TRIED: Final = 100
ANY_ADDRESS: Final = ("0.0.0.0", "::")
ALLOW_HOSTS: Final = "FLOWLOG_HTTP_ALLOW_HOSTS"
"""The environment variable with more names to answer to, separated by commas; see `http_guard`."""
HEAD_BYTES_MAX: Final = 1 << 20
"""Request line and headers. Above the limit for URLs, so that a long one gets the clearer error."""


class HttpServer:
    """Listens at once, serves between `start` and `stop`."""

    def __init__(
        self, worker: Worker, tables: RoutedTables, address: str, brokers: Sequence[Address]
    ) -> None:
        """Listen.

        Args:
            address: HOST:PORT; PORT+ for that port or the next free one.
            brokers: used to find a local address that other workers can reach.

        Raises:
            ConfigError: the address cannot be read or is taken.
        """
        self._socket = listen(address)
        self._own_name = parse_http(address)[0]
        host, port = self._socket.getsockname()[:2]
        if host in ANY_ADDRESS:
            host = _own_host(brokers) or host
        self.address = str(Address(host, port))
        self._worker = worker
        self._tables = tables
        self._server: Any = None
        self._events: ChangeEvents | None = None
        self._thread: threading.Thread | None = None

    def start(self) -> str:
        """Serve; return HOST:PORT."""
        import uvicorn

        from flowlog.streams.connection.events import ChangeEvents

        from .http_guard import Guard
        from .http_routes import build_asgi

        self._events = ChangeEvents(lambda: self._worker.connect())
        routes = build_asgi(self._worker, self._tables, self._events)
        for name in ("uvicorn.error", "uvicorn.access"):
            logging.getLogger(name).addFilter(_is_worth_logging)
        allowed = os.environ.get(ALLOW_HOSTS, "").replace(",", " ").split()
        config = uvicorn.Config(
            Guard(routes, own_name=self._own_name, allowed=allowed),
            h11_max_incomplete_event_size=HEAD_BYTES_MAX,
            log_config=None,  # Nor a level: the host program may run a uvicorn of its own.
            lifespan="off",
            loop="asyncio",
        )
        self._server = uvicorn.Server(config)
        self._thread = threading.Thread(
            target=self._server.run, args=([self._socket],), name=_THREAD, daemon=True
        )
        self._thread.start()
        return self.address

    def stop(self) -> None:
        """Finish in-flight requests, then close."""
        if self._events is not None:
            self._events.close()
        if self._thread is not None:
            self._server.should_exit = True
            self._thread.join(STOP_WAIT_S)
            if self._thread.is_alive():
                self._server.force_exit = True
                self._thread.join(STOP_WAIT_S)
        self.close_socket()

    def close_socket(self) -> None:
        """Close this process's listening socket."""
        self._socket.close()


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """This server logs only its warnings. The lines of other servers all pass."""
    return record.levelno >= logging.WARNING or record.threadName != _THREAD


def parse_http(text: str) -> tuple[str, int, bool]:
    """Host, port (0: any), and whether the next free port will do, which is written PORT+.

    Raises:
        ConfigError: the text is not HOST:PORT.
    """
    host, separator, port = text.rpartition(":")
    number = port.removesuffix("+")
    if not separator or not number.isdecimal() or int(number) > 65535:
        raise ConfigError(f"--http {text!r} is not HOST:PORT", hint="as in 127.0.0.1:6066")
    return host.strip("[]") or "127.0.0.1", int(number), port != number


def listen(address: str) -> socket.socket:
    """Open a listening socket at the address.

    Raises:
        ConfigError: the address cannot be read, or is taken.
    """
    host, first, takes_next = parse_http(address)
    last = min(first + PORTS_TRIED, 65535) if takes_next else first
    for port in range(first, last + 1):
        try:
            return _listen(host, port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE and port < last:
                log.info("port %d is taken", port)
                continue
            raise ConfigError(
                f"cannot serve queries at {Address(host, port)}:"
                f" {(error.strerror or str(error)).lower()}",
                hint=f"--http {Address(host, port)}+ takes the next free port",
            ) from None
    raise AssertionError("there is a port to try")


def _listen(host: str, port: int) -> socket.socket:
    """Two sockets can be bound to one port, but only one can listen."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen(socket.SOMAXCONN)
    except BaseException:
        listener.close()
        raise
    return listener


def _own_host(brokers: Sequence[Address]) -> str:
    """The address by which this machine reaches the brokers; "" if it does not."""
    for broker in brokers:
        family = socket.AF_INET6 if ":" in broker.host else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((broker.host, broker.port))  # sends nothing
            return str(probe.getsockname()[0])
    return ""
