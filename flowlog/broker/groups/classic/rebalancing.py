"""Classic consumer groups. The phases of a rebalance: prepare, wait for members to join, hand out a
new generation.

    prepare ──► members join ──► complete_join ──► leader syncs ──► assign
                 (deadline)                          (deadline)

Functions return the records to write, which are none unless the group becomes empty.
Source: `GroupMetadataManager` in apache/kafka, group-coordinator.
"""

from __future__ import annotations

from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.group import Rebalance
from flowlog.broker.groups.records.types import GroupRecord
from flowlog.broker.groups.requests import UNKNOWN_MEMBER_ID, Join, JoinResult, SyncResult
from flowlog.broker.shard_runtime.machine import Now, Reply

from .group import ClassicGroup, ClassicMember, GroupState, logger, to_stored

Records = tuple[GroupRecord, ...]

NO_RECORDS: Final[Records] = ()
SHORTEST_WAIT_MS: Final = 1_000
"""Minimum wait when no member has rejoined, regardless of the rebalance timeouts."""
REBALANCEABLE: Final = (GroupState.EMPTY, GroupState.COMPLETING_REBALANCE, GroupState.STABLE)


def prepare_or_complete(group: ClassicGroup, reason: str, now: Now) -> Records:
    """After a membership change, start a rebalance or try to complete the join phase."""
    if group.state in REBALANCEABLE:
        return prepare(group, reason, now)
    return maybe_complete_join(group, now)


def prepare(group: ClassicGroup, reason: str, now: Now) -> Records:
    """Begin a rebalance: members are asked to join again, by their next heartbeat or sync."""
    if group.state is GroupState.COMPLETING_REBALANCE:
        fail_assignment(group, ErrorCode.rebalance_in_progress, now)
    group.pending_sync.clear()
    group.sync_deadline_ms = None
    is_initial = group.state is GroupState.EMPTY
    group.become(GroupState.PREPARING_REBALANCE, now)
    group.rebalances.append(Rebalance(now.wall_ms, group.generation_id, reason))
    logger.info(
        "group %s rebalances generation %d: %s", group.group_id, group.generation_id, reason
    )
    if is_initial:
        return _await_first_members(group, now)
    if group.members.all_joined:
        return complete_join(group, now)
    group.join_deadline_ms = now.monotonic_ms + group.members.rebalance_timeout_ms
    return NO_RECORDS


def _await_first_members(group: ClassicGroup, now: Now) -> Records:
    """Others usually start together with the first member: give them a moment."""
    delay_ms = group.config.initial_rebalance_delay_ms
    if delay_ms == 0:
        return complete_join(group, now)
    group.initial_delay_left_ms = max(group.members.rebalance_timeout_ms - delay_ms, 0)
    group.newcomers = False
    group.join_deadline_ms = now.monotonic_ms + delay_ms
    return NO_RECORDS


def extend_initial_delay(group: ClassicGroup, now: Now) -> bool:
    """Extend the delay if a new member joined, up to the rebalance timeout in total."""
    left_ms = group.initial_delay_left_ms
    if not (left_ms and group.newcomers):
        return False
    delay_ms = min(group.config.initial_rebalance_delay_ms, left_ms)
    group.initial_delay_left_ms = left_ms - delay_ms
    group.newcomers = False
    group.join_deadline_ms = now.monotonic_ms + delay_ms
    return True


def maybe_complete_join(group: ClassicGroup, now: Now) -> Records:
    """End the join phase if all have joined; a group's first one always waits its delay."""
    if (
        group.state is not GroupState.PREPARING_REBALANCE
        or group.previous_state is GroupState.EMPTY
    ):
        return NO_RECORDS
    return complete_join(group, now) if group.members.all_joined else NO_RECORDS


def complete_join(group: ClassicGroup, now: Now) -> Records:
    """End the join phase; remove dynamic members that did not rejoin, but keep static ones."""
    group.join_deadline_ms = None
    group.initial_delay_left_ms = None
    for member in group.members:
        if member.join_reply is None and not member.is_static:
            logger.info("group %s: %s did not rejoin in time", group.group_id, member.member_id)
            remove(group, member)
    if len(group.members) and not _elect_joined_leader(group):
        logger.warning("group %s: no member rejoined, still waiting", group.group_id)
        wait_ms = max(group.members.rebalance_timeout_ms, SHORTEST_WAIT_MS)
        group.join_deadline_ms = now.monotonic_ms + wait_ms
        return NO_RECORDS
    group.generation_id += 1
    group.pending_sync.clear()
    if not len(group.members):
        return _become_empty(group, now)
    _begin_generation(group, now)
    return NO_RECORDS


def _elect_joined_leader(group: ClassicGroup) -> bool:
    """Keep the leader if it joined, else take the oldest member that did; False if none did."""
    assert group.leader_id is not None, f"{group.group_id} has members and no leader"
    if group.members[group.leader_id].join_reply is not None:
        return True
    joined = next((member for member in group.members if member.join_reply is not None), None)
    if joined is not None:
        group.leader_id = joined.member_id
    return joined is not None


def _become_empty(group: ClassicGroup, now: Now) -> Records:
    group.protocol_name = None
    group.refresh_topics()
    group.become(GroupState.EMPTY, now)
    logger.info("group %s is empty in generation %d", group.group_id, group.generation_id)
    return (GroupRecord(group.group_id, to_stored(group, {})),)


def _begin_generation(group: ClassicGroup, now: Now) -> None:
    group.protocol_name = group.members.elect_protocol()
    group.refresh_topics()
    group.become(GroupState.COMPLETING_REBALANCE, now)
    for member in group.members:
        group.members.answer_join(member, current_generation(group, member))
        group.extend_session(member, now.monotonic_ms)
        member.is_new = False
        group.pending_sync.add(member.member_id)
    group.sync_deadline_ms = now.monotonic_ms + group.members.rebalance_timeout_ms
    logger.info(
        "group %s generation %d has %d members",
        group.group_id,
        group.generation_id,
        len(group.members),
    )


def current_generation(group: ClassicGroup, member: ClassicMember) -> JoinResult:
    """The join result for the current generation; the leader also gets the member list."""
    is_leader = group.is_leader(member.member_id)
    return JoinResult(
        ErrorCode.none,
        member.member_id,
        generation_id=group.generation_id,
        protocol_type=group.protocol_type,
        protocol_name=group.protocol_name,
        leader_id=group.leader_id or "",
        members=group.joined_members() if is_leader else (),
    )


def assign(group: ClassicGroup, assignments: dict[str, bytes], now: Now) -> None:
    """Answer parked syncs with the leader's committed assignment; the group becomes stable."""
    for member in group.members:
        member.assignment = assignments.get(member.member_id, b"")
        result = SyncResult(
            ErrorCode.none, group.protocol_type, group.protocol_name, member.assignment
        )
        answer_sync(group, member, result, now)
    group.become(GroupState.STABLE, now)


def fail_assignment(group: ClassicGroup, error: ErrorCode, now: Now) -> None:
    """Clear this generation's assignments and fail parked syncs with `error`."""
    assert group.state is GroupState.COMPLETING_REBALANCE, f"{group.group_id}: {group.state}"
    for member in group.members:
        member.assignment = b""
        answer_sync(group, member, SyncResult(error), now)


def answer_sync(group: ClassicGroup, member: ClassicMember, result: SyncResult, now: Now) -> None:
    """Answer a parked sync, if any. Its session starts again: it may have run out meanwhile."""
    if member.sync_reply is not None:
        reply = member.sync_reply
        member.sync_reply = None
        reply.answer(result)
        group.extend_session(member, now.monotonic_ms)


def remove(group: ClassicGroup, member: ClassicMember) -> None:
    """Remove a member; its parked requests fail with UNKNOWN_MEMBER_ID, and it may rejoin."""
    unknown = ErrorCode.unknown_member_id
    group.members.answer_join(member, JoinResult(unknown, UNKNOWN_MEMBER_ID))
    if member.sync_reply is not None:
        reply = member.sync_reply
        member.sync_reply = None
        reply.answer(SyncResult(unknown))
    group.members.remove(member.member_id)
    group.pending_sync.discard(member.member_id)
    if group.is_leader(member.member_id):
        group.leader_id = next((remaining.member_id for remaining in group.members), None)


def park(group: ClassicGroup, request: Join, member: ClassicMember) -> Reply[JoinResult]:
    """Update the member from the request and park its join.

    A join of the same member that is still parked is superseded: its client has given up on it,
    or it would not ask again.
    """
    group.members.answer_join(member, JoinResult(ErrorCode.rebalance_in_progress, member.member_id))
    group.members.set_protocols(member, request.protocols)
    member.rebalance_timeout_ms = request.rebalance_timeout_ms
    member.session_timeout_ms = request.session_timeout_ms
    reply: Reply[JoinResult] = Reply()
    group.members.park_join(member, reply)
    return reply


def display_name(member: ClassicMember) -> str:
    """The member's name in rebalance reasons and log lines."""
    if member.group_instance_id is None:
        return member.member_id
    return f"{member.member_id} (instance {member.group_instance_id})"


def answer_all_parked(group: ClassicGroup, error: ErrorCode) -> None:
    """Fail all parked requests, because the group has moved to another coordinator."""
    for member in group.members:
        group.members.answer_join(member, JoinResult(error, member.member_id))
        if member.sync_reply is not None:
            reply = member.sync_reply
            member.sync_reply = None
            reply.answer(SyncResult(error))
