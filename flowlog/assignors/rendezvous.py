"""The `flowlog` partition assignor: keeps partition p of a sub-topology's topics together.

It moves as few partitions as possible.

A *sub-topology* is a set of topics that have the same subscribers and are listed together in the
group setting `consumer.topics.together`. Unlisted topics are grouped by partition count. Partition
p of all its topics is one *unit* and goes to one member, so the inputs of a join are co-located. A
*pool* holds the units of all sub-topologies with the same subscribers.

Promises, for each pool of u units and m members:
- balance: each member has floor(u/m) or ceil(u/m) units;
- minimal movement: a member keeps its units, up to its share. When a member leaves, only its units
  move; when one joins, only its share moves;
- predictability: the owner is chosen by hashing the member's name (instance id, else member id)
  with the unit's, so the owners after a failure can be computed from the current assignment
  (`standby_assignment`).
Two pools merge if they differed only in the member that leaves, which may move other units too.
This never affects members of one app, because they subscribe to the same topics.

Rendezvous hashing with bounded loads: a unit goes to the member with the highest hash that has
room; sub-topologies are spread as evenly as that allows.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from flowlog.base.lazy import LazyModule

from .spec import Assignment, GroupSpec, Partition, kept, subscribers

if TYPE_CHECKING:
    import hashlib
else:
    hashlib = LazyModule("hashlib")


class Unit(NamedTuple):
    """Partitions that go to one member together: number `partition` of every topic in `topics`.

    The topics are sorted by name, and all have that partition.
    """

    name: str  # the sub-topology's first topic
    partition: int
    topics: tuple[UUID, ...]

    def partitions(self) -> Iterator[Partition]:
        return ((topic_id, self.partition) for topic_id in self.topics)


type Holders = dict[Unit, str]
type Score = Callable[[str, Unit], bytes]


def assign(group: GroupSpec) -> Assignment:
    assignment: Assignment = {member_id: set() for member_id in group.members}
    current = {
        partition: member_id for member_id, owned in kept(group).items() for partition in owned
    }
    for members, units in _pools(group):
        for unit, member_id in _assign_pool(group, members, units, current).items():
            assignment[member_id].update(unit.partitions())
    return assignment


def _pools(group: GroupSpec) -> Iterator[tuple[tuple[str, ...], list[Unit]]]:
    """The units by their consumers, in an order that does not depend on ids."""
    named = {name: names for names in group.together for name in names}
    subtopologies: dict[tuple[tuple[str, ...], object], list[UUID]] = defaultdict(list)
    for topic_id, consumers in subscribers(group).items():
        if consumers:
            topic = group.topics[topic_id]
            alike = named.get(topic.name, topic.partition_count)
            subtopologies[tuple(consumers), alike].append(topic_id)
    pools: dict[tuple[str, ...], list[Unit]] = defaultdict(list)
    for (members, _), topic_ids in subtopologies.items():
        topics = sorted(topic_ids, key=lambda t: group.topics[t].name)
        name = group.topics[topics[0]].name
        for partition in range(max(group.topics[t].partition_count for t in topics)):
            with_partition = tuple(t for t in topics if partition < group.topics[t].partition_count)
            pools[members].append(Unit(name, partition, with_partition))
    for members in sorted(pools):
        yield members, sorted(pools[members])


def _assign_pool(
    group: GroupSpec, members: tuple[str, ...], units: list[Unit], current: dict[Partition, str]
) -> Holders:
    names = {member_id: group.members[member_id].name.encode() for member_id in members}

    def score(member_id: str, unit: Unit) -> bytes:
        digest = hashlib.blake2b(names[member_id], digest_size=8)
        digest.update(b"\0%d\0" % unit.partition + unit.name.encode())
        return digest.digest()

    holders = {u: m for u in units if (m := _holder(u, current)) in names and m is not None}
    room = _Room(members, len(units), Counter(holders.values()))
    sizes = Counter(unit.name for unit in units)
    _shed(holders, room, sizes, score)
    spread = _Spread(sizes, holders, len(members))
    for unit in units:
        if unit not in holders:
            member_id = max(
                room.members_with_room(),
                key=lambda member: (spread.has_room(member, unit), score(member, unit)),
            )
            room.take(member_id)
            spread.take(member_id, unit)
            holders[unit] = member_id
    return holders


def _holder(unit: Unit, current: dict[Partition, str]) -> str | None:
    """The member that owns most of the unit's partitions; ties go to the lowest id."""
    counts = Counter(current[partition] for partition in unit.partitions() if partition in current)
    return max(sorted(counts), key=lambda member: counts[member], default=None)


class _Room:
    """The count of how many more units each member may take.

    The total equals the unassigned units.
    """

    def __init__(self, members: tuple[str, ...], unit_count: int, loads: Counter[str]) -> None:
        self.share, self.extras = divmod(unit_count, len(members))
        self.loads = {member_id: loads[member_id] for member_id in members}
        # Members above their share keep one extra unit, while extras remain.
        self.allowed = dict.fromkeys(members, self.share)
        for member_id in sorted(members, key=lambda member: (-self.loads[member], member)):
            if self.extras and self.loads[member_id] > self.share:
                self.allowed[member_id] += 1
                self.extras -= 1

    def excess(self, member_id: str) -> int:
        return max(self.loads[member_id] - self.allowed[member_id], 0)

    def members_with_room(self) -> Iterable[str]:
        return [
            member_id
            for member_id, load in self.loads.items()
            if load < self.allowed[member_id] or (self.extras and load == self.share)
        ]

    def take(self, member_id: str) -> None:
        if self.loads[member_id] >= self.allowed[member_id]:
            self.extras -= 1
            self.allowed[member_id] += 1
        self.loads[member_id] += 1


def _shed(holders: Holders, room: _Room, sizes: Counter[str], score: Score) -> None:
    """Revoke the units that exceed a member's share.

    Take from the member's most over-represented sub-topologies, so those spread evenly too. Within
    one, take the units for which underloaded members hash highest.
    """
    short = [
        member for member in room.members_with_room() if room.loads[member] < room.share
    ] or list(room.members_with_room())
    for member_id in sorted(room.loads):
        excess = room.excess(member_id)
        if not excess:
            continue
        owned = [unit for unit, holder in holders.items() if holder == member_id]
        owned.sort(key=lambda u: max(score(member, u) for member in short), reverse=True)
        left = Counter(unit.name for unit in owned)
        above_share = {}  # the sub-topology's surplus when each unit is considered
        for unit in owned:
            above_share[unit] = left[unit.name] - sizes[unit.name] / len(room.loads)
            left[unit.name] -= 1
        owned.sort(key=above_share.__getitem__, reverse=True)
        for unit in owned[:excess]:
            del holders[unit]
        room.loads[member_id] -= excess


class _Spread:
    """The limits on how many units of each sub-topology a member should have."""

    def __init__(self, sizes: Counter[str], holders: Holders, member_count: int) -> None:
        self._most = {name: -(-size // member_count) for name, size in sizes.items()}
        self._counts = Counter((member_id, unit.name) for unit, member_id in holders.items())

    def has_room(self, member_id: str, unit: Unit) -> bool:
        return self._counts[member_id, unit.name] < self._most[unit.name]

    def take(self, member_id: str, unit: Unit) -> None:
        self._counts[member_id, unit.name] += 1
