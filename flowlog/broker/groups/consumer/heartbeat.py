"""ConsumerGroupHeartbeat handling: membership, target assignment and reconciliation.

    1. the member joins, or says what has changed; new subscriptions raise the group's epoch
    2. a new epoch gets a target: an assignment for each member
    3. the member takes its next step towards the target

A *draft* is a group's next state while it is being decided, with the records that produce it.

Source: `GroupMetadataManager.consumerGroupHeartbeat` in apache/kafka, group-coordinator; KIP-848.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.context import GroupContext
from flowlog.broker.groups.group import Group
from flowlog.broker.groups.modern import RETRY_MS, Waiting
from flowlog.broker.groups.modern_draft import (
    HeartbeatDecision,
    HeartbeatResult,
    check_not_blank,
    fenced,
    invalid,
    unknown_member,
)
from flowlog.broker.groups.records.consumer import (
    LEAVE_FOR_NOW_EPOCH,
    CurrentAssignment,
    MemberMetadata,
    MemberState,
    Owned,
    partitions_of,
)
from flowlog.broker.groups.records.modern import JOIN_EPOCH
from flowlog.broker.groups.records.types import GroupsRecord
from flowlog.broker.regex import cached_pattern
from flowlog.broker.shard_runtime.machine import Now
from flowlog.errors import KafkaError

from .draft import ConsumerDraft
from .group import ConsumerGroup, ConsumerState
from .migration import can_downgrade, downgrade, draft_for
from .reconciling import Reported

NOT_GIVEN: Final = -1


class ConsumerHeartbeat(NamedTuple):
    """A ConsumerGroupHeartbeat request; unchanged fields are None, or -1 for the timeout."""

    group_id: str
    member_id: str
    member_epoch: int
    client_id: str
    client_host: str
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: int = NOT_GIVEN
    topics: frozenset[str] | None = None
    regex: str | None = None
    assignor: str | None = None
    owned: Reported | None = None
    may_describe: Callable[[str], bool] | None = None
    """Which topics the sender may know of; None without an authorizer."""

    @property
    def is_full(self) -> bool:
        """Whether this is a full request: the member is joining or has lost a response."""
        return self.member_epoch == 0 or (
            self.rebalance_timeout_ms != NOT_GIVEN
            and (self.topics is not None or self.regex is not None)
            and self.owned is not None
        )


def check_request(request: ConsumerHeartbeat, assignors: tuple[str, ...]) -> None:
    """Validate the request, independently of group state.

    Raises:
        KafkaError: INVALID_REQUEST or UNSUPPORTED_ASSIGNOR.
    """
    check_not_blank(
        MemberId=request.member_id,
        GroupId=request.group_id,
        InstanceId=request.instance_id,
        RackId=request.rack_id,
    )
    if request.member_epoch == 0:
        _check_joining(request)
    elif request.member_epoch == LEAVE_FOR_NOW_EPOCH and request.instance_id is None:
        raise invalid("InstanceId can't be null.")
    elif request.member_epoch < LEAVE_FOR_NOW_EPOCH:
        raise invalid("MemberEpoch is invalid.")
    if request.assignor is not None and request.assignor not in assignors:
        raise KafkaError(
            ErrorCode.unsupported_assignor,
            f"ServerAssignor {request.assignor} is not supported. "
            f"Supported assignors: {', '.join(assignors)}.",
        )


def _check_joining(request: ConsumerHeartbeat) -> None:
    if request.rebalance_timeout_ms == NOT_GIVEN:
        raise invalid("RebalanceTimeoutMs must be provided in first request.")
    if request.owned is None or request.owned:
        raise invalid("TopicPartitions must be empty when (re-)joining.")
    if request.topics is None and request.regex is None:
        raise invalid(
            "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when "
            "(re-)joining."
        )


def check_epoch(current: CurrentAssignment, epoch: int, owned: Reported | None) -> None:
    """Validate the member epoch; 0 means that the member is joining or rejoining.

    The previous epoch is accepted if the member owns only partitions still assigned to it: the
    response with the new epoch may have been lost.

    Raises:
        KafkaError: FENCED_MEMBER_EPOCH.
    """
    if epoch in (0, current.member_epoch):
        return
    if epoch == current.previous_epoch and _is_within(owned, current.assigned):
        return
    raise fenced("consumer", epoch, current.member_epoch)


def _is_within(owned: Reported | None, assigned: Owned) -> bool:
    return owned is not None and all(
        topic_id in assigned and partitions <= assigned[topic_id].keys()
        for topic_id, partitions in owned.items()
    )


def check_static(state: ConsumerState, member_id: str, instance_id: str) -> None:
    """Check that the instance id belongs to this member id.

    Raises:
        KafkaError: UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
    """
    present = state.static_ids.get(instance_id)
    if present is None:
        raise KafkaError(ErrorCode.unknown_member_id, f"Instance id {instance_id} is unknown.")
    if present != member_id:
        raise KafkaError(
            ErrorCode.fenced_instance_id,
            f"Static member {member_id} with instance id {instance_id} was fenced by member "
            f"{present}.",
        )


def check_released(state: ConsumerState, present: str, member_id: str, instance_id: str) -> None:
    """Check that the instance id's previous owner released it by leaving temporarily.

    Raises:
        KafkaError: UNRELEASED_INSTANCE_ID.
    """
    if state.held_by(present).member_epoch != LEAVE_FOR_NOW_EPOCH:
        raise KafkaError(
            ErrorCode.unreleased_instance_id,
            f"Static member {member_id} with instance id {instance_id} cannot join the group "
            f"because the instance id is owned by {present} member.",
        )


def unchanged_heartbeat(
    group: ConsumerGroup, request: ConsumerHeartbeat, now_ms: int
) -> HeartbeatResult | None:
    """Fast path for the usual heartbeat that changes nothing; None if it needs full handling."""
    state = group.state
    current = state.current.get(request.member_id)
    if current is None or current.state is not MemberState.STABLE:
        return None
    epoch = request.member_epoch
    if not (0 < epoch == current.member_epoch == state.target_epoch == state.epoch):
        return None
    if (
        request.topics is not None
        or request.regex is not None
        or request.rebalance_timeout_ms != NOT_GIVEN
        or request.assignor is not None
        or request.rack_id is not None
        or group.topics_version != group.context.topics.version
    ):
        return None
    member = state.members[request.member_id]
    if (
        request.instance_id not in (None, member.instance_id)
        or member.client_host != request.client_host
        or member.client_id != request.client_id
        or member.classic is not None
        or (member.regex and group.may_describe.get(request.member_id) != request.may_describe)
    ):
        return None
    settings = group.context.settings(group.group_id)
    group.timers.sessions[request.member_id] = now_ms + settings.consumer_session_timeout_ms
    return HeartbeatResult(
        ErrorCode.none, None, request.member_id, epoch, settings.consumer_heartbeat_interval_ms
    )


def decide(
    context: GroupContext, group: Group | None, request: ConsumerHeartbeat, now: Now
) -> HeartbeatDecision:
    """Decide any heartbeat; epoch 0 creates a missing group.

    Raises:
        KafkaError: the error to return to the member.
    """
    check_request(request, context.config.consumer_assignors)
    joins = request.member_epoch == JOIN_EPOCH
    draft = draft_for(context, group, request.group_id, now, joins=joins)
    return leave(draft, request) if request.member_epoch < 0 else heartbeat(draft, request)


def heartbeat(draft: ConsumerDraft, request: ConsumerHeartbeat) -> HeartbeatDecision:
    """Decide a heartbeat of a member that joins or stays.

    Raises:
        KafkaError: the error to return to the member.
    """
    member_id = request.member_id
    draft.check_room(member_id, draft.group.context.config.consumer_max_size)
    _check_identity(draft, request)
    before = draft.state.members.get(member_id)
    metadata = _updated(before or MemberMetadata(), request)
    draft.note_rights(member_id, request.may_describe if metadata.regex else None)
    changed = update_member(draft, member_id, metadata)
    draft.make_target()
    held = draft.state.held_by(member_id)
    current = draft.reconcile(member_id, request.owned, subscription_changed=changed)
    draft.time_revocation(member_id, current)
    settings = draft.group.context.settings(draft.group_id)
    draft.extend_session(member_id, settings.consumer_session_timeout_ms)
    assigned = partitions_of(current.assigned)
    has_changed = request.is_full or assigned != partitions_of(held.assigned)
    return draft.decision(
        member_id,
        current.member_epoch,
        interval_ms=settings.consumer_heartbeat_interval_ms,
        assignment=assigned if has_changed else None,
    )


def _check_identity(draft: ConsumerDraft, request: ConsumerHeartbeat) -> None:
    """Validate the sender's ids and epoch, or let it replace a static member."""
    state = draft.state
    member_id = request.member_id
    joins = request.member_epoch == 0
    if request.instance_id is None:
        if member_id not in state.members and not joins:
            raise unknown_member(member_id, draft.group_id)
    elif not joins:
        check_static(state, member_id, request.instance_id)
    else:
        present = state.static_ids.get(request.instance_id)
        if present is not None:
            if state.members[present].classic is None:
                check_released(state, present, member_id, request.instance_id)
            draft.replace_member(present, member_id)
        return
    check_epoch(state.held_by(member_id), request.member_epoch, request.owned)


def _updated(before: MemberMetadata, request: ConsumerHeartbeat) -> MemberMetadata:
    """Merge the request's fields into the member's previous metadata.

    Raises:
        KafkaError: INVALID_REGULAR_EXPRESSION.
    """
    regex = before.regex if request.regex is None else request.regex
    if regex:
        try:
            cached_pattern(regex)
        except ValueError as error:
            raise KafkaError(
                ErrorCode.invalid_regular_expression,
                f"SubscribedTopicRegex `{regex}` is not a valid regular expression: {error}.",
            ) from None
    timeout_ms = request.rebalance_timeout_ms
    return MemberMetadata(
        instance_id=request.instance_id or before.instance_id,
        rack_id=request.rack_id or before.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topics=before.topics if request.topics is None else request.topics,
        regex=regex,
        rebalance_timeout_ms=before.rebalance_timeout_ms if timeout_ms == NOT_GIVEN else timeout_ms,
        assignor=request.assignor or before.assignor,
    )


def update_member(draft: ConsumerDraft, member_id: str, metadata: MemberMetadata) -> bool:
    """Update the member; bump the group epoch if its subscription or the topics changed.

    Returns whether the member's own subscription changed.
    """
    before = draft.state.members.get(member_id)
    draft.put_member(member_id, metadata)
    draft.follow_regexes(metadata.regex)
    # A new member has subscribed to nothing until now.
    changed = not (before or MemberMetadata()).is_subscribed_as(metadata)
    name = metadata.instance_id or member_id
    if changed:
        draft.check_topics()
        draft.raise_epoch(f"{name} joins" if before is None else f"{name} changed its subscription")
    elif draft.group.topics_version != draft.topics.version and draft.check_topics():
        draft.raise_epoch("the subscribed topics changed")
    return changed


def leave(draft: ConsumerDraft, request: ConsumerHeartbeat) -> HeartbeatDecision:
    """Decide a heartbeat that carries a leave epoch.

    Raises:
        KafkaError: UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
    """
    state = draft.state
    member_id = request.member_id
    if request.instance_id is None:
        if member_id not in state.members:
            raise unknown_member(member_id, draft.group_id)
    else:
        check_static(state, member_id, request.instance_id)
    if request.member_epoch == LEAVE_FOR_NOW_EPOCH:
        gone = state.held_by(member_id)._replace(member_epoch=LEAVE_FOR_NOW_EPOCH, revoking={})
        draft.put_assignment(member_id, gone)
        draft.group.timers.stop(member_id, Waiting.REVOCATION)
    else:
        remove(draft, [member_id], "left")
    return draft.decision(member_id, request.member_epoch)


def remove(draft: ConsumerDraft, member_ids: Sequence[str], reason: str) -> None:
    """Remove members; the next heartbeat reassigns their partitions."""
    state = draft.state
    was_classic = state.classic_count == len(state.members)
    names = [state.members[leaving_id].instance_id or leaving_id for leaving_id in member_ids]
    for member_id in member_ids:
        draft.remove_member(member_id)
        draft.note_rights(member_id, None)
        draft.group.timers.wait_for_session_only(member_id)
    draft.forget_unused_regexes()
    reason = f"{', '.join(names)} {reason}"
    if not was_classic and can_downgrade(draft):
        downgrade(draft, reason=f"{reason}; only members of the classic protocol are left")
    else:
        draft.raise_epoch(reason)


def on_timer(group: ConsumerGroup, now: Now) -> tuple[GroupsRecord, ...]:
    """Remove one timed-out member; later calls remove the others.

    The removal takes effect once written. A failed write is retried shortly afterwards.
    """
    overdue = group.timers.overdue(now.monotonic_ms)
    if overdue is None:
        return ()
    group.timers.forget(overdue.member_id)
    if overdue.member_id not in group.state.members:
        return ()
    draft = ConsumerDraft(group, now)
    remove(draft, [overdue.member_id], f"was removed: {overdue.waiting.value}")
    group.timers.start(overdue.member_id, Waiting.SESSION, now.monotonic_ms + RETRY_MS)
    return tuple(draft.records)
