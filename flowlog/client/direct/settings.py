"""The librdkafka properties that the direct client honours. Any other selects librdkafka.

The *direct* client is flowlog's own Kafka client.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Final

from flowlog.client.settings import ClientSettings
from flowlog.security.sasl import MECHANISMS, OAUTHBEARER

TRUE: Final = ("true", "t", "1")
_BOOLEAN: Final = (*TRUE, "false", "f", "0")

Honoured = Mapping[str, Collection[str] | range | None]
"""The values of each property, in lower case or as numbers; None for any."""

_CONNECTIONS: Final[Honoured] = {
    "client.id": None,
    "socket.timeout.ms": range(10, 300_001),
    "socket.connection.setup.timeout.ms": range(1000, 2**31),
    "socket.nagle.disable": TRUE,
    "socket.keepalive.enable": _BOOLEAN,
    "connections.max.idle.ms": range(2**31),
    "reconnect.backoff.ms": range(1, 3_600_001),
    "reconnect.backoff.max.ms": range(3_600_001),
    "receive.message.max.bytes": range(1000, 2**31),
    "metadata.max.age.ms": range(1, 86_400_001),
    "topic.metadata.refresh.interval.ms": range(1, 3_600_001),
}
_SECURITY: Final[Honoured] = {
    "security.protocol": ("plaintext", "ssl", "sasl_plaintext", "sasl_ssl"),
    "enable.ssl.certificate.verification": _BOOLEAN,
    "ssl.endpoint.identification.algorithm": ("none", "https"),
    "sasl.oauthbearer.method": ("default", "oidc"),
    **dict.fromkeys(("ssl.ca.location", "ssl.ca.pem", "https.ca.location", "https.ca.pem")),
    **dict.fromkeys(("ssl.certificate.location", "ssl.certificate.pem")),
    **dict.fromkeys(("ssl.key.location", "ssl.key.pem", "ssl.key.password")),
    **dict.fromkeys(("ssl.keystore.location", "ssl.keystore.password")),
    **dict.fromkeys(("sasl.mechanism", "sasl.mechanisms", "sasl.username", "sasl.password")),
    **dict.fromkeys(("oauth_cb", "sasl.oauthbearer.config", "sasl.oauthbearer.extensions")),
    **dict.fromkeys(("sasl.oauthbearer.token.endpoint.url", "sasl.oauthbearer.scope")),
    **dict.fromkeys(("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.secret")),
    "sasl.oauthbearer.client.credentials.client.id": None,
    "sasl.oauthbearer.client.credentials.client.secret": None,
}
_FETCHING: Final[Honoured] = {
    "auto.offset.reset": ("earliest", "smallest", "beginning", "latest", "largest", "end"),
    "isolation.level": ("read_committed",),
    "client.rack": None,
    "check.crcs": TRUE,
    "fetch.wait.max.ms": range(1, 300_001),
    "fetch.max.bytes": range(1, 2**31 - 2**21),
    "max.partition.fetch.bytes": range(1, 1_000_000_001),
    "fetch.message.max.bytes": range(1, 1_000_000_001),
    "queued.max.messages.kbytes": range(1, 2_097_152),
    "fetch.error.backoff.ms": range(1, 300_001),
}

_PRODUCING: Final[Honoured] = {
    **dict.fromkeys(("acks", "request.required.acks"), ("all", "-1")),
    "enable.idempotence": TRUE,
    "partitioner": ("murmur2_random",),
    **dict.fromkeys(
        ("compression.type", "compression.codec"), ("none", "gzip", "snappy", "lz4", "zstd")
    ),
    **dict.fromkeys(("linger.ms", "queue.buffering.max.ms"), range(900_001)),
    "sticky.partitioning.linger.ms": range(1, 900_001),
    "batch.size": range(1, 2**31),
    "message.max.bytes": range(1000, 1_000_000_001),
    "queue.buffering.max.kbytes": range(1, 2**31),
    **dict.fromkeys(("message.timeout.ms", "delivery.timeout.ms"), range(2**31)),
    **dict.fromkeys(("retries", "message.send.max.retries"), range(1, 2**31)),
    "request.timeout.ms": range(1, 900_001),
    "transaction.timeout.ms": range(1000, 2**31),
    "topic.metadata.propagation.max.ms": range(3_600_001),
}

_GROUPS: Final[Honoured] = {
    "group.protocol": ("classic", "consumer"),
    "partition.assignment.strategy": ("range",),
    "session.timeout.ms": range(1, 3_600_001),
    "heartbeat.interval.ms": range(1, 3_600_001),
    "max.poll.interval.ms": range(1, 86_400_001),
}

HONOURED: Final[Honoured] = {**_CONNECTIONS, **_SECURITY, **_FETCHING, **_PRODUCING, **_GROUPS}


def unsupported(settings: ClientSettings) -> str | None:
    """The name of a property that the direct client would not honour; None if there is none.

    That includes an invalid value, which librdkafka then explains.
    """
    for name, value in settings.properties.items():
        if name not in HONOURED or not _is_among(str(value).strip().lower(), HONOURED[name]):
            return name
    return _unsupported_login(settings) if settings.protocol.startswith("sasl") else None


def may_administer(settings: ClientSettings) -> bool:
    """Like `unsupported`, without the properties that only producers and consumers read."""
    unread = {*_FETCHING, *_PRODUCING, *_GROUPS, "group.instance.id"}
    read = {name: value for name, value in settings.properties.items() if name not in unread}
    return unsupported(replace(settings, properties=read)) is None


def _is_among(text: str, values: Collection[str] | range | None) -> bool:
    if isinstance(values, range):
        return text.isascii() and text.removeprefix("-").isdigit() and int(text) in values
    return values is None or text in values


def _unsupported_login(settings: ClientSettings) -> str | None:
    properties = settings.properties
    mechanism = properties.get("sasl.mechanism") or properties.get("sasl.mechanisms")
    if mechanism not in MECHANISMS:
        return "sasl.mechanism"
    is_oidc = str(properties.get("sasl.oauthbearer.method", "")).lower() == "oidc"
    if mechanism == OAUTHBEARER and not (is_oidc or callable(properties.get("oauth_cb"))):
        return "sasl.oauthbearer.method"
    return None
