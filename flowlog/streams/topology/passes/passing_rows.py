"""The compiler pass that gives SQL views a store for failures that may be transient.

It finds the steps that may fail on a *passing* row: an intermediate result that is soon retracted.

The changes of one input take several ways, so a row that is computed from several others may have values
that never were true. See `runtime/jobs/failure_reports`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from operator import attrgetter

from flowlog.streams.topology.graph.names import UNREPORTED_SUFFIXES
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.nodes.row_stores import UnreportedNode


def unreported_stores(steps: Sequence[Node]) -> Iterator[UnreportedNode]:
    """For the steps of one task, one store for each view that needs it."""
    views = defaultdict[str, list[Node]](list)
    for step in steps:
        if step.in_view:
            views[step.public_name].append(step)
    for own in views.values():
        risky = (node for node in own if node.in_view and node.in_view.may_fail)
        if failing := tuple(node for node in risky if _gets_passing_rows(node, own)):
            yield UnreportedNode(name=_name(own), steps=failing)


def _name(steps: Collection[Node]) -> str:
    """Name the store after a step that runs in no other task.

    A store may have the name of the step before it.
    """
    by_name = attrgetter("name")
    of_store, of_rows = UNREPORTED_SUFFIXES
    if stores := [step for step in steps if step.has_store]:
        return min(stores, key=by_name).name + of_store
    return min((step for step in steps if step.carries_rows), key=by_name).name + of_rows


def _gets_passing_rows(step: Node, here: Collection[Node]) -> bool:
    if step.rows and step.rows.pair_serde:  # The condition of a join gets pairs.
        return any(map(_retracts, step.parents))
    left = list(step.parents)
    seen = set[Node]()
    while left:
        if (node := left.pop()) in seen or not _retracts(node):
            continue
        if _combines_rows(node):
            return True
        seen.add(node)
        # A step behind a union runs in the task of each branch.
        is_split = node.is_merge and node in here
        left += (
            earlier
            for earlier in (*node.parents, *node.tables_read)
            if earlier in here or not is_split
        )
    return False


def _retracts(node: Node) -> bool:
    return (node.emits_changes or node.emits_updates) and not (node.rows and node.rows.only_grows)


def _combines_rows(node: Node) -> bool:
    """Whether a row that it emits may depend on more than one that it has got."""
    if not node.has_store or node.mirrors_topic:
        return False
    if node.folding:
        return not node.folding.keeps_last_record
    if node.rows:
        return node.rows.split_identity is not None
    return len(set(node.tables_read)) != 1
