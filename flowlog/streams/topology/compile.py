"""Compiles the user's steps into a topology. `PASSES` is the whole compiler, in the order of the work.

A worker applies two more once it knows its cluster: `passes.input_routers.with_placement` and
`passes.patterns.with_matches`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from flowlog.streams.on_error import OnError
from flowlog.streams.progress.horizon import TimeRules

from .graph.connectors import DeclaredConnector
from .graph.nodes import GlobalTableNode, Node
from .graph.resources import DeclaredResource
from .graph.topics import Topic
from .graph.walks import in_order
from .passes import (
    backfills,
    cutting,
    external_topics,
    internal_topics,
    lookups,
    loops,
    patterns,
    regrouped_windows,
    repartitions,
    steps,
    sub_topologies,
    time_checks,
)
from .passes.compilation import Compilation, Root
from .topology import Topology

PASSES: Final[tuple[Callable[[Compilation], None], ...]] = (
    # The graph as it was declared
    steps.attach_side_stores,
    steps.check_names,
    steps.check_steps,
    steps.check_resources,
    external_topics.check_aggregate_topics,
    external_topics.check_own_topics,
    lookups.check_sorted_tables,
    # Steps that depend on their neighbours
    lookups.update_joined_tables_at_once,
    lookups.load_looked_up_files_first,
    regrouped_windows.match_regrouped_windows,
    # The user's topics
    external_topics.find_external_topics,
    external_topics.find_error_policies,
    external_topics.find_combined_topics,
    external_topics.check_partitioners,
    patterns.check_patterns,
    # Tasks
    repartitions.add_repartitions,
    cutting.group_sources,
    cutting.check_aggregates_alone,
    sub_topologies.generate_code,
    # What shows only in the tasks
    sub_topologies.warn_of_borrowed_time,
    loops.check_loops,
    backfills.check_backfills,
    time_checks.check_histories,
    time_checks.check_idle_close,
    loops.keep_earlier_rows,
    # The app's own topics
    internal_topics.add_internal_topics,
)


def compile_topology(
    app: str,
    roots: Sequence[Root],
    *,
    on_error: OnError,
    declared: Sequence[Topic[Any, Any]] = (),
    global_tables: Sequence[GlobalTableNode] = (),
    time_rules: TimeRules | None = None,
    resources: Sequence[DeclaredResource] = (),
    connectors: Sequence[DeclaredConnector] = (),
    needless_repartitions: frozenset[Node] = frozenset(),
) -> Topology:
    """Run all passes over an app's steps. Raises TopologyError if a pass refuses the app."""
    empty = Topology(
        app,
        on_error,
        sub_topologies=(),
        internal_topics=(),
        external_topics=(),
        global_tables=tuple(global_tables),
        time_rules=time_rules or TimeRules(),
        resources=tuple(resources),
        connectors=tuple(connectors),
    )
    compilation = Compilation(roots, in_order(roots), declared, empty, needless_repartitions)
    for run_pass in PASSES:
        run_pass(compilation)
    return compilation.topology
