"""Tells a task's tables with `time_per_key=True` when a key's time may move, and when a key is idle.

After `by`, or behind a merge, a key's records come by several ways. One that was written first may
arrive last. So the times that keys have reached count only once the task has processed all input that
was written before those records, whatever its workers do meanwhile.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING

from flowlog.streams.operators.windows.key_time_table import KeyTimeTable
from flowlog.streams.runtime.steps.stages import OperatorStage

from .holds import TaskHold

if TYPE_CHECKING:
    from .task import Task


class KeyTimesHold(TaskHold):
    """The hold of a task's tables that keep a time for each key."""

    is_polled = True

    def __init__(self, task: Task, arrival_s: float) -> None:
        super().__init__(task)
        self._arrival_s = arrival_s
        self._collected: list[KeyTimeTable] = []
        self._written_s = -inf
        """The records of the collected keys were written by this time."""
        self._offsets: dict[str, int] | None = None
        """All input from before that time lies below these offsets, once it has arrived."""

    @cached_property
    def _stages(self) -> list[OperatorStage]:
        return [stage for stage in self.task.pipeline.operator_stages if stage.node.time.is_per_key]

    def _tables(self) -> list[KeyTimeTable]:
        """An erasure may give a stage a new operator, and a rebuild may leave it without one."""
        operators = (stage.operator for stage in self._stages)
        return [table for table in operators if isinstance(table, KeyTimeTable)]

    @property
    def owes_records(self) -> bool:
        return any(table.owes_windows for table in self._tables())

    def start(self) -> None:
        self.written()

    def written(self) -> None:
        progress = self.task.progress
        progress.awaits_earlier_input = any(
            table.has_waiting_keys and not table.is_held for table in self._tables()
        )

    def follow(self) -> None:
        """Move the keys whose earlier records have all been processed. Call it in each pass of the loop."""
        progress = self.task.progress
        if not self._collected:
            self._collected = [
                table for table in self._tables() if not table.is_held and table.collect()
            ]
            self._written_s = progress.taken_s
            self._offsets = None
        if self._collected and self._has_earlier_input():
            for table in self._collected:
                table.release()
            self._collected = []
            progress.needs_commit = True
        self.written()

    def _has_earlier_input(self) -> bool:
        task = self.task
        if all(table.has_one_partition for table in self._collected):
            return True
        if self._offsets is None:
            if task.progress.processed_s < self._written_s + self._arrival_s:
                return False
            inputs = task.progress.inputs
            self._offsets = {topic: inputs[topic].received_offset for topic in inputs}
        if not task.calls.has_records:
            return True
        processed = {topic: task.progress.processed_offset(topic) for topic in self._offsets}
        settled = task.calls.settled_offsets(list(task.calls.by_step), processed)
        return all(settled[topic] >= offset for topic, offset in self._offsets.items())

    def close_idle(self, now_s: float, idle_tables: Collection[str]) -> None:
        """Close the keys that have had no record for their table's `idle_close`.

        `idle_tables`: those whose whole task is idle. Only then has an earlier step emitted all it holds.
        """
        task = self.task
        progress = self.task.progress
        processed_s = min(progress.processed_s, task.calls.oldest_s)
        clock_ms = progress.idleness.clock_ms
        for stage in self._stages:
            node = stage.node
            table = stage.operator
            if node.idle_close_ms is None or not isinstance(table, KeyTimeTable):
                continue
            is_known = processed_s > -inf and not progress.inputs.awaits_producers
            if table.is_held or not is_known:
                since_ms = -inf
            elif node.name in idle_tables:
                since_ms = inf
            else:
                since_ms = (
                    -inf if node.has_held_input else clock_ms(processed_s) - node.idle_close_ms
                )
            if table.close_idle(now_ms=clock_ms(now_s), idle_since_ms=since_ms):
                progress.needs_commit = True
