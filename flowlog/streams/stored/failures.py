"""The format of the topic in which an app version notes failures that have no dead letter.

A rebuild compares these *failure topics*, to find the records that fail only in the new code.

Their records have the headers of dead letters. That of a skipped record has only `step`,
`exception`, `timestamp` and `record`, a digest. While a version is being built, its dead letters go
there whole, with `destination`. Before a switch, the command adds copies of letters with `switch`:
to the new version those that it releases afterwards, and to the old version those that are open,
for a rollback. See docs/decisions/0012-rebuilding.md.

A *rebuild* computes the state of an app's next version beside the *live* one, which it then replaces.
That moment is the *switch*.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from hashlib import blake2b
from typing import Any, Final

from flowlog.streams.operators.event_sourcing.command_records import VERSION
from flowlog.streams.operators.rows import ROW_KEY, ROW_TIMESTAMP
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.records import Headers

from .dead_letters import PREFIX, Letter

DESTINATION: Final = PREFIX + "destination"


class DeferredError(Exception):
    """The error that marks a record which a rebuild skips.

    The record has an unresolved dead letter, whose retry will process it.
    """


def defer(records: Container[str], message: Any) -> None:
    """Raises DeferredError if the message is one of these records."""
    if source_message(message) is not None and _digest_of(message) in records:
        raise DeferredError("the record is left to the replay of its dead letter")


def skip_note(error: Exception, step: str, message: Any, row: Sequence[Any] | None) -> Headers:
    """The headers that note a skipped record. `row` stands in where there is no message."""
    if message is None:
        digest, time_ms = (
            (_digest(None, row[ROW_KEY], row[ROW_TIMESTAMP], ()), row[ROW_TIMESTAMP])
            if row
            else ("", "")
        )
    else:
        digest = _digest_of(message)
        time_ms = message.timestamp()[1]
    fields = {"step": step, "exception": type(error).__qualname__, "record": digest}
    fields["timestamp"] = str(time_ms)
    return [(PREFIX + name, text.encode()) for name, text in fields.items()]


def record_of(failure: Letter) -> str:
    """Names the record of a dead letter or a note, alike in all versions of an app."""
    if failure.input and failure.input.only:  # The version's other tables do have that record.
        return failure.identity
    time_ms = failure.field("timestamp") or failure.record.timestamp_ms
    return failure.field("record") or _digest(failure.origin, failure.key, time_ms, failure.headers)


def _digest_of(message: Any) -> str:
    origin = message.topic(), message.partition(), message.offset()
    return _digest(origin, message.key(), message.timestamp()[1], message.headers() or ())


def _digest(
    origin: tuple[str, int, int] | None, key: bytes | None, time_ms: int | str, headers: Headers
) -> str:
    identity: object = origin
    if version := dict(headers).get(VERSION):  # A new event has its command's offset.
        identity = key, version
    elif origin is None or origin[0].endswith("-repartition"):  # Each version has its own.
        identity = key, str(time_ms)
    return blake2b(ascii(identity).encode(), digest_size=12).hexdigest()
