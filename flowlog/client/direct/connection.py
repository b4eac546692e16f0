"""Direct Kafka client. The blocking start of a connection: TLS, the served versions, the login, and
why it failed.

A `Link` takes over its socket after the login.
"""

from __future__ import annotations

import itertools
import math
import socket
import ssl
import struct
import time
from collections.abc import Mapping
from typing import Any, Final

from flowlog.client.errors import (
    AUTH_FAILED,
    CANNOT_CONNECT,
    TIMED_OUT,
    TLS_FAILED,
    UNSUPPORTED,
    ClientError,
    NotServingError,
    UnreachableError,
)
from flowlog.client.mismatch import is_refusal
from flowlog.client.settings import Address
from flowlog.security.sasl import AUTHENTICATE, LoginError, SaslLogin, advance
from flowlog.security.tls import describe
from flowlog.wire import codec, messages
from flowlog.wire.primitives import ProtocolError
from flowlog.wire.schema import api_name, is_flexible

CLIENT_ID: Final = "flowlog"
API_VERSIONS: Final = 18
RESPONSE_BYTES_MAX: Final = 100 * 2**20
INT32: Final = struct.Struct(">i")
_HEADER: Final = struct.Struct(">4xhhih")

Range = tuple[int, int]
"""The lowest and the highest version."""


class Connection:
    """One socket, and the versions that its broker serves. Its methods raise OSError or EOFError."""

    def __init__(
        self,
        address: Address,
        tls: ssl.SSLContext | None,
        *,
        ip: str,
        timeout_s: float,
        client_id: str,
    ) -> None:
        self._address = address
        self._client_id = client_id.encode()
        self._numbers = itertools.count(1)
        self.login_due_s = -math.inf
        try:
            self.socket = socket.create_connection((ip, address.port), timeout_s)
        except OSError as error:
            raise UnreachableError({address: error}) from None
        try:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                self.socket = tls.wrap_socket(self.socket, server_hostname=address.host)
            response = self.call(API_VERSIONS, 0, messages.api_versions.ApiVersionsRequest())
        except BaseException:
            self.close()
            raise
        self.served: Mapping[int, Range] = {
            row.api_key: (row.min_version, row.max_version) for row in response.api_keys
        }

    def log_in_if_due(self, login: SaslLogin) -> None:
        """Log in at first, and again before the session ends."""
        if (started_s := time.monotonic()) < self.login_due_s:
            return
        self.version(AUTHENTICATE, (0, 1))  # Before Kafka 1.0, a login has no such requests.
        requests = login.requests()
        response = None
        while isinstance(step := advance(requests, response), tuple):
            api_key, highest, request = step
            response = self.call(api_key, self.version(api_key, (0, highest)), request)
        self.login_due_s = started_s + step

    def version(self, api_key: int, versions: Range) -> int:
        """The highest version that both sides know. Raises `ClientError`."""
        lowest, highest = self.served.get(api_key, (0, -1))
        version = min(highest, versions[1])
        if version < max(lowest, versions[0]):
            name = api_name(api_key).title().replace("_", "")
            raise ClientError(
                f"{self._address} does not serve {name} in a version from "
                f"{versions[0]} to {versions[1]}",
                code=UNSUPPORTED,
            )
        return version

    def frame(self, api_key: int, version: int, request: Any) -> tuple[int, bytearray]:
        """The next correlation id, and the request with its size and header."""
        number = next(self._numbers) % 2**31
        frame = bytearray(_HEADER.pack(api_key, version, number, len(self._client_id)))
        frame += self._client_id + (b"\0" if is_flexible(api_key, version) else b"")
        codec.append_request(frame, api_key, version, request)
        INT32.pack_into(frame, 0, len(frame) - INT32.size)
        return number, frame

    def call(self, api_key: int, version: int, request: Any) -> Any:
        """Send a request and wait for its response."""
        number, frame = self.frame(api_key, version, request)
        self.socket.sendall(frame)
        size = response_size(self._take(INT32.size), RESPONSE_BYTES_MAX)
        return read_response(api_key, version, number, memoryview(self._take(size)))

    def close(self) -> None:
        self.socket.close()

    def _take(self, size: int) -> bytearray:
        taken = bytearray(size)
        room = memoryview(taken)
        while room:
            if not (count := self.socket.recv_into(room)):
                raise EOFError("it closed the connection")
            room = room[count:]
        return taken


def response_size(prefix: bytes | bytearray | memoryview, bytes_max: int) -> int:
    """The size that a response begins with. Raises OSError if it is out of range."""
    size: int = INT32.unpack_from(prefix)[0]
    if not INT32.size <= size <= bytes_max:
        raise OSError(f"invalid response size: {size} bytes")
    return size


def read_response(api_key: int, version: int, number: int, frame: memoryview) -> Any:
    """The response in a frame, whose records are slices of it. Raises OSError if it is malformed."""
    if INT32.unpack_from(frame)[0] != number:
        raise OSError("the response belongs to another request")
    start = 5 if api_key != API_VERSIONS and is_flexible(api_key, version) else 4
    try:
        return codec.read_response(api_key, version, frame[start:])
    except ProtocolError as error:
        raise OSError(str(error)) from None


def may_be_mismatch(error: OSError | EOFError) -> bool:
    """Whether a listener with another security protocol can cause it; see `find_mismatch`."""
    return not isinstance(error, TimeoutError)


def connection_error(error: OSError | EOFError, address: Address, *, was_open: bool) -> ClientError:
    """AUTH_FAILED, TIMED_OUT, TLS_FAILED or CANNOT_CONNECT. `was_open`: the broker had responded."""
    if isinstance(error, LoginError):
        return ClientError(f"cannot log in to {address}: {error}", code=AUTH_FAILED)
    if isinstance(error, TimeoutError):
        return ClientError(f"{address} did not respond in time", code=TIMED_OUT)
    if was_open and isinstance(error, EOFError | ConnectionError):
        return NotServingError(str(address))
    why = describe(error) if isinstance(error, ssl.SSLError) else error
    code = TLS_FAILED if is_refusal(error) else CANNOT_CONNECT
    return ClientError(f"cannot talk to {address}: {why}", code=code)
