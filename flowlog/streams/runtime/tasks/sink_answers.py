"""Marks the answers of gathered views in the topics of their sinks; see `connectors/answer_marks.py`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

from flowlog.streams.connectors.answer_marks import GOES_ON, NEXT_COMMIT
from flowlog.streams.operators.gathering.staged_rows import StagedRows
from flowlog.streams.runtime.results.outputs import Outputs
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.steps.views_task import ViewsTask
from flowlog.streams.topology.graph.nodes import Node, StoreNode

BindRows = Callable[[StoreNode, Collection[Node]], Callable[[Sequence[Any]], None]]
"""See `Task.bind_rows`."""


class _Sink(NamedTuple):
    """A sink's topic, its view's table, and the step between the two."""

    topic: str
    table: StoreNode
    writer: Node


class SinkAnswers:
    """The writer of answer marks for those sinks of one task that take whole answers.

    Those whose topic has several partitions are left out: each partition is written by itself.
    """

    def __init__(
        self, task_context: TaskContext, views: ViewsTask, outputs: Outputs, bind_rows: BindRows
    ) -> None:
        self._views = views
        self._outputs = outputs
        self._bind_rows = bind_rows
        self._sinks = [
            _Sink(sink.topic.name, sink.table, sink.node)
            for sink in task_context.topology.answer_sinks()
            if sink.table and sink.node and task_context.partition_counts.get(sink.topic.name) == 1
        ]

    def mark(self) -> None:
        """After a flush, mark the rows that the commit is about to send."""
        for sink in self._sinks:
            if (staged := self._views.staged_rows_of(sink.table.name)) is not None:
                self._mark(sink, staged)

    def _mark(self, sink: _Sink, staged: StagedRows) -> None:
        outputs = self._outputs
        if staged.is_publishing:
            outputs.add_header(sink.topic, NEXT_COMMIT)
        elif outputs.has_rows(sink.topic):
            outputs.add_header(sink.topic, GOES_ON, end=-1)
        elif (
            staged.closing_row is not None
        ):  # Only a row can tell the sink that the answer is whole.
            self._bind_rows(sink.table, [sink.writer])([staged.closing_row])
