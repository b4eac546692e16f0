"""The graph nodes that depend on event-time order.

They are the sorter of `in_order`, the steps that need its sorted output, and a table of latest values,
which needs no sorter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any, Literal

from flowlog.streams.aggregates.sequences import with_peers
from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.ordering.latest_table import LatestTable
from flowlog.streams.operators.ordering.sorter import SORTER_LAYOUT, Rank, Sorter, rank_by
from flowlog.streams.operators.rows import ROW_VALUE, with_value
from flowlog.streams.operators.steps.stateful_step import StatefulStep
from flowlog.streams.operators.tables.source_table import SourceTable
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.layout import Expiry, StoreLayout, row_per_key
from flowlog.streams.topology.graph import wiring

from .base import Node, SideStoreNode, StoreNode
from .facts import CodeFacts, FoldFacts, TimeFacts
from .folds import KeyedFoldNode
from .sources import key_origins
from .stateful import StatefulNode
from .step_context import StepContext

Ties = Literal["value", "arrival"] | Callable[[Any], Any]
"""What orders a key's records of the same time."""


@dataclass(eq=False, kw_only=True)
class SorterNode(StoreNode):
    """A step that passes each key's records on in the order of their times.

    `state_serde` is that of the values.
    """

    wait_ms: int
    ties: Ties

    kind = "sort"
    keyless_advice = "set a key in the producer, or with by"
    is_table = runs_ahead = False
    emits_results = passes_on = True

    @property
    def sorted_by(self) -> Node | None:
        return self

    @property
    def time(self) -> TimeFacts:
        wait_ms = self.wait_ms
        return super().time._replace(holds_rows=True, own_delay_ms=wait_ms, lateness_ms=wait_ms)

    @property
    def needs_order(self) -> bool:
        return self.ties == "arrival"

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(options=(self.ties,))

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield wiring.HeldToSort(self.wait_ms + delay_ms)
        yield from key_origins(self)

    def declare_rows(self) -> StoreLayout:
        return SORTER_LAYOUT

    def build(self, context: StepContext) -> Sorter:
        serde = self.checked_serde(context, self.state_serde, keeps_shapes=True)
        return Sorter(
            context.stores[self.name],
            serde,
            grace_ms=self.wait_ms,
            rank=_rank(self.ties, serde),
            stream_time_ms=context.now_ms,
            on_failure=context.on_failure,
        )


@dataclass(eq=False, kw_only=True)
class SequenceNode(StatefulNode):
    """A built-in stateful step over sorted records, such as `lag`; see `aggregates/sequences.py`.

    own_wiring: what its stored state depends on.
    given: the fields and functions that the user has chosen.
    takes_peers: its function gets each value with those of the same key and time.
    """

    method: str
    own_wiring: tuple[wiring.Fact, ...]
    given: tuple[object, ...]
    takes_peers: bool = False

    is_table = takes_replays = runs_ahead = False
    passes_on = True
    order_remedy = ""

    @property
    def kind(self) -> str:  # type: ignore[override]
        return self.method

    @property
    def sorted_by(self) -> Node | None:
        return self.parents[0].sorted_by

    @property
    def code(self) -> CodeFacts:
        return super().code._replace(options=self.given)

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        yield from self.own_wiring

    def build(self, context: StepContext) -> StatefulStep:
        if not self.takes_peers:
            return super().build(context)

        def fail(error: Exception, row: Any) -> None:
            context.on_failure(error, with_value(row, row[ROW_VALUE][0]))

        step = super().build(replace(context, on_failure=fail))
        step.watchers[self.name] = with_peers
        return step


@dataclass(eq=False, kw_only=True)
class DeletesNode(SideStoreNode):
    """An auxiliary store of the times at which a `LatestNode`'s keys were deleted.

    With it, no older record brings a key back.
    """

    def declare_rows(self) -> StoreLayout:
        return row_per_key(Expiry.NEVER)

    def build(self, context: StepContext) -> SourceTable:
        return SourceTable(context.stores[self.name], cache_entries=context.cache_entries)


@dataclass(eq=False, kw_only=True)
class LatestNode(KeyedFoldNode):
    """A table of each key's latest value by event time."""

    deletes: DeletesNode
    ties: Ties

    order_remedy = ""

    @property
    def needs_order(self) -> bool:
        return self.ties == "arrival"

    @property
    def time(self) -> TimeFacts:
        return super().time._replace(keeps_latest=True)

    @property
    def code(self) -> CodeFacts:
        return super().code._replace(options=(self.ties,))

    @property
    def folding(self) -> FoldFacts:
        return super().folding._replace(keeps_last_record=False)

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [self.deletes]

    def _table(self, context: StepContext, *arguments: Any, **options: Any) -> Table:
        deletes = context.operator_of(self.deletes, SourceTable)
        rank = _rank(self.ties, self.state_serde)
        return LatestTable(*arguments, deletes=deletes, rank=rank, **options)


def _rank(ties: Ties, serde: Serde[Any]) -> Rank | None:
    return None if ties == "arrival" else rank_by(serde, ties if callable(ties) else None)
