"""The `uniform` partition assignor: balances partition counts, with as few moves as possible.

Where all members consume the same topics, their loads differ by one at most and a member loses
only what is above its share. Where they do not, partitions are moved from members with more to
members with fewer until no move makes the group more even.
Source: `UniformAssignor` in apache/kafka, group-coordinator, for what it promises; KIP-848.
"""

from __future__ import annotations

import heapq
from uuid import UUID

from .spec import Assignment, GroupSpec, Partition, kept, subscribers


def assign(group: GroupSpec) -> Assignment:
    if not group.members:
        return {}
    subscriptions = {member.topics for member in group.members.values()}
    return _same_topics(group) if len(subscriptions) == 1 else _mixed_topics(group)


def _same_topics(group: GroupSpec) -> Assignment:
    """Compute fair shares first, so each partition moves at most once."""
    assignment = kept(group)
    total = sum(topic.partition_count for topic in group.topics.values())
    share, extras = divmod(total, len(assignment))
    for member_id in sorted(assignment, key=lambda member: (-len(assignment[member]), member)):
        owned = assignment[member_id]
        allowed = share + (extras > 0 and len(owned) > share)
        extras -= allowed - share
        for partition in sorted(owned)[allowed:]:
            owned.discard(partition)
    free = _free(group, assignment)
    for member_id in sorted(assignment):
        owned = assignment[member_id]
        missing = max(share - len(owned), 0)
        if extras and len(owned) <= share:
            missing += 1
            extras -= 1
        owned.update(free[:missing])
        del free[:missing]
    assert not free, f"{len(free)} partitions are left over"
    return assignment


def _free(group: GroupSpec, assignment: Assignment) -> list[Partition]:
    taken = set().union(*assignment.values())
    everything = (
        (topic_id, number)
        for topic_id in sorted(group.topics)
        for number in group.partitions(topic_id)
    )
    return [partition for partition in everything if partition not in taken]


def _mixed_topics(group: GroupSpec) -> Assignment:
    assignment = kept(group)
    consumers = subscribers(group)
    free = [partition for partition in _free(group, assignment) if consumers[partition[0]]]
    # Topics with few consumers first: the others can still go to underloaded members.
    free.sort(key=lambda partition: (len(consumers[partition[0]]), partition))
    _assign_free(free, consumers, assignment)
    _even_out(consumers, assignment)
    return assignment


def _assign_free(
    free: list[Partition], consumers: dict[UUID, list[str]], assignment: Assignment
) -> None:
    heaps: dict[UUID, list[tuple[int, str]]] = {}
    for topic_id, partition in free:
        heap = heaps.get(topic_id)
        if heap is None:
            heap = [(len(assignment[member]), member) for member in consumers[topic_id]]
            heapq.heapify(heap)
            heaps[topic_id] = heap
        member = _least_loaded(heap, assignment)
        assignment[member].add((topic_id, partition))
        heapq.heappush(heap, (len(assignment[member]), member))


def _least_loaded(heap: list[tuple[int, str]], assignment: Assignment) -> str:
    """Pop the least loaded member, refreshing entries that other topics made stale."""
    while True:
        load, member = heapq.heappop(heap)
        if load == len(assignment[member]):
            return member
        heapq.heappush(heap, (len(assignment[member]), member))


def _even_out(consumers: dict[UUID, list[str]], assignment: Assignment) -> None:
    """Move partitions while that evens the loads; each move lowers the sum of their squares."""
    moved = True
    while moved:
        moved = False
        for topic_id in sorted(consumers):
            while _move_one(topic_id, consumers[topic_id], assignment):
                moved = True


def _move_one(topic_id: UUID, members: list[str], assignment: Assignment) -> bool:
    if len(members) < 2:
        return False
    poorest = min(members, key=lambda member_id: (len(assignment[member_id]), member_id))
    floor = len(assignment[poorest]) + 1
    for member in sorted(members, key=lambda member_id: (-len(assignment[member_id]), member_id)):
        if len(assignment[member]) <= floor:
            return False
        owned = [partition for partition in assignment[member] if partition[0] == topic_id]
        if owned:
            partition = max(owned)
            assignment[member].discard(partition)
            assignment[poorest].add(partition)
            return True
    return False
