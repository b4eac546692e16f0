"""Compiler passes that refuse uses of `idle_close` and `history=True` that would break event time.

A *history* is the old records, in any order, that a source with `history=True` begins with.
"""

from __future__ import annotations

from collections.abc import Sequence

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.analysis.delays import waits_for_stream_time
from flowlog.streams.topology.analysis.history import (
    check_history_ends,
)
from flowlog.streams.topology.graph.nodes import (
    Node,
    StoreNode,
)
from flowlog.streams.topology.graph.walks import (
    steps_from,
)

from .compilation import Compilation


def check_idle_close(app: Compilation) -> None:
    """`idle_close` moves the time of the whole task: no step beside it may depend on that time.

    Such a step would expire keys, fire timers or close windows too early.
    """
    for sub_topology in app.topology.sub_topologies:
        _check_stores(sub_topology.stores)


def _check_stores(stores: Sequence[StoreNode]) -> None:
    for node in stores:
        if node.idle_close_ms is None or node.time.is_per_key:
            continue
        for other in stores:
            if not waits_for_stream_time(other):
                continue
            is_its_input = node in steps_from(other) and not other.time.measures_gaps
            if not (is_its_input or other in steps_from(node) or _close_together(node, other)):
                raise TopologyError(
                    f"idle_close of {node.name} would move time ahead for {other.name} too",
                    code="IDLE_CLOSE_SHARED",
                    hint=f'give {node.name} its own time: read its input through .repartition(name="...").'
                    " If it has stored state already, remove its idle_close instead",
                )


def _close_together(node: Node, other: Node) -> bool:
    return bool(node.folding and other.folding) and node.window == other.window


def check_histories(app: Compilation) -> None:
    """A task must be able to tell that it has had all of a source with `history=True`."""
    check_history_ends(app.topology)
