"""Direct Kafka client. The blocking part of a link: connecting, the TLS handshake and the login,
each in a thread.

A *link* is a non-blocking connection to one broker.
"""

from __future__ import annotations

import random
import socket
import threading
from collections.abc import Callable
from math import inf
from typing import Any, Final

from flowlog.base.backoff import Backoff
from flowlog.base.keepalive import close_when_silent
from flowlog.client.errors import UnreachableError
from flowlog.client.mismatch import find_mismatch
from flowlog.client.pin import OLD_BROKER, ClusterPin
from flowlog.client.settings import FETCH_TIMEOUT_MS, Address, ClientSettings
from flowlog.client.tokens import KeptToken
from flowlog.security.sasl import LoginError, SaslLogin, client_login
from flowlog.security.tls import Tls, client_tls
from flowlog.wire import messages

from .connection import (
    CLIENT_ID,
    RESPONSE_BYTES_MAX,
    Connection,
    connection_error,
    may_be_mismatch,
)
from .settings import TRUE

METADATA: Final = 3
METADATA_VERSIONS: Final = (4, 12)
NEXT_IP_S: Final = 1.0
"""How long an IP address may be silent if its host has another one."""
IDLE_MS: Final = 180_000
"""Azure's load balancers drop a connection without a word after four idle minutes."""
_NEEDED_VERSIONS: Final = {0: 3, 1: 4, 2: 2, METADATA: 4, 9: 7, 10: 1, 11: 2, 28: 3}
"""By API key. The newest are those of OffsetFetch and TxnOffsetCommit (KIP-447)."""


class Dialer:
    """A factory of broker connections, which opens them with the user's settings.

    All links of a client share it.
    """

    def __init__(self, settings: ClientSettings, *, timeout_s: float | None = None) -> None:
        """Raises `ConfigError` if the settings for TLS or the login cannot be used."""
        self.settings = settings
        self.pin = pin = settings.pin or ClusterPin()
        with pin.lock:
            pin.credentials = pin.credentials or _credentials(settings)
        self._tls, self.login, self._token = pin.credentials
        self._client_id = str(settings.properties.get("client.id", CLIENT_ID))
        self._known: set[Address] = set()
        """The addresses that have accepted our security protocol."""
        timeout_ms = FETCH_TIMEOUT_MS if timeout_s is None else round(1000 * timeout_s)
        timeout_ms = settings.number("socket.timeout.ms", timeout_ms)
        self.timeout_s = timeout_ms / 1000
        self._connect_s = settings.number("socket.connection.setup.timeout.ms", timeout_ms) / 1000
        self._keeps_alive = settings.text("socket.keepalive.enable", "true").lower() in TRUE
        self.idle_s = settings.number("connections.max.idle.ms", IDLE_MS) / 1000 or inf
        first_ms = settings.number("reconnect.backoff.ms", 50)
        longest_ms = max(first_ms, settings.number("reconnect.backoff.max.ms", 1000))
        self.backoff_s = Backoff(first_ms / 1000, longest_ms / 1000)
        self.response_bytes_max = settings.number(
            "receive.message.max.bytes",
            max(RESPONSE_BYTES_MAX, settings.number("fetch.max.bytes", 0) + 2**20),
        )

    def open(self, address: Address, connection: Connection | None) -> Connection:
        """Connect, unless a connection is given, and log in. It blocks. Raises `ClientError`."""
        is_new = connection is None
        try:
            if self._token is not None:
                self._token.get()  # Within the login, its error would lose its hint.
            connection = connection or self._connect(address)
            connection.socket.settimeout(self._connect_s)
            if self.login is not None:
                connection.log_in_if_due(self.login)
            if is_new and METADATA in connection.served:  # A controller's listener lacks it.
                connection.socket.settimeout(self.timeout_s)
                version = connection.version(METADATA, (1, METADATA_VERSIONS[1]))
                request = messages.metadata.MetadataRequest(topics=[])
                self.pin.check(connection.call(METADATA, version, request).cluster_id, address)
        except Exception as error:
            if connection is not None:
                connection.close()
            if not isinstance(error, OSError | EOFError):
                raise
            if isinstance(error, LoginError) and self._token is not None:
                self._token.forget()
            is_suspect = address not in self._known and may_be_mismatch(error)
            mismatch = find_mismatch(self.settings, address) if is_suspect else None
            was_open = connection is not None
            raise mismatch or connection_error(error, address, was_open=was_open) from None
        self._known.add(address)
        return connection

    def _connect(self, address: Address) -> Connection:
        try:
            found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise UnreachableError({address: error}) from None
        known = self.pin.reached.get(address)
        ips = sorted(
            dict.fromkeys(str(ip) for _, _, _, _, (ip, *_) in found), key=lambda ip: ip != known
        )
        silent = []
        for ip in ips if len(ips) > 1 else ():
            try:
                return self._greet(address, ip, min(NEXT_IP_S, self._connect_s))
            except UnreachableError as error:
                if isinstance(error.reasons[address], TimeoutError):
                    silent.append(ip)
            except OSError, EOFError:
                silent.append(ip)
        # None was quick. One that may only be slow gets all the time, or tells why it fails.
        return self._greet(address, random.choice(silent or ips), self._connect_s)

    def _greet(self, address: Address, ip: str, timeout_s: float) -> Connection:
        tls = self._tls.current() if self._tls else None
        connection = Connection(address, tls, ip=ip, timeout_s=timeout_s, client_id=self._client_id)
        if self._keeps_alive:  # For requests that a broker may hold for minutes, such as JoinGroup.
            close_when_silent(connection.socket, has_user_timeout=False)
        self.pin.reached[address] = ip
        if any(
            served[1] < _NEEDED_VERSIONS.get(key, 0) for key, served in connection.served.items()
        ):
            self.pin.obstacle = OLD_BROKER
        return connection


def _credentials(settings: ClientSettings) -> tuple[Tls | None, SaslLogin | None, KeptToken | None]:
    properties: dict[str, Any] = dict(settings.properties)
    token = None
    if callable(callback := properties.get("oauth_cb")):
        token = KeptToken(callback, properties.get("sasl.oauthbearer.config"))
        properties["oauth_cb"] = token.get
    login = client_login(properties)
    return client_tls(properties), login, token if login and login.get_token else None


class Dial:
    """One attempt to connect and log in, in a thread of its own so that the link does not block."""

    def __init__(
        self,
        dialer: Dialer,
        address: Address,
        connection: Connection | None,
        on_done: Callable[[], None],
    ) -> None:
        self.outcome: Connection | Exception | None = None
        """None until the thread has finished."""
        self._lock = threading.Lock()
        self._is_abandoned = False
        arguments = dialer, address, connection, on_done
        threading.Thread(target=self._run, args=arguments, name="flowlog-dial", daemon=True).start()

    def abandon(self) -> None:
        """Close the connection, now or when it is there."""
        with self._lock:
            self._is_abandoned = True
            if isinstance(self.outcome, Connection):
                self.outcome.close()

    def _run(
        self,
        dialer: Dialer,
        address: Address,
        connection: Connection | None,
        on_done: Callable[[], None],
    ) -> None:
        outcome: Connection | Exception
        try:
            outcome = dialer.open(address, connection)
        except Exception as error:  # The link's thread raises it.
            outcome = error
        with self._lock:
            self.outcome = outcome
        if self._is_abandoned:
            self.abandon()
        on_done()
