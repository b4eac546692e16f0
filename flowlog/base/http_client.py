"""A small blocking HTTP client for flowlog's own requests, as to workers or a schema registry.

It uses no proxy, repeats no request, and follows no redirect.

It is built on `http.client`, because urllib3 would add a package to the base install, and the
client of workers' ports must know the server's address before it decides to send the token.
"""

from __future__ import annotations

import select
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any, Final
from urllib.parse import SplitResult

SMALL_BODY_BYTES: Final = 16 << 10


class HttpResponse(HTTPResponse):
    """An HTTP response that skips the interim ones before it, such as 103 Early Hints."""

    def begin(self) -> None:
        super().begin()
        while 101 < self.status < 200:
            self.headers = None  # type: ignore[assignment]
            super().begin()


class _Connection(HTTPConnection):
    """An HTTP connection that sends a small body in one packet with its head.

    So the server wakes only once.
    """

    _small_body = b""

    def endheaders(self, message_body: Any = None, *, encode_chunked: bool = False) -> None:
        if message_body and len(message_body) <= SMALL_BODY_BYTES:
            self._small_body = message_body
            message_body = None
        super().endheaders(message_body, encode_chunked=encode_chunked)

    def send(self, data: Any) -> None:
        if self._small_body:
            data += self._small_body
            self._small_body = b""
        super().send(data)


class HttpClient:
    """One connection to the server of a URL, kept open between requests. For one thread.

    Every failure is an OSError whose text has neither the path nor the server's words.
    """

    def __init__(
        self,
        url: SplitResult,
        tls: ssl.SSLContext | None,
        *,
        timeout_s: float,
        server_name: str = "",
    ) -> None:
        """`server_name`: what the certificate must name, if not the URL's host."""
        assert (tls is not None) == (url.scheme == "https"), "TLS is for https URLs"
        self._tls = tls
        self._server_name = server_name or url.hostname
        default_port = 443 if tls else 80
        try:
            self._connection = _Connection(url.hostname or "", url.port or default_port, timeout_s)
        except HTTPException, ValueError:
            raise ConnectionError("it is not HOST:PORT") from None
        self._connection.default_port = default_port  # The Host header leaves it out.
        self._connection.response_class = HttpResponse
        self._connection.auto_open = False  # That would connect without TLS.
        self._is_used = False
        self.accepted_login: tuple[object, str] | None = None
        """Who has logged in on this connection, and with which header. A new connection has none."""

    def connect(self) -> str:
        """Connect unless the last connection is still open; return the server's IP address."""
        if not self.is_open():
            self.close()
            self._open()
        return str(self._connection.sock.getpeername()[0])

    @property
    def port(self) -> int:
        return self._connection.port

    def is_open(self) -> bool:
        """Whether there is a connection that the server has not closed. Ask between requests."""
        if not self._connection.sock:
            return False
        if not self._is_used:  # TLS session tickets make a new connection readable.
            return True
        idle = select.poll()
        idle.register(self._connection.sock, select.POLLIN)
        return not idle.poll(0)

    def set_timeout(self, timeout_s: float) -> None:
        """Change the timeout for the requests from now on."""
        if self._connection.sock and timeout_s != self._connection.timeout:
            self._connection.sock.settimeout(timeout_s)
        self._connection.timeout = timeout_s

    def _open(self) -> None:
        connection = self._connection
        self._is_used = False
        self.accepted_login = None
        connection.connect()
        if self._tls:
            connection.sock = self._tls.wrap_socket(
                connection.sock, server_hostname=self._server_name
            )

    @contextmanager
    def request(
        self,
        method: str,
        target: str,
        body: bytes | None,
        headers: Mapping[str, str],
        *,
        is_connected: bool = False,
    ) -> Iterator[HttpResponse]:
        """Send a request for `target`, a path with its query. Read the response within the block.

        `is_connected`: the caller has just called `connect`, and trusts only the address that it got.
        """
        is_reusable = False
        try:
            if not is_connected:
                self.connect()
            self._is_used = True
            # A server may answer and close before it has read the body, as with status 413.
            with suppress(BrokenPipeError, ConnectionResetError, ssl.SSLEOFError):
                self._connection.request(method, target, body, headers)
            with self._connection.getresponse() as response:
                assert isinstance(response, HttpResponse)
                yield response
                is_reusable = response.isclosed()  # It was read to its end.
        except HTTPException as error:
            if isinstance(error, OSError):
                raise
            raise ConnectionError(f"not valid HTTP ({type(error).__name__})") from None
        finally:
            if not is_reusable:
                self.close()

    def close(self) -> None:
        self._connection.close()
