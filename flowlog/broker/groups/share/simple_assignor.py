"""The `simple` assignor for share groups. Pure.

Each partition goes to as many members as it takes to give every member one, the same number for
all; each member gets as many partitions as any other, or one more; and a member keeps what it has
where that allows it. Where members subscribe to different topics that holds for each topic apart.

Source: KIP-932; `SimpleAssignor` in apache/kafka, group-coordinator.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Final
from uuid import UUID

from flowlog.broker.groups.records.modern import NOTHING, Target

type Partition = tuple[UUID, int]

SIMPLE: Final = "simple"


def assign(
    subscriptions: Mapping[str, Set[UUID]],
    partitions: Mapping[UUID, Iterable[int]],
    before: Mapping[str, Target],
) -> dict[str, Target]:
    """Compute each member's target from the `partitions` of its subscribed topics."""
    given: dict[str, dict[UUID, set[int]]] = {member_id: {} for member_id in subscriptions}
    for topic_ids in _together(subscriptions):
        members = sorted(member for member, topics in subscriptions.items() if topic_ids <= topics)
        rows = [
            (topic, index)
            for topic in sorted(topic_ids)
            for index in sorted(partitions.get(topic, ()))
        ]
        for member_id, (topic_id, partition) in _distribute(members, rows, before):
            given[member_id].setdefault(topic_id, set()).add(partition)
    return {
        member: {topic: frozenset(indexes) for topic, indexes in topics.items()}
        for member, topics in given.items()
    }


def _together(subscriptions: Mapping[str, Set[UUID]]) -> list[frozenset[UUID]]:
    """The topic sets to assign together: all if subscriptions are equal, else one per topic."""
    distinct = {frozenset(topics) for topics in subscriptions.values()}
    if len(distinct) == 1:
        return [*distinct]
    return [frozenset({topic_id}) for topic_id in set().union(*distinct)]


def _distribute(
    members: Sequence[str], rows: Sequence[Partition], before: Mapping[str, Target]
) -> set[tuple[str, Partition]]:
    """Pairs of a member and a partition that it gets."""
    if not members or not rows:
        return set()
    sharing = -(-len(members) // len(rows))  # members of each partition
    least, more = divmod(len(rows) * sharing, len(members))  # `more` of them get one more
    pairs: set[tuple[str, Partition]] = set()
    load = dict.fromkeys(members, 0)
    sharers = dict.fromkeys(rows, 0)
    for member_id in members:
        for partition in _each(before.get(member_id, NOTHING)):
            if sharers.get(partition, sharing) == sharing:
                continue  # it has enough already, or is not shared out here
            if load[member_id] >= least + (more > 0):
                break
            more -= load[member_id] == least
            pairs.add((member_id, partition))
            load[member_id] += 1
            sharers[partition] += 1
    _fill(pairs, load, {row: sharing - count for row, count in sharers.items()})
    return pairs


def _each(target: Target) -> Iterator[Partition]:
    for topic_id in sorted(target):
        for partition in sorted(target[topic_id]):
            yield topic_id, partition


def _fill(
    pairs: set[tuple[str, Partition]], load: Mapping[str, int], wanted: Mapping[Partition, int]
) -> None:
    """Give each partition the members that it still needs, least loaded first."""
    idle = [(count, member_id) for member_id, count in load.items()]
    heapq.heapify(idle)
    for partition, count in wanted.items():
        passed: list[tuple[int, str]] = []
        while count:
            busy, member_id = heapq.heappop(idle)
            if (member_id, partition) not in pairs:
                pairs.add((member_id, partition))
                busy += 1
                count -= 1
            passed.append((busy, member_id))
        for row in passed:
            heapq.heappush(idle, row)
