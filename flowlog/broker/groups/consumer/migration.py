"""Switches a running consumer group between the classic protocol and that of KIP-848.

An *upgrade* goes to KIP-848, when the first member with that protocol joins. The earlier members
keep their assignments and go on speaking the classic protocol; `classic_members` serves them.
A *downgrade* goes back, when only classic members are left.
Source: `convertToConsumerGroup` and `ConsumerGroup.fromClassicGroup` in apache/kafka.

A *draft* is a group's next state while it is being decided, with the records that produce it.
"""

from __future__ import annotations

from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.classic.group import (
    CONSUMER_PROTOCOL_TYPE,
    ClassicGroup,
    ClassicMember,
    GroupState,
    logger,
    to_stored,
)
from flowlog.broker.groups.classic.rebalancing import answer_all_parked, prepare
from flowlog.broker.groups.consumer_protocol import (
    ByName,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    subscription_version,
)
from flowlog.broker.groups.context import GroupContext, Topics
from flowlog.broker.groups.group import Group
from flowlog.broker.groups.modern import Waiting
from flowlog.broker.groups.modern_draft import metadata_hash, not_found, not_of_kind
from flowlog.broker.groups.records.consumer import (
    ClassicMetadata,
    CurrentAssignment,
    MemberMetadata,
    Owned,
    partitions_of,
)
from flowlog.broker.groups.records.modern import NOTHING, Target
from flowlog.broker.groups.records.types import GroupRecord
from flowlog.broker.shard_runtime.machine import Now
from flowlog.errors import KafkaError

from .draft import ConsumerDraft
from .group import ConsumerGroup


def upgrade(context: GroupContext, classic: ClassicGroup, now: Now) -> ConsumerDraft:
    """Convert a classic group into a draft, which the first KIP-848 member then joins.

    Raises:
        KafkaError: GROUP_ID_NOT_FOUND: it may not or cannot be upgraded.
    """
    _check(context, classic)
    try:
        members = [_upgraded_member(classic, member, context.topics) for member in classic.members]
    except ValueError:
        raise _refused(classic, "the embedded consumer protocol is malformed") from None
    answer_all_parked(classic, ErrorCode.rebalance_in_progress)
    group_id = classic.group_id
    generation = classic.generation_id
    draft = ConsumerDraft(ConsumerGroup(group_id, context), now)
    draft.group.rebalances.extend(classic.rebalances)
    context.unwritten_groups[group_id] = draft.group
    draft.records.append(GroupRecord(group_id, None))
    names = set[str]().union(*(metadata.topics for _, metadata, _ in members))
    draft.put_epoch(generation, metadata_hash(names, context.topics))
    draft.put_target_epoch(generation)
    for member_id, metadata, owned in members:
        draft.put_member(member_id, metadata)
        draft.put_target(member_id, partitions_of(owned))
        draft.put_assignment(member_id, CurrentAssignment(generation, generation, assigned=owned))
        assert metadata.classic is not None, "the members are classic ones"
        deadline_ms = now.monotonic_ms + metadata.classic.session_timeout_ms
        draft.group.timers.start(member_id, Waiting.SESSION, deadline_ms)
    logger.info("group %s is upgraded in generation %d", group_id, generation)
    return draft


def _check(context: GroupContext, classic: ClassicGroup) -> None:
    if not context.config.migration_policy.allows_upgrade:
        raise _refused(classic, "online upgrade is disabled")
    if not classic.is_consumer_group:
        raise _refused(classic, "the group does not use the consumer embedded protocol")
    if len(classic.members) > context.config.consumer_max_size:
        raise _refused(classic, "the group size exceeds the consumer group maximum size")


def _refused(classic: ClassicGroup, reason: str) -> KafkaError:
    logger.info("group %s is not upgraded: %s", classic.group_id, reason)
    return KafkaError(
        ErrorCode.group_id_not_found,
        f"Cannot upgrade classic group {classic.group_id} to consumer group because {reason}.",
    )


def _upgraded_member(
    classic: ClassicGroup, member: ClassicMember, topics: Topics
) -> tuple[str, MemberMetadata, Owned]:
    """Convert a member: return its id, metadata and owned partitions of existing topics.

    Raises:
        ValueError: it does not speak the consumers' protocol.
        KafkaError: its assignment carries more than partitions, which we would lose.
    """
    name = classic.protocol_name or member.protocols[0].name
    subscription = decode_subscription(member.metadata(name))
    assignment = decode_assignment(member.assignment)
    if assignment.has_user_data:
        raise _refused(classic, "an unsupported custom assignor is in use")
    owned: dict[UUID, dict[int, int]] = {}
    for topic_name, partitions in assignment.partitions.items():
        topic = topics.named(topic_name)
        if topic is not None and partitions:
            owned[topic.topic_id] = dict.fromkeys(partitions, classic.generation_id)
    metadata = MemberMetadata(
        instance_id=member.group_instance_id,
        rack_id=subscription.rack_id,
        client_id=member.client_id,
        client_host=member.client_host,
        topics=subscription.topics,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        classic=ClassicMetadata(member.session_timeout_ms, member.protocols),
    )
    return member.member_id, metadata, owned


def can_downgrade(draft: ConsumerDraft) -> bool:
    """Whether all remaining members use the classic protocol and a downgrade is allowed."""
    state = draft.state
    config = draft.group.context.config
    return (
        0 < len(state.members) == state.classic_count <= config.max_size
        and config.migration_policy.allows_downgrade
    )


def downgrade(draft: ConsumerDraft, *, reason: str, rebalances: bool = True) -> None:
    """Turn the draft into a classic group of its members.

    They are asked to join again; without `rebalances` they continue with their target assignments.
    """
    group = draft.group
    now = draft.now
    classic = ClassicGroup(group.group_id, group.context.config)
    classic.protocol_type = CONSUMER_PROTOCOL_TYPE
    classic.generation_id = draft.state.epoch
    classic.rebalances.extend(group.rebalances)
    for member_id, metadata in draft.state.members.items():
        target = _held(draft, member_id) if rebalances else draft.state.targets.get(member_id)
        partitions = by_name(target or NOTHING, draft.topics)
        classic.members.add(_downgraded_member(draft, member_id, metadata, partitions))
    classic.protocol_name = classic.members.elect_protocol()
    classic.leader_id = next(iter(draft.state.members))
    classic.state = GroupState.STABLE
    classic.state_timestamp_ms = now.wall_ms
    classic.refresh_topics()
    assignments = {member.member_id: member.assignment for member in classic.members}
    stored = to_stored(classic, assignments)
    draft.records += draft.state.tombstones(group.group_id)
    draft.records.append(GroupRecord(group.group_id, stored))
    group.context.unwritten_groups[group.group_id] = classic
    logger.info("group %s is a classic group again: %s", group.group_id, reason)
    if rebalances:
        prepare(classic, reason, now)


def _downgraded_member(
    draft: ConsumerDraft, member_id: str, metadata: MemberMetadata, partitions: ByName
) -> ClassicMember:
    classic_metadata = metadata.classic
    assert classic_metadata is not None, f"{member_id} does not speak the classic protocol"
    version = subscription_version(classic_metadata.protocols)
    return ClassicMember(
        member_id=member_id,
        group_instance_id=metadata.instance_id,
        client_id=metadata.client_id,
        client_host=metadata.client_host,
        rebalance_timeout_ms=metadata.rebalance_timeout_ms,
        session_timeout_ms=classic_metadata.session_timeout_ms,
        protocols=classic_metadata.protocols,
        assignment=encode_assignment(partitions, version),
        session_deadline_ms=draft.now.monotonic_ms + classic_metadata.session_timeout_ms,
    )


def _held(draft: ConsumerDraft, member_id: str) -> Target:
    """The partitions a member holds until it rejoins; no new KIP-848 member may get them sooner.

    Kafka uses the target assignment instead, which can give a partition two owners.
    """
    current = draft.state.held_by(member_id)
    assigned = partitions_of(current.assigned)
    revoking = partitions_of(current.revoking)
    topics = assigned.keys() | revoking.keys()
    return {
        topic_id: assigned.get(topic_id, frozenset()) | revoking.get(topic_id, frozenset())
        for topic_id in topics
    }


def by_name(target: Target, topics: Topics) -> ByName:
    """Partitions by the names of the topics that exist."""
    found = ((topics.with_id(topic_id), partitions) for topic_id, partitions in target.items())
    return {topic.name: partitions for topic, partitions in found if topic is not None}


def draft_for(
    context: GroupContext, group: Group | None, group_id: str, now: Now, *, joins: bool
) -> ConsumerDraft:
    """Start a draft for the group, creating or upgrading it for a joining member.

    Raises:
        KafkaError: GROUP_ID_NOT_FOUND: no such group and no member joining, or wrong type.
    """
    if isinstance(group, ConsumerGroup):
        return ConsumerDraft(group, now)
    if group is None and not joins:
        raise not_found(group_id)
    if not (joins and (group is None or isinstance(group, ClassicGroup))):
        raise not_of_kind("consumer", group_id)
    if group is not None and group.delete_error() is not ErrorCode.none:
        return upgrade(context, group, now)
    draft = ConsumerDraft(ConsumerGroup(group_id, context), now)
    context.unwritten_groups[group_id] = draft.group
    if group is not None:  # an empty group is silently replaced, and its offsets stay
        draft.records.append(GroupRecord(group_id, None))
    return draft
