"""Schema registry: a client for any registry with Confluent's REST API.

Answers that never change are kept.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import SplitResult, quote, unquote, urlsplit

import msgspec

from flowlog.base.backoff import Backoff
from flowlog.base.logs import RARELY
from flowlog.base.ports import is_loopback
from flowlog.config.sections import HttpSettings
from flowlog.errors import ConfigError

from .errors import Refusal, RefusedError, RegistryError
from .schemas import Reference, Resolved, Schema, resolve
from .waiting import Pending, this_thread

if TYPE_CHECKING:
    from flowlog.base.http_client import HttpResponse

log: Final = logging.getLogger("flowlog.registry")

VARIABLE: Final = "FLOWLOG_REGISTRY"
MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
TIMEOUT_S: Final = 30.0
REQUEST_TIMEOUT_S: Final = 15.0
BACKOFF_S: Final = Backoff(0.05, 1.0)
RESPONSE_BYTES_MAX: Final = 32 << 20

_PASSING: Final = frozenset((408, 425, 429, 500, 502, 503, 504))
_NOT_FOUND: Final = Refusal.SUBJECT_NOT_FOUND, Refusal.SCHEMA_NOT_FOUND


class _Place(msgspec.Struct):
    """A registry's answer about a schema in a subject: its id and its version."""

    id: int
    version: int = 0


class _Failure(msgspec.Struct):
    """The body of a registry's error response."""

    error_code: int
    message: str = ""


class Registry:
    """A schema registry with Confluent's REST API, for `fl.App(registry=...)`. It connects on first use.

    Args:
        url: as in "https://user:password@registry:8081"; several are separated by commas.
        token: a bearer token, or a function that returns one; else `FLOWLOG_REGISTRY_TOKEN`.
        ca: a PEM file with the authorities to trust; else `FLOWLOG_REGISTRY_CA`, or the system's.
        certificate: a PEM file with the client's certificate; else `FLOWLOG_REGISTRY_CERTIFICATE`.
        key: a PEM file with its key; else `FLOWLOG_REGISTRY_KEY`.
        timeout_s: how long a call retries while the registry is away. A worker's tasks have no limit.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | Callable[[], str] | None = None,
        ca: str | None = None,
        certificate: str | None = None,
        key: str | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> None:
        self._urls = [_parse_url(address.strip()) for address in url.split(",")]
        self._token = token or os.environ.get(f"{VARIABLE}_TOKEN")
        self._ca = ca or os.environ.get(f"{VARIABLE}_CA") or None
        self._certificate = certificate or os.environ.get(f"{VARIABLE}_CERTIFICATE")
        self._key = key or os.environ.get(f"{VARIABLE}_KEY") or None
        self._timeout_s = timeout_s
        self._known: dict[Hashable, Any] = {}
        self._pending: dict[Hashable, Future[Any]] = {}

    def __repr__(self) -> str:
        return f"<registry {_shown(self._urls[0])}>"

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_pending": {}}

    def schema(self, schema_id: int) -> Resolved:
        """The schema with that id.

        Raises:
            ValueError: there is none, so the record that names it is bad.
            RegistryError: the registry is away, or refuses.
        """
        return self._kept(schema_id, lambda: self._fetch(schema_id))

    def register(self, subject: str, schema: Schema, *, may_add: bool = True) -> int:
        """The id of a schema, which is added to the subject unless it is there.

        Raises:
            RegistryError: the registry is away, or refuses.
        """
        return self._kept((subject, schema), lambda: self._place(subject, schema, may_add)).id

    def version_of(self, subject: str, schema: Schema) -> int:
        """The version of a schema that is in the subject. Raises as `register`."""
        key = subject, schema, "version"
        return self._kept(key, lambda: self._request(subject_path(subject), _Place, schema)).version

    def latest_id(self, subject: str) -> int:
        """The id of the subject's latest version. Raises as `register`."""
        return self._request(f"{subject_path(subject)}/versions/latest", _Place).id

    def _fetch(self, schema_id: int) -> Resolved:
        try:
            if schema_id >= 0:
                return resolve(self._request(f"/schemas/ids/{schema_id}", Schema), self._follow)
        except RefusedError as error:
            if error.number != Refusal.SCHEMA_NOT_FOUND:
                raise
        raise ValueError(f"the registry has no schema with the id {schema_id}")

    def _follow(self, reference: Reference) -> Schema:
        path = f"{subject_path(reference.subject)}/versions/{reference.version}?deleted=true"
        return self._kept(reference, lambda: self._request(path, Schema))

    def _place(self, subject: str, schema: Schema, may_add: bool) -> _Place:
        """Find the schema in the subject, or add it. Looking first needs no right to write."""
        try:
            return self._request(subject_path(subject), _Place, schema)
        except RefusedError as error:
            if error.number not in _NOT_FOUND:
                raise
        if may_add:
            return self._request(f"{subject_path(subject)}/versions", _Place, schema)
        raise RegistryError(
            f"subject {subject} does not have the schema that the app writes",
            hint="register it there, or leave out register=False",
        )

    def _kept[T](self, key: Hashable, ask: Callable[[], T]) -> T:
        if key not in self._known:
            self._known[key] = ask() if this_thread.may_block else self._in_background(key, ask)
        found: T = self._known[key]
        return found

    def _in_background[T](self, key: Hashable, ask: Callable[[], T]) -> T:
        """Raises `Pending` until the answer is there. Callers share a request."""
        new: Future[T] = Future()
        future: Future[T] = self._pending.setdefault(key, new)

        def run() -> None:
            try:
                future.set_result(ask())
            except Exception as error:
                future.set_exception(error)

        if future is new:
            future.set_running_or_notify_cancel()
            threading.Thread(target=run, name="flowlog-registry", daemon=True).start()
        if future is new or not future.done():
            raise Pending(future)
        self._pending.pop(key, None)
        return future.result()

    def _request[T](self, path: str, answer: type[T], body: Schema | None = None) -> T:
        """Send a request, with retries. Each request can be repeated safely."""
        deadline_s = time.monotonic() + self._timeout_s
        pause_s = BACKOFF_S.first
        while True:
            url = self._urls[0]
            try:
                return _read_answer(url, path, *self._exchange(url, path, body), answer)
            except RegistryError as error:
                is_answer = isinstance(error, RefusedError) and error.number in _NOT_FOUND
                on_failure = this_thread.on_failure
                if on_failure is not None and not is_answer:
                    on_failure(error)
                is_late = on_failure is None and time.monotonic() + pause_s > deadline_s
                if is_late or not error.may_pass:
                    raise
                log.warning("%s; waiting for it", error, extra=RARELY)
                self._urls = [*self._urls[1:], self._urls[0]]
            time.sleep(pause_s)
            pause_s = BACKOFF_S.after(pause_s)

    def _exchange(
        self, url: SplitResult, path: str, body: Schema | None, login: str = ""
    ) -> tuple[int, bytes]:
        """The status and the body. No redirect is followed: it would carry the login elsewhere."""
        import ssl

        from flowlog.base.http_client import HttpClient

        tls = self._tls() if url.scheme == "https" else None
        timeout_s = min(REQUEST_TIMEOUT_S, self._timeout_s)
        target = url.path.rstrip("/") + path
        method, encoded = ("GET", None) if body is None else ("POST", msgspec.json.encode(body))
        headers = self._headers(url) | ({"Authorization": login} if login else {})
        try:
            client = HttpClient(url, tls, timeout_s=timeout_s)
            with closing(client):
                peer = client.connect()
                with client.request(method, target, encoded, headers) as response:
                    status = response.status
                    answer = response.read(RESPONSE_BYTES_MAX)
            lacks_login = status == 401 and "Authorization" not in headers
            if lacks_login and (login := self._login_for(url, response, peer, client.port)):
                return self._exchange(url, path, body, login)
            return status, answer
        except ssl.SSLCertVerificationError as error:
            raise RegistryError(
                f"the registry at {_shown(url)} is not trusted: {error.verify_message}",
                hint=f"name its authority's PEM file in {VARIABLE}_CA",
            ) from None
        except OSError as error:
            raise _unavailable(url, str(error) or type(error).__name__) from None

    def _login_for(self, url: SplitResult, response: HttpResponse, peer: str, port: int) -> str:
        """The header with which to repeat a request that had no login; "" for none."""
        return ""

    def _headers(self, url: SplitResult) -> dict[str, str]:
        headers = {"Accept": f"{MEDIA_TYPE}, application/json", "Content-Type": MEDIA_TYPE}
        if url.username is not None:
            login = f"{unquote(url.username)}:{unquote(url.password or '')}"
            headers["Authorization"] = f"Basic {b64encode(login.encode()).decode()}"
        elif self._token:
            try:
                token = (self._token() if callable(self._token) else self._token).strip()
            except Exception as error:  # The user's function may ask a server that is away.
                raise _unavailable(url, f"no token: {error}") from error
            if not (token.isascii() and token.isprintable()):
                raise RegistryError("the registry's token has characters that HTTP cannot carry")
            headers["Authorization"] = f"Bearer {token}"
        return headers

    def _tls(self) -> Any:
        import ssl

        try:
            context = ssl.create_default_context(cafile=self._ca)
            if self._certificate:
                context.load_cert_chain(self._certificate, self._key, password="")
        except OSError as error:
            raise RegistryError(
                f"the TLS files for the registry cannot be read: {error}",
                hint=f"check {VARIABLE}_CA, {VARIABLE}_CERTIFICATE and {VARIABLE}_KEY",
            ) from None
        return context


class _PersonalRegistry(Registry):
    """A registry client that reuses the cluster's login, and trusts its certificate authority too.

    It sends the cluster login if flowlog's registry asks for one.
    """

    def __init__(self, url: str, timeout_s: float, access: HttpSettings) -> None:
        super().__init__(url, timeout_s=timeout_s)
        self._access = access
        self._cluster_ca = access.ca if access.has_personal_logins else ""

    def _login_for(self, url: SplitResult, response: HttpResponse, peer: str, port: int) -> str:
        from flowlog.web.challenge import Challenge

        access = self._access
        if challenge := Challenge.of(response, peer):
            return challenge.answer(access, peer, port, is_trusted=True)
        if access.own_login is None or not access.has_personal_logins:
            return ""
        is_private = url.scheme == "https" or is_loopback(url.hostname or "")
        is_ours = 'realm="flowlog"' in (response.getheader("www-authenticate") or "")
        return access.own_login() if is_private and is_ours else ""

    def _tls(self) -> Any:
        context = super()._tls()
        if self._cluster_ca and not self._ca:
            with suppress(OSError):  # The registry's certificate is then refused, with a hint.
                context.load_verify_locations(self._cluster_ca)
        return context


def named_registry(
    url: str | None = None, *, timeout_s: float = TIMEOUT_S, access: HttpSettings | None = None
) -> Registry | None:
    """The registry at `url`, or the one that `FLOWLOG_REGISTRY` names."""
    if not (url := url or os.environ.get(VARIABLE)):
        return None
    if access is not None and (access.cluster_login or access.has_personal_logins):
        return _PersonalRegistry(url, timeout_s, access)
    return Registry(url, timeout_s=timeout_s)


def _read_answer[T](url: SplitResult, path: str, status: int, body: bytes, answer: type[T]) -> T:
    try:
        if status == 200:
            return msgspec.json.decode(body, type=answer)
        failure = msgspec.json.decode(body, type=_Failure)
    except msgspec.DecodeError, UnicodeError:
        if status == 200:  # As a proxy's page, or an answer that was cut off.
            raise _unavailable(url, f"its answer is not a registry's: {body[:80]!r}") from None
        failure = _Failure(status, body[:200].decode(errors="replace"))
    if status in _PASSING:
        raise _unavailable(url, f"status {status}: {failure.message}")
    hints = {
        401: f"put user:password@ into the URL, or set {VARIABLE}_TOKEN",
        409: "give new fields a default and keep the types of the others, or write a new topic",
    }
    raise RefusedError(
        failure.error_code,
        f"the registry at {_shown(url)} answers {path} with status {status}: {failure.message}",
        hint=hints.get(status, ""),
    )


def _unavailable(url: SplitResult, reason: str) -> RegistryError:
    return RegistryError(
        f"the registry at {_shown(url)} is not available: {reason}", code="REGISTRY_UNAVAILABLE"
    )


def get_from[T](registry: Registry, path: str, answer: type[T]) -> T:
    """A GET request whose answer is not kept. It is no method, because `Registry` is public."""
    return registry._request(path, answer)


def subject_path(subject: str, root: str = "subjects") -> str:
    return f"/{root}/{quote(subject, safe='')}"


def _parse_url(text: str) -> SplitResult:
    try:
        url = urlsplit(text)
        is_plain = text.isprintable() and " " not in text and url.path.isascii()
        if url.scheme in ("http", "https") and url.hostname and url.port != 0 and is_plain:
            return url
    except ValueError:
        pass
    raise ConfigError(
        f"the registry's address {text.rpartition('@')[2]!r} is not an http or https URL",
        hint="as in http://127.0.0.1:8081; a password's special characters are percent-encoded",
    )


def _shown(url: SplitResult) -> str:
    """The URL without the login."""
    return f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path}"
