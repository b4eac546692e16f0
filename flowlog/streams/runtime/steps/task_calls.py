"""The async calls of one task, and what the task may do while they run.

Where it can, it starts calls before the task takes their messages (`LookAhead`). Any other step starts
its calls in the middle of a batch or a flush. Then the task waits: it takes no input, keeps its time, and
is left out of commits until that batch or flush has ended. The worker's other tasks go on.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology, Topology

from .async_stage import AsyncStage, may_suspend
from .look_ahead import LookAhead
from .pulse import Pulse

if TYPE_CHECKING:
    from flowlog.streams.progress.inputs import Inputs

    from .stages import TaskStage


class TaskCalls:
    """Used by the task thread only."""

    def __init__(
        self,
        topology: Topology,
        sub_topology: SubTopology,
        stages: Sequence[AsyncStage],
        pool: CallPool,
        pulse: Pulse,
    ) -> None:
        self.stages = [one for one in stages if one.may_suspend and one.node not in topology.off]
        """The steps that use the pool."""
        by_node: dict[Node, AsyncStage] = {stage.node: stage for stage in self.stages}
        found = {
            source.topic.name: LookAhead(source, by_node, pool, pulse)
            for source in sub_topology.sources
            if not (source.is_repartition and topology.is_merged_by_time(source.topic.name))
        }
        self.look_aheads = {topic: one for topic, one in found.items() if one}
        self.held = _held_steps(sub_topology, self.stages)
        """The steps that run after several turns of the inputs, not after each."""
        self.owes_commit = False
        """Whether a commit has left the task out. It takes no more input before the next."""
        self._one_by_one = {s.topic.name for s in sub_topology.sources if s.is_one_by_one}
        self._pool = pool

    @property
    def is_waiting(self) -> bool:
        """Whether the task is in the middle of a batch or a flush."""
        return any(stage.is_waiting for stage in self.stages) if self.stages else False

    def stops_at(self, stage: TaskStage) -> bool:
        """Whether this stage waits, so that the later ones must not get their turn."""
        return any(one.is_waiting and one.inputs is stage.inputs for one in self.stages)

    @property
    def may_go_on(self) -> bool:
        """Whether all calls that the task waits for have ended."""
        return all(stage.are_calls_done() for stage in self.stages)

    @property
    def is_ahead(self) -> bool:
        """Whether it has looked at messages that the task has not taken."""
        return any(one.seen_count for one in self.look_aheads.values())

    @property
    def is_running(self) -> bool:
        """Whether any of its calls has not ended."""
        ahead = self.look_aheads.values()
        return not self.may_go_on or any(
            one.ready_count(one.seen_count) < one.seen_count for one in ahead
        )

    @property
    def longest_s(self) -> float:
        """The duration of the slowest recent call."""
        return max(stage.longest_s for stage in self.stages)

    def look_ahead(self, inputs: Inputs) -> None:
        """Start the calls for more of the buffered messages."""
        for topic, one in self.look_aheads.items():
            if room := one.room():
                one.see(inputs[topic].peek(one.seen_count, room))
            one.maybe_flush(len(inputs[topic]))

    def allowed_count(self, topic: str, limit: int) -> int:
        """How many of a topic's next messages the task may take, at most `limit`."""
        if topic in self._one_by_one:  # The task cannot wait between two messages of a batch.
            limit = 1
        one = self.look_aheads.get(topic)
        return limit if one is None else one.ready_count(limit)

    def drop_unstarted(self) -> None:
        """The task is about to leave: keep only the messages that running calls need."""
        for one in self.look_aheads.values():
            one.drop_unstarted()

    def stop_looking_ahead(self) -> None:
        """Cancel the calls for messages that the task has not taken."""
        for one in self.look_aheads.values():
            one.clear()

    def cancel(self) -> None:
        """Cancel all calls. A task that was waiting cannot go on afterwards."""
        self.stop_looking_ahead()
        for stage in self.stages:
            self._pool.cancel(stage.calls)


def may_query(sub_topology: SubTopology) -> bool:
    """Whether a step may query any table and wait for the result."""
    functions = (stage.node.record_function for stage in sub_topology.stages)
    return any(one is not None and may_suspend(one.call) for one in functions)


def _held_steps(sub_topology: SubTopology, stages: Sequence[AsyncStage]) -> set[Node]:
    """Inputs may alternate with every record, so a turn alone would run one call at a time."""
    sources = sub_topology.sources
    if not stages or len(sources) == 1 or any(source.is_one_by_one for source in sources):
        return set()
    held = sub_topology.independent_from(stages[0].node)
    return held if held.issuperset(stage.node for stage in stages) else set()
