"""Event sourcing: the record formats of an aggregate's command, event and outcome topics.

**Boundary:** other Kafka clients read and write them.

An *outcome* is the answer to a command.
All records have the aggregate's key. Numbers in headers are decimal text.

| topic | value | headers |
|---|---|---|
| commands | tagged JSON | optional: `ID`, `EXPECTED_VERSION`, `REPLY`, `METADATA`, `ORIGIN`, `CAUSATION_ID`, `CORRELATION_ID` |
| events | tagged JSON | `VERSION`, `EVENT_ID`, `CORRELATION_ID`, `COMMAND_OFFSET`, and the command's `ID`, `METADATA`, `ORIGIN` and `CAUSATION_ID` |
| outcomes | `Verdict` as JSON | `COMMAND_OFFSET`, the command's `ID` and `REPLY`, each `EVENT`, `STATE` |

A command in another partition than its key's is copied there, with `COPY_OF`. The events and the
outcome of the copy have that value as `SENT_TO`. So have those of a command that was waiting when a
repartitioning moved its key; their `COMMAND_OFFSET` is -1.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Literal, NamedTuple

import msgspec

from flowlog.streams.errors import StateError

ID: Final = "flowlog.command-id"
EXPECTED_VERSION: Final = "flowlog.expected-version"
REPLY: Final = "flowlog.reply"
"""Any token. Its presence says that a caller waits for the outcome that carries the same."""
METADATA: Final = "flowlog.metadata"
"""See `metadata`."""
ORIGIN: Final = "flowlog.origin"
"""On a step's command, the time of the input that began its chain of commands and events."""
ORIGIN_DIGITS_MAX: Final = 19
VERSION: Final = "flowlog.version"
EVENT_ID: Final = "flowlog.event-id"
"""For this and the next two, see `event_ids`."""
CAUSATION_ID: Final = "flowlog.causation-id"
CORRELATION_ID: Final = "flowlog.correlation-id"
COMMAND_OFFSET: Final = "flowlog.command-offset"
COPY_OF: Final = "flowlog.copy-of"
"""The partition, offset and time of a command that was forwarded, with spaces between them."""
SENT_TO: Final = "flowlog.sent-to"
EVENT: Final = "flowlog.event"
STATE: Final = "flowlog.state"
REPLAYED: Final = "flowlog.replayed"
"""On its way through the app, an event that was read from the topic and not just decided."""
ID_BY_COMMAND: Final = "flowlog.id-by-command"
"""On an event whose `ctx.id` goes by its command's offset."""
CAUSE: Final = "flowlog.cause"
"""In a repartition topic, the event that a record comes from. For both, see `runtime/results/event_causes.py`."""

RECORD_BYTES_MAX: Final = 900_000
"""For all events of a command: they fit one outcome under Kafka's default `max.message.bytes`."""
EVENT_HEADER_BYTES: Final = len(EVENT) + 7
"""What an event takes in an outcome beside its own bytes, at most."""

Status = Literal["accepted", "rejected", "conflict", "invalid", "failed"]


class Verdict(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of an outcome: whether the command was accepted, or why not.

    `version` is the key's, after the command.
    """

    status: Status
    version: int
    reason: str = ""
    repeated: bool = False


class AggregateTopics(NamedTuple):
    """The names of an aggregate's topics. They belong to all versions of its app."""

    commands: str
    events: str
    outcomes: str


encode_verdict: Final = msgspec.json.Encoder().encode
decode_verdict: Final = msgspec.json.Decoder(Verdict).decode


def command_headers(
    *, id: str | None, expected_version: int | None, reply: bytes | None = None
) -> tuple[tuple[str, bytes], ...]:
    """The headers of a command.

    Raises TypeError or ValueError for an id or a version that cannot be one.
    """
    headers = [] if reply is None else [(REPLY, reply)]
    if id is not None:
        if not isinstance(id, str) or not id:
            raise TypeError(f"id={id!r}: a command's id is a text that is not empty")
        headers.append((ID, id.encode()))
    if expected_version is not None:
        if type(expected_version) is not int or expected_version < 0:
            raise ValueError(f"expected_version={expected_version!r}: 0 for a new key, or more")
        headers.append((EXPECTED_VERSION, b"%d" % expected_version))
    return tuple(headers)


def origin_in(headers: Iterable[tuple[str, bytes | None]]) -> int | None:
    """The time in the `ORIGIN` header; None if there is none, or it is no time."""
    for name, value in headers:
        if name == ORIGIN and value and value.isdigit() and len(value) <= ORIGIN_DIGITS_MAX:
            return int(value)
    return None


def is_event(message: Any) -> bool:
    """Whether the record in a step comes from an event."""
    return message is not None and any(
        name in (VERSION, CAUSE) for name, _ in message.headers() or ()
    )


def is_replayed(message: Any) -> bool:
    """Whether the record in a step comes from an event that the app has acted on before."""
    return message is not None and any(name == REPLAYED for name, _ in message.headers() or ())


def broken_events(
    topic: str, partition: int, offset: int, key: bytes | None, version: int
) -> StateError:
    """The error for a record that is not the next event of its key."""
    return StateError(
        f"{topic}-{partition} does not hold version {version} of key {key!r} at offset {offset}",
        code="EVENTS_BROKEN",
        hint="only the aggregate may write this topic, and none of its records may be deleted."
        " If it has got more partitions, stop the workers, run flowlog app repartition with their number,"
        " and reset the app",
    )
