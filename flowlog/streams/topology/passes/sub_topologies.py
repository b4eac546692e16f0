"""The compiler pass that makes each sub-topology, with the code that its tasks run.

A sub-topology is a connected part of the app's graph without a repartition topic inside.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import Final

from flowlog.streams.topology.analysis.delays import (
    holders,
    is_awaited,
    output_delay_ms,
)
from flowlog.streams.topology.analysis.rekeying import grace_behind_ms
from flowlog.streams.topology.analysis.used_fields import Repartitions
from flowlog.streams.topology.code.fuse import Fuser
from flowlog.streams.topology.code.stages import compile_stage, joins_own_table, tables_looked_up
from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.topics import Exchange, TopicPattern, carrier_of
from flowlog.streams.topology.graph.walks import (
    steps_in_task,
    with_side_stores,
)
from flowlog.streams.topology.topology import (
    Repartition,
    Source,
    Stage,
    SubTopology,
    shares_time,
)

from .compilation import Compilation, Root
from .gathering import gather_source, with_staged_rows
from .passing_rows import unreported_stores
from .steps import check_unique

log: Final = logging.getLogger("flowlog.streams.topology")


def generate_code(app: Compilation) -> None:
    """Turn each group of sources into a sub-topology."""
    app.update(sub_topologies=tuple(_sub_topology(app, number) for number in range(len(app.parts))))
    check_unique([*app.steps, *(node for _, node in app.topology.stores() if node.failing_steps)])


def warn_of_borrowed_time(app: Compilation) -> None:
    """Warn of a step that waits for time and gets only a table's rows, if a stream moves that time."""
    for part in app.topology.sub_topologies:
        if all(source.moves_time for source in part.sources):
            continue
        for step in part.stores:
            if step.time.waits and not _has_stream(step):
                log.warning(
                    "%s gets only the changes of a table, but a stream that meets the table moves its time:"
                    ' it stands still while that stream is quiet. Put .repartition(name="...") before it',
                    step.name,
                )


def _sub_topology(app: Compilation, number: int) -> SubTopology:
    roots = app.parts[number]
    readers = app.readers
    repartitions = app.written_behind(roots[0])
    is_views_task = isinstance(roots[0].topic, Exchange)
    steps = app.steps_behind(roots)
    if is_views_task:
        steps = list(with_staged_rows(steps))
    steps += dict.fromkeys(history for step in steps if (history := step.history_read))
    # Steps fail while they are flushed, so the stores of their failures come last.
    steps += list(unreported_stores(steps))
    looked_up = tables_looked_up(steps)
    has_streams = any(map(_has_stream, steps))
    moves_time = {
        root: _moves_time(readers.get(root, root), has_streams=has_streams) for root in roots
    }
    has_watermarks = any(root in readers for root in roots)
    is_shared = shares_time([(root in readers, moves_time[root]) for root in roots])

    def source(root: Root) -> Source:
        fuser = Fuser(
            root.topic.name, repartitions, has_watermarks=has_watermarks, shares_time=is_shared
        )
        behind = steps_in_task(root, repartitions)
        return Source(
            root,
            fuser.fuse_source(root, is_repartition=root in readers, moves_time=moves_time[root]),
            is_repartition=root in readers,
            is_one_by_one=joins_own_table(behind),
            is_looked_up=not looked_up.isdisjoint(behind),
            moves_time=moves_time[root],
        )

    part = SubTopology(
        number,
        tuple(map(source, roots)),
        stages=tuple(
            compile_stage(step, repartitions, has_watermarks=has_watermarks, shares_time=is_shared)
            for step in with_side_stores(steps)
            if step.buffers
        ),
        writes=tuple(_written(step, repartitions) for step in repartitions if step in steps),
        pattern=roots[0].topic if isinstance(roots[0].topic, TopicPattern) else None,
    )
    return _behind_inbox(part) if is_views_task else part


def _behind_inbox(part: SubTopology) -> SubTopology:
    """The views' task reads the gather topic, and what it has as its sources are exchanges."""
    root, inbox = gather_source([source.node for source in part.sources])
    chain = Fuser(root.topic.name, {}, has_watermarks=True).fuse_source(root, is_repartition=True)
    return replace(
        part,
        sources=(Source(root, chain, is_repartition=True),),
        exchanges=part.sources,
        stages=(Stage(inbox, None), *part.stages),
    )


def _moves_time(origin: Node, *, has_streams: bool) -> bool:
    """Whether a topic's timestamps move stream time: not those of a table beside a stream.

    A table is loaded first. Customers that were written today would make all older orders late.
    """
    if origin.owner is not None:
        return False
    return _has_stream(origin) or not has_streams


def _has_stream(node: Node) -> bool:
    """Whether a step receives any records other than the changes of a table's topic."""
    return node.decodes_stream or any(map(_has_stream, node.parents))


def _written(node: Node, repartitions: Repartitions) -> Repartition:
    topic = repartitions[node]
    return Repartition(
        carrier_of(topic),
        output_delay_ms(node, repartitions),
        grace_behind_ms(node),
        node,
        is_awaited=is_awaited(node),
        holders=frozenset(holders(node, repartitions)),
        exchange=topic if isinstance(topic, Exchange) else None,
    )
