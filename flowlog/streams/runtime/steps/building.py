"""Builds a task's *stages*: the steps that buffer rows, such as tables, joins and async steps.

A step with state gets its `StepContext`, and makes its own operator. An async step gets its `CallTools`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from flowlog.streams.on_error import STOP
from flowlog.streams.operators.ordering.order_watch import OrderWatch
from flowlog.streams.operators.partial_aggregates import PartialAggregate
from flowlog.streams.operators.rows import Row
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.progress.task_progress import TaskProgress
from flowlog.streams.runtime.results.drops import Drops
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.shapes import without_padding
from flowlog.streams.serdes.stand_ins import whole_value
from flowlog.streams.state.budget import USUAL_ROW_BYTES
from flowlog.streams.topology.graph.nodes import (
    MapNode,
    Node,
    OperatorNode,
    StatefulNode,
    StepContext,
)
from flowlog.streams.topology.graph.walks import follows_changes

from .async_stage import AsyncStage
from .call_queue import CallQueue, CallTools
from .late_records import DROPPED, PARTLY_LATE, LateRecords
from .stages import Late, OperatorStage, TaskStage, delayed_ms
from .state_calls import StateCallStage
from .task_context import TaskContext

if TYPE_CHECKING:
    from .pipeline import Pipeline


class Stages:
    """The stages of one task. One that another looks rows up in is built first."""

    def __init__(
        self, pipeline: Pipeline, task_context: TaskContext, progress: TaskProgress
    ) -> None:
        self.drops = Drops(pipeline.tally)
        self._pipeline = pipeline
        self._task_context = task_context
        self._progress = progress
        self._off = task_context.topology.off
        self._out_of_order = task_context.out_of_order
        self._delays_ms: dict[Node, int | None] = {
            stage.node: stage.delay_ms for stage in pipeline.sub_topology.stages
        }
        self._built: dict[Node, OperatorStage] = {}
        self._context = partial(
            StepContext,
            app=task_context.topology.app,
            partition=pipeline.id.partition,
            cache_entries=task_context.memory.rows(USUAL_ROW_BYTES),
            heartbeat=task_context.heartbeat,
            topic_ids=task_context.topic_ids,
            expects_records=progress.expects_records,
            may_split_causes=lambda: not pipeline.ids.are_numbered,
            partition_of=pipeline.writer.partition_of,
            has_one_partition=task_context.topology.has_one_partition(
                pipeline.sub_topology, task_context.partition_counts
            ),
            is_repartitioned=bool(task_context.topology.placement.number),
            delays_ms=self._delays_ms,
            keyring=task_context.keyring,
            operators=lambda node: self.of(node).operator,
        )
        self.by_step: dict[Node, TaskStage] = {
            stage.node: self._async_stage(stage.node)
            if isinstance(stage.node, MapNode)
            else self.of(stage.node)
            for stage in pipeline.sub_topology.stages
        }
        """In the order of the sub-topology."""

    def call_queues(self) -> list[CallQueue]:
        """The queues of the async steps, with and without state."""
        return [
            stage if isinstance(stage, AsyncStage) else stage.calls
            for stage in self.by_step.values()
            if isinstance(stage, AsyncStage | StateCallStage)
        ]

    def of(self, node: OperatorNode) -> OperatorStage:
        """The stage of a step, or of one of its side stores."""
        if node not in self._built:
            make: Callable[..., OperatorStage] = partial(OperatorStage, node)
            if node.concurrency and node not in self._off:
                make = partial(StateCallStage, cast(StatefulNode, node), self._call_tools(node))
            self._built[node] = make(
                self.context_of(node),
                partial(self._pipeline.forward, node),
                delay_ms=self._delays_ms[node],
                late=[self._late(node, serde) for serde in node.input_serdes],
                partly_late=self._late_records(node, PARTLY_LATE),
                counts=self._pipeline.tally.steps[node.name],
                drops=self.drops,
                old_records=self._pipeline.old_records,
                is_off=node in self._off,
                order=self._order_watch(node),
                on_failure=self._pipeline.writer.on_failure(node),
            )
            self._pipeline.time.add(self._built[node])
        return self._built[node]

    def _async_stage(self, node: MapNode) -> AsyncStage:
        has_stored = self._pipeline.calls.has_stored(node)
        heartbeat = self._task_context.heartbeat
        return AsyncStage(node, self._call_tools(node), heartbeat, has_stored=has_stored)

    def _call_tools(self, node: Node) -> CallTools:
        """What a step whose calls go to the pool needs from the task."""
        pipeline = self._pipeline
        writer = pipeline.writer
        return CallTools(
            task=pipeline.id,
            lifecycle=pipeline.lifecycle,
            pool=self._task_context.pool,
            ids=pipeline.ids.of(node),
            prepare_send=partial(writer.prepare_send, node),
            add_sent=writer.add_sent,
            fail=writer.on_failure(node),
            then=partial(pipeline.forward, node),
            counts=pipeline.tally.steps[node.name],
            traces=writer.traces,
            time_ms=pipeline.time.time_of(node),
        )

    def context_of(self, node: OperatorNode) -> StepContext:
        """What the step needs from the task."""
        pipeline = self._pipeline
        task_context = self._task_context
        views = pipeline.views
        return self._context(
            wall_clock=views.now_ms
            if views and node.time.shows_present
            else task_context.wall_clock,
            stores=pipeline.stores_for(node),
            list_paths=pipeline.list_paths.get(node.name, ()),
            now_ms=delayed_ms(pipeline.time.time_of(node), self._delays_ms[node]),
            goes_on=(node.on_error or pipeline.writer.failures.default) != STOP,
            on_failure=pipeline.writer.on_failure(node),
            on_retraction=pipeline.unreported.on_retraction(node),
            send=partial(pipeline.writer.send, node),
            time_before_loop=partial(self._progress.watermarks.time_before_loop, node),
            has_event_ids=lambda: pipeline.ids.has_event_ids,
            new_ctx=partial(pipeline.ids.new_ctx, node),
            resource=lambda parameter: task_context.pool.resources.get(parameter),
        )

    def _order_watch(self, node: OperatorNode) -> OrderWatch | None:
        if not node.order_remedy or follows_changes(node) or node.parents[0].sorted_by:
            return None
        return OrderWatch(node.name, node.order_remedy, self._out_of_order)

    def _late_records(self, node: OperatorNode, message: str) -> LateRecords:
        why_late = self._progress.hindrances.why_late
        return LateRecords(message, node, self._pipeline.id.partition, why_late)

    def _late(self, node: OperatorNode, serde: Serde[Any] | None) -> Late:
        """Writes late rows to their topic; without one, warns that they are dropped."""
        drop = self._late_records(node, DROPPED)
        if node.late_topic is None:
            return drop
        writer = self._pipeline.writer
        append = writer.append_to(node.late_topic)
        failures = writer.failures
        if (
            node.in_view and serde and serde.to_json
        ):  # Such as the packed rows that a view computes.
            is_declared = serde.name == node.late_topic.value_serde.name
            serde = serde if is_declared else replace(serde, encode=serde.to_json)

        sources = self._pipeline.sub_topology.sources
        own = {
            source.topic.name: source.topic.value_serde
            for source in sources
            if source.is_repartition
        }

        def value_of(message: Any) -> bytes | None:
            """A message's value, without what a repartition topic keeps for the app alone."""
            value: bytes | None = message.value()
            if (read := own.get(message.topic())) is None or value is None or serde is None:
                return value
            if read != serde:
                return serde.encode(read.decode(value))
            return without_padding(value) if read.has_padding else value

        def write(rows: Sequence[Row]) -> None:
            for row in rows:
                key, value, timestamp_ms, message, _ = row
                try:
                    if type(value) is PartialAggregate:  # Code without `late=` has sent it.
                        drop([row])
                        drop.maybe_warn()
                    elif value is not None and serde is not None:
                        encoded = serde.encode(whole_value(value))
                        append((key, encoded, timestamp_ms, None, message))
                    elif source_message(message) is not None:
                        append((key, value_of(message), timestamp_ms, None, message))
                except Exception as error:
                    failures.handle(error, node, message, (key, value, timestamp_ms), serde)

        return write
