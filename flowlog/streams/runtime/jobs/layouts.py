"""Rolling upgrades: lets joins, windows and sorters store their state in newer, more compact layouts.

These are the rows of `LAYOUT_FORMAT` and `PACKED_FORMAT`, and the `FormatGate` says when they are
allowed. Among them are *panes*: slices of time whose partial aggregates overlapping windows share.
The job also asks for `VIEWS_FORMAT`, if the app has gathered views.

The earlier rows need no conversion: the steps read both layouts.
With `OLD_LAYOUTS` set, joins and sessions convert the new rows back, some at each commit.
Panes are given up before their task takes input, also if changed code cannot use them.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowlog.streams.formats import LAYOUT_FORMAT, PACKED_FORMAT, VIEWS_FORMAT
from flowlog.streams.operators.operator import Operator
from flowlog.streams.runtime.tasks.holds import TaskHold
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import PLAIN_BYTES_MAX, LayoutUse, TaskPosition
from flowlog.streams.topology.code.batch_plan import plan_batches
from flowlog.streams.topology.graph.nodes import StoreNode
from flowlog.streams.topology.topology import SubTopology, Topology
from flowlog.streams.windows.panes import read_cursor

from .job import IsOver, Job, JobTools, Need

log: Final = logging.getLogger("flowlog.streams.tasks")

_ENTRY_BYTES: Final = 17  # beside a name in a commit: its quotes, and a time


class LayoutHold(TaskHold):
    """The job's state in one task: which layouts its stores may use, and do use.

    While stores give up their panes, it holds the input, the time and the queries of these.
    """

    def __init__(self, task: Task, last: LayoutUse, *, is_wanted: bool, is_allowed: bool) -> None:
        super().__init__(task)
        self.is_allowed = is_allowed
        self._committed = last
        self._least = LayoutUse.READABLE if is_wanted else LayoutUse.UNKNOWN
        self._converting = [
            node
            for node in task.sub_topology.stores
            if node.panes and not (is_wanted and node.uses_panes) and self._has_panes(node)
        ]

    def start(self) -> None:
        self.allow(is_allowed=self.is_allowed)
        self._converting = [
            node for node in self._converting if not self.task.pipeline.stage_of(node).is_off
        ]
        self._hold()

    def allow(self, *, is_allowed: bool) -> None:
        self.is_allowed = is_allowed
        for stage in self.task.pipeline.operator_stages:
            stage.operator.may_use_new_layout = is_allowed

    def allow_packed_format(self) -> None:
        self.task.pipeline.may_use_packed_format = True
        for stage in self.task.pipeline.operator_stages:
            stage.operator.may_use_packed_format = True

    def convert(self) -> None:
        """Take one step. The task must have nothing to commit before, and be committed after."""
        node = self._converting[0]
        task = self.task
        assert node.panes is not None, node.name
        flushed = node.panes.give_up_some(task.stores[node.name], Operator.step_rows)
        task.pipeline.migrated[node.name] = flushed

    def _has_panes(self, node: StoreNode) -> bool:
        return read_cursor(self.task.stores[node.name]) is not None

    def _hold(self) -> None:
        self.holds_input = self.holds_time = self.holds_handover = bool(self._converting)
        self.holds_steps = self.holds_input
        self.incomplete = frozenset(node.name for node in self._converting)

    def position_fields(self) -> Mapping[str, Any]:
        return {"layouts": self._use()}

    def written(self) -> None:
        before = self._committed
        self._committed = self._use()
        if before is LayoutUse.STORED and self._committed is LayoutUse.UNKNOWN:
            log.info("%s: task %s has only the layouts of 0.2.0 now", self.task.app, self.task.id)
        if self._converting and not self._has_panes(self._converting[0]):
            self.task.pipeline.stage_of(self._converting.pop(0)).build_again()
            self._hold()
            self.task.holds.refresh()

    @property
    def is_outdated(self) -> bool:
        """Whether the last commit has a higher format than the task needs now."""
        return self._committed is LayoutUse.STORED and self._use() is not LayoutUse.STORED

    def _use(self) -> LayoutUse:
        """What the next commit says about layouts.

        A step that a rebuild has switched off does not know its rows.
        """
        stages = self.task.pipeline.operator_stages
        is_unknown = self._committed is LayoutUse.STORED and any(stage.is_off for stage in stages)
        is_stored = is_unknown or self._converting or any(stage.has_new_layout for stage in stages)
        return LayoutUse.STORED if is_stored else self._least


def _has_use_for_packed_format(topology: Topology, sub_topology: SubTopology) -> bool:
    """Whether a store or a repartition topic can use `PACKED_FORMAT`, or names fill much of each commit."""
    names = [node.name for node in sub_topology.stores] + [
        written.destination.name for written in sub_topology.writes
    ]
    is_wide = sum(len(name) + _ENTRY_BYTES for name in names) > PLAIN_BYTES_MAX // 2
    if is_wide or any(node.uses_packed_format for node in sub_topology.stores):
        return True
    return (
        plan := plan_batches(topology, sub_topology)
    ) is not None and plan.makes_partial_aggregates


class LayoutJob(Job[LayoutHold]):
    """The job that tells tasks when new layouts are allowed, and lets stores give up panes."""

    name = "a change of layouts"

    def __init__(self, tools: JobTools) -> None:
        super().__init__(tools)
        has_use = any(node.knows_new_layout for _, node in tools.task_context.topology.stores())
        self._is_wanted = has_use and not tools.session_context.formats.keeps_old_formats
        self._is_allowed = self._is_wanted and tools.session_context.formats.allows(LAYOUT_FORMAT)
        topology = tools.task_context.topology
        self._wants_packed_format = any(
            _has_use_for_packed_format(topology, sub_topology)
            for sub_topology in topology.sub_topologies
        )
        if self._wants_packed_format:  # An app without commits begins at once.
            tools.session_context.formats.allows(PACKED_FORMAT)
        self._awaits_views_format = any(part.exchanges for part in topology.sub_topologies)
        self._ask_for_views_format()

    def _ask_for_views_format(self) -> None:
        if self._awaits_views_format:
            self._awaits_views_format = not self._session_context.formats.allows(VIEWS_FORMAT)

    def join(self, task: Task, last: TaskPosition) -> LayoutHold:
        self._is_allowed |= self._is_wanted and last.layouts is LayoutUse.STORED
        return LayoutHold(
            task, last.layouts, is_wanted=self._is_wanted, is_allowed=self._is_allowed
        )

    def poll(self, holds: Sequence[LayoutHold]) -> Sequence[LayoutHold]:
        if holds:
            self._ask_for_views_format()
        if self._is_wanted and holds:
            self._is_allowed |= self._session_context.formats.allows(LAYOUT_FORMAT)
        if self._is_allowed:
            for hold in holds:
                if not hold.is_allowed:
                    hold.allow(is_allowed=True)
        waiting = [
            hold
            for hold in holds
            if self._wants_packed_format and not hold.task.pipeline.may_use_packed_format
        ]
        if waiting and self._session_context.formats.allows(PACKED_FORMAT):
            for hold in waiting:
                hold.allow_packed_format()
        return [
            hold for hold in holds if hold.holds_input or (not self._is_wanted and hold.is_outdated)
        ]

    def need(self, hold: LayoutHold) -> Need:
        return Need.COMMIT

    def step(self, hold: LayoutHold, is_over: IsOver) -> bool:
        hold.task.progress.needs_commit = True
        if hold.holds_input:
            hold.convert()
        return True
