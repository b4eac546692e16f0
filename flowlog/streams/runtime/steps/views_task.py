"""Tells the views in the views' task when they may publish; see `topology/passes/gathering.py`.

A view has *settled* when no step before its table has work left. Its rows are then the exact answer for the
commit batches that the task has taken, at one reading of the clock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from flowlog.streams.operators.changing_rows.clock_rows import ClockRows
from flowlog.streams.operators.gathering.staged_rows import Hold, StagedRows, WithStagedRows
from flowlog.streams.state.entry import Flushed
from flowlog.streams.state.store import Store, StoreSnapshot
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.walks import reachable
from flowlog.streams.topology.topology import SubTopology

from .stages import OperatorStage

if TYPE_CHECKING:
    from .pipeline import Pipeline


@dataclass(slots=True)
class _View:
    """A view's table in the views' task.

    stages: its own, and all that its rows depend on.
    earlier: the views that it reads.
    names: its own, and those of all views and steps that its rows depend on.
    last_answer: while it mixes two answers, the table as it was before. A task that starts meanwhile has none.
    """

    staged: StagedRows
    stages: Sequence[OperatorStage]
    earlier: Sequence[StagedRows]
    names: Collection[str]
    last_answer: StoreSnapshot | None = None

    def has_due_step(self) -> bool:
        return any(stage.operator.due is not None for stage in self.stages)


class ViewsTask:
    """The part of a `Pipeline` that only the views' task has."""

    def __init__(
        self,
        sub_topology: SubTopology,
        wall_clock: Callable[[], int],
        filling_stores: Callable[[], Collection[str]],
    ) -> None:
        """`filling_stores` returns the stores that a backfill has yet to bring rows to."""
        self._staged_nodes = {
            node.staged_table: node for node in sub_topology.stores if node.staged_table
        }
        self._wall_clock = wall_clock
        self._now_ms = wall_clock()
        self._views: dict[str, _View] = {}
        self._clocks: list[OperatorStage] = []
        self._filling_stores = filling_stores
        self.is_incomplete: Callable[[str], bool] = lambda view: False
        """Whether a view lacks a part of a database's transaction; see `jobs.transactions`."""
        self.unanswered: Collection[str] = ()
        """The views that have had no answer with whole transactions yet, as of the last commit."""
        self.has_change_in_memory = False
        """Whether the next commit has the rest of a large change; see `DueHold`."""

    def stores_for(self, node: Node, stores: Mapping[str, Store]) -> Mapping[str, Store]:
        """The task's stores as a step's operator sees them."""
        if (staged := self._staged_nodes.get(cast(Any, node))) is None:
            return stores
        is_holding = partial(self._has_stored_rows, node.name)
        store = WithStagedRows(stores[node.name], stores[staged.name], is_holding)
        return {**stores, node.name: cast(Store, store)}

    def bind(self, pipeline: Pipeline) -> None:
        """Put each view's staged rows between its table and the commit."""
        stages: dict[Node, OperatorStage] = {
            stage.node: stage for stage in pipeline.operator_stages
        }
        inbox = pipeline.operator_stages[0]
        self._clocks = [stage for stage in stages.values() if isinstance(stage.operator, ClockRows)]
        for table, staged_node in self._staged_nodes.items():
            if not isinstance(staged := stages[staged_node].operator, StagedRows):
                continue  # A rebuild leaves the view out.
            before = reachable([table], lambda step: (*step.parents, *step.tables_read))
            earlier = [
                self._views[step.name].staged for step in before - {table} if self._is_view(step)
            ]
            own = [inbox, *(stages[step] for step in before & stages.keys())]
            view = _View(staged, own, earlier, {step.public_name for step in before})
            self._views[table.name] = view
            staged.is_filling = partial(self._is_filling, view)
            staged.is_incomplete = partial(self._is_incomplete, view)
            staged.follows_due_step = view.has_due_step
            staged.settle = self._tick
            stages[table].before_publishing = partial(self._exchange, view)

    # Publishing

    @property
    def awaits_commit(self) -> bool:
        """Whether a view holds rows. With further input first, it might never get to publish them."""
        return any(view.staged.awaits_commit for view in self._views.values())

    def has_answer(self, table: str) -> bool:
        """Whether a table can be queried. Any thread may ask."""
        view = self._views.get(table)
        if view is None:
            return True
        is_unanswered = any(name in view.names for name in self.unanswered)
        return not is_unanswered and Hold.NO_ANSWER not in (
            view.staged.hold,
            view.staged.stored_hold,
        )

    def is_mixed(self, table: str) -> bool | None:
        """Whether the last flush leaves a table without one whole answer; None if it is no view's."""
        view = self._views.get(table)
        return None if view is None else view.staged.hold >= Hold.MIXED_ANSWERS

    def last_answer_of(self, table: str) -> StoreSnapshot | None:
        """See `_View.last_answer`. Any thread may read it, and none may close it."""
        view = self._views.get(table)
        return None if view is None else view.last_answer

    @contextmanager
    def writing(self, table: str, store: Store) -> Iterator[None]:
        """Surround a commit's write to a store, to keep the last answer for scans during a large change."""
        view = self._views.get(table)
        if view and view.staged.hold == Hold.MIXED_ANSWERS and not store.position().is_mixed:
            view.last_answer = store.snapshot()
        yield
        if view and view.staged.hold != Hold.MIXED_ANSWERS:
            view.last_answer = None  # The snapshot ends with its last reader.

    def staged_rows_of(self, table: str) -> StagedRows | None:
        """Return the rows staged for a view's table, or None if a rebuild leaves the view out."""
        view = self._views.get(table)
        return None if view is None else view.staged

    def _is_view(self, step: Node) -> bool:
        return step in self._staged_nodes and step.name in self._views

    def _has_stored_rows(self, table: str) -> bool:
        view = self._views.get(table)
        return view is None or bool(view.staged.stored_hold)

    def _is_filling(self, view: _View) -> bool:
        if any(name in view.names and self.is_incomplete(name) for name in self.unanswered):
            return True
        names = self._filling_stores()
        return bool(names) and any(stage.node.name in names for stage in view.stages)

    def _is_incomplete(self, view: _View) -> bool:
        return any(map(self.is_incomplete, view.names))

    def _exchange(self, view: _View, flushed: Flushed) -> None:
        staged = view.staged
        if flushed.changes or staged.hold:
            staged.may_publish_all = self.has_change_in_memory
            staged.exchange(flushed, is_settled=self._is_settled(view))

    def _is_settled(self, view: _View) -> bool:
        if any(staged.hold for staged in view.earlier) or self._is_filling(view):
            return False
        if self._is_incomplete(view):
            return False
        return not (view.has_due_step() or any(map(_has_due_rows, view.stages)))

    # The clock

    def now_ms(self) -> int:
        """The one reading of the wall clock that all views go by."""
        return self._now_ms

    def maybe_read_clock(self) -> None:
        """Read the clock again, unless the views have yet to publish what they show at the last reading."""
        if self.awaits_commit or any(map(_has_due_rows, self._clocks)):
            return
        self._now_ms = self._wall_clock()
        # After a small step back, a step stays at the latest time that it has shown. All must agree on it.
        shown_ms = (cast(ClockRows, stage.operator).now_ms() for stage in self._clocks)
        self._now_ms = max(shown_ms, default=self._now_ms)

    def _tick(self) -> bool:
        """Update some rows that the clock has made due; return whether there were none."""
        stage = next(filter(_has_due_rows, self._clocks), None)
        if stage is not None:
            cast(ClockRows, stage.operator).tick()
        return stage is None


def _has_due_rows(stage: OperatorStage) -> bool:
    return isinstance(stage.operator, ClockRows) and stage.operator.is_due
