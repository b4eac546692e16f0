"""Finds which SQL views wait for their databases' transactions, and which may show rows that were never true.

It looks at the way from each input to each view. `view_plans` has decided which views are gathered.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Final

from flowlog.streams.operators.gathering.frontiers import ViewSources
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import (
    in_order,
    leads_to_state,
    reachable,
    steps_from,
    steps_in_task,
)
from flowlog.streams.topology.topology import (
    SourceWay,
    Topology,
    TransactionPlan,
    ViewFlaw,
)

from .view_plans import ASKED

_IN_SQL: Final = "write that step in SQL, as a part of the view"
_IN_TASKS_OF_SOURCE: Final = (
    "it runs in the tasks of {topic}, so it may show a part of a transaction"
)
_GROUP_IT: Final = (
    "add a GROUP BY of all columns of the key of {topic}, which gathers the view, and select each other"
    " column x as any_value(x) AS x. Or pass partitioned=True, if its rows may advance separately"
)
_ROUTED: Final = "the app is repartitioned, which mixes the order of {topic}"
_NEW_APP: Final = "run the app under a new name, on inputs that have enough partitions"


def with_view_promises(topology: Topology) -> Topology:
    """The topology with its `view_flaws` and its `transactions`."""
    views = _Views(topology)
    return replace(topology, view_flaws=views.flaws(), transactions=views.transaction_plan())


class _Views:
    """The views of a compiled app, and the steps before each."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._steps = in_order(topology.roots)
        self._results = {step.in_view.view: step for step in self._steps if step.in_view}
        self._before = {
            view: reachable([result], lambda step: (*step.parents, *step.tables_read))
            for view, result in self._results.items()
        }
        parts = topology.sub_topologies
        writes = [written for part in parts for written in part.writes]
        self._writers = {written.node for written in writes if not written.exchange}
        self._routed = {
            source.node for part in parts for source in part.sources if source.route is not None
        }
        exchange_steps = self._writers | {written.node for written in writes}
        self._transactional = topology.transactional_topics()
        self._in_task_of = {
            root: steps_in_task(root, exchange_steps)
            for root in topology.roots
            if root.topic.name in self._transactional
        }
        """For each reader of a transactional source, the steps that get its records in its task."""

    # Flaws

    def flaws(self) -> dict[str, ViewFlaw]:
        flaws: dict[str, ViewFlaw] = {}
        for view, result in self._results.items():  # A view comes after those that it reads.
            assert result.in_view is not None, view
            if flaw := next(self._flaws_of(view, flaws), None):
                flaws[view] = ViewFlaw(*ASKED) if result.in_view.is_partitioned else flaw
        return flaws

    def _flaws_of(self, view: str, known: Mapping[str, ViewFlaw]) -> Iterator[ViewFlaw]:
        plan = self._topology.view_plans.get(view)
        result = self._results[view]
        if plan is not None and plan.flaw:
            yield ViewFlaw(plan.flaw, plan.remedy)
        if not result.emits_updates:
            return
        if plan is not None:
            yield from self._broken_orders(view, set(self._steps))
            yield from self._split_transactions(view)
            return
        for root, steps in self._in_task_of.items():
            if result in steps:
                topic = root.topic.name
                yield ViewFlaw(
                    _IN_TASKS_OF_SOURCE.format(topic=topic), _GROUP_IT.format(topic=topic)
                )
        for other, flaw in known.items():
            if self._results[other] in self._before[view]:
                remedy = flaw.remedy and f"as for {other}, {flaw.reason}: {flaw.remedy}"
                yield ViewFlaw(f"it reads {other}, which may show such rows", remedy)

    def _broken_orders(self, view: str, among: set[Node]) -> Iterator[ViewFlaw]:
        """The flaws that come from these steps, if they pass records on through a topic."""
        before = self._before[view]
        for step in filter((before & among).__contains__, self._steps):
            if step in self._routed:
                assert step.read_topic is not None, step.name
                yield ViewFlaw(_ROUTED.format(topic=step.read_topic.name), _NEW_APP)
            elif step.in_view is None and self._repartitions_for(step, before):
                yield ViewFlaw(f"its input passes {step.name}, which repartitions it", _IN_SQL)

    def _repartitions_for(self, step: Node, before: set[Node]) -> bool:
        readers = filter(leads_to_state, step.children)
        return step in self._writers and not before.isdisjoint(readers)

    def _split_transactions(self, view: str) -> Iterator[ViewFlaw]:
        """The flaws that come from steps behind which a row's transaction is not known."""
        before = self._before[view]
        changing = steps_from(*self._in_task_of)
        for step in filter(before.__contains__, self._steps):
            table = step.global_table_read
            if table and table.read_topic and table.read_topic.name in self._transactional:
                yield _looks_up(step, table.read_topic.name)
            for root, steps in self._in_task_of.items():
                topic = root.topic.name
                if not step.has_store and not steps.isdisjoint(step.tables_read):
                    yield _looks_up(step, topic)
                if step not in steps or not step.buffers:
                    continue
                if not step.may_flush_early:
                    reason = f"{step.public_name} mixes the transactions of {topic}"
                    yield ViewFlaw(reason, f"let the view read {topic} itself")
                elif any(child.orders_by_commit for child in step.children):
                    reason = (
                        f"a Python join by a foreign key makes {step.name} mix its transactions"
                    )
                    yield ViewFlaw(reason, "write that join in SQL")
        for part in self._topology.sub_topologies:
            for written in part.writes:
                if written.exchange and written.node in before & changing:
                    exchange_steps = part.destinations
                    topics = [
                        source.topic.name
                        for source in part.sources
                        if written.node in steps_in_task(source.node, exchange_steps)
                    ]
                    if len(topics) > 1 and not self._transactional.isdisjoint(topics):
                        reason = f"it merges {' and '.join(topics)}, which a Python step joins"
                        yield ViewFlaw(reason, "write that join in SQL")

    # Transactions

    def transaction_plan(self) -> TransactionPlan:
        topics = {view: self._awaited_topics(view) for view in self._results}
        topics = {view: own for view, own in topics.items() if own}
        read = {
            view: frozenset(other for other in topics if self._results[other] in self._before[view])
            for view in topics
        }

        def neighbours(view: str) -> set[str]:
            return {other for other in read if view in read[other] or other in read[view]}

        views = {
            view: ViewSources(own, read[view], frozenset().union(*map(topics.__getitem__, group)))
            for view, own in topics.items()
            for group in [_connected(view, neighbours)]
        }
        exchanges = {
            written.node: written.exchange.name
            for part in self._topology.sub_topologies
            for written in part.writes
            if written.exchange and written.node.public_name in views
        }
        ways = {}
        for root, steps in self._in_task_of.items():
            if writers := [step for step in exchanges if step in steps]:
                on_way = steps & reachable(writers, lambda step: step.parents)
                tables = tuple(step for step in self._steps if step in on_way and step.buffers)
                ways[root.topic.name] = SourceWay(
                    tuple(exchanges[step] for step in writers), tables
                )
        return TransactionPlan(
            views, {name: step.public_name for step, name in exchanges.items()}, ways
        )

    def _awaited_topics(self, view: str) -> frozenset[str]:
        """The topics of a view's transactional sources; none if it cannot wait for them."""
        plan = self._topology.view_plans.get(view)
        before = self._before[view]
        roots = [root for root in self._in_task_of if root in before]
        if not (roots and plan and plan.is_gathered):
            return frozenset()
        behind = steps_from(*roots) & before
        is_mixed = any(
            step in self._routed or self._repartitions_for(step, before) for step in behind
        )
        if is_mixed or any(self._split_transactions(view)):
            return frozenset()
        return frozenset(root.topic.name for root in roots)


def _looks_up(step: Node, topic: str) -> ViewFlaw:
    return ViewFlaw(f"{step.public_name} looks up {topic}, whatever its transactions", _IN_SQL)


def _connected(view: str, neighbours: Callable[[str], set[str]]) -> set[str]:
    group = {view}
    while (wider := group.union(*map(neighbours, group))) != group:
        group = wider
    return group
