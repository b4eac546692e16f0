"""Serves the web console on a broker's or worker's HTTP port, or on a port of its own.

The console is loaded only at the first request.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from flowlog.base.ports import is_loopback
from flowlog.errors import ConfigError
from flowlog.web.server import WebServer

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

    from flowlog.client.settings import ClientSettings
    from flowlog.registry.server.store import Store

    from .app import Console

MODE_VARIABLE: Final = "FLOWLOG_CONSOLE"
MODES: Final = ("auto", "read-only", "read-write", "off")
"""With "auto", only a browser on this machine may make changes, and only on a loopback port."""


def chosen_mode() -> str:
    """The mode in the environment, which also reaches child processes.

    Raises:
        ConfigError: it is none of `MODES`.
    """
    mode = os.environ.get(MODE_VARIABLE) or "auto"
    if mode not in MODES:
        raise ConfigError(f"{MODE_VARIABLE}={mode} is not a mode", hint=f"use {', '.join(MODES)}")
    return mode


class MountedConsole:
    """An ASGI app for `/`, `/console/*` and `/api/v1/*`. Serve it behind `flowlog.web.guard`."""

    def __init__(
        self,
        settings: ClientSettings,
        *,
        mode: str,
        host: str,
        workers: Sequence[str] = (),
        schemas: Store | None = None,
    ) -> None:
        """Nothing connects yet.

        Args:
            host: the IP address at which the port listens.
            workers: addresses of workers to ask, besides those that the apps' commits name.
            schemas: the registry that the same port serves.
        """
        assert mode != "off", "a console that is off is not mounted"
        self._settings = settings
        self._mode = "read-only" if mode == "auto" and not is_loopback(host) else mode
        self._workers = workers
        self._console: Console | None = None
        self._lock = threading.Lock()
        self._schemas = schemas
        self._is_closed = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        import anyio.to_thread

        console = self._console or await anyio.to_thread.run_sync(self._load)
        await console(scope, receive, send)

    def close(self) -> None:
        """End the sampler and the endless responses. Call it before the server stops."""
        with self._lock:
            self._is_closed = True
        if self._console is not None:
            self._console.contexts.close()

    def _load(self) -> Console:
        from .app import Console
        from .contexts import Contexts

        with self._lock:
            if self._console is None:
                contexts = Contexts(self._settings, self._mode, self._workers, self._schemas)
                if self._is_closed:
                    contexts.close()
                self._console = Console(contexts)
            return self._console


@contextmanager
def serving(
    settings: ClientSettings, address: str, *, mode: str, workers: Sequence[str] = ()
) -> Iterator[str]:
    """Serve a console on a port of its own, in a thread. The block gets its URL.

    Raises:
        ConfigError: the address cannot be read or is taken.
    """
    from starlette.responses import PlainTextResponse

    from flowlog.client.access.logins import ClusterLogins

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        """The probe does not ask the cluster: restarting the console would not bring that back."""
        is_probe = scope["path"] == "/livez" and scope.get("method") in ("GET", "HEAD")
        await (PlainTextResponse("ok\n") if is_probe else console)(scope, receive, send)

    server = WebServer(address, access=settings.http, logins=ClusterLogins.if_configured(settings))
    console = MountedConsole(settings, mode=mode, host=server.host, workers=workers)
    try:
        server.start(answer)
        yield server.url
    finally:
        console.close()
        server.stop()
