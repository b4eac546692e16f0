"""The `range` partition assignor: splits each topic into contiguous ranges, in member order.

Partition n of topics with the same partition count and subscribers goes to the same member.

Static members come first, by instance id, then the others by member id. So static members keep
their positions; there is no other stickiness.
Source: `RangeAssignor` in apache/kafka, group-coordinator, for what it promises; KIP-848.
"""

from __future__ import annotations

from collections.abc import Collection

from .spec import Assignment, GroupSpec, subscribers


def assign(group: GroupSpec, from_the_end: Collection[str] = ()) -> Assignment:
    """`from_the_end`: topics whose ranges begin with the last member, which has the fewest partitions."""
    assignment: Assignment = {member_id: set() for member_id in group.members}
    for topic_id, members in subscribers(group).items():
        if not members:
            continue
        share, extras = divmod(group.topics[topic_id].partition_count, len(members))
        next_partition = 0
        is_reversed = group.topics[topic_id].name in from_the_end
        members.sort(key=lambda member: _place(group, member), reverse=is_reversed)
        for index, member_id in enumerate(members):
            end = next_partition + share + (index < extras)
            assignment[member_id].update(
                (topic_id, partition) for partition in range(next_partition, end)
            )
            next_partition = end
    return assignment


def _place(group: GroupSpec, member_id: str) -> tuple[bool, str]:
    instance_id = group.members[member_id].instance_id
    return (instance_id is None, instance_id or member_id)
