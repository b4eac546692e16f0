"""The compiler pass that checks `backfill=True`, which fills a new table or sink from earlier data.

`upkeep/backfill.py` finds the steps that this data passes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from types import CodeType

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.analysis.delays import (
    timed_steps,
)
from flowlog.streams.topology.graph.nodes import (
    Node,
    StoreNode,
    source_topics,
)
from flowlog.streams.topology.graph.nodes.changes import steps_since_stores
from flowlog.streams.topology.graph.topics import TopicPattern
from flowlog.streams.topology.graph.walks import (
    leads_to_state,
)
from flowlog.streams.topology.topology import (
    Source,
    SubTopology,
    Topology,
)
from flowlog.streams.topology.upkeep.backfill import is_backfilled, leads_to_backfill, targets_of
from flowlog.streams.topology.upkeep.replay import routes

from .compilation import Compilation


def check_backfills(app: Compilation) -> None:
    """Refuse a table or a sink that a backfill would not get right."""
    topology = app.topology
    written = {write.node for part in topology.sub_topologies for write in part.writes}
    for sub_topology, table in topology.stores():
        obstacles = (
            _row_obstacles(topology, sub_topology, table)
            if table.starts_from_rows
            else _obstacles(sub_topology, table, written)
        )
        if table.backfill and (reason := next(obstacles, None)):
            raise TopologyError(
                f"{table.public_name} cannot be backfilled: {reason}",
                code="CANNOT_BACKFILL",
                hint="leave out backfill=True; to compute it from the first record, raise the app's"
                " version= and run flowlog app rebuild",
            )
    for part in topology.sub_topologies:
        for source in part.sources:
            for sink, _ in routes(part, [source.node]):
                if sink.written_topic and sink.backfill:
                    _check_sink(sink, source, written)


def _check_sink(sink: Node, source: Source, written: Collection[Node]) -> None:
    reason = "it is behind a repartition topic" if source.is_repartition else None
    if reason := next(_obstacles_before(sink, written, is_repartitioned=False), reason):
        raise TopologyError(
            f"the sink of {sink.parents[0].name} cannot be backfilled: {reason}",
            code="CANNOT_BACKFILL",
            hint="leave out backfill=True; after flowlog app reset, all results are written again",
        )


def _row_obstacles(
    topology: Topology, sub_topology: SubTopology, table: StoreNode
) -> Iterator[str]:
    if table.window is not None:
        yield "the time of its earlier windows has passed"
    for step in steps_since_stores(table):
        if step.rows.keeps_records:
            yield f"it also gets the records of {' and '.join(sorted(source_topics(step)))}"
        if len(step.children) > 1:
            yield f"other steps get the rows of {step.name} too, and would get them twice"
    for parent in table.tables_of_rows:
        if not (parent.is_table or is_backfilled(parent)):
            yield f"its rows are results of {parent.name}, which does not keep them"
        if parent.schedule is not None:
            yield f"emit=fl.every() of {parent.name} holds back rows, which it would get twice"
    targets = {
        source.topic.name: targets_of(sub_topology, source) for source in sub_topology.sources
    }
    inputs = [source.topic.name for source in sub_topology.sources if not source.is_repartition]
    for topic in (topic for topic, names in targets.items() if table.name in names):
        if topology.is_in_loop(topic):
            yield "its rows come back to the task that they come from"
        if others := [name for input_topic in inputs for name in targets[input_topic]]:
            yield f"{others[0]} in the same task has backfill=True too"


def _obstacles(
    sub_topology: SubTopology, table: StoreNode, written: Collection[Node]
) -> Iterator[str]:
    if table.window is not None or table.ttl_ms is not None:
        if len(_origins(table)) > 1:
            yield "it would not get the records of several topics in the order of time"
        if later := next(timed_steps(table.children), None):
            yield f"its earlier results would be late for {later.name}"
    yield from _obstacles_before(table, written, is_repartitioned=False)
    sources = sub_topology.sources
    feeding = [source for source in sources if table.name in targets_of(sub_topology, source)]
    if len(sources) > 1 and any(source.is_repartition for source in feeding):
        yield "it is behind a repartition topic, and is joined or merged with other input there"
    if len(feeding) > 1 and table.needs_order:
        yield "its fold would not get the records of several topics in the order of time"


def _obstacles_before(
    node: Node, written: Collection[Node], *, is_repartitioned: bool
) -> Iterator[str]:
    for step in node.parents:
        crosses = step in written and leads_to_state(node)
        if isinstance(step.read_topic, TopicPattern):
            yield "it reads a pattern"
        if step.decodes_stream or step.events:
            continue
        if step.has_store or step.tables_read:
            yield f"its records pass {step.name}, whose state has moved on"
        elif step.global_table_read:
            yield f"its records pass {step.name}, whose table has moved on"
        elif step.buffers:
            yield f"{step.name} is async or takes batches, and would be called again"
        elif any(_sends(getattr(function, "__code__", None)) for function in step.senders):
            yield f"{step.name} sends records or commands, and would send them again"
        elif crosses and is_repartitioned:
            yield "its records pass two repartition topics"
        elif crosses and (other := next(_others(filter(leads_to_state, step.children)), None)):
            yield f"{other.name} reads the same repartition topic, and would get the records too"
        yield from _obstacles_before(step, written, is_repartitioned=is_repartitioned or crosses)


def _origins(node: Node) -> set[Node]:
    if node.decodes_stream or node.events:
        return {node}
    return {origin for parent in node.parents for origin in _origins(parent)}


def _others(steps: Iterator[Node]) -> Iterator[Node]:
    """The steps among and after these that are not on the way to a backfill."""
    for step in steps:
        if not leads_to_backfill(step):
            yield step
        elif not step.backfill:
            yield from _others(iter(step.children))


def _sends(code: object) -> bool:
    """Whether a function with an `fl.Ctx` visibly uses it to send. A backfill drops other sends."""
    if not isinstance(code, CodeType):
        return False
    return not {"send", "execute"}.isdisjoint(code.co_names) or any(map(_sends, code.co_consts))
