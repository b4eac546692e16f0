"""Which steps the results of a step depend on, and which steps write an app's outputs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.sends import sent_topics
from flowlog.streams.topology.graph.walks import reachable, steps_from
from flowlog.streams.topology.topology import SubTopology, Topology, all_steps


class Upstream:
    """A look-up of the steps that lie before a step, also across topics.

    writers: by topic, the steps that write it. None stands for those that only a running function knows.
    """

    def __init__(self, topology: Topology) -> None:
        self.writers = defaultdict[str | None, list[Node]](list)
        for node in all_steps(topology):
            for name in written_by(node):
                self.writers[name].append(node)
        self._repartitions: dict[Node, str] = {}
        self._time_givers = defaultdict[Node, list[Node]](list)
        for part in topology.sub_topologies:
            for written in part.writes:
                self.writers[written.topic.name].append(written.node)
                self._repartitions[written.node] = written.topic.name
            for node in steps_behind(part):
                if node.time.affects_results:
                    self._time_givers[node] += (
                        source.node for source in part.sources if source.moves_time
                    )

    def of(
        self, steps: Iterable[Node], more: Callable[[Node], Iterable[Node]] = lambda node: ()
    ) -> set[Node]:
        """These steps, and all that give them records, rows or their time. `more` names further ones."""
        return reachable(steps, lambda node: [*self._before(node), *more(node)])

    def of_records(self, steps: Iterable[Node]) -> set[Node]:
        """These steps, and all whose records flow into them. Tables that they only look up are left out."""

        def senders_to(node: Node) -> Iterator[Node]:
            yield from node.parents
            for topic in topics_read_by([node]):
                yield from self.writers.get(topic, ())

        return reachable(steps, lambda node: list(senders_to(node)))

    def topics_between(self, steps: set[Node]) -> set[str]:
        """The topics that these steps read, and the repartition topics that they write."""
        return topics_read_by(steps) | {
            self._repartitions[step] for step in steps & {*self._repartitions}
        }

    def _before(self, node: Node) -> Iterator[Node]:
        yield from (*node.parents, *node.side_stores, *looked_up_by(node))
        yield from self._time_givers.get(node, ())
        for topic in topics_read_by([node]):
            yield from self.writers.get(topic, ())


def steps_behind(sub_topology: SubTopology) -> set[Node]:
    """The steps whose time a task of this sub-topology moves."""
    return steps_from(*(source.node for source in sub_topology.sources))


def topics_by_exchange(topology: Topology, number: int) -> list[list[str]]:
    """The topics that lead to a sub-topology, the farthest first. A loop is gone round a few times."""
    inputs = defaultdict[str, set[str]](set)
    for part in topology.sub_topologies:
        for name in part.written_topics:
            inputs[name].update(part.topics)
    by_exchange: list[list[str]] = []
    topics = set(topology.sub_topologies[number].topics)
    seen = set[str]()
    while topics and len(by_exchange) <= len(seen):
        by_exchange.insert(0, sorted(topics))
        seen |= topics
        topics = {earlier for topic in topics for earlier in inputs[topic]}
    return by_exchange


def written_by(node: Node) -> set[str | None]:
    """The topics that a step writes, except repartition topics; None as in `Upstream.writers`."""
    names: set[str | None] = {
        topic.name for topic in (node.written_topic, node.late_topic) if topic
    }
    return names.union(*map(sent_topics, node.senders))


def looked_up_by(node: Node) -> list[Node]:
    """The tables, global ones too, in which a step looks up rows."""
    global_table = node.global_table_read
    return [*node.tables_read, *([global_table] if global_table else [])]


def topics_read_by(steps: Iterable[Node]) -> set[str]:
    """The topics that these steps read themselves."""
    return {topic.name for step in steps if (topic := step.read_topic)}
