"""PostgreSQL source: connections to PostgreSQL, and commands whose results are read without
blocking for long.
"""

from __future__ import annotations

import logging
import selectors
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import psycopg
from psycopg.pq import ExecStatus

from flowlog.io.databases.postgres_errors import class_of
from flowlog.io.databases.postgres_keepalive import server_statements
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.streams.connectors.protocols import Chunk, ConnectorError

Connection = psycopg.Connection[tuple[Any, ...]]
Chunks = Generator[Chunk[Any, Any]]

log: Final = logging.getLogger("flowlog.streams.connectors")

WAIT_S: Final = 0.25
CHUNK_MESSAGES: Final = 2_000
CHUNK_BYTES: Final = 1 << 20

_SESSION: Final = """
SET TimeZone = UTC; SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3;
SET bytea_output = hex; SET row_security = off; SET statement_timeout = 0;
SET idle_in_transaction_session_timeout = 0; SET jit = off
"""
"""Values are spelt in one way. Row security gives an error, not a part of the rows. The planner
overestimates recursive queries of the catalog, and would compile them at each check."""


@contextmanager
def translated(url: DatabaseUrl) -> Iterator[None]:
    """Turn psycopg's errors into those that the worker knows."""
    try:
        yield
    except psycopg.Error as error:
        kind = ConnectionError if class_of(error) == "retry" else ConnectorError
        raise kind(f"{url}: {url.text_of(error)}") from None


@contextmanager
def connect(url: DatabaseUrl, **settings: str) -> Iterator[Connection]:
    """A connection in autocommit mode. Closing it abandons a command that is still running."""
    options: dict[str, Any] = url.postgres_settings() | settings
    if "target_session_attrs" not in url.query:  # The URL may list the standbys too.
        options["target_session_attrs"] = "primary"
    connection = psycopg.connect(
        url.with_scheme("postgresql"), autocommit=True, prepare_threshold=None, **options
    )
    try:
        version = connection.info.server_version
        connection.execute(server_statements(url.query, version, is_local=False) + _SESSION)
        yield connection
    finally:
        connection.close()


def one_row(connection: Connection, query: str, *values: object) -> tuple[Any, ...]:
    """The first row of a query; empty if there is none."""
    return connection.execute(query, values or None).fetchone() or ()


def alter(connection: Connection, statements: Sequence[str]) -> None:
    """Change the catalog, all or nothing, and log it. Raises ConnectorError if the user may not."""
    if not (script := "; ".join(statements)):
        return
    try:
        with connection.transaction():
            # The table's other users queue up behind a statement that waits for its lock.
            connection.execute(f"SET LOCAL lock_timeout = '1s'; {script}")
    except psycopg.errors.InsufficientPrivilege as error:
        raise ConnectorError(str(error), hint=ask_owner(statements)) from None
    log.info("ran %s", script)


def ask_owner(statements: Sequence[str]) -> str:
    """The hint for statements that the source's user may not run."""
    return f"ask the table's owner to run: {'; '.join(statements)}"


class Command:
    """A running PostgreSQL command that takes long or starts a COPY, sent through libpq itself.

    psycopg has no calls for replication.
    """

    def __init__(self, connection: Connection, text: str) -> None:
        self._libpq = connection.pgconn
        self._libpq.send_query(text.encode())
        self._flush()
        self.has_ended = False
        self.first_row: list[str] = []
        """The result of a query, as text."""

    def wait_for_result(self) -> Chunks:
        """Yield empty chunks until the command has ended, or its COPY has begun."""
        libpq = self._libpq
        while True:
            while libpq.is_busy():
                if not self._receive(WAIT_S):
                    yield Chunk()
            result = libpq.get_result()
            if result is None or result.status in (ExecStatus.COPY_OUT, ExecStatus.COPY_BOTH):
                return
            if result.status == ExecStatus.COPY_IN:
                raise psycopg.OperationalError("the server has ended the replication")
            if result.status == ExecStatus.FATAL_ERROR:
                raise psycopg.errors.error_from_result(result)
            if result.ntuples:
                cells = (result.get_value(0, index) for index in range(result.nfields))
                self.first_row = [(cell or b"").decode() for cell in cells]

    def read(self) -> tuple[list[bytes], bool]:
        """The COPY's next messages, and whether they fill a chunk. Waits briefly for the first."""
        take = self._libpq.get_copy_data
        size_bytes = 0
        may_wait = True
        messages: list[bytes] = []
        while size_bytes < CHUNK_BYTES and len(messages) < CHUNK_MESSAGES:
            length, data = take(1)
            if length > 0:
                messages.append(bytes(data))
                size_bytes += length
            elif length == 0 and self._receive(WAIT_S if may_wait and not messages else 0):
                may_wait = False
            else:
                self.has_ended = length < 0
                return messages, False
        return messages, True

    def send(self, message: bytes) -> None:
        """Send a message of a COPY in both directions."""
        self._libpq.put_copy_data(message)
        self._flush()

    def _flush(self) -> None:
        while self._libpq.flush():
            self._is_ready(selectors.EVENT_WRITE, WAIT_S)

    def _receive(self, wait_s: float) -> bool:
        if not self._is_ready(selectors.EVENT_READ, wait_s):
            return False
        self._libpq.consume_input()
        return True

    def _is_ready(self, event: int, wait_s: float) -> bool:
        with selectors.DefaultSelector() as selector:
            selector.register(self._libpq.socket, event)
            return bool(selector.select(wait_s))
