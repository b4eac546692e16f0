"""`fl.io.webhook`: its options, and how it knows its senders. `requests` serves it."""

from __future__ import annotations

import base64
import hmac
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import (
    Chunk,
    Diagnosis,
    OutsideResource,
    Source,
    SourceInfo,
    SourceRun,
)

Verify = Callable[[Mapping[str, str], bytes], bool]

BODY_BYTES_MAX: Final = 1_000_000
"""A little less than a topic takes by default."""
_NO_SECRET: Final[Any] = object()
"""The default of `secret`.

It is not None, which `os.environ.get` gives for a variable that was forgotten.
"""


def webhook[V](
    path: str,
    *,
    value: type[V],
    key: Callable[[V], str] | None = None,
    secret: str = _NO_SECRET,
    signature: str | None = None,
    verify: Verify | None = None,
    max_bytes: int = BODY_BYTES_MAX,
) -> Source[str, V]:
    """A source that takes one record with each POST to this path of any worker's HTTP port.

    At least once: it answers 204 only after the record is committed, so a sender that tries again
    loses nothing. Without `secret` or `verify`, senders need the port's token or a login, if it
    asks for one.

    Args:
        value: the type of the body: JSON for a class, or `str` or `bytes` as it is. The record also
            has the JSON's fields that the class does not declare.
        key: gives a value's key.
        secret: what senders put in `Authorization: Bearer`, or sign the body with.
        signature: the header with the body's HMAC-SHA256, in hex or base64, perhaps after `sha256=`.
        verify: for another scheme. It gets the headers and the body, and returns True to accept.
        max_bytes: a larger body gets 413. Raise the topic's `max.message.bytes` with it.

    Raises:
        ConfigError: options that do not go together, or an empty secret.
    """
    if secret is not _NO_SECRET:
        if not isinstance(secret, str) or not secret:
            raise ConfigError(f"the secret of webhook {path} is empty, or not text")
        if verify is not None:
            raise ConfigError("a webhook takes secret= or verify=, not both")
        verify = (
            partial(_has_token, secret.encode())
            if signature is None
            else partial(_has_signature, secret.encode(), signature)
        )
    elif signature is not None:
        raise ConfigError("signature= needs the secret= that senders sign with")
    if key is not None and not callable(key):
        raise ConfigError(f"key={key!r} is not a function", hint="as in lambda payment: payment.id")
    if max_bytes < 1:
        raise ConfigError(f"max_bytes={max_bytes}", hint="at least 1")
    info = SourceInfo(
        description=f"POST {path}",
        value=value,
        guarantee="at_least_once",
        on_every_worker=True,
        checks_values=True,
        http_path=path or repr(path),  # An empty one is refused like any other that is no path.
        checks_senders=verify is not None,
        keyed_by=key or "",
    )
    return Webhook(info, key, verify, max_bytes)


@dataclass(frozen=True)
class Webhook:
    """The source that `webhook` returns."""

    info: SourceInfo
    key: Callable[[Any], str] | None
    verify: Verify | None = field(repr=False)
    max_bytes: int

    def read(self, run: SourceRun) -> Generator[Chunk[str, Any]]:
        from .requests import Inbox

        inbox = Inbox(self, run.serde)
        try:
            with run.serve(inbox):
                while True:
                    yield inbox.take()
        finally:
            inbox.close()

    def diagnose(self, run: SourceRun) -> Iterator[Diagnosis]:
        if self.verify is not None:
            yield Diagnosis("ok", f"{self.info.description} authenticates its senders")
        else:
            yield Diagnosis(
                "warning",
                f"anyone may {self.info.description}, unless the workers' HTTP port asks for a login",
                "pass secret= or verify=",
            )

    def resources(self, run: SourceRun) -> Sequence[OutsideResource]:
        return ()


def _has_token(secret: bytes, headers: Mapping[str, str], _body: bytes) -> bool:
    scheme, _, token = headers.get("authorization", "").partition(" ")
    return scheme.lower() == "bearer" and hmac.compare_digest(token.encode("latin-1"), secret)


def _has_signature(secret: bytes, header: str, headers: Mapping[str, str], body: bytes) -> bool:
    given = headers.get(header, "").removeprefix("sha256=").encode("latin-1")
    digest = hmac.digest(secret, body, "sha256")
    is_hex = hmac.compare_digest(given.lower(), digest.hex().encode())
    return is_hex or hmac.compare_digest(given, base64.b64encode(digest))
