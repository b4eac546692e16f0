"""The direct client's metadata: the addresses of its brokers, and the leaders of some topics.

The *direct* client is flowlog's own Kafka client.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.client.settings import Address

NO_NODE: Final = -1
DOUBT_S: Final = 10.0
"""So long an older leader epoch is taken for a broker's lag. After that, the cluster has gone back,
as one does that is restored from a backup."""


@dataclass(frozen=True, slots=True)
class Leader:
    """A partition's leader.

    `node_id` is `NO_NODE` while a partition has none; `epoch` is -1 if the broker does not say.
    """

    node_id: int
    epoch: int


@dataclass(frozen=True, slots=True)
class Topic:
    """A topic, or with an `error` and no partitions, the reason why the cluster shows none."""

    name: str
    topic_id: UUID | None
    leaders: Mapping[int, Leader]
    """Of every partition, so its length is their count."""
    error: ErrorCode = ErrorCode.none


class Metadata:
    """The known brokers and topics. It takes responses and the time, and does no I/O."""

    def __init__(self) -> None:
        self.addresses: dict[int, Address] = {}
        """The last address of every broker that was ever named."""
        self.controller_id = NO_NODE
        self.topics: dict[str, Topic] = {}
        self._doubted_s: dict[tuple[str, int], float] = {}

    def update(self, response: Any, now_s: float) -> bool:
        """Take the topics of a Metadata response; return whether it has news about one."""
        topics = {row.name: self._topic(row, now_s) for row in response.topics}
        has_news = any(self.topics.get(name) != topic for name, topic in topics.items())
        self.topics.update(topics)
        return has_news

    def _topic(self, row: Any, now_s: float) -> Topic:
        if row.error_code:
            return Topic(row.name, None, {}, ErrorCode(row.error_code))
        leaders = {p.partition_index: Leader(p.leader_id, p.leader_epoch) for p in row.partitions}
        known = self.topics.get(row.name)
        if known is not None and known.topic_id == row.topic_id:
            for number, old in known.leaders.items():
                part = (row.name, number)
                new = leaders.get(number)
                if new is not None and not 0 <= new.epoch < old.epoch:
                    self._doubted_s.pop(part, None)
                elif now_s < self._doubted_s.setdefault(part, now_s) + DOUBT_S:
                    leaders[number] = old
        return Topic(row.name, row.topic_id, leaders)
