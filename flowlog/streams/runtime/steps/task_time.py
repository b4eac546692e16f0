"""The stream time of a task, and the time that each of its steps sees.

Records move the task's time as they run through the steps. `TaskProgress` moves it by the watermarks
of other tasks, and when an input is idle. In most apps, all steps have that time. Otherwise each of
these times follows from the one above it:

    stream_time_ms   the task's
    input_time_ms    how far a step's input is. It stays at the oldest record that waits for a call
                     before the step. Behind a function that gives records earlier times, it follows
                     those. Behind one that may do so, it is -1 until the step's first record.
    time_of          what a step sees. It moves past the last window when the input has ended, and it
                     stays behind while a job, such as a backfill, brings earlier records.
    stage.now_ms     what the step's operator goes by. Behind steps that hold rows back until a commit,
                     it trails by their `delay_ms`, and moves only in a flush.
    expiry_ms        what retention counts by. The end of the input does not move it.

Two kinds of operator keep a further time. A join forgets rows by one that stands still while an input
is silent (`set_join_time`). A table with `time_per_key=True` closes each key's windows by its own.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Protocol

from flowlog.streams.state.store import Store
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.delays import outlasts_silence
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology

from .stages import OperatorStage, delayed_ms
from .step_times import StepTimes
from .task_context import TaskContext


class Holds(Protocol):
    """What a task's holds say about the time of its steps; see `TaskHold`."""

    @property
    def held_times(self) -> Mapping[Node, int]: ...

    @property
    def end_times(self) -> Mapping[Node, int]: ...

    @property
    def has_waiting_records(self) -> bool: ...

    def limit_time(self, step: Node, stream_time_ms: int) -> int: ...


class TaskTime:
    """The event time of one task and its steps. Each stage with an operator registers with `add`."""

    def __init__(
        self,
        task_context: TaskContext,
        sub_topology: SubTopology,
        stores: Mapping[str, Store],
        last: TaskPosition,
        holds: Holds,
    ) -> None:
        """Go on from the `last` commit."""
        topology = task_context.topology
        self.stream_time_ms = last.stream_time_ms
        """The latest event time that counts; -1 before any record."""
        self.wall_clock = task_context.wall_clock
        self.has_wall_timers = any(stage.node.time.has_wall_timers for stage in sub_topology.stages)
        self._holds = holds
        self._off = topology.off
        self._stages: dict[Node, OperatorStage] = {}
        self._joins: list[OperatorStage] = []
        self._join_time_ms: int | None = None
        self.step_times = StepTimes(
            sub_topology,
            stores,
            last,
            has_one_partition=topology.has_one_partition(
                sub_topology, task_context.partition_counts
            ),
            stage_of=self._stages.__getitem__,
        )

    def add(self, stage: OperatorStage) -> None:
        """Keep a new stage informed of the holds, and of the time of joins."""
        self._stages[stage.node] = stage
        self._apply_holds_to(stage)
        if outlasts_silence(stage.node):
            self._joins.append(stage)
            self.set_join_time(self._join_time_ms)

    # The time of a step

    def time_of(self, step: Node) -> int:
        """The stream time that a step sees."""
        time_ms = max(self.input_time_ms(step), self._holds.end_times.get(step, -1))
        return min(time_ms, self._holds.held_times.get(step, time_ms))

    def input_time_ms(self, step: Node) -> int:
        """The time that a step's input has reached. Its stage applies the times of jobs itself."""
        return self.step_times.time_of(step, self._holds.limit_time(step, self.stream_time_ms))

    def expiry_ms(self, stage: OperatorStage) -> int:
        """The time by which a stage's stored rows expire."""
        return stage.expiry_ms(self.step_times.time_of(stage.node, self.stream_time_ms))

    def time_of_topic(self, topic: str) -> int | None:
        """The time that the records for a repartition topic have reached; None if it is the task's."""
        return self.step_times.time_of_topic(topic)

    # Moving it

    def apply_holds(self) -> None:
        """Give the stages the times that jobs have for them now; the others follow the task's again."""
        for stage in self._stages.values():
            self._apply_holds_to(stage)

    def _apply_holds_to(self, stage: OperatorStage) -> None:
        holds = self._holds
        stage.hold(held_ms=holds.held_times.get(stage.node), end_ms=holds.end_times.get(stage.node))

    def set_join_time(self, time_ms: int | None) -> None:
        """Give the joins the time by which they forget rows; None if that is the stream time."""
        self._join_time_ms = time_ms
        for stage in self._joins:
            own_ms = None if time_ms is None else delayed_ms(time_ms, stage.delay_ms)
            stage.operator.join_time_ms = own_ms

    def follow_step_times(self, wait_ms: int, *, is_silent: bool) -> bool:
        """Move the times behind steps as far as the input allows; return whether one has moved."""
        has_moved = False
        held_ms = partial(self._holds.limit_time, stream_time_ms=self.stream_time_ms)
        for time, input_ms in self.step_times.with_inputs(held_ms):
            before_ms = time.time_ms
            time.follow(input_ms, wait_ms)
            if is_silent and not self._holds.has_waiting_records:
                time.catch_up(input_ms)
            has_moved |= time.time_ms > before_ms
        return has_moved

    # What waits for it

    def held_until_ms(self, step: Node) -> int | None:
        """The step's own time at which its open windows are all closed; None if it has none."""
        stage = self._stages.get(step)  # Some branches of a merge run in other tasks.
        return None if stage is None else stage.operator.held_until_ms()

    def is_holding(self, step: Node) -> bool:
        """Whether a step holds results back until time advances."""
        if step in self._off:
            return True  # It may, so its readers must not get ahead of those of the live version.
        return any(
            self._stages[node].operator.is_holding()
            for node in (step, step.schedule)
            if node in self._stages
        )
