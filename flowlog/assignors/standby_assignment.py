"""Predicts who would get a lost member's partitions, so that they can keep standby state stores."""

from __future__ import annotations

from .spec import Assignor, GroupSpec, Partition


def owners_without(assign: Assignor, group: GroupSpec, lost_member_id: str) -> dict[Partition, str]:
    """The owner of each partition if this member is lost and nothing else changes."""
    left = {member: spec for member, spec in group.members.items() if member != lost_member_id}
    after = assign(group._replace(members=left))
    return {partition: member_id for member_id, owned in after.items() for partition in owned}


def inheritance(assign: Assignor, group: GroupSpec, member_id: str) -> set[Partition]:
    """The partitions a member would gain if any one other member were lost."""
    return {
        partition
        for other in group.members.keys() - {member_id}
        for partition, owner in owners_without(assign, group, other).items()
        if owner == member_id
    } - group.members[member_id].assigned
