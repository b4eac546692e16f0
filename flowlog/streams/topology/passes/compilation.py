"""The working state that the compiler's passes share while they turn an app's steps into a topology."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from flowlog.streams.topology.graph.nodes import (
    Node,
    SourceNode,
    TableSourceNode,
)
from flowlog.streams.topology.graph.topics import Exchange, Topic
from flowlog.streams.topology.graph.walks import (
    steps_in_task,
)
from flowlog.streams.topology.topology import (
    Topology,
)

Root = SourceNode | TableSourceNode


@dataclass
class Compilation:
    """The compiler's working state for one app: its declared steps, and the topology built so far.

    roots: the steps that read the app's topics.
    steps: all of them, each after its inputs.
    declared: the topics that the app names, also if no step uses them.
    topology: the result so far.
    needless_repartitions: the steps that get no such topic; see `analysis.single_partition`.
    repartitions: by the step that writes it, each repartition topic or exchange.
    readers: the step that reads each such topic, with the one that writes it.
    parts: the roots and readers of each sub-topology.
    """

    roots: Sequence[Root]
    steps: Sequence[Node]
    declared: Sequence[Topic[Any, Any]]
    topology: Topology
    needless_repartitions: frozenset[Node] = frozenset()
    repartitions: dict[Node, Topic[Any, Any]] = field(default_factory=dict)
    readers: dict[Node, Node] = field(default_factory=dict)
    parts: list[list[Root]] = field(default_factory=list)

    def steps_of[N: Node](self, kind: type[N]) -> list[N]:
        """The steps of one class.

        For a pass that rewrites the steps of one kind. Any other pass asks for facts.
        """
        return [step for step in self.steps if isinstance(step, kind)]

    def written_behind(self, root: Node) -> Mapping[Node, Topic[Any, Any]]:
        """The `repartitions` as they apply in a root's task. The views' task writes no exchange."""
        if not isinstance(root.read_topic, Exchange):
            return self.repartitions
        written = self.repartitions.items()
        return {step: topic for step, topic in written if not isinstance(topic, Exchange)}

    def steps_behind(self, roots: Iterable[Node]) -> list[Node]:
        """The steps of the task that reads these, in order."""
        reached = {
            step for root in roots for step in steps_in_task(root, self.written_behind(root))
        }
        return [step for step in self.steps if step in reached]

    def update(self, **fields: Any) -> None:
        """Set fields of the result."""
        self.topology = replace(self.topology, **fields)
