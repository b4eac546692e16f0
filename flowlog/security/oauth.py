"""Requests to an OAuth 2.0 provider: its signing keys, and tokens for a client (RFC 6749, 4.4)."""

from __future__ import annotations

import json
import threading
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Final
from urllib.parse import quote_plus, unquote, urlencode, urlsplit

from flowlog.base.ports import is_loopback
from flowlog.errors import ConfigError

from .stores import Store
from .tls import Tls, TlsSettings

TIMEOUT_S: Final = 5.0
RESPONSE_BYTES_MAX: Final = 2**20
REUSED_SHARE: Final = 0.5
"""A token is used for new connections during this share of its life."""


class Resource:
    """The document that an `https:` or `file:` URL names; `http:` is for this machine only."""

    def __init__(self, url: str, trust_store: Store) -> None:
        """Raises ConfigError for any other URL."""
        try:
            self._url = parts = urlsplit(url)
            host = parts.hostname or ""
            _ = parts.port
        except ValueError:
            raise ConfigError("the OAuth provider's URL is malformed") from None
        self.is_file = parts.scheme == "file"
        is_https = parts.scheme == "https" and bool(host)
        if not (self.is_file or is_https or (parts.scheme == "http" and is_loopback(host))):
            raise ConfigError(
                f"{self} must be an https: or file: URL",
                hint="over http:, anyone on the network could read tokens and replace keys",
            )
        self._tls = Tls(TlsSettings(trust_store=trust_store), is_server=False) if is_https else None

    def __str__(self) -> str:
        """The URL, without the parts that may hold a secret."""
        return f"{self._url.scheme}://{self._url.netloc.rpartition('@')[2]}{self._url.path}"

    def read(self, form: Mapping[str, str] | None = None, authorization: str = "") -> bytes:
        """The content; with a `form`, the response to a POST. Follows no redirect. Raises OSError."""
        from flowlog.base.http_client import HttpClient

        if self.is_file:
            return Path(unquote(self._url.netloc + self._url.path)).read_bytes()
        client = HttpClient(
            self._url, self._tls.current() if self._tls else None, timeout_s=TIMEOUT_S
        )
        target = self._url._replace(scheme="", netloc="", fragment="").geturl() or "/"
        headers = {"Accept": "application/json"}
        if form:
            headers["Content-Type"] = "application/x-www-form-urlencoded"
            headers["Authorization"] = authorization
        method, body = ("POST", urlencode(form).encode()) if form else ("GET", None)
        with closing(client), client.request(method, target, body, headers) as response:
            if response.status != 200:
                raise OSError(f"HTTP status {response.status}")
            return response.read(RESPONSE_BYTES_MAX)


class ClientTokens:
    """A source of OAuth tokens.

    It gets them with a client's id and secret, or from a file that another program renews.
    """

    def __init__(self, endpoint: Resource, *, client_id: str, secret: str, scope: str) -> None:
        if not endpoint.is_file and not (client_id and secret):
            raise ConfigError(f"tokens from {endpoint} need a client id and a client secret")
        self._endpoint = endpoint
        self._form = {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})
        pair = f"{quote_plus(client_id)}:{quote_plus(secret)}"
        self._authorization = f"Basic {b64encode(pair.encode()).decode()}"
        self._lock = threading.Lock()
        self._token = ""
        self._renew_s = 0.0

    def get(self) -> str:
        """A token that is valid. Blocks. Raises OSError."""
        with self._lock:
            if time.monotonic() >= self._renew_s:
                try:
                    self._renew()
                except OSError as error:
                    raise OSError(f"no token from {self._endpoint}: {error}") from None
            return self._token

    def _renew(self) -> None:
        content = self._endpoint.read(self._form, self._authorization)
        try:
            if self._endpoint.is_file:
                self._token = content.decode().strip()
                return
            response = json.loads(content)
            self._token = str(response["access_token"])
            self._renew_s = time.monotonic() + REUSED_SHARE * float(response.get("expires_in", 0))
        except ValueError, KeyError, TypeError:
            raise OSError("the response has no token") from None
