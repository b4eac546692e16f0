"""Classic consumer groups. Member removal: by LeaveGroup, or by a session, join or sync timeout.

Source: `classicGroupLeaveToClassicGroup`, `GroupMetadataManager` in apache/kafka; KIP-345 (removal
by instance id, batches), KIP-800 (reasons).
"""

from __future__ import annotations

from collections.abc import Sequence

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import GroupRecord
from flowlog.broker.groups.requests import (
    UNKNOWN_MEMBER_ID,
    LeaveOutcome,
    LeaveResult,
    LeavingMember,
)
from flowlog.broker.shard_runtime.machine import Decision, Now

from .group import ClassicGroup, ClassicMember, GroupState, logger
from .rebalancing import (
    NO_RECORDS,
    Records,
    complete_join,
    display_name,
    extend_initial_delay,
    prepare,
    prepare_or_complete,
    remove,
)

type LeaveDecision = Decision[LeaveResult, GroupRecord]


def leave(group: ClassicGroup, members: Sequence[LeavingMember], now: Now) -> LeaveDecision:
    """Decide a LeaveGroup; each member has its own outcome."""
    left = tuple(
        LeaveOutcome(member.member_id, member.group_instance_id, _remove_one(group, member))
        for member in members
    )
    gone = [member for member in left if member.error is ErrorCode.none]
    records = NO_RECORDS
    if gone and group.state is not GroupState.EMPTY:
        names = ", ".join(
            member.member_id or f"instance {member.group_instance_id}" for member in gone
        )
        records = prepare_or_complete(group, f"{names} left the group", now)
    return Decision(LeaveResult(ErrorCode.none, left), records)


def _remove_one(group: ClassicGroup, leaving: LeavingMember) -> ErrorCode:
    member_id = leaving.member_id
    if member_id == UNKNOWN_MEMBER_ID:
        if leaving.group_instance_id is None:
            return ErrorCode.unknown_member_id
        member_id = group.members.id_of_instance(leaving.group_instance_id) or UNKNOWN_MEMBER_ID
    elif member_id in group.members.pending:
        del group.members.pending[member_id]
        return ErrorCode.none
    error = group.membership_error(member_id, leaving.group_instance_id)
    if error is ErrorCode.none:
        logger.info("group %s: %s left: %s", group.group_id, member_id, leaving.reason)
        remove(group, group.members[member_id])
    return error


def on_timer(group: ClassicGroup, now: Now) -> Records:
    """Handle the deadlines that have passed at `now`."""
    return (
        *_expire_pending(group, now),
        *_expire_sessions(group, now),
        *_end_join_phase(group, now),
        *_end_sync_phase(group, now),
    )


def _expire_pending(group: ClassicGroup, now: Now) -> Records:
    """Expire pending member ids that were issued but never used to join."""
    pending = group.members.pending
    for member_id in [i for i, deadline_ms in pending.items() if deadline_ms <= now.monotonic_ms]:
        logger.info("group %s: %s never joined with its id", group.group_id, member_id)
        del pending[member_id]
    return _complete_if_all_joined(group, now)


def _expire_sessions(group: ClassicGroup, now: Now) -> Records:
    records = NO_RECORDS
    for member in group.members:
        deadline_ms = member.session_deadline_ms
        if deadline_ms is None or deadline_ms > now.monotonic_ms:
            continue
        if member.keeps_its_session:
            member.session_deadline_ms = None  # restarts when its parked request is answered
        elif member.member_id in group.members:  # else the join phase ended and dropped it
            records += _end_session(group, member, now)
    return records


def _end_session(group: ClassicGroup, member: ClassicMember, now: Now) -> Records:
    remove(group, member)
    reason = f"the session of {display_name(member)} timed out"
    if group.state is GroupState.PREPARING_REBALANCE:
        logger.info("group %s: %s", group.group_id, reason)
        return _complete_if_all_joined(group, now)
    return prepare_or_complete(group, reason, now)


def _complete_if_all_joined(group: ClassicGroup, now: Now) -> Records:
    """The first join phase of a group waits its whole delay, unless the group is empty."""
    if group.state is not GroupState.PREPARING_REBALANCE or not group.members.all_joined:
        return NO_RECORDS
    if group.initial_delay_left_ms is not None and len(group.members):
        return NO_RECORDS
    return complete_join(group, now)


def _end_join_phase(group: ClassicGroup, now: Now) -> Records:
    deadline_ms = group.join_deadline_ms
    if deadline_ms is None or deadline_ms > now.monotonic_ms:
        return NO_RECORDS
    if extend_initial_delay(group, now):
        return NO_RECORDS
    return complete_join(group, now)


def _end_sync_phase(group: ClassicGroup, now: Now) -> Records:
    """Remove the members that joined the generation but never sent SyncGroup."""
    deadline_ms = group.sync_deadline_ms
    if deadline_ms is None or deadline_ms > now.monotonic_ms:
        return NO_RECORDS
    group.sync_deadline_ms = None
    missing = [group.members[i] for i in sorted(group.pending_sync)]
    assert missing, f"{group.group_id}: a sync deadline and nobody to wait for"
    for member in missing:
        remove(group, member)
    names = ", ".join(map(display_name, missing))
    return prepare(group, f"{names} did not sync in time", now)
