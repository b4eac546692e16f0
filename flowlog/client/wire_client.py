"""`WireClient`: sends the requests that librdkafka has no API for.

One request at a time, in the Kafka protocol, with TLS and a login as librdkafka's settings ask.
"""

from __future__ import annotations

import itertools
import math
import socket
import ssl
import struct
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.errors import (
    AUTH_FAILED,
    CANNOT_CONNECT,
    TIMED_OUT,
    TLS_FAILED,
    ClientError,
    NotServingError,
    denial,
)
from flowlog.client.mismatch import find_mismatch, is_refusal
from flowlog.client.permissions import Permission
from flowlog.client.settings import Address, ClientSettings
from flowlog.security.sasl import LoginError, SaslLogin, advance, client_login
from flowlog.security.tls import client_tls, describe
from flowlog.wire import codec, messages
from flowlog.wire.schema import is_flexible

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

CLIENT_ID: Final = b"flowlog"
API_VERSIONS: Final = 18
PICK_S: Final = 2.0
RESPONSE_BYTES_MAX: Final = 100 * 2**20

RETRIABLE: Final = frozenset(
    {
        ErrorCode.coordinator_not_available,
        ErrorCode.coordinator_load_in_progress,
        ErrorCode.not_coordinator,
        ErrorCode.not_leader_or_follower,
    }
)

Range = tuple[int, int]


def check(
    code: int, action: str, message: str | None = None, *, needs: Sequence[Permission] = ()
) -> None:
    """Raise `ClientError` if a response holds an error; see `client_error`."""
    error = ErrorCode(code)
    if denied := denial(error.name.upper(), action, needs):
        raise denied
    if error is not ErrorCode.none:
        raise ClientError(
            f"cannot {action}: {message or error.name.replace('_', ' ')}",
            code=error.name.upper(),
            retriable=error in RETRIABLE,
        )


class WireClient:
    """Connections to brokers by address, opened when they are first needed."""

    def __init__(self, settings: ClientSettings) -> None:
        """Raises `ConfigError` if the settings for TLS or the login cannot be used."""
        self._settings = settings
        self._tls = client_tls(settings.properties)
        self._login = client_login(settings.properties)
        self._connections: dict[Address, _Connection] = {}
        self._known: set[Address] = set()
        """Those that have responded, or have been asked for their protocol."""

    def call(self, address: Address, api_key: int, versions: Range, request: Any) -> Any:
        """Send a request in the highest supported of `versions` (inclusive); return the response.

        Raises:
            ClientError: CANNOT_CONNECT, AUTH_FAILED, PROTOCOL_MISMATCH, TLS_FAILED, TIMED_OUT, or
                UNSUPPORTED_VERSION.
        """
        try:
            connection = self._connection(address, connect_s=self._settings.timeout_s)
            if self._login is not None:
                connection.log_in_if_due(self._login)
            response = connection.call(api_key, connection.version(api_key, versions), request)
        except LoginError as error:
            self._drop(address)
            self._raise_mismatch(address)
            raise ClientError(f"cannot log in to {address}: {error}", code=AUTH_FAILED) from None
        except TimeoutError:
            self._drop(address)  # A late response would be taken for that of the next request.
            raise ClientError(f"{address} did not respond in time", code=TIMED_OUT) from None
        except (OSError, EOFError) as error:
            was_open = self._drop(address)
            if not isinstance(error, ConnectionRefusedError):
                self._raise_mismatch(address)
            if was_open and isinstance(error, EOFError | ConnectionError):
                raise NotServingError(str(address)) from None
            why = describe(error) if isinstance(error, ssl.SSLError) else error
            code = TLS_FAILED if is_refusal(error) else CANNOT_CONNECT
            raise ClientError(f"cannot talk to {address}: {why}", code=code) from None
        self._known.add(address)
        return response

    def _raise_mismatch(self, address: Address) -> None:
        if address not in self._known:
            self._known.add(address)
            if mismatch := find_mismatch(self._settings, address):
                raise mismatch from None

    def pick(self, addresses: Sequence[Address]) -> Address:
        """An address that responds soon, or else the last one: a dead machine is silent."""
        for address in sorted(addresses, key=lambda one: one not in self._connections)[:-1]:
            with suppress(OSError, EOFError):
                self._connection(address, connect_s=min(PICK_S, self._settings.timeout_s))
                return address
        return addresses[-1]

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()
        self._connections.clear()

    def _drop(self, address: Address) -> bool:
        """Close the connection; False if there is none."""
        if connection := self._connections.pop(address, None):
            connection.close()
        return connection is not None

    def _connection(self, address: Address, *, connect_s: float) -> _Connection:
        if address not in self._connections:
            tls = self._tls.current() if self._tls else None
            self._connections[address] = _Connection(
                address, tls, connect_s=connect_s, timeout_s=self._settings.timeout_s
            )
        return self._connections[address]


class _Connection:
    """One socket, and the versions that its broker serves."""

    def __init__(
        self, address: Address, tls: ssl.SSLContext | None, *, connect_s: float, timeout_s: float
    ) -> None:
        self._address = address
        self._socket = socket.create_connection((address.host, address.port), connect_s)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=address.host)
        self._numbers = itertools.count(1)
        self._login_due_s = -math.inf
        try:
            response = self.call(API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest())
        except (OSError, EOFError):
            self.close()
            raise
        self._socket.settimeout(timeout_s)
        self._served: Mapping[int, Range] = {
            row.api_key: (row.min_version, row.max_version) for row in response.api_keys
        }

    def log_in_if_due(self, login: SaslLogin) -> None:
        """Log in at first, and again before the session ends. Raises OSError or EOFError."""
        if (started_s := time.monotonic()) < self._login_due_s:
            return
        requests, response = login.requests(), None
        while isinstance(step := advance(requests, response), tuple):
            response = self.call(*step)
        self._login_due_s = started_s + step

    def version(self, api_key: int, versions: Range) -> int:
        """The highest version that both sides know. Raises `ClientError`."""
        lowest, highest = self._served.get(api_key, (0, -1))
        version = min(highest, versions[1])
        if version < max(lowest, versions[0]):
            raise ClientError(
                f"{self._address} does not serve request {api_key} in a version from "
                f"{versions[0]} to {versions[1]}",
                code="UNSUPPORTED_VERSION",
            )
        return version

    def call(self, api_key: int, version: int, request: Any) -> Any:
        header = struct.pack(">hhih", api_key, version, next(self._numbers), len(CLIENT_ID))
        header += CLIENT_ID + (b"\0" if is_flexible(api_key, version) else b"")
        body = codec.write_request(api_key, version, request)
        self._socket.sendall(struct.pack(">i", len(header) + len(body)) + header + body)
        (size,) = struct.unpack(">i", self._take(4))
        if not 4 <= size <= RESPONSE_BYTES_MAX:
            raise OSError(f"invalid response size: {size} bytes")
        frame = self._take(size)
        start = 5 if api_key != API_VERSIONS and is_flexible(api_key, version) else 4
        return codec.read_response(api_key, version, memoryview(frame)[start:])

    def close(self) -> None:
        self._socket.close()

    def _take(self, size: int) -> bytes:
        taken = bytearray()
        while len(taken) < size:
            piece = self._socket.recv(size - len(taken))
            if not piece:
                raise EOFError("it closed the connection")
            taken += piece
        return bytes(taken)
