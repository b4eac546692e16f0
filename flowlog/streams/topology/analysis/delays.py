"""Which steps hold records back, and how far behind stream time their results may be.

A closed window has the time of its last record, but is emitted later. Downstream steps that depend
on time must lag by as much: in the same task see `Stage.delay_ms`, in others `Repartition`.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.topology.graph.nodes import (
    FoldNode,
    MapNode,
    Node,
    StoreNode,
    StreamJoinNode,
    TableSourceNode,
)
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.windows.kinds import TumblingWindow

from .rekeying import leads_to_state


def is_awaited(node: Node) -> bool:
    """Whether a step's results reach a step that depends on stream time, in any task."""
    return any(child.depends_on_time or is_awaited(child) for child in node.children)


def is_guarded(node: Node) -> bool:
    """Whether a step's results reach a step that `refuses_ahead`, in any task."""
    return any(child.refuses_ahead or is_guarded(child) for child in node.children)


def sets_aside(steps: Sequence[Node]) -> bool:
    """Whether a record that is too far ahead is kept from all these steps, which share their input.

    It is if none of them would take it. It also is if one leads to a step that depends on stream time:
    in a sorted repartition topic, the record would hold up its writer's next records and marks.
    """
    if steps and all(step.refuses_ahead for step in steps):
        return True
    return any(step.depends_on_time or is_awaited(step) for step in steps)


def gets_ahead(steps: Sequence[Node]) -> bool:
    """Whether such a record goes to these steps, and one of them or a later one sets it aside."""
    return any(timed_steps(steps)) and not sets_aside(steps)


def timed_steps(steps: Iterable[Node]) -> Iterator[Node]:
    """These steps and the next ones, up to those that `refuses_ahead`; none if no such step follows."""
    for step in steps:
        if step.refuses_ahead:
            yield step
        elif is_guarded(step):
            yield from timed_steps(step.children)
            yield step


def late_topics(steps: Iterable[Node]) -> Iterator[Topic[Any, Any]]:
    """The `late=` topics of the steps that get the same values as these do."""
    for step in steps:
        if step.late_topic is not None:
            yield step.late_topic
        elif step.keeps_values:
            yield from late_topics(step.children)


def check_idle_close(stores: Sequence[StoreNode]) -> None:
    """`idle_close` moves the time of the whole task: no step beside it may depend on that time.

    Raises:
        TopologyError: such a step would expire keys, fire timers or close windows too early.
    """
    for node in stores:
        if node.idle_close_ms is None:
            continue
        for other in (one for one in stores if one.depends_on_time):
            is_its_input = _leads_to(other, node) and not other.measures_gaps
            if not (is_its_input or _leads_to(node, other) or _close_together(node, other)):
                error = TopologyError(
                    f"idle_close of {node.name} would move time ahead for {other.name} too",
                    code="IDLE_CLOSE_SHARED",
                    hint=f'give {node.name} its own time: read its input through .repartition(name="...")',
                )
                if not (_is_tumbling(node) and _is_tumbling(other)):
                    raise error
                warnings.warn(f"{error}. This is deprecated: {error.hint}", FutureWarning, 4)


def _is_tumbling(node: Node) -> bool:
    return isinstance(node.window, TumblingWindow)


def reaches(node: Node, other: Node) -> bool:
    """Whether a step's results flow into another. A join with a history only looks its table up."""
    if isinstance(node, TableSourceNode):
        return any(reaches(c, other) for c in node.children if not c.keeps_versions)
    return node is other or any(reaches(child, other) for child in node.children)


def _leads_to(node: Node, other: Node) -> bool:
    return node is other or any(_leads_to(child, other) for child in node.children)


def _close_together(node: Node, other: Node) -> bool:
    return (
        isinstance(node, FoldNode) and isinstance(other, FoldNode) and node.window == other.window
    )


def holders(node: Node, repartitions: Container[Node]) -> set[Node]:
    """The steps of the task, up to this one, that may keep results beyond a commit."""
    found = {one for p in _parents(node, repartitions) for one in holders(p, repartitions)}
    return found | {node} if node.holds_results else found


def input_delay_ms(node: Node, repartitions: Container[Node]) -> int | None:
    """How far behind the task's time a step's input may be at a commit.

    None: it comes at once, in the order in which the task reads it.
    """
    parents = _parents(node, repartitions)
    delays = [ms for p in parents if (ms := output_delay_ms(p, repartitions)) is not None]
    is_merge = len(node.parents) > 1 and not isinstance(node, StreamJoinNode)
    if is_merge and any(_comes_in_batches(parent, repartitions) for parent in parents):
        delays.append(0)  # A batch of one branch overtakes that of the other.
    return max(delays, default=None)


def output_delay_ms(node: Node, repartitions: Container[Node]) -> int | None:
    """Like `input_delay_ms`, for the step's results."""
    before_ms, own_ms = input_delay_ms(node, repartitions), node.own_delay_ms
    return before_ms if own_ms is None else (before_ms or 0) + own_ms


def backdated_ms(node: Node, pick: Callable[[list[int]], int]) -> int:
    """How much earlier than their input a step's results may be dated, by steps in any task.

    `pick` chooses among the ways that lead to the step.
    """
    own_ms = node.backdates_ms if isinstance(node, MapNode) else 0
    return own_ms + pick([backdated_ms(parent, pick) for parent in node.parents] or [0])


def _comes_in_batches(node: Node, repartitions: Container[Node]) -> bool:
    parents = _parents(node, repartitions)
    return node.buffers or any(_comes_in_batches(parent, repartitions) for parent in parents)


def _parents(node: Node, repartitions: Container[Node]) -> list[Node]:
    """The step's parents in the same task. A join with a history gets its tables' input at once."""
    if node.keeps_versions:
        left, *tables = node.parents
        return [left, *(one for table in tables for one in _parents(table, repartitions))]
    return [
        parent for parent in node.parents if not (parent in repartitions and leads_to_state(node))
    ]
