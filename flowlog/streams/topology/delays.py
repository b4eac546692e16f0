"""Which steps hold records back, and how far behind stream time their results may be.

A closed window has the time of its last record, but is emitted later. Downstream steps that depend
on time must lag by as much: in the same task see `Stage.delay_ms`, in others `Repartition`.
"""

from __future__ import annotations

import warnings
from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Any

from flowlog.streams.errors import TopologyError
from flowlog.streams.windows.emit import When
from flowlog.streams.windows.kinds import SlidingWindow, TumblingWindow

from .functions import Form
from .nodes import (
    AsOfJoinNode,
    FilterNode,
    FoldNode,
    JoinInputNode,
    KeyNode,
    MapNode,
    MergeNode,
    Node,
    StatefulNode,
    StoreNode,
    StreamJoinNode,
    TableSourceNode,
)
from .rekeying import leads_to_state
from .topics import Topic


def gathers(node: Node) -> bool:
    """Whether the step buffers records to process them as a batch."""
    return isinstance(node, StoreNode) or (
        isinstance(node, MapNode) and node.function.form is Form.COROUTINE
    )


def waits_for_time(node: Node) -> bool:
    """Whether a step has windows, timers or records that wait for stream time."""
    if isinstance(node, StoreNode) and node.schedule is not None:
        return True
    return isinstance(node, StreamJoinNode) or (
        isinstance(node, FoldNode) and node.window is not None
    )


def measures_gaps(node: Node) -> bool:
    """Whether the time between two records of a key counts: for timers and a `ttl`."""
    if isinstance(node, StatefulNode):
        return node.schedule is not None
    return isinstance(node, FoldNode) and node.ttl_ms is not None


def needs_order(node: Node) -> bool:
    """Whether a step's results may depend on the order of a key's records."""
    if not isinstance(node, FoldNode) or node.folds_rows:
        return isinstance(node, StatefulNode) or measures_gaps(node)
    is_ordered = (
        node.function is not None if node.aggregation is None else node.aggregation.needs_order
    )
    return is_ordered or measures_gaps(node)


def depends_on_time(node: Node) -> bool:
    """Whether a step's results depend on stream time."""
    return waits_for_time(node) or measures_gaps(node)


def is_awaited(node: Node) -> bool:
    """Whether a step's results reach a step that depends on stream time, in any task."""
    return any(depends_on_time(child) or is_awaited(child) for child in node.children)


def timed_steps(steps: Iterable[Node]) -> Iterator[Node]:
    """These steps and the next ones, up to those that depend on time; none if no such step follows."""
    for step in steps:
        if depends_on_time(step):
            yield step
        elif is_awaited(step):
            yield from timed_steps(step.children)
            yield step


def late_topics(steps: Iterable[Node]) -> Iterator[Topic[Any, Any]]:
    """The `late=` topics of the steps that get the same values as these do."""
    for step in steps:
        if isinstance(step, FoldNode | StreamJoinNode) and step.late_topic is not None:
            yield step.late_topic
        elif isinstance(step, FilterNode | JoinInputNode | KeyNode | MergeNode):
            yield from late_topics(step.children)


def check_idle_close(stores: Sequence[StoreNode]) -> None:
    """`idle_close` moves the time of the whole task: no step beside it may depend on that time.

    Raises:
        TopologyError: such a step would expire keys, fire timers or close windows too early.
    """
    for node in stores:
        if not isinstance(node, FoldNode | StreamJoinNode) or node.idle_close_ms is None:
            continue
        for other in filter(depends_on_time, stores):
            is_its_input = _leads_to(other, node) and not measures_gaps(other)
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
    return isinstance(node, FoldNode) and isinstance(node.window, TumblingWindow)


def reaches(node: Node, other: Node) -> bool:
    """Whether a step's results flow into another. A join with a history only looks its table up."""
    if isinstance(node, TableSourceNode):
        return any(reaches(c, other) for c in node.children if not isinstance(c, AsOfJoinNode))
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
    emits_at_once = isinstance(node, FoldNode) and node.emit.when in (When.COMMIT, When.CHANGE)
    return found | {node} if waits_for_time(node) and not emits_at_once else found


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
    before_ms, own_ms = input_delay_ms(node, repartitions), own_delay_ms(node)
    return before_ms if own_ms is None else (before_ms or 0) + own_ms


def own_delay_ms(node: Node) -> int | None:
    """How long the step itself may hold a result back; None if it emits at once."""
    match node:
        case FoldNode(window=SlidingWindow() as window):
            return window.size_ms + window.grace_ms
        case FoldNode():
            return node.emit.every_ms if node.window is None else node.window.wait_ms
        case StreamJoinNode():
            return max(node.before_ms, node.after_ms, 0) + node.grace_ms
        case StatefulNode(schedule=None):
            return None
    return 0 if isinstance(node, StoreNode) else None


def _comes_in_batches(node: Node, repartitions: Container[Node]) -> bool:
    parents = _parents(node, repartitions)
    return gathers(node) or any(_comes_in_batches(parent, repartitions) for parent in parents)


def _parents(node: Node, repartitions: Container[Node]) -> list[Node]:
    """The step's parents in the same task, except the table whose versions a join keeps."""
    return [
        parent
        for parent in node.parents
        if not (parent in repartitions and leads_to_state(node))
        and not (isinstance(node, AsOfJoinNode) and isinstance(parent, TableSourceNode))
    ]
