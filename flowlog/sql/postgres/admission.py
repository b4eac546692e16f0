"""`flowlog sql --listen`: takes a PostgreSQL client through TLS, version negotiation and login.

The settings are those of the section `[http]` in `flowlog.toml`.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from flowlog.client.access.logins import (
    SECRET_MAX,
    ClusterLogins,
    PersonalSecret,
    TooManyTriesError,
)
from flowlog.client.errors import AUTH_FAILED, ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from flowlog.security.failed_tries import FailedTries
from flowlog.web.own_token import OwnToken
from flowlog.web.server import check_access

from . import messages
from .client_socket import ClientSocket
from .errors import FatalPgError, SqlState
from .messages import MessageFields

log: Final = logging.getLogger("flowlog.sql")

TOKEN_USER: Final = "token"
"""The password of this user is the token of `[http]`, or an OIDC token."""
VERSION: Final = 3 << 16
CANCEL, TLS, GSS = (1234 << 16 | number for number in (5678, 5679, 5680))
_STARTUP_MAX_BYTES: Final = 10_000

CurrentLogin = Callable[[], ClientSettings]
"""Gives the settings for a client's next statement. Raises `FatalPgError` if the login has ended."""


class ClientAdmission:
    """The server's entrance, which takes each new client through TLS and the login.

    It is thread-safe.
    """

    def __init__(self, settings: ClientSettings, *, is_loopback: bool) -> None:
        """Raises `ConfigError`."""
        self._access = settings.http.without_login()
        self._own = replace(settings, http=self._access)
        self._tls = check_access(self._access)
        if not (is_loopback or (self._tls and self._access.has_token)):
            raise ConfigError(
                "--listen needs TLS and logins on an address that is not loopback",
                hint='set certificate, key and token_file in [http]; logins = "cluster" lets users log in',
            )
        self._logins = ClusterLogins.if_configured(settings)
        self._tries = FailedTries("token")
        self._own_token: OwnToken | None = None

    def open(self, host: str, port: int) -> Path | None:
        """Write the port's own token, if it needs one, and return its file. Raises `ConfigError`."""
        if not self._access.needs_own_token:
            return None
        self._own_token = OwnToken(host, port, None)
        self._access = replace(self._access, token=self._own_token.text)
        return self._own_token.path

    def close(self) -> None:
        if self._own_token is not None:
            self._own_token.remove()
        if self._logins is not None:
            self._logins.close()

    def read_startup(self, client: ClientSocket) -> dict[str, str] | bytes:
        """The client's parameters, or the key of the connection whose statement it cancels."""
        offers = {TLS, GSS}
        while True:
            fields = MessageFields(client.read_body(_STARTUP_MAX_BYTES))
            if (version := fields.integer()) not in offers:
                break
            fields.end()
            offers.remove(version)
            if version == TLS and self._tls:
                client.start_tls(self._tls)
            else:
                client.send(b"N")
        if version == CANCEL:
            return fields.take(8)
        if version >> 16 != VERSION >> 16:
            raise FatalPgError(SqlState.NOT_SUPPORTED, "this server speaks only protocol 3.0")
        if self._tls and not client.is_encrypted:
            hint = "connect with sslmode=verify-full"
            raise FatalPgError(SqlState.LOGIN_REFUSED, "this server requires TLS", hint)
        given = {name: fields.text() for name in iter(fields.text, "")}
        fields.end()
        if not given.get("user"):
            raise FatalPgError(SqlState.LOGIN_REFUSED, "the client has named no user")
        extensions = [name for name in given if name.startswith("_pq_.")]
        if extensions or version != VERSION:
            client.send(messages.negotiate_version(VERSION, extensions))
        return {name: value for name, value in given.items() if name not in extensions}

    def log_in(self, client: ClientSocket, user: str) -> CurrentLogin:
        """Ask the client for its password, if logins are needed, and check it.

        The password itself is needed, to log in to the cluster. Raises `FlowlogError`.
        """
        if not self._access.asks_for_login:
            return lambda: self._own
        client.send(messages.PASSWORD_REQUEST)
        letter, body = client.read_message(SECRET_MAX + 5)
        if letter != b"p":
            raise FatalPgError(SqlState.PROTOCOL_VIOLATION, "the server expects a password")
        secret = PersonalSecret("" if user == TOKEN_USER else user, MessageFields(body).text())
        try:
            self._check(secret, client.host)
        except ClientError as error:
            if error.code != AUTH_FAILED or isinstance(error, TooManyTriesError):
                raise
            log.warning("the login of %r from %s was refused: %s", user, client.host, error)
            message = f'password authentication failed for user "{user}"'
            place = f"in {self._own_token.path}" if self._own_token else "of [http]"
            hint = "" if self._logins else f'log in as "{TOKEN_USER}", with the token {place}'
            raise FatalPgError(SqlState.WRONG_PASSWORD, message, hint) from None
        return partial(self._resume, secret)

    def _check(self, secret: PersonalSecret, host: str) -> None:
        if self._logins is not None:
            self._logins.refuse_guessing(host)
        elif wait_s := self._tries.wait_s(host, time.monotonic()):
            raise TooManyTriesError("tokens", wait_s)
        if self._is_shared_token(secret):
            if self._own.lacks_user:
                message = "this server has no login of its own, so its token has no rights"
                raise FatalPgError(SqlState.LOGIN_REFUSED, message, "log in with your own user")
        elif self._logins is not None:
            self._logins.log_in(secret, host=host)
        else:
            self._tries.add(host, hashlib.sha256(secret.text.encode()).digest(), time.monotonic())
            raise ClientError("the token is wrong", code=AUTH_FAILED)

    def _resume(self, secret: PersonalSecret) -> ClientSettings:
        if self._is_shared_token(secret):
            return self._own
        try:
            if self._logins is not None:
                return self._logins.resume(secret).settings
        except ClientError as error:
            if error.code != AUTH_FAILED:
                raise
        raise FatalPgError(SqlState.LOGIN_REFUSED, "the login is no longer valid")

    def _is_shared_token(self, secret: PersonalSecret) -> bool:
        return not secret.user and any(
            hmac.compare_digest(secret.text.encode(), token.encode())
            for token in self._access.tokens()
        )
