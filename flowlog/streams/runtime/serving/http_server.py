"""The worker's HTTP server in a thread of its own; imported and started only when asked for."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from flowlog.client.access.logins import ClusterLogins
from flowlog.client.settings import Address, ClientSettings
from flowlog.web.port_keys import PortKey
from flowlog.web.server import ANY_ADDRESS, WebServer

from .served_worker import ServedWorker

if TYPE_CHECKING:
    from flowlog.streams.connection.events import ChangeEvents
    from flowlog.streams.queries.remote import RoutedTables


class Pages(Protocol):
    """An ASGI app, such as the web console, for the paths that are not the worker's own."""

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None: ...

    def close(self) -> None: ...


OpenPages = Callable[[ClientSettings, str, str], Pages | None]
"""Also takes the IP address at which the port listens, and the worker's address."""


class HttpServer:
    """A worker's HTTP server. It listens at once, and serves between `start` and `stop`."""

    def __init__(
        self,
        worker: ServedWorker,
        tables: RoutedTables,
        address: str,
        settings: ClientSettings,
        open_pages: OpenPages | None = None,
        state_dir: Path | None = None,
    ) -> None:
        """Listen.

        Args:
            address: HOST:PORT; PORT+ for that port or the next free one.
            settings: for the pages. The way to its brokers also gives a local address that other
                workers can reach.
            state_dir: where the port's own token goes, if it needs one.

        Raises:
            ConfigError: the address cannot be read or is taken.
        """
        access = settings.http
        key = PortKey() if access.needs_own_token and access.admits_users else None
        logins = ClusterLogins.if_configured(settings)
        self._server = WebServer(
            address, access=access, logins=logins, state_dir=state_dir, key=key
        )
        host = self._server.host
        port = self._server.port
        if host in ANY_ADDRESS:
            host = _own_host(settings.addresses()) or host
        self.url = f"{settings.http.scheme}://{Address(host, port)}"
        self._worker = worker
        self._tables = tables
        self._events: ChangeEvents | None = None
        self._address = self.url.removeprefix("http://") + (f"#{key.fingerprint}" if key else "")
        self._pages = open_pages(settings, self._server.host, self._address) if open_pages else None

    def start(self) -> str:
        """Serve; return HOST:PORT, after `https://` with TLS, and before its key's fingerprint."""
        from flowlog.streams.connection.events import ChangeEvents

        from .http_routes import build_asgi, source_route

        self._events = ChangeEvents(lambda: self._worker.connect())
        routes = build_asgi(self._worker, self._tables, self._events)
        if self._pages is not None:
            routes.router.default = self._pages
        endpoints = self._worker.connectors.endpoints
        routes.router.routes[:0] = map(source_route, endpoints)
        self._server.start(
            routes, open_paths=[endpoint.path for endpoint in endpoints if endpoint.is_open]
        )
        return self._address

    def stop(self) -> None:
        """Finish in-flight requests, then close."""
        if self._events is not None:
            self._events.close()
        if self._pages is not None:
            self._pages.close()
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
