"""Refuses HTTP requests for a foreign host name, changes by a foreign page, and long URLs.

A web page can point its own name at 127.0.0.1 and then read what is served there (DNS rebinding).
Its requests carry that name. An IP address cannot be rebound, and workers ask each other by address.

A page can also send a form to any address (cross-site request forgery). Browsers mark such a
request with `Sec-Fetch-Site` or `Origin`. Other clients send neither, and pass.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send

URL_BYTES_MAX: Final = 256 << 10
READING_METHODS: Final = ("GET", "HEAD", "OPTIONS")


class Guard:
    """ASGI middleware that refuses foreign host names, foreign pages' changes, and long URLs.

    Names are checked on loopback, and everywhere if any are allowed.
    """

    def __init__(self, app: ASGIApp, *, own_name: str, allowed: Iterable[str]) -> None:
        """`own_name`: the host that the server was told to listen at. `allowed` may hold `*`."""
        self._app = app
        self._allowed = set(map(_name_of, allowed))
        self._own = set(map(_name_of, ("", "localhost", own_name, socket.gethostname())))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        refusal = self._refusal(scope) if scope["type"] == "http" else None
        await (refusal or self._app)(scope, receive, send)

    def _refusal(self, scope: Scope) -> JSONResponse | None:
        headers = Headers(scope=scope)
        name = _name_of(headers.get("host", ""))
        if not self._serves(name, at=scope["server"][0]):
            error = f"this server does not answer to the name {name[:255]!r}"
            hint = "allow it with --http-allow-host or FLOWLOG_HTTP_ALLOW_HOSTS"
            return JSONResponse({"error": error, "hint": hint}, 403)
        if scope["method"] not in READING_METHODS and not self._is_own_page(headers):
            error = "a page of another site may not change anything here"
            return JSONResponse({"error": error}, 403)
        size_bytes = len(scope["raw_path"]) + len(scope["query_string"])
        if size_bytes > URL_BYTES_MAX:
            error = f"the URL has {size_bytes} bytes; the limit is {URL_BYTES_MAX}"
            return JSONResponse({"error": error}, 400)
        return None

    def _is_own_page(self, headers: Headers) -> bool:
        if (site := headers.get("sec-fetch-site")) is not None:
            return site in ("same-origin", "none")
        if (origin := headers.get("origin")) is None:
            return True
        host = origin.partition("://")[2].lower()
        # A proxy may replace the Host header. Its public name is then among the allowed ones.
        is_proxy = _name_of(host) in self._allowed - self._own
        return bool(host) and (host == headers.get("host", "").lower() or is_proxy)

    def _serves(self, name: str, *, at: str) -> bool:
        if name in self._own or name.endswith(".localhost") or _address(name) is not None:
            return True
        if self._allowed:
            return name in self._allowed or "*" in self._allowed
        local = _address(at)
        return local is not None and not local.is_loopback


def _name_of(host: str) -> str:
    """The name in HOST, HOST:PORT or [ADDRESS]:PORT, as names are compared."""
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    return name.lower().removesuffix(".")


def _address(text: str) -> IPv4Address | IPv6Address | None:
    try:
        address = ip_address(text)
    except ValueError:
        return None
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
