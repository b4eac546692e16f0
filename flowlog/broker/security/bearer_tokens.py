"""The server side of OAUTHBEARER (RFC 7628): signed tokens (JWT) of one issuer, for this audience."""

from __future__ import annotations

import asyncio
import json
import logging
import math
import re
from contextlib import suppress
from typing import Any, Final

import anyio.to_thread
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, RSAKey
from joserfc.jws import JWSRegistry, extract_compact

from flowlog.base.clock import Clock
from flowlog.broker.config.listeners import ListenerSettings, words
from flowlog.errors import ConfigError
from flowlog.security.oauth import Resource

from .credentials import provider_resource
from .mechanisms import RefusedError, Step

PREFIX: Final = "sasl.oauthbearer."
RETRY_MS: Final = 2_000
"""The keys are read at most this often, however many tokens name an unknown one."""
REFUSAL: Final = b'{"status":"invalid_token"}'
KEY_TYPES: Final[dict[str, type[RSAKey | ECKey]]] = {"RSA": RSAKey, "EC": ECKey}
INVALID: Final = (JoseError, ValueError, TypeError, KeyError, AttributeError, RecursionError)
"""What joserfc raises for input of the wrong shape."""
_MESSAGE: Final = re.compile(
    rb"[ny],(?:a=([^,]+))?,\x01(?:[^\x01]+\x01)*?auth=(?i:bearer) +([\w.~+/=-]+)\x01.*", re.DOTALL
)

Key = RSAKey | ECKey
logger = logging.getLogger(__name__)


class SigningKeys:
    """The issuer's public keys (JWKS). If they cannot be read again, the last ones stay in use."""

    def __init__(self, source: Resource, *, refresh_ms: int, clock: Clock) -> None:
        """Raises ConfigError for a file that cannot be used; a server may come up later."""
        self._source = source
        self._refresh_ms = refresh_ms
        self._clock = clock
        self._keys: list[Key] = []
        self._reading = asyncio.Lock()
        self._due_ms = self._tried_ms = -math.inf
        if source.is_file:
            try:
                self._keys = self._read()
            except OSError as error:
                raise ConfigError(f"cannot load the signing keys in {source}: {error}") from None

    async def refresh_if_due(self) -> None:
        if self._clock.monotonic_ms() >= self._due_ms:
            await self._refresh()

    async def find(self, key_id: object) -> list[Key]:
        """The keys with this id; all of them for a token that names none."""

        def matching() -> list[Key]:
            return [key for key in self._keys if key_id in (None, key.kid)]

        if not matching():
            await self._refresh()
        return matching()

    async def _refresh(self) -> None:
        async with self._reading:
            if self._clock.monotonic_ms() < self._tried_ms + min(RETRY_MS, self._refresh_ms):
                return
            try:
                self._keys = await anyio.to_thread.run_sync(self._read, abandon_on_cancel=True)
                self._due_ms = self._clock.monotonic_ms() + self._refresh_ms
            except OSError as error:
                logger.error("cannot load the signing keys in %s: %s", self._source, error)
            self._tried_ms = self._clock.monotonic_ms()

    def _read(self) -> list[Key]:
        content = self._source.read()  # A certificate's error is a ValueError too.
        keys = []
        with suppress(*INVALID):
            for entry in json.loads(content)["keys"]:
                with suppress(*INVALID):  # A set may also hold keys of other types and uses.
                    if entry.get("use", "sig") == "sig":
                        keys.append(KEY_TYPES[entry["kty"]].import_key(entry))
        if not keys:
            raise OSError("it is no JWKS with an RSA or EC key")
        return keys


class TokenCheck:
    """A check of a bearer token's signature and claims against one listener's settings."""

    def __init__(self, listener: ListenerSettings, clock: Clock) -> None:
        """Raises ConfigError."""
        for name in ("jwks.endpoint.url", "expected.issuer", "expected.audience"):
            if not words(listener.text(PREFIX + name)):
                raise ConfigError(
                    f"the listener {listener.name} offers OAUTHBEARER without {PREFIX}{name}",
                    hint="flowlog accepts only signed tokens of one issuer that are meant for it",
                )
        self.keys = SigningKeys(
            provider_resource(listener, "jwks.endpoint.url"),
            refresh_ms=listener.integer(f"{PREFIX}jwks.endpoint.refresh.ms"),
            clock=clock,
        )
        self._clock = clock
        self._issuer = listener.text(f"{PREFIX}expected.issuer")
        self._audiences = words(listener.text(f"{PREFIX}expected.audience"))
        self._user_claim = listener.text(f"{PREFIX}sub.claim.name")
        self._skew_s = listener.integer(f"{PREFIX}clock.skew.seconds")
        algorithms = words(listener.text(f"{PREFIX}allowed.algorithms"))
        self._registry = JWSRegistry(algorithms=algorithms, strict_check_header=False)

    async def check(self, token: bytes) -> Step:
        """The token's user and remaining life. Raises RefusedError."""
        claims = await self._verified_claims(token)
        now_ms = self._clock.now_ms()
        try:
            jwt.JWTClaimsRegistry(
                now=now_ms // 1000,
                leeway=self._skew_s,
                iss={"essential": True, "value": self._issuer},
                aud={"essential": True, "values": list(self._audiences)},
                exp={"essential": True},
            ).validate(claims)
            lifetime_ms = int(claims["exp"] * 1000) - now_ms
        except (*INVALID, OverflowError) as error:
            raise RefusedError(f"the token's claims do not fit: {error}") from None
        if claims["iss"] != self._issuer:  # joserfc also accepts a list that contains it.
            raise RefusedError("the token's issuer is not a text")
        user = claims.get(self._user_claim)
        if not isinstance(user, str) or not user.strip():
            raise RefusedError(f"the token has no claim {self._user_claim!r}")
        # A token that only the allowed skew keeps valid has that much left.
        return Step(
            b"", user, lifetime_ms if lifetime_ms > 0 else lifetime_ms + 1000 * self._skew_s
        )

    async def _verified_claims(self, token: bytes) -> dict[str, Any]:
        try:
            key_id = extract_compact(token, registry=self._registry).headers().get("kid")
        except INVALID:
            raise RefusedError("the token is no signed JWT") from None
        problem = "its key is unknown"
        for key in await self.keys.find(key_id):
            try:
                return dict(jwt.decode(token, key, registry=self._registry).claims)
            except INVALID as error:
                problem = getattr(error, "error", "it is malformed")
        raise RefusedError(f"the token's signature is not accepted: {problem}")


class BearerExchange:
    """An OAUTHBEARER login, which takes one message with the token.

    A refused client gets a challenge, and fails with its reply.
    """

    def __init__(self, tokens: TokenCheck) -> None:
        self._tokens = tokens
        self._refusal: RefusedError | None = None

    async def step(self, message: bytes) -> Step:
        if self._refusal is not None:
            raise self._refusal
        found = _MESSAGE.fullmatch(message)
        if found is None:
            raise RefusedError("a malformed message")
        try:
            step = await self._tokens.check(found[2])
        except RefusedError as error:
            self._refusal = error
            return Step(REFUSAL)
        acts_as = (found[1] or b"").decode(errors="replace").replace("=2C", ",").replace("=3D", "=")
        if acts_as not in ("", step.user):
            raise RefusedError(f"{step.user!r} asks to act as another user")
        return step
