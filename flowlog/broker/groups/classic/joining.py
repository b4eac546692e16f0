"""Handles JoinGroup and SyncGroup for classic consumer groups.

A join admits a member or returns the current generation. A sync stores the leader's assignment, and
gives each member its part. A request is *parked* while its response waits for other members.

Source: `classicGroupJoinToClassicGroup` and what it calls, `GroupMetadataManager` in apache/kafka.
KIP-394 (a member id before joining), KIP-345 (static members), KIP-814 (skipping the assignment).
"""

from __future__ import annotations

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import GroupRecord, GroupsRecord, MemberProtocol
from flowlog.broker.groups.requests import UNKNOWN_MEMBER_ID, Join, JoinResult, Sync, SyncResult
from flowlog.broker.shard_runtime.machine import Decision, Now, Reply

from .group import ClassicGroup, ClassicMember, GroupState, to_stored
from .rebalancing import (
    answer_sync,
    assign,
    current_generation,
    display_name,
    fail_assignment,
    maybe_complete_join,
    park,
    prepare_or_complete,
    remove,
)

type JoinDecision = Decision[JoinResult, GroupsRecord]


def replace_static_member(
    group: ClassicGroup, request: Join, member: ClassicMember, now: Now
) -> JoinDecision:
    """Decide the join of a static member whose instance id is known under another member id."""
    before = _Before(member, group.leader_id)
    _rename(group, member, request.new_member_id, now)
    reply = park(group, request, member)
    reason = f"static member {display_name(member)} replaced {before.member_id}"
    if group.state is GroupState.PREPARING_REBALANCE:
        return Decision(reply, maybe_complete_join(group, now))
    if group.state is GroupState.STABLE:
        if group.members.elect_protocol() == group.protocol_name:
            return _keep_stable(group, request, member, reply, before)
        reason += " and changes the protocol"
    reason = f"{reason}; client reason: {request.reason}"
    return Decision(reply, prepare_or_complete(group, reason, now))


class _Before:
    """A static member's previous state, restored if its replacement cannot be written."""

    __slots__ = (
        "leader_id",
        "member_id",
        "protocols",
        "rebalance_timeout_ms",
        "session_timeout_ms",
    )

    def __init__(self, member: ClassicMember, leader_id: str | None) -> None:
        self.member_id = member.member_id
        self.protocols: tuple[MemberProtocol, ...] = member.protocols
        self.rebalance_timeout_ms = member.rebalance_timeout_ms
        self.session_timeout_ms = member.session_timeout_ms
        self.leader_id = leader_id


def _rename(group: ClassicGroup, member: ClassicMember, new_id: str, now: Now) -> None:
    fenced = ErrorCode.fenced_instance_id
    old_id = member.member_id
    group.members.answer_join(member, JoinResult(fenced, old_id))
    answer_sync(group, member, SyncResult(fenced), now)
    _give_id(group, member, new_id)
    member.is_new = False
    group.extend_session(member, now.monotonic_ms)


def _give_id(group: ClassicGroup, member: ClassicMember, new_id: str) -> None:
    old_id = member.member_id
    group.members.rename(member, new_id)
    if old_id in group.pending_sync:
        group.pending_sync.remove(old_id)
        group.pending_sync.add(new_id)
    if group.is_leader(old_id):
        group.leader_id = new_id


def _keep_stable(
    group: ClassicGroup,
    request: Join,
    member: ClassicMember,
    reply: Reply[JoinResult],
    before: _Before,
) -> JoinDecision:
    """Write the group with the new member id, then respond with the current generation."""

    def on_written(error: ErrorCode, now: Now) -> None:
        if member.join_reply is not reply:
            return  # superseded, removed, or answered by a later generation
        if error is not ErrorCode.none:
            _undo(group, member, before, error, now)
        elif group.state is GroupState.STABLE:
            group.members.answer_join(member, _unchanged(group, request, member, before))

    assignments = {peer.member_id: peer.assignment for peer in group.members}
    stored = to_stored(group, assignments)
    return Decision(reply, (GroupRecord(group.group_id, stored),), on_written)


def _unchanged(
    group: ClassicGroup, request: Join, member: ClassicMember, before: _Before
) -> JoinResult:
    """Return the current generation, telling a leader to skip the assignment (KIP-814).

    A leader whose version lacks that flag is given its old member id as the leader id, so it acts
    as a follower.
    """
    result = current_generation(group, member)
    if request.may_skip_assignment:
        return result._replace(skip_assignment=group.is_leader(member.member_id))
    return result._replace(leader_id=before.leader_id or "", members=())


def _undo(
    group: ClassicGroup, member: ClassicMember, before: _Before, error: ErrorCode, now: Now
) -> None:
    group.members.answer_join(member, JoinResult(error, UNKNOWN_MEMBER_ID))
    group.members.set_protocols(member, before.protocols)
    member.rebalance_timeout_ms = before.rebalance_timeout_ms
    member.session_timeout_ms = before.session_timeout_ms
    _give_id(group, member, before.member_id)
    group.extend_session(member, now.monotonic_ms)


def join(group: ClassicGroup, request: Join, now: Now) -> JoinDecision:
    """Decide a JoinGroup for a group that exists or was created for it."""
    if not _has_room_for(group, request.member_id):
        return _refuse_full_group(group, request, now)
    if not group.supports(request.protocol_type, request.protocols):
        return refuse(request, ErrorCode.inconsistent_group_protocol)
    if request.member_id == UNKNOWN_MEMBER_ID:
        return _join_new(group, request, now)
    if request.member_id in group.members.pending:
        if request.group_instance_id is not None:  # such ids are only given to dynamic members
            return Decision(JoinResult(ErrorCode.unknown_server_error, UNKNOWN_MEMBER_ID))
        return _add(group, request, request.member_id, now)
    error = group.membership_error(request.member_id, request.group_instance_id)
    if error is not ErrorCode.none:
        return refuse(request, error)
    return _rejoin(group, request, group.members[request.member_id], now)


def refuse(request: Join, error: ErrorCode) -> JoinDecision:
    return Decision(JoinResult(error, request.member_id))


def _has_room_for(group: ClassicGroup, member_id: str) -> bool:
    """Whether group.max.size lets this member in.

    During the join phase only members that have rejoined count: the setting may have been lowered,
    and the last to rejoin are then removed.
    """
    member = group.members.get(member_id)
    if group.state is GroupState.EMPTY:
        return True
    if group.state is GroupState.PREPARING_REBALANCE:
        is_waiting = member is not None and member.join_reply is not None
        return is_waiting or group.members.awaiting_join_count < group.config.max_size
    return member is not None or len(group.members) < group.config.max_size


def _refuse_full_group(group: ClassicGroup, request: Join, now: Now) -> JoinDecision:
    group.members.pending.pop(request.member_id, None)
    member = group.members.get(request.member_id)
    if member is not None:
        remove(group, member)
    refused = JoinResult(ErrorCode.group_max_size_reached, UNKNOWN_MEMBER_ID)
    return Decision(refused, maybe_complete_join(group, now))


def _join_new(group: ClassicGroup, request: Join, now: Now) -> JoinDecision:
    if request.group_instance_id is not None:
        present = group.members.id_of_instance(request.group_instance_id)
        if present is not None:
            return replace_static_member(group, request, group.members[present], now)
    elif request.needs_member_id_first:
        deadline_ms = now.monotonic_ms + request.session_timeout_ms
        group.members.pending[request.new_member_id] = deadline_ms
        return Decision(JoinResult(ErrorCode.member_id_required, request.new_member_id))
    return _add(group, request, request.new_member_id, now)


def _add(group: ClassicGroup, request: Join, member_id: str, now: Now) -> JoinDecision:
    """Add a new member and park its join until the next generation."""
    reply: Reply[JoinResult] = Reply()
    member = ClassicMember(
        member_id=member_id,
        group_instance_id=request.group_instance_id,
        client_id=request.client_id,
        client_host=request.client_host,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        session_timeout_ms=request.session_timeout_ms,
        protocols=request.protocols,
        is_new=True,
        join_reply=reply,
        session_deadline_ms=now.monotonic_ms + group.config.new_member_join_timeout_ms,
    )
    if not len(group.members):
        group.protocol_type = request.protocol_type
    group.members.add(member)
    group.leader_id = group.leader_id or member_id
    group.newcomers = True
    reason = f"adding new member {display_name(member)}; client reason: {request.reason}"
    return Decision(reply, prepare_or_complete(group, reason, now))


def _rejoin(group: ClassicGroup, request: Join, member: ClassicMember, now: Now) -> JoinDecision:
    """Handle a known member's join: it joins a rebalance, triggers one, or is a retry."""
    state = group.state
    changed = member.protocols != request.protocols
    if state is GroupState.EMPTY:
        return refuse(request, ErrorCode.unknown_member_id)
    if state is GroupState.PREPARING_REBALANCE:
        reason = f"member {display_name(member)} joins during {state.value}"
    elif changed:
        reason = f"member {display_name(member)} changed its metadata during {state.value}"
    elif state is GroupState.STABLE and group.is_leader(member.member_id):
        # The leader may have seen new topics or partitions, which no metadata shows.
        reason = f"leader {display_name(member)} rejoins during {state.value}"
    else:
        return Decision(current_generation(group, member))
    reply = park(group, request, member)
    reason = f"{reason}; client reason: {request.reason}"
    return Decision(reply, prepare_or_complete(group, reason, now))


type SyncDecision = Decision[SyncResult, GroupRecord]


def sync(group: ClassicGroup, request: Sync, now: Now) -> SyncDecision:
    """Decide a SyncGroup."""
    error = _error(group, request)
    if error is not ErrorCode.none:
        return Decision(SyncResult(error))
    member = group.members[request.member_id]
    _mark_synced(group, member)
    if group.state is GroupState.STABLE:
        name = group.protocol_name
        kind = group.protocol_type
        return Decision(SyncResult(ErrorCode.none, kind, name, member.assignment))
    assert group.state is GroupState.COMPLETING_REBALANCE, f"{group.group_id}: {group.state}"
    return _await_assignment(group, request, member, now)


def _error(group: ClassicGroup, request: Sync) -> ErrorCode:
    error = group.membership_error(request.member_id, request.group_instance_id)
    if error is not ErrorCode.none:
        return error
    if request.generation_id != group.generation_id:
        return ErrorCode.illegal_generation
    if request.protocol_type not in (None, group.protocol_type):
        return ErrorCode.inconsistent_group_protocol
    if group.protocol_name is not None and request.protocol_name not in (None, group.protocol_name):
        return ErrorCode.inconsistent_group_protocol
    if group.state is GroupState.PREPARING_REBALANCE:
        return ErrorCode.rebalance_in_progress
    return ErrorCode.none


def _mark_synced(group: ClassicGroup, member: ClassicMember) -> None:
    group.pending_sync.discard(member.member_id)
    if not group.pending_sync:
        group.sync_deadline_ms = None


def _await_assignment(
    group: ClassicGroup, request: Sync, member: ClassicMember, now: Now
) -> SyncDecision:
    # A sync of the same member that is still parked is superseded, as with joins.
    answer_sync(group, member, SyncResult(ErrorCode.rebalance_in_progress), now)
    reply: Reply[SyncResult] = Reply()
    member.sync_reply = reply
    if not group.is_leader(member.member_id):
        return Decision(reply)
    generation_id = group.generation_id
    assignments = request.assignments

    def on_written(error: ErrorCode, now: Now) -> None:
        still_awaited = group.state is GroupState.COMPLETING_REBALANCE
        if not still_awaited or group.generation_id != generation_id:
            return  # a rebalance began meanwhile and has answered everyone
        if error is ErrorCode.none:
            assign(group, assignments, now)
        else:
            fail_assignment(group, error, now)
            reason = f"the assignment of {member.member_id} could not be stored: {error.name}"
            prepare_or_complete(group, reason, now)

    record = GroupRecord(group.group_id, to_stored(group, assignments))
    return Decision(reply, (record,), on_written)
