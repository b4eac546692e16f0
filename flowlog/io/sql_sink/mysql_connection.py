"""SQL sink: a session with MySQL or MariaDB that does not depend on the server's defaults.

`flowlog run` and `flowlog dev` stage their output in one long transaction.
"""

from __future__ import annotations

import os
import socket
import ssl
from typing import TYPE_CHECKING, Any, Final

import pymysql
import sqlalchemy as sa
from pymysql.constants import CLIENT, CR, ER

from flowlog.base.keepalive import close_when_silent
from flowlog.errors import ConfigError
from flowlog.io.databases.urls import DatabaseUrl
from flowlog.streams.connectors.protocols import ConnectorError

_OPTIONS: Final = ("ssl_mode", "ssl_ca", "ssl_cert", "ssl_key", "unix_socket", "read_timeout")
_SSL_MODES: Final = ("disabled", "preferred", "required", "verify_ca", "verify_identity")
_READ_TIMEOUT_S: Final = 300
_IDLE_LIMITS: Final = "wait_timeout = 28800, lock_wait_timeout = 60"
_PAUSE_MAX_S: Final = 30
_TRANSFER_LIMITS: Final = f"net_read_timeout = {_PAUSE_MAX_S}, net_write_timeout = {_PAUSE_MAX_S}"
"""They end the session of a worker that vanishes in the middle of a statement or of its result."""
_SETTINGS: Final = f"""SET time_zone = '+00:00', default_storage_engine = InnoDB, {_IDLE_LIMITS},
    {_TRANSFER_LIMITS},
    sql_mode = 'ANSI_QUOTES,STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION'"""
_CREATING_LOCK: Final = "flowlog"

if TYPE_CHECKING:
    _Connection = pymysql.Connection[pymysql.cursors.Cursor]
else:
    _Connection = pymysql.Connection


def check_url(url: DatabaseUrl) -> None:
    """Raise ConfigError for an unknown or invalid option.

    An option that was ignored might be one that asks for TLS.
    """
    if url.path in ("", "/"):
        raise ConfigError("the URL names no database", hint="as in mysql://user@host/shop")
    for name, value in url.query.items():
        if name not in _OPTIONS and (name, value) != ("charset", "utf8mb4"):
            raise ConfigError(f"the URL has the option {name}", hint=f"use {', '.join(_OPTIONS)}")
    if _ssl_mode(url) not in _SSL_MODES:
        raise ConfigError("ssl_mode is not valid", hint=f"one of {', '.join(_SSL_MODES)}")
    if not url.query.get("read_timeout", "1").lstrip("0").isdecimal():
        raise ConfigError("read_timeout is not a positive number of seconds")


def _ssl_mode(url: DatabaseUrl) -> str:
    has_files = url.query.keys() & {"ssl_ca", "ssl_cert"}
    return url.query.get("ssl_mode", "verify_identity" if has_files else "preferred").lower()


def _tls(url: DatabaseUrl) -> ssl.SSLContext | None:
    if (mode := _ssl_mode(url)) in ("disabled", "preferred"):
        return None
    files = {name: os.path.expanduser(value) for name, value in url.query.items()}
    try:
        context = ssl.create_default_context(cafile=files.get("ssl_ca"))
        if "ssl_cert" in files:
            context.load_cert_chain(files["ssl_cert"], files.get("ssl_key"))
    except OSError as error:
        raise ConnectorError(f"cannot read ssl_ca, ssl_cert or ssl_key: {error}") from None
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # MySQL's own certificates fail that.
    context.check_hostname = mode == "verify_identity"
    context.verify_mode = ssl.CERT_NONE if mode == "required" else ssl.CERT_REQUIRED
    return context


class MySqlSession(_Connection):
    """A connection to MySQL or MariaDB with fixed session settings.

    The server has no settings or named locks that end with a transaction, so this ends them.
    """

    def __init__(self, url: DatabaseUrl) -> None:
        self.packet_bytes_max = 1 << 20
        self._is_staging = False
        parts = sa.make_url(url.with_scheme("mysql"))
        super().__init__(
            host=parts.host,
            port=parts.port or 3306,
            user=parts.username,
            password=(parts.password or "").encode(),
            database=parts.database,
            unix_socket=url.query.get("unix_socket"),
            read_timeout=int(url.query.get("read_timeout", _READ_TIMEOUT_S)),
            write_timeout=_READ_TIMEOUT_S,
            ssl=_tls(url),
            ssl_disabled=_ssl_mode(url) == "disabled",
            charset="utf8mb4",
            client_flag=CLIENT.FOUND_ROWS,
            init_command=_SETTINGS,
            program_name="flowlog",
        )
        [(self.packet_bytes_max, version)] = self.rows("SELECT @@max_allowed_packet, @@version")
        self.is_mariadb = "mariadb" in version.lower()

    def connect(self, sock: socket.socket | None = None) -> None:
        """Connect with a socket that notices a silent host. PyMySQL has no options for that.

        The server reads a whole statement before it runs it, so a lock never leaves data unread.
        """
        if sock is None and not self.unix_socket:
            try:
                sock = socket.create_connection((self.host, self.port), self.connect_timeout)
            except OSError as error:
                message = f"cannot connect: {error}"
                raise pymysql.OperationalError(CR.CR_CONN_HOST_ERROR, message) from None
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            close_when_silent(sock)
        super().connect(sock)

    def rows(self, statement: str, *values: Any) -> list[tuple[Any, ...]]:
        with self.cursor() as cursor:
            cursor.execute(statement, values or None)
            return list(cursor.fetchall())

    def query(self, sql: str | bytes, unbuffered: bool = False) -> int:
        """Run a statement, unless it is too long or would commit a staged output.

        The server would close the connection on a statement that is too long.
        """
        data = sql.encode() if isinstance(sql, str) else sql
        if len(data) + 1 >= self.packet_bytes_max:
            message = f"the row is larger than max_allowed_packet, {self.packet_bytes_max} bytes"
            raise pymysql.DataError(ER.NET_PACKET_TOO_LARGE, message)
        # The server would commit the staged output, even before it denies the statement.
        if self._is_staging and data[:20].lstrip().startswith((b"CREATE", b"ALTER", b"DROP")):
            message = (
                "a table is missing or has changed, and a run cannot mend that while it writes"
            )
            raise pymysql.OperationalError(ER.TABLEACCESS_DENIED_ERROR, message)
        return super().query(data, unbuffered)

    def limit_idle_time(self) -> None:
        """Set a timeout that frees the transaction's locks if this worker is paused or has vanished."""
        self.query(f"SET wait_timeout = {_PAUSE_MAX_S}")

    def begin_staging(self) -> None:
        """Lift the limit on idle time. The session ends with this transaction."""
        self.query(f"SET {_IDLE_LIMITS}")
        self._is_staging = True

    def lock_for_creating(self) -> None:
        if self.rows("SELECT GET_LOCK(%s, 60)", _CREATING_LOCK) != [(1,)]:
            raise TimeoutError("another worker is creating tables")

    def commit(self) -> None:
        super().commit()
        self._end_transaction()

    def rollback(self) -> None:
        if self.open:
            super().rollback()
            self._end_transaction()

    def _end_transaction(self) -> None:
        self.query(f"SET {_IDLE_LIMITS}, @released = RELEASE_LOCK('{_CREATING_LOCK}')")
