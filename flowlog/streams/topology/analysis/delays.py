"""Which steps hold records back, and how far behind stream time their results may be.

A closed window has the time of its last record, but is emitted later. Downstream steps that depend
on time must lag by as much: in the same task see `Stage.delay_ms`, in others `Repartition`.

It also finds the steps that must not get a record whose time is too far in the future.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any

from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import leads_to_state


def is_awaited(node: Node) -> bool:
    """Whether a step's results reach a step that depends on stream time, in any task."""
    return any(child.time.affects_results or is_awaited(child) for child in node.children)


def waits_for_stream_time(node: Node) -> bool:
    """Whether a step's results depend on the time of all its input, and not only on that of each key."""
    return node.time.affects_results and (not node.time.is_per_key or node.has_held_input)


def outlasts_silence(node: Node) -> bool:
    """Whether a step goes by `JoinTime`.

    A later window may find such a pair late. So a join before one keeps the record in its `late=` topic.
    """
    return node.time.keeps_partners and not (node.late_topic is not None and is_awaited(node))


def is_guarded(node: Node) -> bool:
    """Whether a step's results reach a step that `refuses_ahead`, in any task."""
    return any(child.time.refuses_ahead or is_guarded(child) for child in node.children)


def sets_aside(steps: Sequence[Node]) -> bool:
    """Whether a record that is too far ahead is kept from all these steps, which share their input.

    It is if none of them would take it. It also is if one leads to a step that depends on stream time:
    in a sorted repartition topic, the record would hold up its writer's next records and watermarks.
    """
    if steps and all(step.time.refuses_ahead for step in steps):
        return True
    return any(step.time.affects_results or is_awaited(step) for step in steps)


def gets_ahead(steps: Sequence[Node]) -> bool:
    """Whether such a record goes to these steps, and one of them or a later one sets it aside."""
    return any(timed_steps(steps)) and not sets_aside(steps)


def timed_steps(steps: Iterable[Node]) -> Iterator[Node]:
    """These steps and the next ones, up to those that `refuses_ahead`; none if no such step follows."""
    for step in steps:
        if step.time.refuses_ahead:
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


def holders(node: Node, repartitions: Container[Node]) -> set[Node]:
    """The steps of the task, up to this one, that may keep results beyond a commit."""
    earlier = {
        holder
        for parent in _parents(node, repartitions)
        for holder in holders(parent, repartitions)
    }
    return earlier | {node} if node.time.holds_results else earlier


def input_delay_ms(node: Node, repartitions: Container[Node]) -> int | None:
    """How far behind the task's time a step's input may be at a commit.

    None: it comes at once, in the order in which the task reads it.
    """
    parents = _parents(node, repartitions)
    delays = [
        delay_ms
        for parent in parents
        if (delay_ms := output_delay_ms(parent, repartitions)) is not None
    ]
    is_merge = len(node.parents) > 1 and node.pairing is None
    if is_merge and any(_comes_in_batches(parent, repartitions) for parent in parents):
        delays.append(0)  # A batch of one branch overtakes that of the other.
    return max(delays, default=None)


def output_delay_ms(node: Node, repartitions: Container[Node]) -> int | None:
    """Like `input_delay_ms`, for the step's results."""
    before_ms = input_delay_ms(node, repartitions)
    own_ms = node.time.own_delay_ms
    return before_ms if own_ms is None else (before_ms or 0) + own_ms


def backdated_ms(node: Node, pick: Callable[[list[int]], int]) -> int:
    """How much earlier than their input a step's results may be dated, by steps in any task.

    `pick` chooses among the ways that lead to the step.
    """
    before_ms = [backdated_ms(parent, pick) for parent in node.parents]
    return node.time.backdates_ms + pick(before_ms or [0])


def may_backdate(node: Node) -> bool:
    """Whether a function of the user's may give its results earlier times, which later steps go by."""
    is_own_function = node.emits_results and node.in_view is None and node.events is None
    return is_own_function and node.code.function is not None and is_awaited(node)


def awaited_backdating_ms(node: Node) -> int:
    """How much earlier a step may date its results, because later steps wait for the windows before it.

    So a closed window may get the time of its start.
    """
    own_ms = node.time.own_delay_ms if node.time.has_windows else 0
    return (own_ms or 0) + min(map(awaited_backdating_ms, node.parents), default=0)


def _comes_in_batches(node: Node, repartitions: Container[Node]) -> bool:
    parents = _parents(node, repartitions)
    return node.buffers or any(_comes_in_batches(parent, repartitions) for parent in parents)


def _parents(node: Node, repartitions: Container[Node]) -> list[Node]:
    """The step's parents in the same task. A join with a history gets its tables' input at once."""
    if node.keeps_versions:
        left, *tables = node.parents
        return [left, *(parent for table in tables for parent in _parents(table, repartitions))]
    return [
        parent for parent in node.parents if not (parent in repartitions and leads_to_state(node))
    ]
