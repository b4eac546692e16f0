"""Connects operator chains to one task.

An *operator chain* is the generated function for the stateless steps that follow a topic or a stage.
All tasks of a sub-topology share its code. Binding gives it the buffers, tables and counters of one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from flowlog.streams.functions.context import Ctx
from flowlog.streams.operators.gathering.inbox import Delivery
from flowlog.streams.operators.steps.frame_step import FrameStep
from flowlog.streams.runtime.results.missed_rows import MissedRows
from flowlog.streams.runtime.results.newer_rows import NewerRows
from flowlog.streams.topology.code.batch_plan import plan_batches
from flowlog.streams.topology.graph.nodes import GlobalTableNode, Node
from flowlog.streams.topology.operator_chain import OperatorChain

from .batch_ways import ColumnWay, FrameWay, Run, writers_of
from .building import Stages
from .old_records import take_erasure_epochs
from .task_context import TaskContext

if TYPE_CHECKING:
    from .pipeline import Pipeline

TimeArguments = Callable[[OperatorChain, str], Mapping[str, Any]]
"""Gives what a chain needs to keep and check time. The topic is the one it reads; "" after a stage."""


class Chains:
    """The operator chains of one task. Each is a function that runs a batch, and advances stream time."""

    def __init__(
        self,
        pipeline: Pipeline,
        task_context: TaskContext,
        stages: Stages,
        time_arguments: TimeArguments,
    ) -> None:
        sub_topology = pipeline.sub_topology
        self._pipeline = pipeline
        self._task_context = task_context
        self._stages = stages
        self._time_arguments = time_arguments
        self.missed_rows = MissedRows()
        self._newer_rows = NewerRows(
            task_context.topology, pipeline.tally, task_context.joined_newer_rows
        )
        self.after_stage: dict[Node, Run] = {
            stage.node: self._bind(stage.chain, stage.node) for stage in sub_topology.stages
        }
        self.after_topic: dict[str, Run] = {
            source.topic.name: self._bind(source.chain, source.node, source.topic.name)
            for source in sub_topology.sources
        }
        self.takes_columns = False
        """Whether the batches of its topic bypass the generated code as columns."""
        if sub_topology.exchanges:
            self._bind_exchanges()
        elif pipeline.writer.traces is None:
            self._bind_fast_paths()

    def bind_replay(self, chain: OperatorChain, step: Node, topic: str) -> Run:
        """Bind a further chain for dead letters or stored rows, which no look-ahead has seen."""
        return self._bind(chain, step, topic, looks_ahead=False)

    def bind_silent(self, chain: OperatorChain, origin: Node, targets: tuple[str, ...]) -> Run:
        """Bind a chain for records that only the targets of a backfill lack: `ctx.send` writes nothing."""
        fail = self._pipeline.writer.on_chain_failure(chain, origin, targets)
        silent: dict[str, Any] = {"fail": fail}
        for parameter, (_, serde) in chain.contexts.items():
            silent[parameter] = Ctx(serde, lambda *record: lambda: None)
        return self._bind(chain, origin, replaced=silent)

    def _bind_exchanges(self) -> None:
        """In the task of the gathered views, let the first stage hand each exchange to its own chain."""
        sub_topology = self._pipeline.sub_topology
        [gather_topic] = sub_topology.topics
        runs = {
            source.topic.name: self._bind(source.chain, source.node, gather_topic)
            for source in sub_topology.exchanges
        }
        task_context = self._task_context

        def deliver(deliveries: Sequence[Delivery]) -> None:
            for exchange, messages in deliveries:
                has_erasures = task_context.erased.requests
                runs[exchange](take_erasure_epochs(messages) if has_erasures else messages)

        self.after_stage[sub_topology.stages[0].node] = deliver

    def _bind_fast_paths(self) -> None:
        """Let batches run as columns or frames where the steps allow it; see `batch_ways`."""
        pipeline = self._pipeline
        for stage in pipeline.operator_stages:
            if isinstance(stage.operator, FrameStep):
                stage.operator.writers = writers_of(stage.node, pipeline.outputs)
        if plan := plan_batches(self._task_context.topology, pipeline.sub_topology):
            topic = plan.source.topic.name
            arguments = self._time_arguments(plan.source.chain, topic)
            way = FrameWay if plan.frame_step else ColumnWay
            self.after_topic[topic] = way(pipeline, plan, arguments, self.after_topic[topic]).run
            self.takes_columns = True

    def _bind(
        self,
        chain: OperatorChain | None,
        origin: Node,
        topic: str = "",
        replaced: Mapping[str, Any] | None = None,
        *,
        looks_ahead: bool = True,
    ) -> Run:
        if chain is None:
            return lambda rows: None
        pipeline = self._pipeline
        arguments = {**self._arguments_of(chain, origin, topic), **(replaced or {})}
        traces = None if replaced else pipeline.writer.traces
        if traces is not None:
            traces.wrap_arguments(chain, arguments)
        look_ahead = pipeline.calls.look_aheads.get(topic) if looks_ahead else None
        if look_ahead is not None:
            look_ahead.replace(arguments, traces)
        run = chain.make(*(arguments.get(parameter) for parameter in chain.parameters))
        time = pipeline.time

        def run_and_advance(rows: Sequence[Any]) -> None:
            time.stream_time_ms = run(rows, time.stream_time_ms)

        run_rows: Run = run_and_advance
        if traces is not None:
            run_rows = traces.row_by_row(run_rows, origin, reads_topic=bool(topic))
        return run_rows if look_ahead is None else partial(look_ahead.run, run_rows)

    def _arguments_of(self, chain: OperatorChain, origin: Node, topic: str) -> dict[str, Any]:
        """This task's value for each parameter of the generated code."""
        pipeline = self._pipeline
        task_context = self._task_context
        arguments = {**chain.constants, **self._time_arguments(chain, topic)}
        arguments["fail"] = pipeline.writer.on_chain_failure(chain, origin)
        arguments["heartbeat"] = task_context.heartbeat
        arguments["dropped"] = self._stages.drops.without_value
        arguments["keyless"] = self._stages.drops.without_key
        arguments["missed_row"] = self.missed_rows.note
        arguments["newer_row"] = self._newer_rows.note
        for parameter, written in chain.sinks.items():
            arguments[parameter] = pipeline.writer.append_to(written)
        for parameter, (node, side) in chain.stages.items():
            arguments[parameter] = self._stages.by_step[node].inputs[side].append
        for parameter, table in chain.lookups.items():
            if isinstance(table, GlobalTableNode):
                arguments[parameter] = task_context.global_rows.reader_of(table)
            else:
                arguments[parameter] = table.lookup(self._stages.context_of(table))
        for parameter, step in chain.step_times.items():
            arguments[parameter] = pipeline.time.step_times.by_step[step.name]
        for parameter, step in chain.counts.items():
            arguments[parameter] = pipeline.tally.steps[step.name]
        for parameter, (step, serde) in chain.contexts.items():
            arguments[parameter] = pipeline.ids.new_ctx(step, serde)
        for parameter, step in chain.functions.items():
            if (function := step.record_function) and function.resources:
                arguments[parameter] = task_context.pool.resources.bind(function)
        for parameter, step in chain.changers.items():
            arguments[parameter] = pipeline.unreported.watching(step, arguments[parameter])
        return arguments
