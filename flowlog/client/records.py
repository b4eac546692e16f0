"""Plain classes for consumed records and for records to produce, with keys and values as bytes."""

from __future__ import annotations

from dataclasses import dataclass
from operator import itemgetter
from typing import Any, Final

Headers = tuple[tuple[str, bytes | None], ...]
_LOG_APPEND_TIME: Final = 2


@dataclass(frozen=True, slots=True)
class ReceivedRecord:
    """One record read from a log; `timestamp_ms` is -1 where it has none."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    has_append_time: bool = False
    """The broker set the timestamp (LogAppendTime)."""
    stored_bytes: int | None = None
    """Its size in the log, if its key or value has been decoded."""

    @property
    def size_bytes(self) -> int:
        """Key and value together."""
        return self.stored_bytes or len(self.key or b"") + len(self.value or b"")

    @classmethod
    def of(cls, message: Any) -> ReceivedRecord:
        """From confluent-kafka's Message."""
        kind, timestamp_ms = message.timestamp()
        return cls(
            topic=message.topic(),
            partition=message.partition(),
            offset=message.offset(),
            timestamp_ms=timestamp_ms,
            key=message.key(),
            value=message.value(),
            headers=tuple(message.headers() or ()),
            has_append_time=kind == _LOG_APPEND_TIME,
        )


@dataclass(frozen=True, slots=True)
class OutgoingRecord:
    """One record to write; `partition` and `timestamp_ms` None leave the choice to the client."""

    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None


def parts_of(messages: list[Any], method: str) -> list[Any]:
    """The result of a method for each message. There is at least one, and all are of one class."""
    parts = map(getattr(type(messages[0]), method), messages)
    return list(map(itemgetter(1), parts) if method == "timestamp" else parts)
