"""The client side of SASL: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

No sockets here: `SaslLogin.requests` yields Kafka requests, and is sent their responses.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.wire import messages

from .oauth import ClientTokens, Resource
from .scram import SCRAMS
from .stores import Store

PLAIN: Final = "PLAIN"
OAUTHBEARER: Final = "OAUTHBEARER"
MECHANISMS: Final = (*SCRAMS, PLAIN, OAUTHBEARER)
HANDSHAKE = 17
AUTHENTICATE = 36
VERSION = 1
ITERATIONS_MAX: Final = 100_000
"""The server chooses the count, and must not keep the client busy with it."""
RENEW_SHARE: Final = 0.8
"""The client logs in again after this share of its session."""

Token = tuple[str, Mapping[str, str]]
"""A bearer token and the SASL extensions to send with it."""
Exchange = Generator[bytes, bytes]
Requests = Generator[tuple[int, int, Any], Any, float]


class LoginError(OSError):
    """The error raised when a SASL login fails.

    For example, the server has refused it, or has not proved that it knows the user.
    """


@dataclass(frozen=True)
class SaslLogin:
    """A client's SASL login: a mechanism, with a user and password or with a source of tokens."""

    mechanism: str
    user: str = ""
    password: str = field(default="", repr=False)
    get_token: Callable[[], Token] | None = field(default=None, repr=False)

    def requests(self) -> Requests:
        """Yield API key, version and request; return the seconds until the next login is due.

        A step may block, to hash the password or to get a token. Raises LoginError.
        """
        hello = messages.sasl_handshake.SaslHandshakeRequest(mechanism=self.mechanism)
        response = yield HANDSHAKE, VERSION, hello
        if response.error_code:
            offered = ", ".join(response.mechanisms) or "no SASL on this port"
            raise LoginError(f"{self.mechanism} is not enabled; the broker offers {offered}")
        exchange = self._exchange()
        message: bytes | None = next(exchange)
        while message is not None:
            request = messages.sasl_authenticate.SaslAuthenticateRequest(auth_bytes=message)
            response = yield AUTHENTICATE, VERSION, request
            if response.error_code:
                raise LoginError(response.error_message or "the login was refused")
            try:
                message = exchange.send(bytes(response.auth_bytes))
            except StopIteration:
                message = None
        lifetime_ms: int = response.session_lifetime_ms
        return RENEW_SHARE * lifetime_ms / 1000 if lifetime_ms > 0 else float("inf")

    def _exchange(self) -> Exchange:
        if self.mechanism == PLAIN:
            yield f"\0{self.user}\0{self.password}".encode()
        elif self.mechanism == OAUTHBEARER:
            yield from self._bearer_exchange()
        else:
            yield from self._scram_exchange()

    def _bearer_exchange(self) -> Exchange:
        assert self.get_token is not None
        try:
            token, extensions = self.get_token()
        except OSError as error:
            raise LoginError(str(error)) from error
        pairs = "".join(f"{key}={value}\x01" for key, value in extensions.items())
        if (yield f"n,,\x01auth=Bearer {token}\x01{pairs}\x01".encode()):
            yield b"\x01"  # Acknowledges the refusal; the server then sends its error.
            raise LoginError("the token was refused")

    def _scram_exchange(self) -> Exchange:
        from scramp import ScramClient, ScramException

        try:
            client = ScramClient([self.mechanism], self.user, "-")
            client.password = self.password.encode()  # Kafka does not normalise it; scramp would.
            client.set_server_first((yield client.get_client_first().encode()).decode())
            if int(client.iterations) > ITERATIONS_MAX:
                raise LoginError(f"the broker asks for {client.iterations} SCRAM iterations")
            client.set_server_final((yield client.get_client_final().encode()).decode())
        except (ScramException, UnicodeError) as error:
            raise LoginError(f"{self.mechanism} failed: {error}") from None


def advance(requests: Requests, response: Any) -> tuple[int, int, Any] | float:
    """The next request, or at the end the seconds until the next login. Start with None."""
    try:
        return requests.send(response)
    except StopIteration as end:
        due_s: float = end.value
        return due_s


def client_login(properties: Mapping[str, Any]) -> SaslLogin | None:
    """The login that librdkafka's settings describe; None if they ask for none. Raises ConfigError."""
    if not str(properties.get("security.protocol", "")).lower().startswith("sasl"):
        return None
    mechanism = str(properties.get("sasl.mechanism") or properties.get("sasl.mechanisms") or "")
    if mechanism not in MECHANISMS:
        raise ConfigError(
            f"this command does not support sasl.mechanism={mechanism or 'GSSAPI'}",
            hint=f"use one of {', '.join(MECHANISMS)}",
        )
    if mechanism == OAUTHBEARER:
        return SaslLogin(mechanism, get_token=_token_source(properties))
    user = properties.get("sasl.username")
    password = properties.get("sasl.password")
    if not (user and password):
        raise ConfigError(f"{mechanism} needs sasl.username and sasl.password")
    return SaslLogin(mechanism, str(user), str(password))


def _token_source(properties: Mapping[str, Any]) -> Callable[[], Token]:
    def text(name: str) -> str:
        return str(properties.get(f"sasl.oauthbearer.{name}", ""))

    def call_back() -> Token:
        try:
            token, _expiry_s, *more = properties["oauth_cb"](text("config") or None)
        except Exception as error:  # The user's code.
            raise LoginError(f"oauth_cb failed: {type(error).__name__}: {error}") from error
        return token, more[1] if len(more) > 1 else {}

    if callable(properties.get("oauth_cb")):
        return call_back
    if text("method").lower() != "oidc":
        raise ConfigError("OAUTHBEARER needs oauth_cb, or sasl.oauthbearer.method=oidc")
    location = str(properties.get("https.ca.location", ""))
    trusted = Store(
        "" if location == "probe" else location, text=properties.get("https.ca.pem", "")
    )
    tokens = ClientTokens(
        Resource(text("token.endpoint.url"), trusted),
        client_id=text("client.id") or text("client.credentials.client.id"),
        secret=text("client.secret") or text("client.credentials.client.secret"),
        scope=text("scope"),
    )
    pairs = (pair.strip().partition("=") for pair in text("extensions").split(",") if pair.strip())
    extensions = {key: value for key, _, value in pairs}
    return lambda: (tokens.get(), extensions)
