"""Serves classic consumers inside a KIP-848 group, so that a group can migrate while it runs.

It maps their JoinGroup, SyncGroup, Heartbeat and LeaveGroup requests to member epochs.

A join is a full heartbeat: the member epoch is its generation, and it is given its free target
partitions at once. It gets REBALANCE_IN_PROGRESS where a KIP-848 member would be told to give up or
take partitions, and joins again. There is no leader, and members do not wait for each other.
Source: `classicGroupJoinToConsumerGroup` and its neighbours, `GroupMetadataManager` in
apache/kafka; KIP-848, "Supporting Online Consumer Group Upgrade".
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.classic.group import CONSUMER_PROTOCOL_TYPE
from flowlog.broker.groups.consumer_protocol import (
    ByName,
    Subscription,
    decode_subscription,
    encode_assignment,
    subscription_version,
)
from flowlog.broker.groups.context import Topics
from flowlog.broker.groups.modern import Waiting
from flowlog.broker.groups.modern_draft import unknown_member
from flowlog.broker.groups.records.consumer import (
    ClassicMetadata,
    MemberMetadata,
    MemberState,
    partitions_of,
)
from flowlog.broker.groups.records.modern import NOTHING, each_partition
from flowlog.broker.groups.requests import (
    UNKNOWN_MEMBER_ID,
    Join,
    JoinResult,
    LeaveOutcome,
    LeaveResult,
    LeavingMember,
    Sync,
    SyncResult,
)
from flowlog.broker.shard_runtime.machine import Decision, Now
from flowlog.errors import KafkaError

from .draft import ConsumerDraft
from .group import ConsumerGroup
from .heartbeat import check_static, remove, update_member
from .migration import by_name, can_downgrade, downgrade
from .reconciling import Reported

type JoinDecision = Decision[JoinResult, Any]


def join(draft: ConsumerDraft, request: Join) -> JoinDecision:
    """Decide a JoinGroup.

    Raises:
        KafkaError: the error to return to the member.
    """
    member_id = request.member_id or request.new_member_id
    draft.check_room(member_id, draft.group.context.config.consumer_max_size)
    subscription = _subscription(draft, request)
    is_dynamic = request.group_instance_id is None
    if not request.member_id and is_dynamic and request.needs_member_id_first:
        return Decision(JoinResult(ErrorCode.member_id_required, member_id))
    replaces_newer = _replace_static(draft, request, member_id)
    classic = ClassicMetadata(request.session_timeout_ms, request.protocols)
    changed = update_member(draft, member_id, _metadata(request, subscription, classic))
    is_downgraded = replaces_newer and can_downgrade(draft)
    is_settled = draft.state.target_epoch == draft.state.epoch
    if not is_downgraded:
        draft.make_target()
    owned = _by_id(subscription.owned, draft.topics)
    current = draft.reconcile(member_id, owned, subscription_changed=changed)
    result = JoinResult(
        ErrorCode.none,
        member_id,
        generation_id=current.member_epoch,
        protocol_type=CONSUMER_PROTOCOL_TYPE,
        protocol_name=request.protocols[0].name,
    )
    if is_downgraded:
        reason = f"{request.group_instance_id} rejoined with the same protocol as all other members"
        downgrade(draft, reason=reason, rebalances=not is_settled)
    else:
        _time_sync(draft, member_id, request)
    return Decision(result, tuple(draft.records))


def _subscription(draft: ConsumerDraft, request: Join) -> Subscription:
    """The joining member's subscription. Raises `KafkaError`: INCONSISTENT_GROUP_PROTOCOL."""
    state = draft.state
    classics = [member.classic for member in state.members.values() if member.classic is not None]
    supported = ({protocol.name for protocol in classic.protocols} for classic in classics)
    common = {protocol.name for protocol in request.protocols}.intersection(*supported)
    if request.protocol_type == CONSUMER_PROTOCOL_TYPE and common:
        try:
            return decode_subscription(request.protocols[0].metadata)
        except ValueError:
            pass  # not a consumer, so nothing can be assigned to it
    raise KafkaError(
        ErrorCode.inconsistent_group_protocol,
        f"Member {request.member_id}'s protocols are not supported.",
    )


def _replace_static(draft: ConsumerDraft, request: Join, member_id: str) -> bool:
    """Replace a static member; return whether the old member used the KIP-848 protocol."""
    instance_id = request.group_instance_id
    if instance_id is None:
        return False
    if request.member_id != UNKNOWN_MEMBER_ID:
        check_static(draft.state, member_id, instance_id)
        return False
    present = draft.state.static_ids.get(instance_id)
    if present is None:
        return False
    was_newer = draft.state.members[present].classic is None
    draft.replace_member(present, member_id)
    return was_newer


def _metadata(
    request: Join, subscription: Subscription, classic: ClassicMetadata
) -> MemberMetadata:
    return MemberMetadata(
        instance_id=request.group_instance_id,
        rack_id=subscription.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topics=subscription.topics,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        classic=classic,
    )


def _by_id(owned: ByName, topics: Topics) -> Reported:
    found = ((topics.named(name), partitions) for name, partitions in owned.items())
    return {topic.topic_id: partitions for topic, partitions in found if topic is not None}


def _time_sync(draft: ConsumerDraft, member_id: str, request: Join) -> None:
    timers = draft.group.timers
    now_ms = draft.now.monotonic_ms
    timers.stop(member_id, Waiting.JOIN)
    timers.stop(member_id, Waiting.REVOCATION)
    timers.start(member_id, Waiting.SESSION, now_ms + request.session_timeout_ms)
    timers.stop(member_id, Waiting.SYNC)
    timers.start(member_id, Waiting.SYNC, now_ms + request.rebalance_timeout_ms)


def sync(group: ConsumerGroup, request: Sync, now: Now) -> SyncResult:
    """Decide a SyncGroup.

    Raises:
        KafkaError: the error to return to the member.
    """
    member_id = request.member_id
    classic = _check_member(group, member_id, request.group_instance_id, request.generation_id)
    name = classic.protocols[0].name
    if (request.protocol_type or CONSUMER_PROTOCOL_TYPE) != CONSUMER_PROTOCOL_TYPE or (
        request.protocol_name or name
    ) != name:
        raise KafkaError(ErrorCode.inconsistent_group_protocol)
    current = group.state.held_by(member_id)
    if group.state.epoch > current.member_epoch and current.state is not MemberState.UNREVOKED:
        _await_join(group, member_id, now.monotonic_ms)
        raise KafkaError(ErrorCode.rebalance_in_progress)
    group.timers.stop(member_id, Waiting.SYNC)
    deadline_ms = now.monotonic_ms + classic.session_timeout_ms
    group.timers.start(member_id, Waiting.SESSION, deadline_ms)
    partitions = by_name(partitions_of(current.assigned), group.context.topics)
    version = subscription_version(classic.protocols)
    return SyncResult(
        ErrorCode.none,
        request.protocol_type,
        request.protocol_name,
        encode_assignment(partitions, version),
    )


def heartbeat(
    group: ConsumerGroup,
    member_id: str,
    instance_id: str | None,
    generation_id: int,
    now_ms: int,
) -> ErrorCode:
    """Decide a Heartbeat: REBALANCE_IN_PROGRESS if the member must rejoin to make progress.

    Raises:
        KafkaError: the error to return to the member.
    """
    classic = _check_member(group, member_id, instance_id, generation_id)
    group.timers.start(member_id, Waiting.SESSION, now_ms + classic.session_timeout_ms)
    if not _has_to_rejoin(group, member_id):
        return ErrorCode.none
    _await_join(group, member_id, now_ms)
    return ErrorCode.rebalance_in_progress


def _has_to_rejoin(group: ConsumerGroup, member_id: str) -> bool:
    state = group.state
    current = state.held_by(member_id)
    if current.member_epoch < state.epoch or current.state is MemberState.UNREVOKED:
        return True
    return current.state is MemberState.UNRELEASED and _is_all_free(group, member_id)


def _is_all_free(group: ConsumerGroup, member_id: str) -> bool:
    owners = group.state.owners
    target = group.state.targets.get(member_id, NOTHING)
    return all(
        owners.get(partition, member_id) == member_id for partition in each_partition(target)
    )


def _await_join(group: ConsumerGroup, member_id: str, now_ms: int) -> None:
    timeout_ms = group.state.members[member_id].rebalance_timeout_ms
    group.timers.start(member_id, Waiting.JOIN, now_ms + timeout_ms)


def _check_member(
    group: ConsumerGroup, member_id: str, instance_id: str | None, generation_id: int
) -> ClassicMetadata:
    if instance_id is not None:
        check_static(group.state, member_id, instance_id)
    member = group.state.members.get(member_id)
    if member is None or member.classic is None:
        raise unknown_member(member_id, group.group_id)
    if generation_id != group.state.held_by(member_id).member_epoch:
        raise KafkaError(ErrorCode.illegal_generation)
    return member.classic


type LeaveDecision = Decision[LeaveResult, Any]


def leave(draft: ConsumerDraft, members: Sequence[LeavingMember]) -> LeaveDecision:
    """Decide a LeaveGroup; each member has its own outcome."""
    left: list[LeaveOutcome] = []
    gone: dict[str, None] = {}
    for leaving in members:
        member_id = leaving.member_id
        error = ErrorCode.none
        try:
            member_id = _find(draft, leaving)
            gone[member_id] = None
        except KafkaError as refused:
            error = refused.error_code
        left.append(LeaveOutcome(member_id, leaving.group_instance_id, error))
    if gone:
        remove(draft, list(gone), "left")
    return Decision(LeaveResult(ErrorCode.none, tuple(left)), tuple(draft.records))


def _find(draft: ConsumerDraft, leaving: LeavingMember) -> str:
    """Resolve the leaving member's id; an operator may name an instance id alone.

    Raises:
        KafkaError: UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
    """
    state = draft.state
    member_id = leaving.member_id
    instance_id = leaving.group_instance_id
    if instance_id is not None:
        if member_id == UNKNOWN_MEMBER_ID:
            member_id = state.static_ids.get(instance_id, UNKNOWN_MEMBER_ID)
        check_static(state, member_id, instance_id)
    member = state.members.get(member_id)
    if member is None or member.classic is None:
        raise unknown_member(member_id, draft.group_id)
    return member_id
