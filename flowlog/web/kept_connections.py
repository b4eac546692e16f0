"""Keeps connections to flowlog's own HTTP ports open between requests."""

from __future__ import annotations

import atexit
import os
import threading
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from flowlog.base.http_client import HttpClient

IDLE_S: Final = 3.0
"""Our servers close a connection after five idle seconds. A request must not cross that close."""
SWEEP_S: Final = 0.25
"""A server with TLS cannot stop until its clients have closed their side too."""


class KeptConnections:
    """A thread-safe pool of idle HTTP connections, by server.

    While the pool is not empty, a background thread closes those that have been idle for `IDLE_S`.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: dict[Hashable, dict[HttpClient, float]] = {}
        """By server, the connections and when each was last used, the latest last."""
        self._is_sweeping = False

    @contextmanager
    def borrow(
        self, server: Hashable, new_client: Callable[[], HttpClient]
    ) -> Iterator[HttpClient]:
        """An idle connection to the server, or a new one. It is kept unless the block raises.

        After a timeout the server's other idle connections are closed too. If a firewall has
        forgotten them all, each would otherwise cost a timeout of its own.
        """
        client = self._take(server) or new_client()
        try:
            yield client
        except BaseException as error:
            client.close()
            if isinstance(error, TimeoutError):
                self._close_idle_to(server)
            raise
        self._keep(server, client)

    def close_idle(self) -> None:
        """Close the connections that are not in use. Later requests open new ones."""
        with self._lock:
            for clients in self._idle.values():
                for client in clients:
                    client.close()
            self._idle.clear()

    def reset_in_child(self) -> None:
        """Drop the parent's connections after a fork, or each process could get the other's answers."""
        self._lock = threading.Lock()
        self._is_sweeping = False
        self.close_idle()

    def _close_idle_to(self, server: Hashable) -> None:
        with self._lock:
            for client in self._idle.pop(server, ()):
                client.close()

    def _take(self, server: Hashable) -> HttpClient | None:
        with self._lock:
            if not self._idle.get(server):
                return None
            client, _ = self._idle[server].popitem()
            return client

    def _keep(self, server: Hashable, client: HttpClient) -> None:
        with self._lock:
            self._idle.setdefault(server, {})[client] = time.monotonic()
            if self._is_sweeping:
                return
            with suppress(RuntimeError):  # Python starts no thread while it exits.
                threading.Thread(target=self._sweep, name="flowlog-idle-http", daemon=True).start()
                self._is_sweeping = True

    def _sweep(self) -> None:
        while True:
            time.sleep(SWEEP_S)
            with self._lock:
                self._close_expired()
                if not self._idle:
                    self._is_sweeping = False
                    return

    def _close_expired(self) -> None:
        for server, clients in list(self._idle.items()):
            for client, used_s in list(clients.items()):
                if time.monotonic() > used_s + IDLE_S or not client.is_open():
                    client.close()
                    del clients[client]
            if not clients:
                del self._idle[server]


KEPT_CONNECTIONS: Final = KeptConnections()
atexit.register(KEPT_CONNECTIONS.close_idle)
os.register_at_fork(after_in_child=KEPT_CONNECTIONS.reset_in_child)
