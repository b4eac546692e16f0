"""The compiler pass that gathers SQL views in one task, so that they publish only true answers.

The stages of a partitioned view talk through repartition topics, and each publishes whatever it has. So a
transfer may be in the credits before it is in the debits. Gathered views have one topic instead:

    the tasks of the inputs                                      the views' task

    transfers-0  ─┬─ key by payee ─┐                             ┌─ credits ─┐
                  └─ key by payer ─┤                             │           ├─ join ─ total ─ (staged rows)
    transfers-1  ─┬─ key by payee ─┼─ the gather topic ─ inbox ──┴─ debits ──┘
                  └─ key by payer ─┘

A step that sends rows into the task writes an `Exchange` in place of its repartition topic. All that one
commit writes to its exchanges travels as one commit batch, and the inbox passes on only whole batches.
Exchanges within the task hand their rows on in memory. A view's table holds its rows back while a step
before it has work left.

The graph of steps is the same for both plans. Rationale: docs/decisions/0255-gathered-views.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.topology.analysis.view_plans import plan_views
from flowlog.streams.topology.analysis.view_promises import with_view_promises
from flowlog.streams.topology.graph.names import INBOX, STAGED_SUFFIX, changelog_topic, gather_topic
from flowlog.streams.topology.graph.nodes import Node, SourceNode
from flowlog.streams.topology.graph.nodes.gathering import InboxNode, StagedRowsNode
from flowlog.streams.topology.graph.topics import Exchange, Topic
from flowlog.streams.topology.graph.walks import leads_to_state, reachable, steps_in_task

from .compilation import Compilation, Root
from .repartitions import repartition_of


def gather_views(app: Compilation) -> None:
    """Replace the repartition topics of the gathered views by exchanges, or by nothing."""
    if app.needless_repartitions:
        return  # A single run on one partition shows its results only at the end.
    stored = app.topology.stored_views
    transactional = app.topology.transactional_topics()
    plans = plan_views(app.roots, app.steps, app.repartitions, stored, transactional)
    app.update(view_plans=plans)
    gathered = {step for plan in plans.values() if plan.is_gathered for step in plan.exchange_steps}
    if not gathered:
        return
    exchange_steps = gathered.union(app.repartitions)
    readers = [
        child
        for step in exchange_steps - gathered
        for child in step.children
        if leads_to_state(child)
    ]
    outside = {
        step for start in (*app.roots, *readers) for step in steps_in_task(start, exchange_steps)
    }
    carrier = Topic[Any, Any](gather_topic(app.topology.app), key_serde=BYTES, value_serde=BYTES)
    for step in filter(gathered.__contains__, app.steps):
        app.repartitions.pop(step, None)
        if step in outside:
            app.repartitions[step] = _exchange(app.topology.app, step, carrier)


def find_view_promises(app: Compilation) -> None:
    """Note which views wait for transactions, and which have flaws."""
    if not app.needless_repartitions:
        app.topology = with_view_promises(app.topology)


def _exchange(app: str, writer: Node, carrier: Topic[Any, Any]) -> Exchange:
    readers = filter(leads_to_state, writer.children)
    up_to_stores = reachable(readers, lambda step: () if step.has_store else step.children)
    store = min(step.name for step in up_to_stores if step.has_store)
    return Exchange(repartition_of(app, writer), carrier, changelog_topic(app, store))


def gather_source(readers: Sequence[Root]) -> tuple[SourceNode, InboxNode]:
    """The step that reads the gather topic, and the inbox between it and these readers of exchanges."""
    exchanges = tuple(reader.topic for reader in readers if isinstance(reader.topic, Exchange))
    source = SourceNode(name=INBOX, key_serde=BYTES, value_serde=BYTES, topic=exchanges[0].carrier)
    inbox = InboxNode(name=INBOX, exchanges=exchanges)
    source.add(inbox)
    for reader in readers:
        inbox.add(reader)
    return source, inbox


def with_staged_rows(steps: Iterable[Node]) -> Iterator[Node]:
    """The steps of the views' task, with a store for staged rows right after each view's table."""
    for step in steps:
        yield step
        if (
            (table := step.store)
            and table.is_table
            and table.in_view
            and table.name == table.public_name
        ):
            yield StagedRowsNode(name=table.name + STAGED_SUFFIX, table=table, step=table)
