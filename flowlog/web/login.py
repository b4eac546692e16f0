"""Lets only those in who know the token. Probes stay open.

Programs send it as `Authorization: Bearer`, or as the password of `Basic`. A browser gets a login
page, and then a cookie that names a session of this server. `POST /logout` ends the session.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import html
import logging
import math
import secrets
import time
from collections.abc import Callable, Collection
from ipaddress import IPv6Address, IPv6Network, ip_address
from typing import Final, TypeVar
from urllib.parse import parse_qs

from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, JSONResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from flowlog.config.sections import HttpSettings
from flowlog.errors import ConfigError

K = TypeVar("K")
T = TypeVar("T")

log: Final = logging.getLogger("flowlog.web")

PROBES: Final = ("/healthz", "/livez", "/readyz")
SESSION_S: Final = 12 * 3600
TRIES_MAX: Final = 10
TRIES_WINDOW_S: Final = 60.0
REMEMBERED_MAX: Final = 10_000
"""Of sessions, and of addresses with failed tries. The oldest is forgotten first."""
RELOAD_S: Final = 1.0
FORM_BYTES_MAX: Final = 64 << 10

_PAGE_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; style-src 'unsafe-inline';"
    " form-action 'self'; frame-ancestors 'none'",
    "referrer-policy": "same-origin",
}
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<title>Log in to flowlog</title>
<style>
form {{ font: 1rem system-ui, sans-serif; display: grid; gap: .75rem; max-width: 22rem; margin: 20vh auto }}
input, button {{ font: inherit; padding: .5rem }}
</style>
<main><form method="post" action="/login">
<h1>flowlog</h1>
<label for="token">Token</label>
<input id="token" name="token" type="password" autocomplete="current-password" required autofocus>
<input name="next" type="hidden" value="{target}">
<button>Log in</button>
<p role="alert">{problem}</p>
</form></main>
</html>
"""


class FailedTries:
    """Counts different wrong tokens: a program that repeats an old one locks nobody out."""

    def __init__(self) -> None:
        self._tries: dict[str, tuple[float, set[bytes]]] = {}

    def wait_s(self, client: str, now_s: float) -> float:
        """How long the client's tries are refused unchecked; 0 if they are not."""
        until_s, wrong = self._tries.get(client, (now_s, set()))
        return max(0.0, until_s - now_s) if len(wrong) >= TRIES_MAX else 0.0

    def add(self, client: str, digest: bytes, now_s: float) -> None:
        if client not in self._tries or self._tries[client][0] <= now_s:
            _remember(self._tries, client, (now_s + TRIES_WINDOW_S, set()))
        wrong = self._tries[client][1]
        if digest not in wrong:
            wrong.add(digest)
            log.warning("wrong token from %s (%d of %d tries)", client, len(wrong), TRIES_MAX)


class Login:
    """ASGI middleware; see the module."""

    def __init__(
        self,
        app: ASGIApp,
        access: HttpSettings,
        *,
        open_paths: Collection[str] = (),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Raises `ConfigError` if the token cannot be used."""
        self._app = app
        self._access = access
        self._open_paths = open_paths
        self._clock = clock
        self._digests = list(map(_digest, access.tokens()))
        self._read_s = clock()
        self._problem = ""
        self._tries = FailedTries()
        self._sessions: dict[bytes, tuple[float, bytes]] = {}
        """By the digest of its cookie: when it ends, and the digest of the token that began it."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return
        try:
            response = await self._intercept(Request(scope, receive))
        except ClientDisconnect:
            return
        await (response or self._app)(scope, receive, send)

    async def _intercept(self, request: Request) -> Response | None:
        """None lets the request through."""
        path = request.scope["path"]
        if path in self._open_paths or (path in PROBES and request.method in ("GET", "HEAD")):
            return None
        if (request.method, path) == ("POST", "/login"):
            return await self._log_in(request)
        if (request.method, path) == ("POST", "/logout"):
            return self._log_out(request)
        if self._has_session(request):
            return None
        target = request.scope["raw_path"] + b"?" + request.scope["query_string"]
        token = _token_in(request.headers.get("authorization", ""))
        return self._check(request, token, target.decode("latin-1").rstrip("?"))

    def _check(self, request: Request, token: str, target: str) -> Response | None:
        """The refusal, unless the token is right."""
        if not token:
            return _refusal(request, target, "")
        client, now_s = _client_of(request), self._clock()
        if wait_s := math.ceil(self._tries.wait_s(client, now_s)):
            problem = f"too many wrong tokens; try again in {wait_s} s"
            return _refusal(request, target, problem, wait_s=wait_s)
        if self._is_known(_digest(token)):
            return None
        self._tries.add(client, _digest(token), now_s)
        return _refusal(request, target, "the token is wrong")

    def _is_known(self, digest: bytes) -> bool:
        if (now_s := self._clock()) - self._read_s >= RELOAD_S:
            self._read_s = now_s
            try:
                self._digests, self._problem = list(map(_digest, self._access.tokens())), ""
            except ConfigError as error:
                if str(error) != self._problem:
                    log.error("the previous token stays in use: %s", error)
                self._problem = str(error)
        return sum(hmac.compare_digest(digest, known) for known in self._digests) > 0

    def _has_session(self, request: Request) -> bool:
        until_s, digest = self._sessions.get(_session_of(request), (-math.inf, b""))
        return self._clock() < until_s and self._is_known(digest)

    async def _log_in(self, request: Request) -> Response:
        body = b""
        async for chunk in request.stream():
            if len(body := body + chunk) > FORM_BYTES_MAX:
                return JSONResponse({"error": "the form is too large"}, 413)
        form = parse_qs(body.decode(errors="replace"))
        token, target = form.get("token", [""])[0].strip(), form.get("next", ["/"])[0]
        if not target.startswith("/") or target[1:2] in ("/", "\\") or not target.isprintable():
            target = "/"  # It would lead to another site.
        if refusal := self._check(request, token, target):
            return refusal
        session = secrets.token_urlsafe()
        _remember(self._sessions, _digest(session), (self._clock() + SESSION_S, _digest(token)))
        response = RedirectResponse(target, 303)
        response.set_cookie(
            _cookie_name(request),
            session,
            max_age=SESSION_S,
            httponly=True,
            samesite="strict",
            secure=request.scope["scheme"] == "https",
        )
        return response

    def _log_out(self, request: Request) -> Response:
        self._sessions.pop(_session_of(request), None)
        response = RedirectResponse("/", 303)
        response.delete_cookie(_cookie_name(request))
        return response


def _refusal(request: Request, target: str, problem: str, *, wait_s: int = 0) -> Response:
    status = 429 if wait_s else 401
    headers = {"cache-control": "no-store"} | ({"retry-after": str(wait_s)} if wait_s else {})
    # A browser would answer a Basic challenge with a dialog of its own.
    is_browser = request.headers.get("user-agent", "").startswith("Mozilla")
    basic = "" if is_browser else 'Basic realm="flowlog", '
    headers["www-authenticate"] = f'{basic}Bearer realm="flowlog"'
    if "text/html" in request.headers.get("accept", ""):
        page = _PAGE.format(target=html.escape(target), problem=problem.capitalize())
        return HTMLResponse(page, status, headers | _PAGE_HEADERS)
    hint = "send the token of [http] in flowlog.toml as Authorization: Bearer TOKEN"
    return JSONResponse({"error": problem or "a token is needed", "hint": hint}, status, headers)


def _token_in(authorization: str) -> str:
    scheme, _, text = authorization.partition(" ")
    if scheme.lower() == "basic":
        try:
            return base64.b64decode(text).decode().partition(":")[2]
        except ValueError:
            return ""
    return text.strip() if scheme.lower() == "bearer" else ""


def _digest(text: str) -> bytes:
    """Digests are compared in place of secrets: the time that takes tells nothing, not even a length."""
    return hashlib.sha256(text.encode(errors="replace")).digest()


def _cookie_name(request: Request) -> str:
    """All ports of a host share their cookies."""
    return f"flowlog_{request.scope['server'][1]}"


def _session_of(request: Request) -> bytes:
    return _digest(request.cookies.get(_cookie_name(request), ""))


def _client_of(request: Request) -> str:
    """One IPv6 client has a whole network of addresses."""
    host = request.client.host if request.client else ""
    try:
        address = ip_address(host)
    except ValueError:
        return host[:100]
    if isinstance(address, IPv6Address):
        return str(address.ipv4_mapped or IPv6Network((int(address), 64), strict=False))
    return host


def _remember(known: dict[K, T], key: K, value: T) -> None:
    known.pop(key, None)
    known[key] = value
    if len(known) > REMEMBERED_MAX:
        del known[next(iter(known))]
