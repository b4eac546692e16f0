"""`topic.send`: checks and encodes a record, so that a wrong one never reaches the topic's readers."""

from __future__ import annotations

import reprlib
from concurrent.futures import Future
from dataclasses import replace
from datetime import datetime
from typing import Any

from flowlog import tracing
from flowlog.client.records import Headers as RawHeaders
from flowlog.client.records import OutgoingRecord
from flowlog.errors import ConfigError
from flowlog.registry.errors import RegistryError
from flowlog.streams.queries.write_tokens import Write, checksum_of
from flowlog.streams.records import TIMESTAMP_MAX_MS, Headers, Tombstone, timestamp_ms_of
from flowlog.streams.serdes.losses import losses
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import is_dict, type_name
from flowlog.streams.topology.graph.topics import Topic

from .connection import Connection
from .records import Sent


def encode_record(
    topic: Topic[Any, Any],
    value: Any,
    key: Any,
    timestamp: int | datetime | None,
    headers: Headers | None,
) -> OutgoingRecord:
    """Encode a record for a topic.

    Raises ConfigError for a part that the topic's readers would refuse or get changed.
    """
    if value is None:
        raise ConfigError(
            f"None is not a value of topic {topic.name}", hint="fl.Tombstone deletes a key"
        )
    return OutgoingRecord(
        None if key is None else encode_checked(topic.key_serde_or_text, key, "key", topic.name),
        None
        if value is Tombstone
        else encode_checked(topic.value_serde, value, "value", topic.name),
        _checked_headers(headers) if headers else (),
        timestamp_ms=None if timestamp is None else _checked_time(timestamp),
    )


def send_record(
    connection: Connection, topic: Topic[Any, Any], record: OutgoingRecord
) -> Future[Sent]:
    """Send to the partition that a worker would choose."""
    if topic.partitioner is not None:
        count = connection.identity(topic.name).partition_count
        partition = topic.choose_partition(record.key, record.value, count)
        record = OutgoingRecord(
            record.key, record.value, record.headers, partition, record.timestamp_ms
        )
    if tracing.tracer is None:
        return connection.send(topic.name, record)
    return tracing.traced_send(
        tracing.tracer,
        topic.name,
        record.headers,
        lambda headers: connection.send(topic.name, replace(record, headers=tuple(headers))),
    )


def with_token(connection: Connection, topic: str, sent: Sent) -> Sent:
    """Give the result of a send its token."""
    sent.token = Write(topic, *sent, checksum_of(connection.known_topic_id(topic))).token
    return sent


def encode_checked(serde: Serde[Any], given: Any, what: str, topic: str) -> bytes:
    """Encode a key or a value.

    `what`: "key" or "value". Raises ConfigError unless a reader would get the same.
    """
    try:
        encoded = serde.encode(given)
        problem = _difference(serde, given, serde.decode(encoded), what)
    except RegistryError:
        raise
    except Exception as error:  # a serde may raise anything on invalid input
        problem = str(error)
    else:
        if not problem:
            return encoded
    raise ConfigError(
        f"{reprlib.repr(given)} is not a {what} of topic {topic}: {problem}",
        hint=f"its {what}s are {type_name(serde.type)}; nothing was sent",
    )


def _difference(serde: Serde[Any], given: Any, read: Any, what: str) -> str:
    """How a reader's object differs from the sender's; "" if it does not."""
    if not (isinstance(given, type(read)) or is_dict(serde.type) or given == read):
        return f"it is {type_name(type(given))}"
    return (
        next(losses(given, read, "value"), "").replace("value", what, 1)
        if serde.needs_check
        else ""
    )


def _checked_headers(headers: Any) -> RawHeaders:
    is_valid = isinstance(headers, list | tuple) and all(
        isinstance(pair, tuple | list)
        and len(pair) == 2
        and isinstance(pair[0], str)
        and isinstance(pair[1], bytes | None)
        for pair in headers
    )
    if not is_valid:
        raise ConfigError(
            f"headers={reprlib.repr(headers)} is not a list of names and bytes",
            hint='as in headers=[("trace", b"17")]',
        )
    return tuple((name, value) for name, value in headers)


def _checked_time(timestamp: int | datetime) -> int:
    try:
        timestamp_ms = timestamp_ms_of(timestamp)
    except TypeError as error:
        raise ConfigError(str(error)) from None
    if not 0 < timestamp_ms <= TIMESTAMP_MAX_MS:  # librdkafka would replace 0 with the time now.
        raise ConfigError(f"timestamp={timestamp!r} is not a time in ms after 1970")
    return timestamp_ms
