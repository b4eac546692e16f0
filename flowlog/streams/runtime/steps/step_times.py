"""Keeps the steps of a task behind the times that earlier steps give their records.

`progress/step_time.py` has the rule for one such step. Any function may turn out to be one. So a step
behind a function has no time before its first record: the task's may already be past that record's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from typing import Any

from flowlog.streams.progress.step_time import StepTime
from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import CommittedStepTime, TaskPosition
from flowlog.streams.topology.analysis.calls import steps_behind
from flowlog.streams.topology.analysis.delays import may_backdate, output_delay_ms
from flowlog.streams.topology.graph.nodes import Node, StoreNode
from flowlog.streams.topology.graph.walks import in_order
from flowlog.streams.topology.topology import SubTopology

from .stages import OperatorStage, TaskStage


class StepTimes:
    """The times behind those steps of one task that may give records earlier times."""

    def __init__(
        self,
        sub_topology: SubTopology,
        stores: Mapping[str, Store],
        last: TaskPosition,
        *,
        has_one_partition: bool,
        stage_of: Callable[[StoreNode], OperatorStage],
    ) -> None:
        """Go on from the `last` commit. `stage_of` is called once records flow.

        `has_one_partition`: all the task's records come from one partition of the app's input.
        """
        self.by_step: dict[str, StepTime] = {}
        self.is_on = False
        """Whether any step has given a record an earlier time."""
        self._stage_of = stage_of
        self._steps = {step.name: step for step in _functions_in(sub_topology)}
        self._before: dict[Node, list[StepTime]] = {}
        self._before_topic: dict[str, list[StepTime]] = {}
        self._timed: dict[str, list[StoreNode]] = {}
        """By step, the stores behind it that go by time."""
        for step in self._steps.values():
            self._add(sub_topology, step, has_one_partition=has_one_partition)
        timed = {node for nodes in self._timed.values() for node in nodes}
        self.without_records: set[Node] = {node for node in timed if _is_unused(node, stores, last)}
        """The steps that have never had a record."""
        for name, saved in last.step_times.items():
            for heir in self._heirs(name, saved.stores):
                self.by_step[heir].restore(saved.state)
                self.is_on = True

    def _add(self, sub_topology: SubTopology, step: Node, *, has_one_partition: bool) -> None:
        behind = steps_behind(sub_topology, step)
        delay_ms = output_delay_ms(step, sub_topology.destinations)
        time = self.by_step[step.name] = StepTime(
            is_in_order=has_one_partition and delay_ms is None and not step.follows_merge,
            delay_ms=delay_ms or 0,
            on_begin=partial(self._begin, step.name),
        )
        for node in behind:
            self._before.setdefault(node, []).append(time)
        for written in sub_topology.writes:
            if written.node is step or written.node in behind:
                self._before_topic.setdefault(written.topic.name, []).append(time)
        self._timed[step.name] = [
            node for node in sub_topology.stores if node in behind and node.time.affects_results
        ]

    def _heirs(self, name: str, stores: Collection[str]) -> list[str]:
        """The steps that go on with a saved time: its own, or after a rename those before the same stores."""
        if name in self.by_step:
            return [name]
        return [
            step
            for step, nodes in self._timed.items()
            if nodes and all(node.name in stores or node in self.without_records for node in nodes)
            if any(node.name in stores for node in nodes) and not self.by_step[step].is_on
        ]

    def _begin(self, step: str, stream_time_ms: int) -> int:
        self.is_on = True
        own = self.by_step[step]
        own.time_ms = stream_time_ms  # So that it does not count below.
        used_ms = -1
        for stage in map(self._stage_of, self._timed[step]):
            self.note_rows(stage)
            if stage.now_ms >= 0:
                used_ms = max(used_ms, stage.now_ms + (stage.delay_ms or 0))
            if own.is_in_order:  # The earlier records of its batch count, wherever that began.
                used_ms = max(used_ms, self.time_of(stage.node, stream_time_ms))
        return used_ms

    # Times

    def note_rows(self, stage: TaskStage) -> None:
        """Note whether a step has got its first record. Call it before the step takes its rows."""
        if any(stage.inputs):
            self.without_records.discard(stage.node)

    def time_of(self, node: Node, stream_time_ms: int) -> int:
        """The stream time that a step sees, if the task has this one."""
        if node in self.without_records:
            return -1
        return _least(self._before.get(node, ()), stream_time_ms)

    def time_of_topic(self, topic: str) -> int | None:
        """The time that the records for a repartition topic have reached; None if it is the task's."""
        times = (time.time_ms for time in self._before_topic.get(topic, ()) if time.is_on)
        return min(times, default=None)

    def is_behind(self, node: Node) -> bool:
        """Whether an earlier step has given this step's records earlier times."""
        return any(time.is_on for time in self._before.get(node, ()))

    def with_inputs(self, time_of: Callable[[Node], int]) -> Iterator[tuple[StepTime, int]]:
        """Each time that is on, with that of the step's input. `time_of` says what calls hold back."""
        for name, time in self.by_step.items():
            if time.is_on:
                step = self._steps[name]
                held_ms = min(map(time_of, step.children))
                yield time, _least(self._before.get(step, ()), held_ms)

    def advance_to(self, node: Node, time_ms: int) -> None:
        """Move the times before a step, without a record."""
        for time in self._before.get(node, ()):
            if time.is_on:
                time.advance(time_ms)

    def take_over(self, live: TaskPosition) -> bool:
        """In a rebuild, go as far as the live version's task; return whether that has moved a time."""
        before = self.save()
        for name, time in self.by_step.items():
            if time.is_on:
                stores = (node.name for node in self._timed[name] if node.name in live.stores)
                time.advance(max(map(live.time_of, stores), default=-1))
                if not self._timed[name] and name in live.step_times:
                    time.advance(live.step_times[name].state.time_ms)
        return self.save() != before

    def position_fields(self) -> dict[str, Any]:
        """What a commit keeps."""
        return {
            "step_times": self.save(),
            "unused": tuple(sorted(node.name for node in self.without_records)),
        }

    def save(self) -> dict[str, CommittedStepTime]:
        """See `TaskPosition.step_times`."""
        return {
            name: CommittedStepTime(time.save(), tuple(node.name for node in self._timed[name]))
            for name, time in self.by_step.items()
            if time.is_on
        }


def _least(times: Collection[StepTime], time_ms: int) -> int:
    for time in times:
        if time.is_on and time.time_ms < time_ms:
            time_ms = time.time_ms
    return time_ms


def _functions_in(sub_topology: SubTopology) -> list[Node]:
    """The task's steps that may give records earlier times, each after those before it."""
    roots = [source.node for source in sub_topology.entries]
    own = set[Node]().union(*(steps_behind(sub_topology, root) for root in roots))
    return [step for step in in_order(roots) if step in own and may_backdate(step)]


def _is_unused(node: Node, stores: Mapping[str, Store], last: TaskPosition) -> bool:
    """Whether a step has never had a record. An empty store alone may be one whose rows have expired."""
    if node.name in last.stores and node.name not in last.unused and last.stream_time_ms >= 0:
        return False
    scans = (stores[own.name].scan(b"", None) for own in (node, *node.side_stores))
    return not any(next(iter(scan), None) for scan in scans)
