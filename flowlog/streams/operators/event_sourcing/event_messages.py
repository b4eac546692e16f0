"""Event sourcing: an event as the source message of the steps after its aggregate."""

from __future__ import annotations

from typing import Any

from flowlog.streams.records import Headers

from .command_records import ID_BY_COMMAND, REPLAYED
from .event_ids import missing_ids


class EventMessage:
    """A wrapper of a Kafka message that replaces its value and headers with those of an event.

    So in later steps, `ctx.headers`, dead letters and late records show the event.
    """

    __slots__ = ("_headers", "_source", "_value")

    def __init__(self, source: Any, value: bytes, headers: Headers) -> None:
        self._source = source
        self._value = value
        self._headers = headers

    def value(self) -> bytes:
        return self._value

    def headers(self) -> Headers:
        return self._headers

    def __getattr__(self, name: str) -> Any:
        return getattr(self._source, name)


def replayed(message: Any, event: bytes, tags: Headers) -> EventMessage:
    """A record of the events topic as steps get it, from its decrypted value and headers."""
    return EventMessage(message, event, [*tags, *missing_ids(message, dict(tags)), (REPLAYED, b"")])


def with_own_id(event: EventMessage) -> EventMessage:
    """An event whose `ctx.id` does not go by its command, for a task that starts among that command's events.

    The task could not number their records as the first time, and might give one the id of another.
    """
    tags = [header for header in event.headers() if header[0] != ID_BY_COMMAND]
    return EventMessage(event, event.value(), tags)
