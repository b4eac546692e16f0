"""Event sourcing: the id of an event, and the ids that link it to its cause and its chain.

A *chain* is a command, its events, the commands that process managers send for those, and so on.
The *causation id* is the id of the event for which a command was sent. The *correlation id* is the
same in a whole chain.

**Boundary:** users store these ids, and an event that was stored without one gets it when it is read.
What is hashed must never change.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final, TypeGuard

from flowlog.streams.operators.steps.timers import TimerCause

from .command_records import (
    CAUSATION_ID,
    CORRELATION_ID,
    EVENT_ID,
    ID,
    ID_BY_COMMAND,
    ORIGIN,
    VERSION,
)
from .sealed_events import erasure_epoch_in

ID_BYTES_MAX: Final = 200
"""For a causation or correlation id from another Kafka client."""


def event_id(
    topic: str,
    key: bytes,
    erasure_epoch: int,
    version: int,
    time_ms: int,
    headers: Mapping[str, Any],
) -> bytes:
    """The id of an event, as the text of a UUID. The time and the headers are its command's.

    It is the same if the command is decided again, as after a restore from a backup. It differs if
    another command gets that version.
    """
    if command_id := headers.get(ID):
        command = b"id " + command_id
    elif ORIGIN in headers and (chain := headers.get(CORRELATION_ID)):
        # A step has sent it. Its cause may be another key's event, whose version goes by the order of arrival.
        command = b"chain " + chain
    elif causation_id := headers.get(CAUSATION_ID):
        command = b"cause " + causation_id
    else:
        command = b"time %d" % time_ms
    return _uuid(
        b"%s %d %d %d %s %s" % (topic.encode(), erasure_epoch, version, len(key), key, command)
    )


def missing_ids(message: Any, headers: Mapping[str, Any]) -> list[tuple[str, bytes]]:
    """The headers for a record of the events topic that was stored without an id."""
    if EVENT_ID in headers:
        return []
    version = int(headers[VERSION])
    time_ms = message.timestamp()[1]
    own_id = event_id(
        message.topic(), message.key(), erasure_epoch_in(headers), version, time_ms, headers
    )
    return [(EVENT_ID, own_id), (CORRELATION_ID, own_id), (ID_BY_COMMAND, b"")]


def chain_headers(message: Any) -> list[tuple[str, bytes]]:
    """The causation and correlation ids of a command that a step sends for this source message.

    A timer or a record that is in no chain begins one. A table's update has no message, so each of
    its commands begins a chain, as a caller's does.
    """
    if message is None:
        return []
    headers = dict(message.headers() or ())
    cause = headers.get(EVENT_ID)
    chain = headers.get(CORRELATION_ID)
    ids = [(CORRELATION_ID, chain if _is_id(chain) else _new_chain(message))]
    return [(CAUSATION_ID, cause), *ids] if _is_id(cause) else ids


def check_ids(headers: Mapping[str, Any]) -> None:
    """Raises ValueError if a command's causation or correlation id cannot be one."""
    for name in (CAUSATION_ID, CORRELATION_ID):
        if (value := headers.get(name)) and not _is_id(value):
            raise ValueError(f"the header {name} must be UTF-8 of at most {ID_BYTES_MAX} bytes")


def id_in(headers: Mapping[str, Any], name: str) -> str | None:
    """The id in the header of this name, if there is one."""
    return (headers.get(name) or b"").decode(errors="backslashreplace") or None


def _is_id(value: object) -> TypeGuard[bytes]:
    if not isinstance(value, bytes) or not 0 < len(value) <= ID_BYTES_MAX:
        return False
    return value.isascii() or value.decode(errors="ignore").encode() == value


def _new_chain(message: Any) -> bytes:
    cause: tuple[object, ...]
    if type(message) is TimerCause:
        cause = "timer", message.step, message.name, message.state_key, message.due_ms
    else:  # The timestamp tells a topic from an earlier one of its name.
        cause = message.topic(), message.partition(), message.offset(), message.timestamp()[1]
    return _uuid(ascii(cause).encode())


def _uuid(identity: bytes) -> bytes:
    """A hash in the form of a version 4 UUID. `uuid.UUID` would take twice as long."""
    text = blake2b(identity, digest_size=15).hexdigest()
    return f"{text[:8]}-{text[8:12]}-4{text[12:15]}-a{text[15:18]}-{text[18:]}".encode()
