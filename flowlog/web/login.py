"""HTTP authentication, by shared token or as a user of the cluster. Health probes need no login.

Programs send a token as `Authorization: Bearer` or as the password of `Basic`, and a user's password
as `Basic`. A browser gets a login page, and then a cookie that names a session of this server.
`POST /logout` ends the session. What a caller may do is decided in `gate`.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import logging
import secrets
import time
from collections.abc import Callable, Collection
from functools import partial
from typing import Final
from urllib.parse import parse_qsl

import anyio
import anyio.to_thread
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from flowlog.base.clock import SystemClock
from flowlog.base.logs import RARELY
from flowlog.base.ports import is_loopback
from flowlog.client.access.logins import ClusterLogins, PersonalSecret, TooManyTriesError
from flowlog.client.access.people import UNRESTRICTED, Actor, Person
from flowlog.client.errors import AUTH_FAILED, CANNOT_CONNECT, NOT_ALLOWED, ClientError
from flowlog.config.sections import HttpSettings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.security import audit
from flowlog.security.failed_tries import FailedTries

from .challenge import NONCE, Challenge
from .gate import CALLER, Caller
from .gated_answers import GatedAnswer
from .login_page import ask_for_login
from .port_keys import PortKey

log: Final = logging.getLogger("flowlog.web")

PROBES: Final = ("/healthz", "/livez", "/readyz")
SESSION_S: Final = 12 * 3600
SESSIONS_MAX: Final = 10_000
"""The oldest is forgotten first."""
RELOAD_S: Final = 1.0
FORM_BYTES_MAX: Final = 64 << 10
THREADS: Final = 16
"""For new logins, and as many for people who are logged in."""
_UNCHECKED: Final = "the cluster cannot be asked about logins at the moment"


class Login:
    """ASGI middleware that identifies the caller, and asks for a login where one is missing."""

    def __init__(
        self,
        app: ASGIApp,
        access: HttpSettings,
        *,
        open_paths: Collection[str] = (),
        logins: Callable[[], ClusterLogins | None] = lambda: None,
        clock: Callable[[], float] = time.monotonic,
        own_token_file: str = "",
        key: PortKey | None = None,
    ) -> None:
        """Raises `ConfigError` if a token cannot be used.

        `own_token_file` and `key` are for the `Challenge` of a port whose token is its own.
        """
        self._own_token_file = own_token_file
        self._key = key
        self._app = app
        self._access = access
        self._open_paths = open_paths
        self._logins = logins
        self._clock = clock
        self._tokens = _KnownTokens(access.tokens, clock)
        self._metrics_tokens = _KnownTokens(access.metrics_tokens, clock)
        self._tries = FailedTries("token")
        self._unconfirmed = FailedTries(None)
        """Passwords that were compared with the tokens, and that the cluster has not accepted."""
        self._sessions: dict[bytes, tuple[float, PersonalSecret, bool]] = {}
        """By the digest of its cookie: when it ends, what began it, and whether that was the token."""
        self._new_threads = anyio.CapacityLimiter(THREADS)
        self._threads = anyio.CapacityLimiter(THREADS)
        self._audit = audit.Audit(SystemClock())
        if access.has_personal_logins and not audit.logger.level:
            audit.logger.setLevel(logging.INFO)  # These processes otherwise log only warnings.

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return
        try:
            answer = await self._answer_for(Request(scope, receive))
        except ClientDisconnect:
            return
        await answer(scope, receive, send)

    async def _answer_for(self, request: Request) -> ASGIApp:
        path = request.scope["path"]
        if path in self._open_paths or (path in PROBES and request.method in ("GET", "HEAD")):
            return self._app
        if (request.method, path) == ("POST", "/login"):
            return await self._log_in(request)
        if (request.method, path) == ("POST", "/logout"):
            return self._log_out(request)
        secret = _secret_in(request.headers.get("authorization", ""))
        try:
            in_session = await self._session_actor(request)
            actor = in_session or await self._check(request, secret)
        except ClientError as error:
            target = request.scope["raw_path"] + b"?" + request.scope["query_string"]
            return self._refusal(request, target.decode("latin-1").rstrip("?"), error)
        if not self._access.has_personal_logins:
            return self._app

        async def confirm() -> None:
            is_token = actor is UNRESTRICTED
            again = self._session_actor(request) if in_session else self._resume(secret, is_token)
            if await again is None:
                raise ClientError("the login has ended", code=AUTH_FAILED, hint="log in again")

        request.scope[CALLER] = Caller(
            actor, actor.name, _host_of(request), self._audit, self._threads
        )
        return GatedAnswer(self._app, confirm)

    async def _check(self, request: Request, secret: PersonalSecret) -> Actor:
        """Find out whose secret this is.

        Raises `ClientError`. Tokens and passwords have separate limits on wrong tries.

        So people who mistype do not lock out the workers or Prometheus on their machine.
        """
        if not secret.text:
            raise ClientError("", code=AUTH_FAILED)
        host = _host_of(request)
        logins = self._logins()
        is_personal = self._access.has_personal_logins and secret.is_well_formed
        if is_personal and logins is not None and _is_private(request):
            return await self._check_personal(request, secret, logins)
        if wait_s := self._tries.wait_s(host, self._clock()):
            raise TooManyTriesError("tokens", wait_s)
        if self._is_token(request, secret.text):
            return UNRESTRICTED
        self._tries.add(host, _digest(secret.text), self._clock())
        if is_personal and logins is None:
            raise ClientError(_UNCHECKED, code=CANNOT_CONNECT)
        needs_tls = "a personal login from another machine needs TLS; set certificate in [http]"
        raise ClientError(needs_tls if is_personal else "the token is wrong", code=AUTH_FAILED)

    async def _check_personal(
        self, request: Request, secret: PersonalSecret, logins: ClusterLogins
    ) -> Actor:
        """A password may be the token, so it counts as a guess until the cluster accepts it.

        The cluster may answer late or never. Beyond the limit, only the cluster is asked.
        """
        host = _host_of(request)
        digest = _digest(secret.text)
        logins.refuse_guessing(host)
        if not (wait_s := self._unconfirmed.wait_s(host, self._clock())):
            if self._is_token(request, secret.text):
                return UNRESTRICTED
            self._unconfirmed.add(host, digest, self._clock())
        try:
            person = await _ask(partial(logins.log_in, secret, host=host), self._new_threads)
        except ClientError as error:
            if wait_s and error.code == AUTH_FAILED:  # It may have been the right token.
                raise TooManyTriesError("logins", wait_s) from None
            raise
        self._unconfirmed.withdraw(host, digest)
        return person

    def _is_token(self, request: Request, text: str) -> bool:
        if text not in self._metrics_tokens:
            return text in self._tokens
        if request.scope["path"] != "/metrics" or request.method not in ("GET", "HEAD"):
            raise ClientError("this token reads only /metrics", code=NOT_ALLOWED)
        return True

    async def _resume(self, secret: PersonalSecret, is_token: bool) -> Actor | None:
        """The actor of a secret that was right before; None if it is no longer right."""
        if is_token:
            return UNRESTRICTED if secret.text in self._tokens else None
        logins = self._logins()
        assert logins is not None
        try:
            return await _ask(partial(logins.resume, secret), self._threads)
        except ClientError as error:
            if error.code != AUTH_FAILED:
                raise
            return None

    async def _session_actor(self, request: Request) -> Actor | None:
        if (session := self._sessions.get(name := _session_of(request))) is None:
            return None
        until_s, secret, is_token = session
        actor = await self._resume(secret, is_token) if self._clock() < until_s else None
        if actor is None:
            self._sessions.pop(name, None)
        return actor

    async def _log_in(self, request: Request) -> Response:
        body = b""
        async for chunk in request.stream():
            if len(body := body + chunk) > FORM_BYTES_MAX:
                return JSONResponse({"error": "the form is too large"}, 413)
        form = dict(parse_qsl(body.decode(errors="replace")))
        secret = PersonalSecret(form.get("user", "").strip(), form.get("password", ""))
        if token := form.get("token", "").strip():
            secret = PersonalSecret("", token)
        target = form.get("next", "/")
        if not target.startswith("/") or target[1:2] in ("/", "\\") or not target.isprintable():
            target = "/"  # It would lead to another site.
        try:
            actor = await self._check(request, secret)
        except ClientError as error:
            return self._refusal(request, target, error)
        response = RedirectResponse(target, 303)
        response.set_cookie(
            _cookie_name(request),
            self._new_session(secret, is_token=actor is UNRESTRICTED),
            max_age=SESSION_S,
            httponly=True,
            samesite="strict",
            secure=request.scope["scheme"] == "https",
        )
        return response

    def _new_session(self, secret: PersonalSecret, *, is_token: bool) -> str:
        cookie = secrets.token_urlsafe()
        now_s = self._clock()
        sessions = self._sessions
        sessions[_digest(cookie)] = now_s + SESSION_S, secret, is_token
        while sessions[oldest := next(iter(sessions))][0] <= now_s or len(sessions) > SESSIONS_MAX:
            del sessions[oldest]
        return cookie

    def _log_out(self, request: Request) -> Response:
        self._sessions.pop(_session_of(request), None)
        response = RedirectResponse("/", 303)
        response.delete_cookie(_cookie_name(request))
        return response

    def _refusal(self, request: Request, target: str, error: ClientError) -> Response:
        status, wait_s = {AUTH_FAILED: (401, 0), NOT_ALLOWED: (403, 0)}.get(error.code, (503, 1))
        if isinstance(error, TooManyTriesError):
            status = 429
            wait_s = error.wait_s
        takes_passwords = self._access.has_personal_logins and _is_private(request)
        token_file = self._own_token_file if is_loopback(_host_of(request)) else ""
        response = ask_for_login(
            request,
            target,
            str(error),
            status=status,
            wait_s=wait_s,
            takes_passwords=takes_passwords,
            token_file=token_file,
        )
        if token_file:
            nonce = request.headers.get(NONCE, "")
            proof = self._key.proof(nonce) if self._key and nonce else ""
            response.headers.update(Challenge(token_file, takes_passwords, proof).headers())
        return response


class _KnownTokens:
    """The access tokens that one setting in `[http]` names. Their file is read again once a second."""

    def __init__(self, read: Callable[[], list[str]], clock: Callable[[], float]) -> None:
        self._read = read
        self._clock = clock
        self._digests = list(map(_digest, read()))
        self._read_s = clock()
        self._problem = ""

    def __contains__(self, text: str) -> bool:
        if (now_s := self._clock()) - self._read_s >= RELOAD_S:
            self._read_s = now_s
            try:
                self._digests = list(map(_digest, self._read()))
                self._problem = ""
            except ConfigError as error:
                if str(error) != self._problem:
                    log.error("the previous token stays in use: %s", error)
                self._problem = str(error)
        return sum(hmac.compare_digest(_digest(text), known) for known in self._digests) > 0


async def _ask(log_in: Callable[[], Person], threads: anyio.CapacityLimiter) -> Person:
    """Run a login to the cluster in a thread.

    The cluster's own words go only to the log: a stranger must not learn its addresses.
    """
    try:
        return await anyio.to_thread.run_sync(log_in, abandon_on_cancel=True, limiter=threads)
    except TooManyTriesError:
        raise
    except FlowlogError as error:
        log.warning("a personal login failed: %s", error, extra=RARELY)
        if error.code == AUTH_FAILED:
            raise ClientError("the cluster does not accept this login", code=AUTH_FAILED) from None
        raise ClientError(_UNCHECKED, code=CANNOT_CONNECT) from None


def _secret_in(authorization: str) -> PersonalSecret:
    scheme, _, text = authorization.partition(" ")
    if scheme.lower() == "basic":
        try:
            user, _, password = base64.b64decode(text).decode().partition(":")
        except ValueError:
            user = password = ""
        return PersonalSecret(user, password)
    return PersonalSecret("", text.strip() if scheme.lower() == "bearer" else "")


def _host_of(request: Request) -> str:
    return request.client.host if request.client else ""


def _is_private(request: Request) -> bool:
    """Whether the request came over TLS, or from this machine.

    uvicorn takes the scheme and the client from the headers of a proxy on this machine.
    """
    return request.scope["scheme"] == "https" or is_loopback(_host_of(request))


def _digest(text: str) -> bytes:
    """Digests are compared in place of secrets: the time that takes tells nothing, not even a length."""
    return hashlib.sha256(text.encode(errors="replace")).digest()


def _cookie_name(request: Request) -> str:
    """The session cookie's name. It has the port, as all ports of a host share their cookies."""
    return f"flowlog_{request.scope['server'][1]}"


def _session_of(request: Request) -> bytes:
    return _digest(request.cookies.get(_cookie_name(request), ""))
