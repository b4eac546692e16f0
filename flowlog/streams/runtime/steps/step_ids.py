"""Makes the `fl.Ctx` of a task's steps, and keeps the counters behind `ctx.id`."""

from __future__ import annotations

from functools import partial
from typing import Any

from flowlog.streams.functions.context import Ctx
from flowlog.streams.runtime.results.cause_writer import CauseWriter
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import SubTopology

from .step_writer import StepWriter
from .task_context import TaskContext


class StepIds:
    """The record ids of all steps of one task."""

    def __init__(
        self, task_context: TaskContext, sub_topology: SubTopology, writer: StepWriter
    ) -> None:
        self.causes = CauseWriter(sub_topology)
        """Adds the ids to the records for repartition topics, where later steps need them."""
        self.has_event_ids = True
        """Whether `ctx.id` goes by the event for the events that its aggregate decides; see `jobs.outboxes`."""
        self._task_context = task_context
        self._writer = writer
        self._by_step = writer.inputs.ids

    def of(self, step: Node) -> RecordIds:
        """The ids of one step."""
        if step not in self._by_step:
            task_context = self._task_context
            self._by_step[step] = RecordIds(
                task_context.topology.app, step, is_replaying=not task_context.is_live
            )
        return self._by_step[step]

    def new_ctx(self, step: Node, key_serde: Serde[Any]) -> Ctx:
        """A context for a step that runs on the task thread."""
        return self.of(step).context(key_serde, partial(self._writer.send, step))

    @property
    def are_numbered(self) -> bool:
        """Whether a step numbers the records that come from one message, for `ctx.id`."""
        return bool(self.causes.topics) or any(ids.is_numbered for ids in self._by_step.values())

    def command_senders(self) -> list[str]:
        """The steps that have sent commands which a reset would make them send again."""
        return [step.name for step, ids in self._by_step.items() if ids.has_repeatable_commands]

    def committed(self) -> None:
        """A commit is durable."""
        for ids in self._by_step.values():
            ids.committed()
        self.causes.committed()
