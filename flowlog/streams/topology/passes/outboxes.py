"""The compiler pass that gives each async step behind an aggregate's events a task of its own.

A step that waits for a service must hold up no commands. So the aggregate's task writes the step's events to
an *outbox*, a repartition topic that keeps their keys, and the step reads them at its own pace:

    commands ─ aggregate ─┬─ projection
                          └─ filter ─ outbox topic ─ async step ─ the steps behind it

An outbox carries only the events themselves, because these are sure to come back from a topic as they went
in. So it stands behind the last filter, and functions between it and the async step move too.

The graph has the outbox's node even while an app does not use the topic; see `control/startup/outboxes`.
Rationale: docs/decisions/0265-outboxes.md.
"""

from __future__ import annotations

from collections.abc import Iterator

from flowlog.streams.topology.graph.names import OUTBOX_SUFFIX, repartition_topic
from flowlog.streams.topology.graph.nodes import Node, OutboxNode
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import (
    filtered_aggregate,
    in_order,
    leads_to_state,
    steps_from,
    steps_in_task,
)

from .compilation import Compilation


def add_outboxes(app: Compilation) -> None:
    """Put an outbox before each branch of events that has an async step, if the branch can leave its task."""
    topics = {}
    for aggregate in [step for step in app.steps if step.events]:
        for first, caller in list(_calling_branches(app, aggregate)):
            if not _can_move(app, aggregate, first):
                continue
            outbox = _outbox_before(first, aggregate)
            outbox.name = f"{aggregate.name}-{caller.name}{OUTBOX_SUFFIX}"
            outbox.value_serde = aggregate.value_serde
            assert outbox.value_serde is not None, "an aggregate knows its events"
            name = repartition_topic(app.topology.app, outbox.name)
            topics[name] = aggregate.name
            if name not in app.topology.unused_outboxes:
                app.repartitions[outbox] = Topic(
                    name, key_serde=outbox.key_serde, value_serde=outbox.value_serde
                )
    app.steps = in_order(app.roots) if topics else app.steps
    app.update(outboxes=topics)


def _calling_branches(app: Compilation, step: Node) -> Iterator[tuple[Node, Node]]:
    """The first step of each branch that does more than filter the events, with its first async step."""
    for child in step.children:
        if filtered_aggregate(child):
            yield from _calling_branches(app, child)
        elif caller := next(_callers(app, child), None):
            yield child, caller


def _callers(app: Compilation, step: Node) -> Iterator[Node]:
    """The async steps of the task from this one on, except those that get a table's updates."""
    if step.concurrency:
        yield step
    elif not step.has_store or step.emits_results:
        for child in step.children:
            if step not in app.repartitions or not leads_to_state(child):
                yield from _callers(app, child)


def _can_move(app: Compilation, aggregate: Node, first: Node) -> bool:
    """Whether a branch shares no records, tables or backfill with the rest of the aggregate's task."""
    branch = steps_in_task(first, app.repartitions)
    others = {step for step in _task_of(app, aggregate) if step not in branch}
    feeders = [parent for step in branch for parent in step.parents if parent not in branch]
    has_state = any(step.has_store for step in branch)
    return (
        sum(parent in others for parent in feeders) == 1
        and not (has_state and len(feeders) > 1)
        and all(branch.issuperset(step.tables_read) for step in branch)
        and all(branch.isdisjoint(step.tables_read) for step in others)
        and not any(step.backfill and not _starts_from_rows(step) for step in steps_from(first))
    )


def _task_of(app: Compilation, aggregate: Node) -> set[Node]:
    """The steps of an aggregate's task if it has no outbox."""
    return steps_in_task(aggregate, {step for step in app.repartitions if not step.is_outbox})


def _starts_from_rows(step: Node) -> bool:
    return step.store is not None and step.store.starts_from_rows


def _outbox_before(step: Node, aggregate: Node) -> Node:
    """The outbox on the way from the aggregate to a step. It is added if an earlier compilation has not."""
    index, parent = next(
        (index, parent)
        for index, parent in enumerate(step.parents)
        if filtered_aggregate(parent) is aggregate
    )
    if parent.is_outbox:
        return parent
    outbox = OutboxNode(
        name="",
        key_serde=aggregate.key_serde,
        value_serde=None,
        parents=[parent],
        children=[step],
        declared_at=(),
    )
    parent.children[parent.children.index(step)] = step.parents[index] = outbox
    return outbox
