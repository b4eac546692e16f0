"""The names of client properties: flowlog's own, and librdkafka's most common ones."""

from __future__ import annotations

from typing import Final

from .tokens import TOKEN_COMMAND, TOKEN_FILE

SECRET_FILES: Final = {
    f"{name}.file": name
    for name in (
        "sasl.password",
        "sasl.oauthbearer.client.secret",
        "ssl.key.password",
        "ssl.keystore.password",
    )
}
"""Each names a file that holds the value of a librdkafka property."""

COMMON: Final = (
    *("bootstrap", "timeout", *SECRET_FILES, *SECRET_FILES.values(), TOKEN_FILE, TOKEN_COMMAND),
    *("security.protocol", "sasl.mechanism", "sasl.username", "sasl.oauthbearer.method"),
    *("sasl.oauthbearer.client.id", "sasl.oauthbearer.token.endpoint.url"),
    *("ssl.ca.location", "ssl.certificate.location", "ssl.key.location", "ssl.keystore.location"),
    *("ssl.endpoint.identification.algorithm", "enable.ssl.certificate.verification"),
    *("client.id", "client.rack", "group.instance.id", "group.protocol", "auto.offset.reset"),
    *("session.timeout.ms", "heartbeat.interval.ms", "max.poll.interval.ms", "socket.timeout.ms"),
    *("transaction.timeout.ms", "delivery.timeout.ms", "linger.ms", "acks", "compression.type"),
    *("batch.size", "message.max.bytes", "fetch.max.bytes", "max.partition.fetch.bytes", "debug"),
)
"""For suggestions. librdkafka decides which other names exist."""

ALIASES: Final = {
    "acks": "request.required.acks",
    "max.in.flight": "max.in.flight.requests.per.connection",
    "compression.type": "compression.codec",
    "delivery.timeout.ms": "message.timeout.ms",
    "linger.ms": "queue.buffering.max.ms",
    "max.partition.fetch.bytes": "fetch.message.max.bytes",
    "retries": "message.send.max.retries",
}
"""librdkafka has two names for each of these."""

UNKNOWN: Final = "No such configuration property: "
"""How librdkafka begins its error for an unknown name."""


def exists(name: str) -> bool:
    """Whether flowlog or librdkafka has this property."""
    if name in COMMON:
        return True
    from confluent_kafka import KafkaException, Producer

    try:
        Producer({name: "", "no.such.name": ""})  # The second name fails before a client starts.
    except KafkaException as error:
        return f'{UNKNOWN}"{name}"' not in error.args[0].str()
    except TypeError, ValueError, AttributeError:  # It takes a Python object.
        return False
    return True
