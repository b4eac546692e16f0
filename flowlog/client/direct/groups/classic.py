"""Direct Kafka client. A member in the classic protocol, with the `range` assignor: each rebalance
revokes everything.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.assignors import range as by_range
from flowlog.assignors.spec import GroupSpec, MemberSpec, TopicSpec
from flowlog.client.direct.rows import grouped
from flowlog.client.polling import TopicPart
from flowlog.wire import codec, messages

from .member import Assign, Identity, Member, Revoke

ASSIGNOR: Final = "range"
_SUBSCRIPTION: Final = "consumer_protocol_subscription"
_ASSIGNMENT: Final = "consumer_protocol_assignment"


class ClassicMember(Member):
    """A member of a group in the classic protocol.

    It can share a group with librdkafka's and Java's consumers, and lead it.
    """

    def __init__(
        self,
        *arguments: Any,
        session_timeout_s: float,
        heartbeat_s: float,
        from_the_end: Collection[str] = (),
        **options: Any,
    ) -> None:
        """`from_the_end`: for the assignor, whenever this member is the leader."""
        super().__init__(*arguments, **options)
        self._from_the_end = from_the_end
        self._session_timeout_s = session_timeout_s
        self._heartbeat_s = heartbeat_s
        self._wants_new_id = False
        self._start_over()

    def rejoin(self) -> None:
        """Join the group again.

        It leaves first: a follower that joins with the same topics starts no rebalance.
        """
        self._wants_new_id = True
        self.brokers.wake()

    def _start_over(self) -> None:
        self.identity = Identity(self._group, "", -1)
        self._owned: list[TopicPart] | None = None
        """None once they are revoked."""
        self._must_join = True
        self._counts: dict[str, int] = {}
        """The partitions of each topic, if this member has assigned them."""

    def _take_part(self) -> None:
        self._must_join |= self._wants_new_id or self._has_other_counts()
        if self._must_join and self._is_settled:
            if self._owned is None:
                self._join()
                return
            owned = self._owned
            self._owned = None
            self._post(Revoke(owned))
        self._wait(self._heartbeat_s, lambda: self._must_join and self._is_settled)
        if not (self._must_join and self._is_settled and self._owned is None):
            self._beat()

    def _beat(self) -> None:
        _, member_id, generation, _ = self.identity
        request = messages.heartbeat.HeartbeatRequest(
            group_id=self._group, generation_id=generation, member_id=member_id
        )
        if self._request(request, (1, 4)).error_code:
            self._must_join = True

    def _join(self) -> None:
        if self._wants_new_id:
            self._wants_new_id = False
            self._leave()
            self._start_over()
        self._counts = {}
        joined = self._request(self._joining(), (2, 9), wait_s=self._poll_interval_s)
        if joined.error_code == ErrorCode.member_id_required:
            self.identity = self.identity._replace(member_id=joined.member_id)
        if joined.error_code:
            return
        self.identity = Identity(self._group, joined.member_id, joined.generation_id)
        request = messages.sync_group.SyncGroupRequest(
            group_id=self._group,
            generation_id=joined.generation_id,
            member_id=joined.member_id,
            assignments=self._assign(joined.members) if joined.leader == joined.member_id else (),
        )
        synced = self._request(request, (1, 4), wait_s=self._poll_interval_s)
        if synced.error_code:
            return
        self._owned = assigned_parts(synced.assignment)
        self._must_join = False
        self._post(Assign(self._owned, self.identity))

    def _joining(self) -> Any:
        api = messages.join_group
        topics = messages.consumer_protocol_subscription.ConsumerProtocolSubscription(
            topics=self._topics
        )
        protocol = api.JoinGroupRequestProtocol(
            name=ASSIGNOR, metadata=_encode(_SUBSCRIPTION, topics)
        )
        return api.JoinGroupRequest(
            group_id=self._group,
            session_timeout_ms=round(self._session_timeout_s * 1000),
            rebalance_timeout_ms=round(self._poll_interval_s * 1000),
            member_id=self.identity.member_id,
            protocol_type="consumer",
            protocols=[protocol],
        )

    def _leave(self) -> None:
        if member_id := self.identity.member_id:
            if self._must_join:
                self._coordinator.hang_up()  # The coordinator may be holding a join.
            request = messages.leave_group.LeaveGroupRequest(
                group_id=self._group, member_id=member_id
            )
            self._last_request(request, (1, 2))

    # The leader

    def _assign(self, members: Sequence[Any]) -> list[Any]:
        wanted = {
            member.member_id: _decode(_SUBSCRIPTION, member.metadata).topics for member in members
        }
        names = {name for topics in wanted.values() for name in topics}
        found = self.brokers.wait_for_topics(names, self._session_timeout_s / 2)
        self._counts = {name: len(topic.leaders) for name, topic in found.items()}
        instances = {member.member_id: member.group_instance_id for member in members}
        api = messages.consumer_protocol_assignment
        assignments = []
        ranges = assign_ranges(wanted, instances, self._counts, self._from_the_end)
        for member_id, parts in ranges.items():
            rows = [
                api.TopicPartition(topic=t, partitions=n) for t, n in grouped(sorted(parts)).items()
            ]
            data = _encode(_ASSIGNMENT, api.ConsumerProtocolAssignment(assigned_partitions=rows))
            assignments.append(
                messages.sync_group.SyncGroupRequestAssignment(member_id=member_id, assignment=data)
            )
        return assignments

    def _has_other_counts(self) -> bool:
        """Whether a topic has partitions that the assignment lacks, or lacks some that it has."""
        if 0 in self._counts.values():  # A broker may not have heard of a new topic yet.
            self.brokers.refresh()
        known = (self.brokers.topic(name) for name in self._counts)
        return any(t and t.leaders and len(t.leaders) != self._counts[t.name] for t in known)


def assign_ranges(
    topics: Mapping[str, Sequence[str]],
    instance_ids: Mapping[str, str | None],
    counts: Mapping[str, int],
    from_the_end: Collection[str],
) -> dict[str, list[TopicPart]]:
    """The partitions of each member, from its topics. Old brokers have no ids, so these are made up."""
    ids = {name: UUID(int=number) for number, name in enumerate(counts)}
    group = GroupSpec(
        {
            member: MemberSpec(
                member, frozenset(ids[n] for n in names), instance_id=instance_ids[member]
            )
            for member, names in topics.items()
        },
        {ids[name]: TopicSpec(name, count) for name, count in counts.items()},
    )
    return {
        member_id: [(group.topics[topic_id].name, number) for topic_id, number in parts]
        for member_id, parts in by_range.assign(group, from_the_end).items()
    }


def assigned_parts(assignment: bytes) -> list[TopicPart]:
    rows = _decode(_ASSIGNMENT, assignment).assigned_partitions if assignment else ()
    return sorted((row.topic, number) for row in rows for number in row.partitions)


def _encode(name: str, message: Any) -> bytes:
    return b"\0\0" + codec.write_data(name, 0, message)


def _decode(name: str, data: bytes) -> Any:
    """Every version begins with its number, and then as version 0 does."""
    return codec.read_data(name, 0, data[2:], allow_trailing=True)
