"""Decides which SQL views are *gathered* in the views' task, and which stay partitioned.

A step is an exchange if it changes the key before a store, or leads to a view's clock.
See `passes/gathering.py` for what becomes of the exchanges of a gathered view.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import (
    follows_changes,
    leads_to_state,
    reachable,
    steps_from,
    steps_in_task,
)
from flowlog.streams.topology.topology import ViewPlan

from .delays import is_guarded


class _Obstacle(NamedTuple):
    """The reason why a view is partitioned, and the change of the code that lets it be gathered."""

    reason: str = ""
    remedy: str = ""

    @classmethod
    def of_reader(cls, reason: str, reader: str) -> _Obstacle:
        copy = "the same query under another name, with partitioned=True"
        return cls(reason, f"give {reader} a copy of each view that it depends on: {copy}")


_NONE: Final = _Obstacle()
ASKED: Final = _Obstacle(
    "it has partitioned=True",
    "remove that, if one core is enough for it, and it is no copy for a step that needs partitions",
)
_TIMED: Final = _Obstacle(
    "it goes by event time", "leave out grace=, if the view may keep all its rows"
)
_BEHIND_VIEWS: Final = _Obstacle(
    "its input comes from a task that reads a gathered view",
    "write the steps between the two views as a view too",
)
_STORED: Final = _Obstacle("its state is partitioned, until it is rebuilt")


def plan_views(
    roots: Sequence[Node],
    steps: Sequence[Node],
    writers: Collection[Node],
    stored: Mapping[str, bool],
    transactional_topics: Collection[str],
) -> dict[str, ViewPlan]:
    """The plan of each view that has exchanges.

    Args:
        writers: the steps that would write a repartition topic if no view were gathered.
        stored: for the views that have state, whether it is gathered.
        transactional_topics: see `Topology.transactional_topics`.
    """
    return _Planner(roots, steps, writers, stored, transactional_topics).plans()


class _Planner:
    """The planner that chooses which views are gathered.

    It begins with the views that could show a false row, and takes out those that cannot be
    gathered.
    """

    def __init__(
        self,
        roots: Sequence[Node],
        steps: Sequence[Node],
        writers: Collection[Node],
        stored: Mapping[str, bool],
        transactional_topics: Collection[str],
    ) -> None:
        self._transactional_topics = set(transactional_topics)
        self._roots = roots
        self._writers = writers
        self._stored = stored
        self._exchanges = defaultdict[str, list[Node]](list)
        self._stores = defaultdict[str, list[str]](list)
        self._results: dict[str, Node] = {}
        for step in steps:
            if step.in_view is None:
                continue
            self._results[step.in_view.view] = step  # The steps are in order.
            if step.has_store:
                self._stores[step.in_view.view].append(step.name)
            if step in writers or any(child.time.shows_present for child in step.children):
                self._exchanges[step.in_view.view].append(step)
        self._all_exchanges = {
            exchange for exchanges in self._exchanges.values() for exchange in exchanges
        }
        self._obstacles = {
            view: why for view in self._exchanges if (why := self._own_obstacle(view))
        }

    def plans(self) -> dict[str, ViewPlan]:
        while obstacles := dict(self._shared_obstacles(gathered := self._wanted())):
            self._obstacles |= obstacles
        return {view: self._plan(view, gathered) for view in self._exchanges}

    def _plan(self, view: str, gathered: Collection[str]) -> ViewPlan:
        flaw = self._flaw(view, gathered)
        obstacle = self._obstacles.get(view, _NONE)
        exchanges = tuple(self._exchanges[view])
        stores = tuple(self._stores[view])
        return ViewPlan(
            view in gathered, flaw.reason, exchanges, stores, obstacle.reason, flaw.remedy
        )

    def _wanted(self) -> set[str]:
        free = self._exchanges.keys() - self._obstacles.keys()
        views = {view for view in free if self._stored.get(view) or self._may_be_false(view)}
        for view in list(views):
            views.update(self._views_read_by(view, through=free))
        return views & free

    def _steps_before(self, view: str, through: Collection[str]) -> set[Node]:
        """The view's steps and the earlier ones, back to the exchanges that are not those of these views."""

        def earlier(step: Node) -> Iterable[Node]:
            is_other_exchange = step in self._all_exchanges or step in self._writers
            if is_other_exchange and step.public_name not in through:
                return ()
            return *step.parents, *step.tables_read

        return reachable([self._results[view]], earlier)

    def _views_read_by(self, view: str, through: Collection[str]) -> set[str]:
        return {
            exchange.public_name
            for exchange in self._steps_before(view, through) & self._all_exchanges
        }

    def _may_be_false(self, view: str) -> bool:
        """Whether the view could show a false row if it and the views that it reads were partitioned.

        It cannot if rows are only added. Nor can it if each record of a stream takes one way to one group,
        because a repartition topic keeps the order of each writer. Each step on that way has to state so.
        A database's transaction has several records.
        """
        if not self._results[view].emits_updates:
            return False
        steps = self._steps_before(view, through=self._exchanges.keys())
        exchanges = steps & self._all_exchanges
        topics = (step.read_topic.name for step in steps if step.read_topic)
        if len(exchanges) > 1 or not self._transactional_topics.isdisjoint(topics):
            return True
        before_exchange = reachable(exchanges, lambda step: steps.intersection(step.parents))
        return not all(step.keeps_records_whole for step in before_exchange)

    def _own_obstacle(self, view: str) -> _Obstacle | None:
        result = self._results[view]
        assert result.in_view is not None, view
        if result.in_view.is_partitioned:
            return ASKED
        if result.in_view.has_grace:
            return _TIMED
        if any(map(is_guarded, self._exchanges[view])):
            # All gathered views share one stream time, so other views' inputs would move that step's.
            timed = (step for step in steps_from(*self._exchanges[view]) if step.time.refuses_ahead)
            name = min(step.public_name for step in timed)
            return _Obstacle.of_reader(f"its rows reach {name}, which goes by time", name)
        for step in sorted(steps_from(*self._exchanges[view]), key=lambda step: step.name):
            if step.needs_order and not follows_changes(step):
                reason = f"its rows reach {step.public_name}, which needs them in the order of time"
                return _Obstacle.of_reader(reason, step.public_name)
        return _STORED if self._stored.get(view) is False else None

    def _shared_obstacles(self, views: Collection[str]) -> Iterator[tuple[str, _Obstacle]]:
        """The views that keep the views' task from being a task of its own, with the reasons."""
        gathered_exchanges = {exchange for view in views for exchange in self._exchanges[view]}
        other_exchanges = set(self._writers) - gathered_exchanges
        inside = self._steps_in_tasks(_readers(gathered_exchanges), other_exchanges)
        behind = self._steps_in_tasks(
            _readers(other_exchanges), gathered_exchanges | other_exchanges
        )
        outside = behind | self._steps_in_tasks(self._roots, gathered_exchanges | other_exchanges)
        shared = [(step, step) for step in inside & outside if step.has_store]
        shared += [
            (table, step) for step in outside for table in step.tables_read if table in inside
        ]
        shared += [(step, step) for step in inside if not outside.isdisjoint(step.tables_read)]
        for met, step in sorted(shared, key=lambda pair: pair[1].name):
            nearest = reachable(
                [met], lambda node: () if node in gathered_exchanges else node.parents
            )
            reason = f"{step.public_name} combines it with partitioned input"
            for exchange in nearest & gathered_exchanges:
                yield exchange.public_name, _Obstacle.of_reader(reason, step.public_name)
        if not shared:
            for exchange in (
                self._steps_after_task(inside, gathered_exchanges, other_exchanges)
                & gathered_exchanges
            ):
                yield exchange.public_name, _BEHIND_VIEWS

    def _steps_after_task(
        self, inside: set[Node], gathered_exchanges: set[Node], other_exchanges: set[Node]
    ) -> set[Node]:
        """The steps of all tasks that the views' task feeds. If one of those fed it too, they would be a loop."""
        all_exchanges = gathered_exchanges | other_exchanges
        starts = [
            *([root] for root in self._roots),
            *(_readers([exchange]) for exchange in other_exchanges),
        ]
        tasks = [self._steps_in_tasks(start, all_exchanges) for start in starts]
        stores = [
            {step for step in task if step.has_store}
            | {table for step in task for table in step.tables_read}
            for task in tasks
        ]
        fed = set[Node]()
        fed_stores = set[Node]()
        left = set(range(len(tasks)))
        while True:
            readers = set(_readers((inside | fed) & other_exchanges))
            reached = {
                index
                for index in left
                if not (readers.isdisjoint(starts[index]) and fed_stores.isdisjoint(stores[index]))
            }
            if not reached:
                return fed
            left -= reached
            fed.update(*(tasks[index] for index in reached))
            fed_stores.update(*(stores[index] for index in reached))

    @staticmethod
    def _steps_in_tasks(starts: Iterable[Node], exchanges: Collection[Node]) -> set[Node]:
        return set[Node]().union(*(steps_in_task(start, exchanges) for start in starts))

    def _flaw(self, view: str, gathered: Collection[str]) -> _Obstacle:
        if not self._may_be_false(view):
            return _NONE
        if view not in gathered:
            return self._obstacles[view]
        others = self._views_read_by(view, through=gathered).difference(gathered)
        if not others:
            return _NONE
        reason, remedy = self._obstacles.get(other := min(others), _NONE)
        remedy = remedy and f"as for {other}, {reason}: {remedy}"
        return _Obstacle(f"it reads {other}, which is partitioned", remedy)


def _readers(exchanges: Iterable[Node]) -> list[Node]:
    """The steps that get their records through these exchanges."""
    return [child for exchange in exchanges for child in exchange.children if leads_to_state(child)]
