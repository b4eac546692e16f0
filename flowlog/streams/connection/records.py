"""The types that `topic.send` returns and `topic.subscribe` yields."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Sent(NamedTuple):
    """The result of `topic.send`: the partition and offset at which the record was written."""

    partition: int
    offset: int


@dataclass(frozen=True)
class Record(Generic[K, V]):
    """A record read from a topic; `value` is None for a tombstone."""

    key: K
    value: V
    timestamp: int
    headers: list[tuple[str, bytes | None]]
    partition: int
    offset: int
