"""`flowlog sql --listen`: a server through which PostgreSQL clients query topics and tables.

It serves each client in a thread, and sends the statements to a pool of locked children.

A *locked child* is a child process that runs queries within limits, with no access to files.
"""

from __future__ import annotations

import logging
import secrets
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from flowlog.base.keepalive import close_when_silent
from flowlog.base.ports import is_loopback
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.web.server import ANY_ADDRESS, join_address, listen, parse_http

from ..catalog import Decoding
from ..locked import LockedJob
from ..locked_pool import LockedPool
from . import messages
from .admission import ClientAdmission, CurrentLogin
from .client_socket import ClientSocket
from .conversation import PgConversation
from .errors import FatalPgError, PgError, SqlState, as_pg_error
from .portals import Replies
from .requests import ChildReply, StatementRequest
from .transfers import ListedTypes
from .variables import Dialect, SessionVariables

log: Final = logging.getLogger("flowlog.sql")

LOGIN_S: Final = 30.0
STARTING_MAX: Final = 200
"""Connections that have not logged in. They count apart, so a full server still takes a cancel."""
_POLL_S: Final = 0.2
_STOP_WAIT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class ServerLimits:
    """The server's limits. The time and the memory are those of one statement."""

    seconds: float
    memory_bytes: int
    connections: int
    queries: int


class SqlServer:
    """The server for PostgreSQL's clients. It listens at once, and answers during `serve`."""

    def __init__(
        self,
        address: str,
        settings: ClientSettings,
        decoding: Decoding,
        limits: ServerLimits,
        dialect: Dialect = "duckdb",
    ) -> None:
        """Raises `ConfigError`."""
        host = parse_http(address, "--listen")[0]
        self._admission = ClientAdmission(settings, is_loopback=is_loopback(host))
        self._listed_types = ListedTypes()
        self._listener = listen(address, flag="--listen", protocol="SQL")
        self.port: int = self._listener.getsockname()[1]
        self.token_file = self._admission.open(host, self.port)
        """The file with the port's own token, if it has one."""
        shown = join_address("localhost" if host in ANY_ADDRESS else host, self.port)
        self.url = f"postgresql://{shown}/flowlog"
        self._decoding = decoding
        self._limits = limits
        self._dialect = dialect
        self._pool = LockedPool(limits.queries, limits.memory_bytes)
        self._lock = threading.Lock()
        self._threads: dict[ClientSocket, threading.Thread] = {}
        self._conversations: dict[bytes, PgConversation] = {}
        """By the key that cancels their statements."""
        self._is_closing = False

    def serve(self, stop: threading.Event) -> None:
        self._listener.settimeout(_POLL_S)
        while not stop.is_set():
            self._pool.end_idle()
            try:
                self._accept()
            except TimeoutError:
                pass
            except OSError as error:
                log.warning("cannot accept a connection: %s", error)
                stop.wait(_POLL_S)

    def close(self) -> None:
        """Running statements end with an error."""
        self._is_closing = True
        self._listener.close()
        threads = self._threads.copy()
        deadline_s = time.monotonic() + _STOP_WAIT_S
        for conversation in self._conversations.copy().values():
            conversation.cancel()
        for client in threads:
            client.stop_reading()
        for thread in threads.values():
            thread.join(deadline_s - time.monotonic())
        self._pool.end_idle(0)
        self._admission.close()

    def _accept(self) -> None:
        connection, peer = self._listener.accept()
        if len(self._threads) - len(self._conversations) >= STARTING_MAX:
            error = PgError(SqlState.TOO_MANY_CONNECTIONS, "too many clients are logging in")
            with connection, suppress(OSError):
                connection.send(messages.error_response(error, "FATAL"))
            return
        with suppress(OSError):  # The client may have left already.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        close_when_silent(connection, has_user_timeout=False)  # A live client may read slowly.
        client = ClientSocket(connection, peer[0], self._limits.seconds)
        thread = self._threads[client] = threading.Thread(
            target=self._serve_client, args=[client], name="flowlog-sql-client", daemon=True
        )
        thread.start()

    def _serve_client(self, client: ClientSocket) -> None:
        last: PgError | None = None
        try:
            self._converse(client)
        except FlowlogError as error:
            last = as_pg_error(error)
        except EOFError, ssl.SSLError, ConnectionError, TimeoutError:
            if self._is_closing:
                last = PgError(SqlState.SHUTDOWN, "the server is stopping")
        except Exception:
            log.exception("the connection from %s has failed", client.host)
            last = PgError(SqlState.INTERNAL, "internal error", "the server's log says why")
        with closing(client), suppress(OSError):
            if last is not None:
                client.send(messages.error_response(last, "FATAL"))
        del self._threads[client]

    def _converse(self, client: ClientSocket) -> None:
        client.deadline_s = time.monotonic() + LOGIN_S
        startup = self._admission.read_startup(client)
        if isinstance(startup, bytes):
            if cancelled := self._conversations.get(startup):
                cancelled.cancel()
            return
        login = self._admission.log_in(client, startup["user"])
        client.deadline_s = None
        variables = SessionVariables(startup, self._limits.seconds, self._dialect)
        conversation = PgConversation(
            client, variables, partial(self._run, login), self._listed_types
        )
        key = secrets.randbits(63).to_bytes(8)  # Its first half is shown as a process id.
        with self._lock:
            if len(self._conversations) >= self._limits.connections:
                message = f"{self._limits.connections} clients are connected already"
                hint = "close some, or start the server with a higher --max-connections"
                raise FatalPgError(SqlState.TOO_MANY_CONNECTIONS, message, hint)
            self._conversations[key] = conversation
        try:
            client.send(messages.LOGIN_OK + messages.cancel_key(key))
            conversation.run()
        finally:
            del self._conversations[key]

    def _run(
        self, login: CurrentLogin, request: StatementRequest, check: Callable[[], None]
    ) -> Replies:
        job = LockedJob(f"{__package__}.answers:answer", (self._decoding, request), ChildReply)
        return self._pool.run(login(), job, check)
