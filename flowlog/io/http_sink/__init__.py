"""`fl.io.http`: sends records to a URL as JSON."""

from __future__ import annotations

import base64
import hashlib
import os
import re
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final, Literal
from urllib.parse import quote, unquote, urlsplit

import msgspec

from flowlog.base.http_client import HttpClient, HttpResponse
from flowlog.errors import ConfigError
from flowlog.io.error_classes import error_for
from flowlog.streams.connectors.protocols import (
    BadRowError,
    ConnectorError,
    Diagnosis,
    OutsideResource,
    RetryLaterError,
    Sink,
    SinkBatch,
    SinkInfo,
    SinkRow,
    SinkRun,
    SinkWriter,
)
from flowlog.streams.durations import Duration, to_ms

from .statuses import asked_pause_s, class_of_status

HttpHeaders = Mapping[str, str]

_PROCESSING_TIMEOUTS: Final = 4
"""A receiver may still be processing a request for so many times `timeout`."""
_LONG_KEY_CHARACTERS: Final = 1_000
_ANSWER_BYTES: Final = 64 << 10
_SHOWN_CHARACTERS: Final = 300


def http(
    url: str,
    *,
    batch: int | None = None,
    method: Literal["POST", "PUT", "PATCH"] = "POST",
    headers: HttpHeaders | Callable[[], HttpHeaders] | None = None,
    timeout: Duration = "30s",
    ca: str | None = None,
) -> Sink:
    """A sink that sends each value as JSON, in the order of its partition.

    At least once: a record has the same `Idempotency-Key` each time. A 4xx answer makes it a bad
    row, unless the record cannot be its cause. An answer that may pass is retried, and any other stops
    the worker. No redirect is followed.

    Args:
        url: may hold `USER:PASSWORD@` for basic authentication. Only its host is ever shown.
        batch: send arrays of up to so many objects with `id`, `key`, `value` and `timestamp_ms`.
        headers: or a function that gives them for each request, for a token that expires.
        timeout: for connecting, and for each wait for the answer.
        ca: a PEM file with the authorities to trust; the system's unless given.

    Raises:
        ConfigError: an option cannot be used.
    """
    origin, target, login = _parts_of(url)
    if batch is not None and (type(batch) is not int or batch < 1):
        raise ConfigError(f"batch={batch!r}", hint="a number of records, such as 500")
    if method not in ("POST", "PUT", "PATCH"):
        raise ConfigError(f"method={method!r}", hint='"POST", "PUT" or "PATCH"')
    if ca and not origin.startswith("https"):
        raise ConfigError("ca= is for TLS", hint="begin the URL with https://")
    if headers is not None and not callable(headers):
        _checked(headers, ConfigError)
    info = SinkInfo(
        kind="http",
        description=f"{method} {origin}",
        guarantee="at_least_once",
        batch_records=batch or 1,
    )
    timeout_s = to_ms(timeout) / 1000
    return Http(
        info, origin, method, batch is not None, timeout_s, ca, target, login, headers or {}
    )


class _OpenRequests:
    """A record of the partitions whose earlier request the receiver may still be processing.

    The receiver answers a repeat of such a request with 409, which then says nothing about the record.
    Source: the IETF draft "The Idempotency-Key HTTP Header Field", section "Error Handling".
    """

    def __init__(self) -> None:
        self._first_conflicts_s: dict[int, float] = {}

    def note_answer(self, partition: int) -> None:
        self._first_conflicts_s[partition] = -inf

    def note_doubt(self, partition: int) -> None:
        self._first_conflicts_s.pop(partition, None)

    def may_explain_conflict(self, partition: int, patience_s: float) -> bool:
        """Whether a 409 may mean that an earlier request is still being processed.

        That includes a partition's first request, which another worker may have sent before.
        """
        now_s = time.monotonic()
        return now_s < self._first_conflicts_s.setdefault(partition, now_s) + patience_s


@dataclass(frozen=True)
class Http:
    """The sink that `http` returns. `target` is the path and the query."""

    info: SinkInfo
    origin: str
    method: str
    sends_arrays: bool
    timeout_s: float
    ca: str | None
    target: str = field(repr=False)
    login: HttpHeaders = field(repr=False)
    headers: HttpHeaders | Callable[[], HttpHeaders] = field(repr=False)
    _requests: dict[str, _OpenRequests] = field(default_factory=dict, repr=False, compare=False)
    """The open requests, by the id of a run. They outlast a failure, but not a rebalance."""

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        with closing(self._client()) as client:
            yield _Writer(self, run, client, self._requests.setdefault(run.id, _OpenRequests()))
        self._requests.pop(run.id, None)

    def diagnose(self, run: SinkRun) -> Iterator[Diagnosis]:
        """Try to connect. No request is sent, because any request may have an effect."""
        self.given_headers()
        with closing(self._client()) as client:
            try:
                client.connect()
            except OSError as error:
                yield Diagnosis("failed", f"cannot connect to {self.origin}: {error}")
                return
        yield Diagnosis("ok", f"connected to {self.origin}; the path and login were not tried")

    def resources(self, run: SinkRun) -> Sequence[OutsideResource]:
        return ()

    def given_headers(self) -> HttpHeaders:
        return _checked(self.headers() if callable(self.headers) else self.headers, ConnectorError)

    def _client(self) -> HttpClient:
        url = urlsplit(self.origin)
        ca = self.ca and os.path.expanduser(self.ca)
        try:
            tls = ssl.create_default_context(cafile=ca) if url.scheme == "https" else None
        except OSError as error:
            raise ConnectorError(f"cannot read ca={self.ca!r}: {error}") from None
        return HttpClient(url, tls, timeout_s=self.timeout_s)


class _Writer:
    """The HTTP sink's writer, which sends one request for each batch."""

    def __init__(
        self, sink: Http, run: SinkRun, client: HttpClient, requests: _OpenRequests
    ) -> None:
        self._sink = sink
        self._requests = requests
        self._client = client
        self._prefix = hashlib.sha256(run.id.encode()).hexdigest()[:16]
        self._key_json = _json_encoder(run.key_type)
        self._value_json = _json_encoder(run.value_type)

    def stored_offsets(self) -> None:
        return None

    def write(self, batch: SinkBatch) -> None:
        if not batch.rows:
            return
        prefix = f"{self._prefix}-{batch.partition}"
        first = batch.rows[0]
        batch_headers = {
            "content-type": "application/json",
            "idempotency-key": f"{prefix}-{first.offset}",
        }
        try:
            if self._sink.sends_arrays:
                batch_headers["idempotency-key"] += f"-{batch.rows[-1].offset}"
                body = msgspec.json.encode([self._entry(prefix, row) for row in batch.rows])
            else:
                body = bytes(self._value_json(first.value))
                if first.key is not None:
                    key = first.key if type(first.key) is str else bytes(self._key_json(first.key))
                    batch_headers["flowlog-key"] = quote(key, safe="")
        except (TypeError, ValueError) as error:
            raise BadRowError(f"it cannot be written as JSON: {error}") from error
        self._send(batch.partition, body, batch_headers)

    def _entry(self, prefix: str, row: SinkRow) -> dict[str, Any]:
        return {
            "id": f"{prefix}-{row.offset}",
            "key": self._key_json(row.key),
            "value": self._value_json(row.value),
            "timestamp_ms": row.timestamp_ms,
        }

    def _send(self, partition: int, body: bytes, batch_headers: HttpHeaders) -> None:
        sink = self._sink
        headers = {"user-agent": "flowlog", **batch_headers, **sink.login, **sink.given_headers()}
        try:
            with self._client.request(sink.method, sink.target, body, headers) as response:
                text = response.read(_ANSWER_BYTES).decode(errors="replace")
        except OSError as error:
            self._requests.note_doubt(partition)
            raise ConnectionError(f"{sink.origin}: {str(error) or type(error).__name__}") from None
        if not 200 <= response.status < 300:
            raise self._error_of(partition, response, text[:_SHOWN_CHARACTERS], batch_headers)
        self._requests.note_answer(partition)

    def _error_of(
        self, partition: int, response: HttpResponse, text: str, batch_headers: HttpHeaders
    ) -> Exception:
        status = response.status
        header = response.getheader
        error_class = class_of_status(status)
        patience_s = _PROCESSING_TIMEOUTS * self._sink.timeout_s
        if 300 <= status < 400:
            text = "a redirect is not followed: give the final URL"
        elif status == 409 and self._requests.may_explain_conflict(partition, patience_s):
            error_class = "retry"
        elif status == 431 and len(batch_headers.get("flowlog-key", "")) > _LONG_KEY_CHARACTERS:
            error_class = "bad row"
        elif error_class == "retry":  # A proxy may have given up on a receiver that goes on.
            self._requests.note_doubt(partition)
        message = f"{self._sink.origin} answers {status}" + (f": {text}" if text else "")
        if (after_s := asked_pause_s(header("retry-after", ""), header("date", ""))) is not None:
            return RetryLaterError(message, after_s=after_s)
        if error_class == "bad row":
            self._requests.note_answer(partition)
        return error_for(error_class, message, hint="check the sink's URL, method= and headers=")


def _json_encoder(kind: Any) -> Callable[[Any], msgspec.Raw]:
    """The JSON encoder for a type: that of its topics, if they hold JSON."""
    from flowlog.streams.serdes.resolve import serde_for

    encode: Callable[[Any], bytes] = msgspec.json.encode
    with suppress(ConfigError):  # a type with a serde of the user's
        serde = serde_for(kind)
        encode = serde.encode if serde.format == "json" else serde.to_json or encode
    return lambda value: msgspec.Raw(b"null" if value is None else encode(value))


def _parts_of(url: str) -> tuple[str, str, HttpHeaders]:
    """The origin, the target and the login. The error leaves out the URL, which may be a secret."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("http", "https") and parts.hostname and parts.port != 0:
            user, _, host = parts.netloc.rpartition("@")
            pair = unquote(user if ":" in user else f"{user}:").encode()
            login = {"authorization": f"Basic {base64.b64encode(pair).decode()}"} if user else {}
            target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
            target = quote(re.sub("%(?![0-9a-fA-F]{2})", "%25", target), safe="%/?:@!$&'()*+,;=")
            return f"{parts.scheme}://{host}", target, login
    raise ConfigError("that is not an HTTP URL", hint="as in https://example.com/events")


def _checked(headers: HttpHeaders, error: Callable[[str], Exception]) -> HttpHeaders:
    """Check the headers, and return them with names in lower case.

    The library's own error would show the value.
    """
    for name, value in headers.items():
        if not (isinstance(value, str) and value.isascii() and value.isprintable()):
            raise error(f"the value of header {name} is not one line of ASCII text")
    return {name.lower(): value for name, value in headers.items()}
