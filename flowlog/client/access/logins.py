"""Authenticates the users of flowlog's HTTP servers by trying their credentials on the cluster.

logins = ClusterLogins(settings)
person = logins.log_in(PersonalSecret("alice", password), host=peer)
person.may(Operation.READ, Resource.TOPIC, "orders")
"""

from __future__ import annotations

import hmac
import math
import re
import secrets
import threading
import time
import unicodedata
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.base.ports import is_loopback
from flowlog.client.errors import AUTH_FAILED, ClientError
from flowlog.client.settings import ClientSettings
from flowlog.client.tokens import FixedToken, claims_of
from flowlog.errors import ConfigError
from flowlog.security.failed_tries import FailedTries
from flowlog.security.sasl import OAUTHBEARER, PLAIN

from .people import NAME_MAX, RECHECK_S, Person

PEOPLE_MAX: Final = 256
IDLE_S: Final = 600.0
SECRET_MAX: Final = 16_384
_WITH_PASSWORD: Final = ("SCRAM-SHA-512", "SCRAM-SHA-256", PLAIN)
_SIGNED_TOKEN: Final = re.compile(r"[\w-]+\.[\w-]+\.[\w-]+", re.ASCII)


@dataclass(frozen=True, slots=True)
class PersonalSecret:
    """A user's password; or, without a user, an OIDC token."""

    user: str
    text: str = field(repr=False)

    @property
    def is_well_formed(self) -> bool:
        """A token must be a signed JWT. SCRAM would take an unnormalized name for another name."""
        if not 0 < len(self.text) <= SECRET_MAX or "\0" in self.text or len(self.user) > NAME_MAX:
            return False
        if self.user:
            return self.user.isprintable() and unicodedata.is_normalized("NFKC", self.user)
        return _SIGNED_TOKEN.fullmatch(self.text) is not None


class TooManyTriesError(ClientError):
    """The error raised when a client has sent too many wrong secrets. It must wait for `wait_s`."""

    def __init__(self, noun: str, wait_s: float) -> None:
        self.wait_s = math.ceil(wait_s)
        super().__init__(f"too many wrong {noun}; try again in {self.wait_s} s", code=AUTH_FAILED)


class ClusterLogins:
    """A service that logs people in to the cluster.

    It keeps a `Person` for each secret that was used lately.

    It is thread-safe.
    """

    def __init__(self, settings: ClientSettings) -> None:
        """`settings` are the server's own, and need no user. Raises `ConfigError` without SASL."""
        if not settings.protocol.startswith("sasl"):
            raise ConfigError(
                f"personal logins need a listener that checks passwords, not {settings.protocol}",
                hint='use security.protocol = "sasl_ssl", or set logins = "token" in [http]',
            )
        self._settings = settings
        self._tries = FailedTries("login")
        self._key = secrets.token_bytes()
        self._people: dict[bytes, Person] = {}
        self._lock = threading.Lock()
        self._closing = threading.Event()
        self._sweeper: threading.Thread | None = None

    @classmethod
    def if_configured(cls, settings: ClientSettings) -> ClusterLogins | None:
        return cls(settings) if settings.http.admits_users else None

    def refuse_guessing(self, host: str) -> None:
        """Raises `TooManyTriesError`. It does not block."""
        if wait_s := self._tries.wait_s(host, time.monotonic()):
            raise TooManyTriesError("logins", wait_s)

    def log_in(self, secret: PersonalSecret, *, host: str) -> Person:
        """Check a secret that the client at `host` has sent. Raises as `Person` and `refuse_guessing`."""
        self.refuse_guessing(host)
        try:
            return self.resume(secret)
        except ClientError as error:
            if error.code == AUTH_FAILED:
                self._tries.add(host, self._digest(secret), time.monotonic())
            raise

    def resume(self, secret: PersonalSecret) -> Person:
        """Like `log_in`, for each request of a session. The wrong tries of others do not stop it."""
        digest = self._digest(secret)
        if (person := self._people.get(digest)) is None:
            return self._keep(digest, self._first_login(secret))
        try:
            person.confirm()
        except ClientError as error:
            if error.code == AUTH_FAILED:
                self._forget(digest)
            raise
        return person

    def close(self) -> None:
        self._closing.set()
        for digest in list(self._people):
            self._forget(digest)

    def _digest(self, secret: PersonalSecret) -> bytes:
        return hmac.digest(self._key, ascii((secret.user, secret.text)).encode(), "sha256")

    def _first_login(self, secret: PersonalSecret) -> Person:
        problem = "the login is malformed, or would reach the brokers in clear text"
        for mechanism in self._mechanisms(secret) if secret.is_well_formed else ():
            # The cluster verifies the token that this name is from.
            name = secret.user or str(claims_of(secret.text).get("sub") or "?")
            person = Person(self._settings_for(secret, mechanism), name, self._settings.pin)
            try:
                person.confirm()
                return person
            except ClientError as error:
                if error.code != AUTH_FAILED:
                    raise
                problem = str(error)
        raise ClientError(problem, code=AUTH_FAILED)

    def _mechanisms(self, secret: PersonalSecret) -> list[str]:
        """A password uses the server's own mechanism, if that takes one."""
        own = self._settings.text("sasl.mechanism")
        settings = self._settings
        for_password = [own] if own in _WITH_PASSWORD else _WITH_PASSWORD
        is_local = all(is_loopback(address.host) for address in settings.addresses())
        is_private = is_local or settings.protocol == "sasl_ssl"
        found = for_password if secret.user else [OAUTHBEARER]
        return [mechanism for mechanism in found if is_private or mechanism.startswith("SCRAM")]

    def _settings_for(self, secret: PersonalSecret, mechanism: str) -> ClientSettings:
        """The settings for a person's clients.

        Nothing of the server's own login is left in them.
        """
        properties: dict[str, Any] = {
            name: value
            for name, value in self._settings.properties.items()
            if "sasl." not in name and name != "oauth_cb"
        }
        properties["sasl.mechanism"] = mechanism
        if secret.user:
            properties |= {"sasl.username": secret.user, "sasl.password": secret.text}
        else:
            properties["oauth_cb"] = FixedToken(secret.text)
        own = self._settings
        return ClientSettings(
            own.bootstrap, properties, own.timeout_s, http=own.http.without_login()
        )

    def _keep(self, digest: bytes, person: Person) -> Person:
        with self._lock:
            kept = self._people.setdefault(digest, person)
            by_age = sorted(self._people, key=lambda other: self._people[other].used_s)
            if self._sweeper is None:
                self._sweeper = threading.Thread(
                    target=self._sweep, name="flowlog-logins", daemon=True
                )
                self._sweeper.start()
        if kept is not person:
            person.close()
        for oldest in by_age[:-PEOPLE_MAX]:
            self._forget(oldest)
        return kept

    def _forget(self, digest: bytes) -> None:
        with self._lock:
            person = self._people.pop(digest, None)
        if person is not None:
            person.close()

    def _sweep(self) -> None:
        while not self._closing.wait(RECHECK_S):
            for digest, person in self._people.copy().items():
                idle_s = time.monotonic() - person.used_s
                if idle_s >= IDLE_S:
                    self._forget(digest)
                elif idle_s >= RECHECK_S:
                    person.disconnect()
