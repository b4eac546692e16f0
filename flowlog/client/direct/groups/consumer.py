"""Direct Kafka client: a member in the consumer protocol (KIP-848), in which the coordinator
assigns the partitions.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final
from uuid import UUID, uuid4

from flowlog.client.direct.brokers import RETRY_S
from flowlog.client.direct.rows import grouped
from flowlog.client.polling import TopicPart
from flowlog.wire import messages

from .member import Assign, Identity, Member, Revoke

VERSIONS: Final = (1, 1)
JOINING: Final = 0
LEAVING: Final = -1

IdPart = tuple[UUID, int]


class ConsumerMember(Member):
    """A member of a group in the consumer protocol.

    Every heartbeat is a full one. So each response has the assignment, and a lost response does
    no harm.
    """

    def __init__(self, *arguments: Any, assignor: str, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._assignor = assignor
        self._names: dict[UUID, str] = {}
        self._start_over()

    def _start_over(self) -> None:
        self.identity = Identity(self._group, str(uuid4()), JOINING)
        self._owned: set[IdPart] = set()
        """As of the last change that the owner has applied."""
        self._posted: set[IdPart] = set()
        """What it has after the last change."""
        self._target: set[IdPart] | None = None

    def _take_part(self) -> None:
        if self._is_settled:
            self._owned = self._posted
        response = self._request(self._heartbeat(self.identity.epoch), VERSIONS)
        self.identity = self.identity._replace(epoch=response.member_epoch)
        if response.assignment is not None:
            rows = response.assignment.topic_partitions
            self._target = {(row.topic_id, number) for row in rows for number in row.partitions}
        interval_s = response.heartbeat_interval_ms / 1000
        if self._is_settled and self._owned == self._posted and not self._reconcile():
            interval_s = min(interval_s, RETRY_S)
        was_settled = self._is_settled and self._owned == self._posted
        self._wait(interval_s, lambda: not was_settled and self._is_settled)

    def _reconcile(self) -> bool:
        """Post the next change, if one is due. False while a topic's name is not known."""
        if (target := self._target) is None:
            return True
        if gone := self._owned - target:
            self._posted = self._owned - gone
            self._post(Revoke(self._named(gone)))
        elif (new := target - self._owned) or not self._has_assignment:
            for name in self._topics:
                if (topic := self.brokers.topic(name)) and topic.topic_id:
                    self._names[topic.topic_id] = name
            if any(topic_id not in self._names for topic_id, _ in new):
                self.brokers.refresh()
                return False
            self._posted = target
            self._post(Assign(self._named(new), self.identity))
        return True

    def _leave(self) -> None:
        self._last_request(self._heartbeat(LEAVING), VERSIONS)

    def _heartbeat(self, epoch: int) -> Any:
        api = messages.consumer_group_heartbeat
        return api.ConsumerGroupHeartbeatRequest(
            group_id=self._group,
            member_id=self.identity.member_id,
            member_epoch=epoch,
            rebalance_timeout_ms=round(self._poll_interval_s * 1000),
            subscribed_topic_names=self._topics,
            # A coordinator that lacks the assignor would refuse to let the member leave.
            server_assignor=None if epoch == LEAVING else self._assignor,
            topic_partitions=[
                api.request.TopicPartitions(topic_id=topic_id, partitions=numbers)
                for topic_id, numbers in grouped(sorted(self._owned | self._posted)).items()
            ],
        )

    def _named(self, parts: Collection[IdPart]) -> list[TopicPart]:
        return sorted((self._names[topic_id], number) for topic_id, number in parts)
