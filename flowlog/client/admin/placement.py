"""Plans partition reassignments for `flowlog cluster`: balanced, rack-aware, and with few moves. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import product

from flowlog.errors import FlowlogError

TopicPartition = tuple[str, int]
Replicas = tuple[int, ...]


def plan_placement(
    now: Mapping[TopicPartition, Replicas],
    racks: Mapping[int, str | None],
    *,
    leaving: Collection[int] = (),
    copies: int = 1,
) -> dict[TopicPartition, Replicas]:
    """New replica lists for the partitions that should move, with the preferred leader first.

    `racks`: the eligible brokers and their racks. `leaving`: move only these brokers' replicas;
    they must not be in `racks`. `copies`: the minimum replication factor. Each topic is balanced
    separately, because its partitions have similar load while different topics do not.

    Raises:
        FlowlogError: NOT_ENOUGH_BROKERS: a partition has more replicas than eligible brokers.
    """
    wanted = {key for key, nodes in now.items() if not leaving or set(leaving) & set(nodes)}
    for topic, index in sorted(wanted):
        count = max(copies, len(now[topic, index]))
        if count > len(racks):
            raise FlowlogError(
                f"{topic}-{index}: {count} replicas, but only {len(racks)} eligible broker(s)",
                code="NOT_ENOUGH_BROKERS",
                hint="start the brokers that are down, or add a broker first",
            )
    plan = _Plan(now, racks, wanted)
    plan.fill({key: max(copies, len(now[key])) for key in wanted})
    while not leaving and plan.even_out():
        pass
    plan.count_leaders()
    while plan.choose_leaders():
        pass
    return {key: tuple(nodes) for key, nodes in plan.placed.items() if tuple(nodes) != now[key]}


class _Plan:
    """A placement being improved. Every step reduces an imbalance, so the search terminates."""

    def __init__(
        self,
        now: Mapping[TopicPartition, Replicas],
        racks: Mapping[int, str | None],
        wanted: Collection[TopicPartition],
    ) -> None:
        self._racks = racks
        self.placed = {
            key: [node for node in replicas if node in racks]
            for key, replicas in sorted(now.items())
            if key in wanted
        }
        self._copies: Counter[tuple[str, int]] = Counter()
        """Replica counts by topic and broker; the topic "" holds the totals."""
        self._leads: Counter[tuple[str, int]] = Counter()
        for (topic, index), replicas in now.items():
            for node in self.placed.get((topic, index), replicas):
                _count(self._copies, topic, node, 1)
            if (topic, index) not in wanted:
                _count(self._leads, topic, replicas[0], 1)

    def fill(self, counts: Mapping[TopicPartition, int]) -> None:
        """Add replicas until each partition has the number given in `counts`."""
        for key, nodes in self.placed.items():
            while len(nodes) < counts[key]:
                free = [node for node in self._racks if node not in nodes]
                node = min(free, key=partial(self._load, key[0], nodes))
                nodes.append(node)
                _count(self._copies, key[0], node, 1)

    def _load(self, topic: str, nodes: Sequence[int], node: int) -> tuple[int, ...]:
        copies = self._copies
        return self._crowd(nodes, node), copies[topic, node], copies["", node], node

    def _crowd(self, nodes: Sequence[int], node: int) -> int:
        """How many of the nodes are in the node's rack."""
        rack = self._racks[node]
        return 0 if rack is None else sum(self._racks[other] == rack for other in nodes)

    def even_out(self) -> bool:
        """Move replicas to improve rack spread or balance; return whether any moved."""
        has_moved = False
        for (topic, _), nodes in self.placed.items():
            for place, target in product(range(len(nodes)), self._racks):
                source = nodes[place]
                if target in nodes:
                    continue
                others = nodes[:place] + nodes[place + 1 :]
                less_crowded = self._crowd(others, source) - self._crowd(others, target)
                if (less_crowded, *_gain(self._copies, topic, source, target)) > (0, 0, 0):
                    nodes[place] = target
                    _count(self._copies, topic, source, -1)
                    _count(self._copies, topic, target, 1)
                    has_moved = True
        return has_moved

    def count_leaders(self) -> None:
        """Call after `even_out` and before `choose_leaders`."""
        for (topic, _), nodes in self.placed.items():
            _count(self._leads, topic, nodes[0], 1)

    def choose_leaders(self) -> bool:
        """Reorder replicas to balance preferred leaders; return whether any changed."""
        has_changed = False
        for (topic, _), nodes in self.placed.items():
            for place in range(1, len(nodes)):
                first = nodes[0]
                other = nodes[place]
                if _gain(self._leads, topic, first, other) > (0, 0):
                    nodes[0] = other
                    nodes[place] = first
                    _count(self._leads, topic, first, -1)
                    _count(self._leads, topic, other, 1)
                    has_changed = True
        return has_changed


def _count(counter: Counter[tuple[str, int]], topic: str, node: int, change: int) -> None:
    counter[topic, node] += change
    counter["", node] += change


def _gain(
    counter: Counter[tuple[str, int]], topic: str, source: int, target: int
) -> tuple[int, int]:
    """The gain in balance from moving one from source to target: for the topic, and overall."""
    in_topic = counter[topic, source] - counter[topic, target] - 1
    return in_topic, counter["", source] - counter["", target] - 1
