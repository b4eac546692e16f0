"""`WireClient`: sends the requests that librdkafka has no API for.

One request at a time over a plaintext or TLS connection, in the Kafka protocol. SASL is not
supported: librdkafka does not expose its implementation.
"""

from __future__ import annotations

import itertools
import os
import socket
import ssl
import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.errors import CANNOT_CONNECT, TIMED_OUT, ClientError, NotServingError
from flowlog.client.settings import Address, ClientSettings
from flowlog.errors import ConfigError
from flowlog.wire import codec, messages
from flowlog.wire.schema import is_flexible

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

CLIENT_ID: Final = b"flowlog"
API_VERSIONS: Final = 18
PICK_S: Final = 2.0
RESPONSE_BYTES_MAX: Final = 100 * 2**20
_TLS_FILES: Final = ("ssl.ca.location", "ssl.certificate.location", "ssl.key.location")

RETRIABLE: Final = frozenset(
    {
        ErrorCode.coordinator_not_available,
        ErrorCode.coordinator_load_in_progress,
        ErrorCode.not_coordinator,
        ErrorCode.not_leader_or_follower,
    }
)

Range = tuple[int, int]


def check(code: int, action: str, message: str | None = None) -> None:
    """Raise `ClientError` if a response holds an error; `action` completes "cannot ..."."""
    error = ErrorCode(code)
    if error is not ErrorCode.none:
        raise ClientError(
            f"cannot {action}: {message or error.name.replace('_', ' ')}",
            code=error.name.upper(),
            retriable=error in RETRIABLE,
        )


class WireClient:
    """Connections to brokers by address, opened when they are first needed."""

    def __init__(self, settings: ClientSettings) -> None:
        """Raises `ConfigError` for a security protocol other than plaintext or ssl."""
        self._settings = settings
        self._tls = _tls_of(settings.properties)
        self._connections: dict[Address, _Connection] = {}

    def call(self, address: Address, api_key: int, versions: Range, request: Any) -> Any:
        """Send a request in the highest supported of `versions` (inclusive); return the response.

        Raises:
            ClientError: CANNOT_CONNECT, TIMED_OUT, or UNSUPPORTED_VERSION.
        """
        try:
            connection = self._connection(address, connect_s=self._settings.timeout_s)
            return connection.call(api_key, connection.version(api_key, versions), request)
        except TimeoutError:
            self._drop(address)  # A late response would be taken for that of the next request.
            raise ClientError(f"{address} did not respond in time", code=TIMED_OUT) from None
        except (OSError, EOFError) as error:
            if self._drop(address) and isinstance(error, EOFError | ConnectionError):
                raise NotServingError(str(address)) from None
            raise ClientError(f"cannot talk to {address}: {error}", code=CANNOT_CONNECT) from None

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
            self._connections[address] = _Connection(
                address, self._tls, connect_s=connect_s, timeout_s=self._settings.timeout_s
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
        try:
            response = self.call(API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest())
        except (OSError, EOFError):
            self.close()
            raise
        self._socket.settimeout(timeout_s)
        self._served: Mapping[int, Range] = {
            row.api_key: (row.min_version, row.max_version) for row in response.api_keys
        }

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


def _tls_of(properties: Mapping[str, str]) -> ssl.SSLContext | None:
    protocol = properties.get("security.protocol", "plaintext").lower()
    if protocol == "plaintext":
        return None
    if protocol != "ssl":
        raise ConfigError(
            f"this command does not support security.protocol={protocol}",
            hint="use a listener with plaintext or ssl",
        )
    try:
        return _tls_context(properties)
    except OSError as error:
        files = [f"{name}={properties[name]}" for name in _TLS_FILES if name in properties]
        raise ConfigError(
            f"cannot load {', '.join(files) or 'ssl.ca.pem'}: {error.strerror or error}",
            hint="certificates and keys must be in PEM format",
        ) from None


def _tls_context(properties: Mapping[str, str]) -> ssl.SSLContext:
    """Reads the properties as librdkafka does."""
    location = properties.get("ssl.ca.location", "")
    is_folder = os.path.isdir(location)
    context = ssl.create_default_context(
        cafile=None if is_folder or location in ("", "probe") else location,
        capath=location if is_folder else None,
        cadata=properties.get("ssl.ca.pem"),
    )
    certificate = properties.get("ssl.certificate.location")
    if certificate is not None:
        context.load_cert_chain(
            certificate,
            properties.get("ssl.key.location"),
            properties.get("ssl.key.password", ""),  # With None, OpenSSL would prompt for it.
        )
    if properties.get("ssl.endpoint.identification.algorithm") == "none":
        context.check_hostname = False
    if str(properties.get("enable.ssl.certificate.verification")).lower() in ("false", "f", "0"):
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
