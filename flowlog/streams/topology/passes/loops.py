"""Compiler passes for tasks that read their own results back through repartition topics.

They refuse loops that would deadlock or break a needed order, and keep earlier table rows for
the joins downstream of a loop. `analysis/loops.py` has the rules.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Final

from flowlog.streams.errors import TopologyError
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.analysis.loops import (
    loop_inputs,
    steps_after,
    steps_before,
    waiting_pairs,
)
from flowlog.streams.topology.graph.nodes import (
    HistoryNode,
    MapNode,
    Node,
    StoreNode,
)
from flowlog.streams.topology.topology import (
    Repartition,
    Topology,
)

from .compilation import Compilation
from .steps import check_unique
from .sub_topologies import generate_code

log: Final = logging.getLogger("flowlog.streams.topology")
_JOIN_A_COPY: Final = (
    "join a copy the second time: stream.repartition(name=...) for a stream,"
    " a second topic with the same records for a table"
)


def check_loops(app: Compilation) -> None:
    """A task has one stream time: it cannot both release records into a loop and wait for them.

    Raises:
        TopologyError: windows on both sides of a loop, or a step behind one that needs order.
    """
    topology = app.topology
    for sub_topology in topology.sub_topologies:
        for written in sub_topology.writes:
            _check_order(topology, written)
            for first, second in waiting_pairs(topology, sub_topology, written):
                if not first.keeps_versions:
                    raise TopologyError(
                        f"{first.name} and {second.name} would wait for each other's time: a topic or"
                        f" table is joined both before and after the new key of {written.node.name}",
                        code="WINDOWS_IN_LOOP",
                        hint=_JOIN_A_COPY,
                    )


def keep_earlier_rows(app: Compilation) -> None:
    """Have the joins behind a loop look rows up by time, in one history for each table."""
    late = set(_late_joins(app.topology))
    histories: dict[StoreNode, HistoryNode] = {}
    for join in app.steps_of(MapNode):
        if join not in late:
            continue
        [table] = join.tables_read
        history = HistoryNode(
            name=f"{table.name}-history",
            key_serde=None,
            value_serde=None,
            state_key_serde=BYTES,
            state_serde=BYTES,
            table=table,
        )
        join.history = histories.setdefault(table, history)
    if histories:
        check_unique([*app.steps, *histories.values()])
        generate_code(app)  # A loop shows only in the sub-topologies, which now have more stores.


def _late_joins(topology: Topology) -> Iterator[Node]:
    """The joins whose records come out of a loop, and whose table can keep earlier rows for them."""
    for sub_topology in topology.sub_topologies:
        writers = loop_inputs(topology, sub_topology).values()
        looped = [node for writer in writers for node in steps_after(writer)]
        for join in looped:
            if join.has_store:
                continue
            for table in join.tables_read:
                is_plain = table.mirrors_topic or (table.folding and table.ttl_ms is None)
                is_beside = table in sub_topology.stores and table not in looped
                if is_plain and is_beside and not any(map(_delays, steps_before(join))):
                    yield join


def _delays(node: Node) -> bool:
    return node.pairing.grace_ms > 0 if node.pairing and node.keeps_versions else node.time.waits


def _check_order(topology: Topology, written: Repartition) -> None:
    """Records in a loop are not sorted, so on a backlog they can be hours out of order."""
    after = steps_after(written.node)
    name = written.node.name
    if written.delay_ms is not None or not topology.is_in_loop(written.topic.name):
        return
    if not (steps := [node for node in after if node.needs_order]):
        return
    if not any(node.tables_read or node.pairing for node in after):
        raise TopologyError(
            f"{steps[0].name} needs its records in order, but a stream is merged with its own records"
            f" under the new key of {name}",
            code="ORDER_IN_LOOP",
            hint='put .repartition(name="...") on the branch that keeps its key, before the merge',
        )
    if step := next((node for node in steps if node.time.measures_gaps), None):
        raise TopologyError(
            f"{step.name} needs its records in order for its timers or ttl, but a topic or table is"
            f" joined both before and after the new key of {name}",
            code="ORDER_IN_LOOP",
            hint=_JOIN_A_COPY,
        )
    warn_of_order(steps[0], f"a topic or table is joined both before and after {name}")


def warn_of_order(step: Node, reason: str) -> None:
    """Warn that a step gets its records out of order.

    For apps that cannot be refused: the step may not depend on the order after all.
    """
    log.warning(
        "on a backlog, %s gets a key's records out of timestamp order: %s", step.name, reason
    )
