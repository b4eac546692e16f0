"""The common interface of the two partition readers: flowlog's own, and librdkafka's."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

TopicPart = tuple[str, int]


@dataclass(slots=True)
class Polled:
    """The result of one poll: messages by partition, and the end offsets that were reached.

    A message has the methods of confluent-kafka's `Message`. Only a group's consumer reports `skipped`:
    the offsets that it was to read next and that their logs no longer have.
    """

    batches: dict[TopicPart, list[Any]] = field(default_factory=dict)
    ends: dict[TopicPart, int] = field(default_factory=dict)
    skipped: dict[TopicPart, int] = field(default_factory=dict)


class PartitionReader(Protocol):
    """The interface of a reader of some partitions' committed records, outside of any group."""

    def assign(self, offsets: Mapping[TopicPart, int]) -> None:
        """Read only these partitions, from these offsets."""

    def unassign(self, part: TopicPart) -> None:
        """Stop reading one of them."""

    def poll(self, timeout_s: float, *, limit: int) -> Polled:
        """Wait until it has `limit` messages, or the time is over.

        An end is the last stable offset: an open transaction may hide later records.
        """

    def seen_ends(self, parts: Collection[TopicPart]) -> dict[TopicPart, int]:
        """The high watermarks as of each partition's last fetch; sends no request."""

    def close(self) -> None:
        """Close its connections."""
