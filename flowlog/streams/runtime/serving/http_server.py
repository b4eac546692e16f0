"""The worker's HTTP server in a thread of its own; imported and started only when asked for."""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from flowlog.client.settings import Address, ClientSettings
from flowlog.web.server import ANY_ADDRESS, WebServer

if TYPE_CHECKING:
    from flowlog.streams.connection.events import ChangeEvents
    from flowlog.streams.queries.remote import RoutedTables
    from flowlog.streams.runtime.worker import Worker


class HttpServer:
    """Listens at once, serves between `start` and `stop`."""

    def __init__(
        self, worker: Worker, tables: RoutedTables, address: str, settings: ClientSettings
    ) -> None:
        """Listen.

        Args:
            address: HOST:PORT; PORT+ for that port or the next free one.
            settings: for the console. The way to its brokers also gives a local address that other
                workers can reach.

        Raises:
            ConfigError: the address cannot be read or is taken.
        """
        from flowlog.console.mount import MountedConsole, chosen_mode

        mode = chosen_mode()
        self._server = WebServer(address, access=settings.http)
        host, port = self._server.host, self._server.port
        if host in ANY_ADDRESS:
            host = _own_host(settings.addresses()) or host
        self.url = f"{settings.http.scheme}://{Address(host, port)}"
        self._worker = worker
        self._tables = tables
        self._events: ChangeEvents | None = None
        self._address = self.url.removeprefix("http://")
        self._console: MountedConsole | None = None
        if mode != "off":
            self._console = MountedConsole(
                settings, mode=mode, host=self._server.host, workers=[self._address]
            )

    def start(self) -> str:
        """Serve; return HOST:PORT, after `https://` with TLS."""
        from starlette.routing import Route

        from flowlog.streams.connection.events import ChangeEvents

        from .http_routes import build_asgi

        self._events = ChangeEvents(lambda: self._worker.connect())
        routes = build_asgi(self._worker, self._tables, self._events)
        if self._console is not None:
            routes.router.default = self._console
        endpoints = self._worker.connectors.endpoints
        routes.router.routes[:0] = [Route(one.path, one) for one in endpoints]
        self._server.start(routes, open_paths=[one.path for one in endpoints if one.is_open])
        return self._address

    def stop(self) -> None:
        """Finish in-flight requests, then close."""
        if self._events is not None:
            self._events.close()
        if self._console is not None:
            self._console.close()
        self._server.stop()

    def close_socket(self) -> None:
        """Close this process's listening socket."""
        self._server.close_socket()


def _own_host(brokers: Sequence[Address]) -> str:
    """The address by which this machine reaches the brokers; "" if it does not."""
    for broker in brokers:
        family = socket.AF_INET6 if ":" in broker.host else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((broker.host, broker.port))  # sends nothing
            return str(probe.getsockname()[0])
    return ""
