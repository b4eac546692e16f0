"""The types that `topic.send` returns and `topic.subscribe` yields."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


class _Place(NamedTuple):
    """The fields of `Sent` that a program may unpack."""

    partition: int
    offset: int


class Sent(_Place):
    """The result of `topic.send`: the partition and offset at which the record was written.

    Attributes:
        token: a text for the `after=` of a read, also in another process or over HTTP.
    """

    token: str = ""


@dataclass(frozen=True)
class Record[K, V]:
    """A record read from a topic; `value` is None for a tombstone."""

    key: K
    value: V
    timestamp: int
    headers: list[tuple[str, bytes | None]]
    partition: int
    offset: int
