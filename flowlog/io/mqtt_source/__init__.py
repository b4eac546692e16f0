"""`fl.io.mqtt`: its options.

`session` keeps the session and reads it, through `link`. `filters` compares filters.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any, Final, Literal
from urllib.parse import unquote, urlsplit

from flowlog.base.extras import require
from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import (
    Chunk,
    Diagnosis,
    OutsideResource,
    Source,
    SourceInfo,
    SourceRun,
)

_PORTS: Final = {"mqtt": 1883, "mqtts": 8883}


def mqtt[V](
    url: str,
    topics: str | Sequence[str],
    *,
    value: type[V],
    client_id: str | None = None,
    version: Literal["5", "3.1.1"] = "5",
    ca: str | None = None,
    certificate: str | None = None,
) -> Source[str, V]:
    """A source that subscribes to topics of an MQTT server. A record's key is its message's topic.

    At least once, for messages published with QoS 1 or 2: it has a persistent session, and
    acknowledges a message after its commit. It needs the extra `mqtt`.

    Args:
        url: `mqtt://USER:PASSWORD@HOST:PORT`, or `mqtts://` for TLS.
        topics: filters, such as "sensors/+/temperature".
        value: the type of a payload: JSON for a class, or `str` or `bytes` as it is.
        client_id: names the session; "flowlog-APP-SOURCE" unless given.
        version: of the protocol.
        ca: a PEM file with the authorities to trust; the system's unless given.
        certificate: a PEM file with the client's key and certificate.

    Raises:
        ConfigError: the URL or a filter cannot be used.
    """
    require("paho.mqtt", extra="mqtt", needed_by="fl.io.mqtt")
    server = _server_of(url)
    filters = (topics,) if isinstance(topics, str) else tuple(topics)
    for topic_filter in filters or ("",):
        _check_filter(topic_filter)
    if version not in ("5", "3.1.1"):
        raise ConfigError(f"version={version!r}", hint='"5" or "3.1.1"')
    if (ca or certificate) and not server.has_tls:
        raise ConfigError("ca= and certificate= are for TLS", hint="begin the URL with mqtts://")
    info = SourceInfo(
        is_endless=True,
        description=f"{', '.join(filters)} at {server.host}:{server.port}",
        value=value,
        guarantee="at_least_once",
        checks_values=True,
    )
    return Mqtt(info, server, filters, client_id, version == "5", ca, certificate)


@dataclass(frozen=True, slots=True)
class Server:
    """The address and the login of an MQTT server."""

    host: str
    port: int
    has_tls: bool
    user: str | None
    password: str | None = field(repr=False)


@dataclass(frozen=True)
class Mqtt:
    """The source that `mqtt` returns."""

    info: SourceInfo
    server: Server
    filters: tuple[str, ...]
    client_id: str | None
    is_version_5: bool
    ca: str | None
    certificate: str | None

    def read(self, run: SourceRun) -> Generator[Chunk[str, Any]]:
        from .session import Session

        with closing(Session(self, run)) as session:
            yield from session.begin()
            while True:
                yield session.take()

    def diagnose(self, run: SourceRun) -> Iterable[Diagnosis]:
        """See `DiagnosedConnector`."""
        from .session import diagnose

        return diagnose(self, run)

    def resources(self, run: SourceRun) -> Sequence[OutsideResource]:
        """See `RemovableConnector`."""
        from .session import resources

        return resources(self, run)


def _server_of(url: str) -> Server:
    """Parse a server's URL. The error leaves out the URL, which may hold a password."""
    try:
        parts = urlsplit(url)
        default_port = _PORTS[parts.scheme]
        if parts.hostname and not (parts.path.strip("/") or parts.query or parts.fragment):
            user, password = (part and unquote(part) for part in (parts.username, parts.password))
            has_tls = parts.scheme == "mqtts"
            return Server(parts.hostname, parts.port or default_port, has_tls, user, password)
    except KeyError, ValueError:
        pass
    raise ConfigError("that is not the URL of an MQTT server", hint="mqtt://HOST:PORT, or mqtts://")


def _check_filter(text: str) -> None:
    levels = text.split("/")
    has_partial = any(len(level) > 1 and ("+" in level or "#" in level) for level in levels)
    if not text or has_partial or "#" in levels[:-1]:
        raise ConfigError(
            f"{text!r} is not an MQTT topic filter",
            hint="+ stands for one whole level, and # for all the last ones",
        )
