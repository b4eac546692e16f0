"""Makes the buffers for a task's input topics, and decides which tables it loads before all else.

A repartition topic that is sorted by time gets a buffer that merges the records of its writers.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from flowlog.streams.progress.inputs import Inputs, InputTopic, UnorderedInputs
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.progress.plan import Plan
from flowlog.streams.progress.routed_input import RoutedInput
from flowlog.streams.progress.upstream import Upstream
from flowlog.streams.runtime.steps.task_calls import may_query
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.progress import plan_input
from flowlog.streams.topology.passes.input_routers import checks_key_order
from flowlog.streams.topology.topology import Source, SubTopology, Topology


def open_inputs(
    task_context: TaskContext,
    sub_topology: SubTopology,
    plan: Plan,
    upstream: Upstream,
    *,
    topics: Collection[str],
    position: TaskPosition,
    offsets: Mapping[str, int],
    stream_time_ms: Callable[[], int],
) -> Inputs:
    """The buffers for these topics, as of the commit with this position and these offsets."""
    topology = task_context.topology

    def loads(source: Source) -> bool:
        name = source.topic.name
        is_new = source.node.name not in position.stores and not offsets.get(name)
        return source.node.mirrors_topic and (
            is_new
            or name in (*position.loading, *task_context.loaded_first)
            or _is_awaited(topology, sub_topology)
        )

    def open_input(source: Source) -> InputTopic:
        name = source.topic.name
        input_plan = plan_input(topology, source)
        if name not in plan.reads or not plan.reads[name].is_sorted:
            return input_plan.open(lambda _: stream_time_ms(), loads=loads(source))
        writers = name, upstream.writers[name], upstream.commits[name]
        options: Any = {
            "is_table": input_plan.is_table,
            "offset": offsets.get(name, 0),
            "done": position.done.get(name, ""),
            "arrival_s": plan.timing.arrival_s,
        }
        if source.route is None:
            options["has_independent_writers"] = plan.reads[name].has_independent_writers
            return MergedInput(*writers, **options)
        origin = source.node.topic.name, position.routed.get(name, {})
        options["checks_order"] = checks_key_order(topology, source)
        return RoutedInput(*writers, *origin, is_loading=loads(source), **options)

    sources = [source for source in sub_topology.sources if source.topic.name in topics]
    kind = UnorderedInputs if any(node.events for node in sub_topology.stores) else Inputs
    return kind([open_input(source) for source in sources], plan.timing.arrival_s)


def _is_awaited(topology: Topology, sub_topology: SubTopology) -> bool:
    """Whether the task is a single table that steps of other tasks may query.

    They wait at every start until it has caught up. A task with more inputs may depend on them.
    """
    if len(sub_topology.sources) > 1 or may_query(sub_topology):
        return False
    return any(map(may_query, topology.sub_topologies))
