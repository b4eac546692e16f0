"""`Login`: takes one connection through its TLS handshake and SASL, and ends its session in time.

The connection is locked until the login succeeds, and again from the end of the session or the start
of a new login (KIP-368) until that succeeds. A locked connection serves only the handshake.
Source: SaslServerAuthenticator in apache/kafka.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Container
from typing import Final, Protocol

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError
from flowlog.security.scram import SCRAMS

from .mechanisms import CredentialChangedError, Exchange, RefusedError, Step, WrongPasswordError
from .policy import LoginPolicy
from .tls_transport import TlsTransport

SESSION_MS_MAX: Final = 2**40

logger = logging.getLogger(__name__)


class Guarded(Protocol):
    """The interface through which a `Login` locks, unlocks and ends its connection."""

    def lock(self) -> None: ...

    def unlock(self, principal: str | None) -> None: ...

    def drain(self) -> None: ...

    def abort(self) -> None: ...


class Login:
    """The login and session of one connection.

    It lives as long as the connection, which begins locked.
    """

    def __init__(self, policy: LoginPolicy) -> None:
        self.policy = policy
        self.takes_bare_messages = False
        """After version 0 of SaslHandshake, the mechanism's messages come without Kafka's header."""
        self._loop = asyncio.get_running_loop()
        self._mechanism = ""
        self._exchange: Exchange | None = None
        self._user: str | None = None
        self._certified: tuple[str, str] | None = None
        """The subject of the certificate that names the user, and that user."""
        self._is_closed = False

    def wrap(self, protocol: asyncio.BufferedProtocol) -> asyncio.BaseProtocol:
        """The protocol inside TLS, if the listener has that."""
        if self.policy.tls is None:
            return protocol
        return TlsTransport(
            self.policy.tls.current(),
            protocol,
            read_buffer=self.policy.read_buffer,
            on_secured=self._on_secured,
            on_failure=self._log_failure,
        )

    def start(self, connection: Guarded, peer: str) -> None:
        """The client has connected; `peer` is its address."""
        self._connection = connection
        self._peer = peer
        self._timer = self._start_login_timer()

    @property
    def why_locked(self) -> str:
        if self._user is not None:
            return f"the session of {self._user!r} has ended"
        return f"the listener {self.policy.settings.name} uses {self.policy.settings.protocol}"

    def close(self) -> None:
        self._is_closed = True
        self._timer.cancel()

    def end_if_removed(self, removed: Container[tuple[str, int]]) -> None:
        """Close the connection if it logged in with one of these SCRAM users and mechanisms."""
        scram = SCRAMS.get(self._mechanism)
        if scram and self._user is not None and (self._user, scram.number) in removed:
            logger.info("closing the connection from %s: %r was removed", self._peer, self._user)
            self._lock()
            self._connection.abort()

    def _on_secured(self, certificate: bytes | None) -> None:
        """The TLS handshake is complete; `certificate` is the client's, verified, in DER."""
        if self.policy.exchanges:
            return  # SASL names the user.
        try:
            principal = None if certificate is None else f"User:{self._user_of(certificate)}"
        except RefusedError as error:
            self._log_failure(error)
            self._connection.abort()
            return
        self._timer.cancel()
        self._connection.unlock(principal)

    def _user_of(self, certificate: bytes) -> str:
        from cryptography.x509 import load_der_x509_certificate

        try:
            subject = load_der_x509_certificate(certificate).subject.rfc4514_string()
        except ValueError:
            raise RefusedError("its certificate is malformed") from None
        user = self.policy.rules.user_of(subject)
        if user is None:
            raise RefusedError(f"no rule in ssl.principal.mapping.rules matches {subject!r}")
        self._certified = subject, user
        if self._is_denied():
            raise RefusedError(f"an ACL denies the certificate of {subject!r}")
        return user

    def end_if_denied(self) -> None:
        """Close the connection if a new ACL has locked its certificate out."""
        if self._is_denied():
            logger.warning("closing the connection from %s: its certificate is denied", self._peer)
            self._lock()
            self._connection.abort()

    def _is_denied(self) -> bool:
        if self._certified is None:
            return False
        subject, user = self._certified
        host = self._peer.rpartition(":")[0]
        return self.policy.users.locks_out(subject=subject, user=user, host=host)

    async def begin(self, mechanism: str, *, takes_bare_messages: bool) -> None:
        """Begin a login. Raises KafkaError, after whose response the connection closes."""
        if self._exchange is not None:
            raise await self._fail(ErrorCode.illegal_sasl_state, "a second handshake in one login")
        if self._user is not None:
            self._lock()
            self._timer = self._start_login_timer()
        if mechanism not in self.policy.exchanges or self._mechanism not in ("", mechanism):
            reason = f"the mechanism {mechanism!r} is not offered"
            raise await self._fail(ErrorCode.unsupported_sasl_mechanism, reason)
        self._exchange = self.policy.exchanges[mechanism]()
        self._mechanism = mechanism
        self.takes_bare_messages = takes_bare_messages

    async def authenticate(self, message: bytes) -> tuple[bytes, int]:
        """The reply to a message, and the session's length in ms or 0. Raises as `begin`."""
        if self._exchange is None:
            raise await self._fail(ErrorCode.illegal_sasl_state, "a login without a handshake")
        try:
            step = await self._exchange.step(message)
            if self._user is not None and step.user not in (None, self._user):
                raise RefusedError(f"the connection of {self._user!r} cannot change its user")
        except RefusedError as error:
            reason = f"{self._mechanism}: {error}"
            is_outdated = self._mechanism in SCRAMS and not self.policy.users.has_current_metadata
            if is_outdated:
                reason = f"{self._mechanism}: this node has not loaded the current users yet"
                if isinstance(error, WrongPasswordError):
                    reason += f", and the credential that it has for {error.user!r} does not fit"
            if is_outdated or isinstance(error, CredentialChangedError):
                # Clients give up after a refusal, but connect again after a disconnect.
                reason += ". The connection is closed, so that the client tries again"
                self._connection.abort()
            raise await self._fail(ErrorCode.sasl_authentication_failed, reason) from None
        if step.user is None or self._is_closed:
            return step.reply, 0
        return step.reply, self._begin_session(step)

    def _begin_session(self, step: Step) -> int:
        self._user = step.user
        self._exchange = None
        self.takes_bare_messages = False
        self._timer.cancel()
        self._connection.unlock(f"User:{step.user}")
        limits = (self.policy.reauth_ms[self._mechanism] or None, step.lifetime_ms)
        session_ms = min(
            (max(1, limit_ms) for limit_ms in limits if limit_ms is not None), default=0
        )
        session_ms = min(session_ms, SESSION_MS_MAX)
        if session_ms:
            self._timer = self._loop.call_later(session_ms / 1000, self._lock)
        return session_ms

    def _lock(self) -> None:
        self._timer.cancel()
        self._connection.lock()

    async def _fail(self, error_code: ErrorCode, reason: str) -> KafkaError:
        """Delay the response, which slows guessing. Why credentials fail is only logged."""
        self._connection.lock()
        self._connection.drain()
        self._log_failure(reason)
        delay_ms = self.policy.settings.integer("connection.failed.authentication.delay.ms")
        await asyncio.sleep(delay_ms / 1000)
        if error_code is not ErrorCode.sasl_authentication_failed:
            return KafkaError(error_code, reason)
        return KafkaError(
            error_code, f"Authentication failed: invalid {self._mechanism} credentials"
        )

    def _log_failure(self, reason: object) -> None:
        logger.warning(
            "login from %s on %s failed: %s", self._peer, self.policy.settings.name, reason
        )

    def _start_login_timer(self) -> asyncio.TimerHandle:
        limit_ms = self.policy.settings.integer("connections.max.login.ms")
        return self._loop.call_later(limit_ms / 1000, self._on_too_slow, limit_ms)

    def _on_too_slow(self, limit_ms: int) -> None:
        self._log_failure(f"not complete after {limit_ms} ms (connections.max.login.ms)")
        self._connection.abort()
