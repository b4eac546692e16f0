"""ShareGroupHeartbeat handling: membership and assignment.

    1. the member joins, or says what has changed; new subscriptions raise the group's epoch
    2. a new epoch gets a target: an assignment for each member
    3. the member is given its target at once

The types for AlterShareGroupOffsets and DeleteShareGroupOffsets are here too.
A *draft* is a group's next state while it is being decided, with the records that produce it.

Source: `GroupMetadataManager.shareGroupHeartbeat` in apache/kafka, group-coordinator; KIP-932.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from uuid import UUID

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
    not_found,
    not_of_kind,
    unknown_member,
)
from flowlog.broker.groups.records.modern import JOIN_EPOCH, LEAVE_EPOCH
from flowlog.broker.groups.records.share import ShareAssignment, ShareMember
from flowlog.broker.shard_runtime.machine import Now
from flowlog.errors import KafkaError

from .draft import ShareDraft
from .group import ShareGroup, ShareRecord


class ShareHeartbeat(NamedTuple):
    """A ShareGroupHeartbeat request; `topics` is None if they have not changed."""

    group_id: str
    member_id: str
    member_epoch: int
    client_id: str
    client_host: str
    rack_id: str | None = None
    topics: frozenset[str] | None = None


class TopicOffsets(NamedTuple):
    """The start offsets that AlterShareGroupOffsets asks for in a topic, by partition."""

    topic: str
    offsets: Mapping[int, int]


class Altered(NamedTuple):
    """The answer to AlterShareGroupOffsets: an error for all, or one per (topic, partition)."""

    error: ErrorCode
    message: str | None = None
    rows: Mapping[tuple[str, int], ErrorCode] = {}


class DeletedTopic(NamedTuple):
    """The outcome for one topic of DeleteShareGroupOffsets."""

    topic: str
    topic_id: UUID | None
    error: ErrorCode
    message: str | None = None


class DeletedOffsets(NamedTuple):
    """The answer to DeleteShareGroupOffsets: an error for all, or one for each topic."""

    error: ErrorCode
    message: str | None = None
    topics: tuple[DeletedTopic, ...] = ()


def check_request(request: ShareHeartbeat) -> None:
    """Validate the request, independently of group state.

    Raises:
        KafkaError: INVALID_REQUEST.
    """
    check_not_blank(MemberId=request.member_id, GroupId=request.group_id, RackId=request.rack_id)
    if request.member_epoch == JOIN_EPOCH:
        if not request.topics:
            raise invalid("SubscribedTopicNames must be set in first request.")
    elif request.member_epoch < LEAVE_EPOCH:
        raise invalid("MemberEpoch is invalid.")


def check_epoch(current: ShareAssignment, epoch: int) -> None:
    """Validate the member epoch; 0 means that the member is joining or rejoining.

    The previous epoch is accepted: the response with the new epoch may have been lost.

    Raises:
        KafkaError: FENCED_MEMBER_EPOCH.
    """
    if epoch in (JOIN_EPOCH, current.member_epoch, current.previous_epoch):
        return
    known = current.member_epoch
    previous = "" if epoch > known else f" and previous epoch ({current.previous_epoch})"
    raise fenced("share", epoch, known, previous=previous)


def draft_for(
    context: GroupContext, group: Group | None, group_id: str, now: Now, *, creates: bool
) -> ShareDraft:
    """Start a draft for the group, creating the group if `creates` allows it.

    Raises:
        KafkaError: GROUP_ID_NOT_FOUND: the group is missing and not created, or has another type.
    """
    if group is None and creates:
        created = ShareGroup(group_id, context)
        context.unwritten_groups[group_id] = created
        return ShareDraft(created, now)
    if group is None:
        raise KafkaError(ErrorCode.group_id_not_found, f"Share group {group_id} not found.")
    return ShareDraft(share_group(group, group_id), now)


def share_group(group: Group | None, group_id: str) -> ShareGroup:
    """Raises `KafkaError`: GROUP_ID_NOT_FOUND."""
    if group is None:
        raise not_found(group_id)
    if not isinstance(group, ShareGroup):
        raise not_of_kind("share", group_id)
    return group


def unchanged_heartbeat(
    group: ShareGroup, request: ShareHeartbeat, now_ms: int
) -> HeartbeatResult | None:
    """Fast path for the usual heartbeat that changes nothing; None if it needs full handling."""
    state = group.state
    current = state.current.get(request.member_id)
    if current is None or request.topics is not None or request.rack_id is not None:
        return None
    epoch = request.member_epoch
    if not (0 < epoch == current.member_epoch == state.target_epoch == state.epoch):
        return None
    member = state.members[request.member_id]
    if (
        group.topics_version != group.context.topics.version
        or member.client_host != request.client_host
        or member.client_id != request.client_id
    ):
        return None
    settings = group.context.settings(group.group_id)
    group.timers.sessions[request.member_id] = now_ms + settings.share_session_timeout_ms
    return HeartbeatResult(
        ErrorCode.none, None, request.member_id, epoch, settings.share_heartbeat_interval_ms
    )


def decide(
    context: GroupContext, group: Group | None, request: ShareHeartbeat, now: Now
) -> HeartbeatDecision:
    """Decide any heartbeat; epoch 0 creates a missing group.

    Raises:
        KafkaError: the error to return to the member.
    """
    check_request(request)
    joins = request.member_epoch == JOIN_EPOCH
    draft = draft_for(context, group, request.group_id, now, creates=joins)
    return leave(draft, request) if request.member_epoch < 0 else heartbeat(draft, request)


def heartbeat(draft: ShareDraft, request: ShareHeartbeat) -> HeartbeatDecision:
    """Decide a heartbeat of a member that joins or stays.

    Raises:
        KafkaError: the error to return to the member.
    """
    member_id = request.member_id
    draft.check_room(member_id, draft.group.context.config.share_max_size)
    if member_id not in draft.state.members and request.member_epoch != JOIN_EPOCH:
        raise unknown_member(member_id, draft.group_id)
    held = draft.state.held_by(member_id)
    check_epoch(held, request.member_epoch)
    _update_member(draft, request)
    draft.make_target()
    current = draft.step(member_id)
    settings = draft.group.context.settings(draft.group_id)
    draft.extend_session(member_id, settings.share_session_timeout_ms)
    is_full = request.member_epoch == JOIN_EPOCH or request.topics is not None
    has_changed = is_full or current.assigned != held.assigned
    return draft.decision(
        member_id,
        current.member_epoch,
        interval_ms=settings.share_heartbeat_interval_ms,
        assignment=current.assigned if has_changed else None,
    )


def _update_member(draft: ShareDraft, request: ShareHeartbeat) -> None:
    """Update the member; bump the group epoch if its subscription or the topics changed."""
    member_id = request.member_id
    before = draft.state.members.get(member_id)
    known = before or ShareMember()
    member = ShareMember(
        rack_id=request.rack_id or known.rack_id,
        client_id=request.client_id,
        client_host=request.client_host,
        topics=known.topics if request.topics is None else request.topics,
    )
    draft.put_member(member_id, member)
    reason = draft.reason_to_rebalance()
    if member.topics != known.topics:
        reason = f"{member_id} {'joins' if before is None else 'changed its subscription'}"
    if reason is not None:
        draft.raise_epoch(reason)
    draft.group.topics_version = draft.topics.version


def leave(draft: ShareDraft, request: ShareHeartbeat) -> HeartbeatDecision:
    """Decide the last heartbeat of a member.

    Raises:
        KafkaError: UNKNOWN_MEMBER_ID.
    """
    member_id = request.member_id
    if member_id not in draft.state.members:
        raise unknown_member(member_id, draft.group_id)
    _remove(draft, [member_id], "left")
    return draft.decision(member_id, request.member_epoch)


def on_timer(group: ShareGroup, now: Now) -> tuple[ShareRecord, ...]:
    """Remove every member whose session has timed out.

    The removal takes effect once written; a failed write is retried shortly afterwards. The
    member's records are released at once. A member that leaves voluntarily may still acknowledge,
    as librdkafka does.
    """
    sessions = group.timers.sessions
    overdue = sorted(
        member for member, until_ms in sessions.items() if until_ms <= now.monotonic_ms
    )
    gone = [member_id for member_id in overdue if member_id in group.state.members]
    for member_id in overdue:
        del sessions[member_id]
    for member_id in gone:
        sessions[member_id] = now.monotonic_ms + RETRY_MS
        group.context.on_share_member_lost(group.group_id, member_id)
    if not gone:
        return ()
    draft = ShareDraft(group, now)
    _remove(draft, gone, f"was removed: {Waiting.SESSION.value}")
    return tuple(draft.records)


def _remove(draft: ShareDraft, member_ids: Sequence[str], how: str) -> None:
    for member_id in member_ids:
        draft.remove_member(member_id)
    draft.raise_epoch(f"{', '.join(member_ids)} {how}")
