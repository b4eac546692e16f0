"""`WireClient`: sends the requests that librdkafka has no API for.

One request at a time, in the Kafka protocol, with TLS and a login as librdkafka's settings ask.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kio.schema.errors import ErrorCode

from flowlog.client.direct.connection import Connection, Range, connection_error, may_be_mismatch
from flowlog.client.errors import ClientError, denial
from flowlog.client.mismatch import find_mismatch
from flowlog.client.permissions import Permission
from flowlog.client.settings import Address, ClientSettings
from flowlog.security.sasl import client_login
from flowlog.security.tls import client_tls

if TYPE_CHECKING:
    from collections.abc import Sequence

PICK_S: Final = 2.0

RETRIABLE: Final = frozenset(
    {
        ErrorCode.coordinator_not_available,
        ErrorCode.coordinator_load_in_progress,
        ErrorCode.not_coordinator,
        ErrorCode.not_leader_or_follower,
        ErrorCode.unstable_offset_commit,
    }
)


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
        self._connections: dict[Address, Connection] = {}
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
        except (OSError, EOFError) as error:
            was_open = self._drop(address)  # A late response would be taken for the next one.
            if may_be_mismatch(error):
                self._raise_mismatch(address)
            raise connection_error(error, address, was_open=was_open) from None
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

    def _connection(self, address: Address, *, connect_s: float) -> Connection:
        if address not in self._connections:
            tls = self._tls.current() if self._tls else None
            self._connections[address] = Connection(
                address, tls, connect_s=connect_s, timeout_s=self._settings.timeout_s
            )
        return self._connections[address]
