"""The server side of PLAIN (RFC 4616) and SCRAM (RFC 5802), and what all mechanisms have in common.

An unknown user goes through the same steps as a wrong password, and gets the same response.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from base64 import b64encode
from collections.abc import Mapping
from typing import Final, NamedTuple, Protocol

from scramp import ScramException, ScramMechanism
from scramp.core import Nonce

from flowlog.broker.controller.records import UserScramCredentialRecord as Credential
from flowlog.security.scram import ITERATIONS, SALT_BYTES, Scram

_NO_USERS_SECRET: Final = secrets.token_bytes()


class Step(NamedTuple):
    """The server's next message. The login has succeeded once there is a user."""

    reply: bytes
    user: str | None = None
    lifetime_ms: int | None = None
    """How long the credential stays valid, if it expires."""


class RefusedError(Exception):
    """The error raised when a login fails.

    Its text is for the broker's log, not for the client, and has no secret.
    """


class WrongPasswordError(RefusedError):
    """The error raised when the password of a known user does not fit."""

    def __init__(self, user: str) -> None:
        super().__init__(f"wrong password for {user!r}")
        self.user = user


class CredentialChangedError(RefusedError):
    """The error raised when a user's credential was loaded or changed in the middle of a login.

    That says nothing about the password, so the client is to try again.
    """


class Exchange(Protocol):
    """The interface for the server side of one SASL login attempt."""

    async def step(self, message: bytes) -> Step:
        """Take the client's next message. Raises RefusedError."""
        ...


class PlainExchange:
    """A PLAIN login, which checks a password against those in the JAAS line."""

    def __init__(self, passwords: Mapping[str, str]) -> None:
        self._passwords = passwords

    async def step(self, message: bytes) -> Step:
        try:
            acts_as, user, password = message.decode().split("\0")
        except ValueError:
            raise RefusedError("a malformed message") from None
        expected = self._passwords.get(user, "")
        digests = (hashlib.sha256(secret.encode()).digest() for secret in (password, expected))
        if not hmac.compare_digest(*digests) or not expected:
            raise _wrong(user, is_known=bool(expected))
        if acts_as not in ("", user):
            raise RefusedError(f"{user!r} asks to act as another user")
        return Step(b"", user)


class StoredUsers(Protocol):
    """The SCRAM users and the denied certificates in the cluster's metadata."""

    def locks_out(self, *, subject: str, user: str, host: str) -> bool: ...

    @property
    def scram_credentials(self) -> Mapping[tuple[str, int], Credential]: ...

    @property
    def has_current_metadata(self) -> bool: ...


class ScramUsers:
    """A lookup of one SCRAM mechanism's credentials, which invents a decoy for an unknown user.

    Clients take a refusal as final, so a node whose metadata is not current must not refuse a user
    that it has not heard of yet.
    """

    def __init__(
        self,
        scram: Scram,
        stored: StoredUsers,
        own: Credential | None,
    ) -> None:
        """`own`: this node's login. Other nodes use it to fetch the metadata that holds the users."""
        self.scram = scram
        self._stored = stored
        self._own = own

    def find(self, user: str) -> Credential | None:
        own = self._own if self._own is not None and self._own.name == user else None
        return self._stored.scram_credentials.get((user, self.scram.number), own)

    def invent(self, user: str) -> Credential:
        """A credential that no password fits. Like a real one, it is the same on every broker."""
        stored = self._stored.scram_credentials
        key = min((key for key in stored if key[1] == self.scram.number), default=None)
        model = None if key is None else stored[key]
        secret = _NO_USERS_SECRET if model is None else model.server_key
        seed = hmac.digest(secret, b"salt of %d %s" % (self.scram.number, user.encode()), "sha512")
        salt = hashlib.shake_256(seed).digest(SALT_BYTES if model is None else len(model.salt))
        unknown = secrets.token_bytes(hashlib.new(self.scram.digest).digest_size)
        iterations = ITERATIONS if model is None else model.iterations
        return Credential(user, self.scram.number, salt, unknown, unknown, iterations)


class ScramExchange:
    """A SCRAM login, which takes two messages from the client: its name, then its proof."""

    def __init__(self, users: ScramUsers) -> None:
        self._users = users
        self._server = ScramMechanism(users.scram.name).make_server(self._look_up)
        self._credential: Credential | None = None
        self._is_invented = False

    async def step(self, message: bytes) -> Step:
        try:
            text = message.decode()
            return self._first(text) if self._credential is None else self._final(text)
        except ScramException, ValueError:
            if self._credential is None:
                raise RefusedError("a malformed message") from None
            self._check_unchanged(self._credential)
            user = self._credential.name
            raise _wrong(user, is_known=not self._is_invented) from None

    def _check_unchanged(self, offered: Credential) -> None:
        if self._users.find(offered.name) != (None if self._is_invented else offered):
            what = "was loaded only" if self._is_invented else "has changed"
            raise CredentialChangedError(
                f"the credential of {offered.name!r} {what} during the login"
            ) from None

    def _look_up(self, user: str) -> tuple[bytes, bytes, bytes, int]:
        invented = self._users.invent(user)  # For a known user too, so that both take as long.
        found = self._credential = self._users.find(user) or invented
        self._is_invented = found is invented
        return bytes(SALT_BYTES), found.stored_key, found.server_key, found.iterations

    def _first(self, message: str) -> Step:
        self._server.set_client_first(message)
        assert self._credential is not None
        # Set here because Kafka allows shorter salts than scramp does.
        self._server.salt = b64encode(self._credential.salt).decode()
        return Step(self._server.get_server_first().encode())

    def _final(self, message: str) -> Step:
        assert self._credential is not None
        nonce = message.partition(",r=")[2].partition(",")[0]
        if nonce.endswith(str(self._server.nonce)):  # librdkafka before 2.6.1 repeats its own part.
            self._server.nonce = Nonce(nonce)
        self._server.set_client_final(message)
        self._check_unchanged(self._credential)
        return Step(self._server.get_server_final().encode(), self._credential.name)


def _wrong(user: str, *, is_known: bool) -> RefusedError:
    """The error for a failed login.

    An unknown name is not logged: it may be a password in the wrong field.
    """
    return WrongPasswordError(user) if is_known else RefusedError("unknown user")
