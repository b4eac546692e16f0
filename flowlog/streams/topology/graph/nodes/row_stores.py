"""The stateful graph nodes that process *changing rows*: additions and retractions of rows.

They join, rank and aggregate rows, as in SQL views. `api/row_steps.py` says how they are chained.

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from flowlog.records.native import codec
from flowlog.streams.operators.changing_rows.group_table import GroupTable, InPlace, SortedColumn
from flowlog.streams.operators.changing_rows.native_join import NativeJoin
from flowlog.streams.operators.changing_rows.over_rows import OVER_LAYOUT, OverRows, OverRules
from flowlog.streams.operators.changing_rows.row_changes import (
    CHANGES,
    joined_identities,
    pair_serde,
    ranked_identity,
)
from flowlog.streams.operators.changing_rows.row_copies import RowCopies
from flowlog.streams.operators.changing_rows.row_join import (
    ROW_JOIN_LAYOUT,
    JoinRules,
    RangeJoin,
    RowHow,
    RowJoin,
)
from flowlog.streams.operators.changing_rows.row_table import RowTable
from flowlog.streams.operators.changing_rows.sorted_rows import SortedRows
from flowlog.streams.operators.changing_rows.top_rows import TopRows, TopRules
from flowlog.streams.operators.changing_rows.unreported import UnreportedFailures
from flowlog.streams.operators.operator import Table
from flowlog.streams.operators.windows.window_rows import ExpiredRows
from flowlog.streams.serdes.serde import BYTES, Serde
from flowlog.streams.serdes.windowed import START_BYTES
from flowlog.streams.state.entry import leading_key
from flowlog.streams.state.layout import Expiry, Retention, RowKind, StoreLayout
from flowlog.streams.topology.graph import wiring
from flowlog.streams.windows.kinds import WindowKind
from flowlog.streams.windows.layout import rows_layout

from .base import Node, SideStoreNode, StoreNode
from .changes import ChangesNode, steps_since_stores
from .facts import CodeFacts, RowFacts, TimeFacts
from .folds import KeyedFoldNode, check_undo
from .step_context import StepContext


@dataclass(eq=False, kw_only=True)
class RowStoreNode(StoreNode):
    """The base class of the steps that apply additions and retractions of rows to a state store."""

    takes_changes = True

    @property
    def own_functions(self) -> list[Callable[..., Any]]:
        """The functions that it calls again for a retraction."""
        return []

    @property
    def rows(self) -> RowFacts:
        return RowFacts(repeated_functions=_repeated_up_to(self))

    @property
    def code(self) -> CodeFacts:
        return super().code._replace(others={"its function": self.own_functions})

    @property
    def follows_tables(self) -> bool:
        return not self.rows.record_sides

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        for step in self, *steps_since_stores(self):
            yield from step.own_wiring if isinstance(step, ChangesNode) else ()


def _repeated_up_to(store: RowStoreNode) -> list[Callable[..., Any]]:
    earlier = (
        function for step in steps_since_stores(store) for function in step.repeated_functions
    )
    return [*store.own_functions, *earlier]


@dataclass(eq=False, kw_only=True)
class SortedRowsNode(SideStoreNode):
    """An auxiliary store in which another step keeps a sorted list for each key.

    expires_with: each entry's name ends with the start of such a window.
    """

    expires_with: WindowKind | None = None

    def declare_rows(self) -> StoreLayout:
        return _lists_layout(self.expires_with)

    @cached_property
    def layout(self) -> StoreLayout:
        """The keys of its lists have no windows, even if those of its step have."""
        return self.declare_rows()

    def build(self, context: StepContext) -> SortedRows:
        is_swept = self.expires_with is not None
        lists = SortedRows(context.stores[self.name], context.cache_entries, is_swept=is_swept)
        lists.after_flush = _sweep(self, self.expires_with, context)
        return lists


@dataclass(eq=False, kw_only=True)
class UnreportedNode(SideStoreNode):
    """An auxiliary store for the rows that a view's steps fail to compute in one task.

    It keeps them until they are reported; see `passes.passing_rows`.
    It follows their rows, also through an erasure. It may begin empty in an app that has run.
    """

    steps: tuple[Node, ...]

    @property
    def failing_steps(self) -> Sequence[Node]:
        return self.steps

    @cached_property
    def window_bytes(self) -> int:
        return 0

    def declare_rows(self) -> StoreLayout:
        return StoreLayout(RowKind("failed row", leading_key, Expiry.WHEN_DUE))

    def build(self, context: StepContext) -> UnreportedFailures:
        return UnreportedFailures(context.stores[self.name], context.cache_entries)


def _lists_layout(window: WindowKind | None) -> StoreLayout:
    if window is None:
        return StoreLayout(RowKind("sorted entry", leading_key, Expiry.NEVER))
    expiry = Retention(window.retention_ms, lambda row_key: int.from_bytes(row_key[-START_BYTES:]))
    return StoreLayout(RowKind("sorted entry", leading_key, expiry))


def _sweep(node: Node, window: WindowKind | None, context: StepContext) -> Any:
    """The `after_flush` that forgets expired windows. The task's time waits for their last changes."""
    if window is None:
        return None
    return ExpiredRows(context.stores[node.name], window, delay_ms=0).delete


@dataclass(eq=False, kw_only=True)
class PrivateRowsNode(ChangesNode, RowStoreNode):
    """The base of the steps that store rows only to compute changes, and cannot be queried.

    The changes have the same keys as the input.
    """

    state_serde: Serde[Any] = BYTES

    is_table = emits_deletes = False

    @property
    def repeated_functions(self) -> list[Callable[..., Any]]:
        return _repeated_up_to(self)

    @property
    def growing_sides(self) -> tuple[int, ...]:
        parents = enumerate(self.parents)
        return tuple(
            side
            for side, parent in parents
            if isinstance(parent, ChangesNode) and parent.only_grows
        )


@dataclass(eq=False, kw_only=True)
class TopRowsNode(PrivateRowsNode):
    """A top-N step: emits the first rows of each key in a sort order.

    order_of: a row's sort values, as bytes of `index_values`; None leaves the row out.
    order_functions: the user's functions that it calls, if its code does not show them.
    expires_with: each identity ends with the start of such a window, and is forgotten with it.
    """

    order_of: Callable[[Any], bytes | None]
    rules: TopRules
    order_functions: tuple[Callable[..., Any], ...] = ()
    expires_with: WindowKind | None = None

    kind = "top"
    only_grows = False

    @property
    def time(self) -> TimeFacts:
        return super().time._replace(forgets_windows=self.expires_with is not None)

    @property
    def rows(self) -> RowFacts:
        return super().rows._replace(
            record_sides=self.growing_sides,
            split_identity=lambda identity: [ranked_identity(identity)],
        )

    @property
    def own_functions(self) -> list[Callable[..., Any]]:
        return [self.order_of, *self.order_functions]

    @property
    def _input(self) -> ChangesNode:
        [parent] = self.parents
        assert isinstance(parent, ChangesNode), parent.name
        return parent

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        kind = wiring.TopRowsWithRanks if self.rules.is_numbered else wiring.TopRows
        yield kind(self.rules.size, "greatest" if self.rules.ties_descend else "least")
        if self._input.only_grows:
            yield wiring.GrowingInput()

    def declare_rows(self) -> StoreLayout:
        return _lists_layout(self.expires_with)

    def build(self, context: StepContext) -> TopRows:
        order_of = self.repeatable(self.order_of)
        decode = self._input.row_serde.decode
        top = TopRows(
            self.name,
            context.stores[self.name],
            lambda row: order_of(decode(row)),
            self.rules,
            only_grows=self._input.only_grows,
            retention_ms=None if self.expires_with is None else self.expires_with.retention_ms,
            on_failure=context.on_failure,
            on_retraction=context.on_retraction,
            cache_entries=context.cache_entries,
        )
        top.after_flush = _sweep(self, self.expires_with, context)
        return top


@dataclass(eq=False, kw_only=True)
class OverRowsNode(PrivateRowsNode):
    """A step that computes SQL window functions (`OVER`) over changing rows.

    Its rules are not among its `wiring_facts`, because the view's plan has them.
    """

    rules: OverRules

    kind = "over"
    only_grows = False

    @property
    def rows(self) -> RowFacts:
        return super().rows._replace(
            record_sides=self.growing_sides,
            split_identity=lambda identity: [ranked_identity(identity)],
        )

    def declare_rows(self) -> StoreLayout:
        return OVER_LAYOUT

    def build(self, context: StepContext) -> OverRows:
        [parent] = self.parents
        assert isinstance(parent, ChangesNode), parent.name
        return OverRows(
            self.name,
            context.stores[self.name],
            self.rules,
            decode_row=parent.row_serde.decode,
            on_failure=context.on_failure,
            cache_entries=context.cache_entries,
        )


@dataclass(eq=False, kw_only=True)
class RowCopiesNode(PrivateRowsNode):
    """A step that gives each copy of a row an identity of its own."""

    kind = "copies"

    def declare_rows(self) -> StoreLayout:
        return _lists_layout(None)

    def build(self, context: StepContext) -> RowCopies:
        return RowCopies(context.stores[self.name], context.cache_entries)


@dataclass(eq=False, kw_only=True)
class RowJoinNode(PrivateRowsNode):
    """A step that joins the rows that have the same key, and for which the `condition` is true.

    compared: for a `RangeJoin`, the value of each side that the condition compares. A view's plan says them.
    """

    how: RowHow
    condition: Callable[[Any, Any], object] | None = None
    compared: tuple[Callable[[Any], Any], ...] = ()

    kind = "join"

    @property
    def only_grows(self) -> bool:
        return self.how in ("inner", "semi") and super().only_grows

    @property
    def rows(self) -> RowFacts:
        serdes = [parent.row_serde for parent in self.parents if isinstance(parent, ChangesNode)]
        return super().rows._replace(
            record_sides=self.growing_sides,
            split_identity=joined_identities,
            pair_serde=partial(pair_serde, *serdes),
        )

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return CHANGES, CHANGES

    @property
    def own_functions(self) -> list[Callable[..., Any]]:
        return [] if self.condition is None else [self.condition]

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        yield (wiring.RowJoin if self.condition is None else wiring.RowJoinWithCondition)(self.how)
        left, right = (parent.tables_of_rows for parent in self.parents)
        yield from (wiring.OnSide(table.name, "left") for table in left)
        yield from (wiring.OnSide(table.name, "right") for table in right)

    def declare_rows(self) -> StoreLayout:
        return ROW_JOIN_LAYOUT

    def build(self, context: StepContext) -> RowJoin:
        kind = RangeJoin if self.compared else NativeJoin if codec else RowJoin
        return kind(
            self.name,
            context.stores[self.name],
            JoinRules(
                self.how,
                self._encoded_condition(context),
                self.growing_sides,
                self.only_grows,
                self._encoded_values(),
            ),
            on_failure=context.on_failure,
            on_retraction=context.on_retraction,
            cache_entries=context.cache_entries,
        )

    def _encoded_values(self) -> tuple[Callable[[bytes], Any], ...]:
        def reader(value_of: Callable[[Any], Any], parent: Node) -> Callable[[bytes], Any]:
            assert isinstance(parent, ChangesNode), parent.name
            read = self.repeatable(value_of)
            decode = parent.row_serde.decode
            return lambda row: read(decode(row))

        return tuple(map(reader, self.compared, self.parents))

    def _encoded_condition(self, context: StepContext) -> Callable[[bytes, bytes], object] | None:
        if self.condition is None:
            return None
        condition = self.repeatable(self.condition)
        left, right = (
            parent.row_serde.decode for parent in self.parents if isinstance(parent, ChangesNode)
        )
        return context.heartbeat.before(
            lambda left_row, right_row: condition(left(left_row), right(right_row))
        )


@dataclass(eq=False, kw_only=True)
class RowTableNode(RowStoreNode):
    """A step that materializes changing rows as a table, by their keys.

    expires_with: each identity ends with the start of such a window, and so do the table's keys.
    """

    expires_with: WindowKind | None = None

    kind = "table"
    reads_old_rows = False
    emits_latest_rows = True

    @cached_property
    def identities(self) -> SortedRowsNode:
        return SortedRowsNode(name=f"{self.name}-identities", expires_with=self.expires_with)

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [self.identities]

    @property
    def window_of_rows(self) -> WindowKind | None:
        return self.expires_with

    @cached_property
    def window_bytes(self) -> int:
        return 0 if self.expires_with is None else START_BYTES

    @property
    def may_flush_early(self) -> bool:
        return self.expires_with is None

    def declare_rows(self) -> StoreLayout:
        return rows_layout(self.expires_with)

    def build(self, context: StepContext) -> RowTable:
        table = RowTable(
            context.stores[self.name],
            self.state_serde,
            context.operator_of(self.identities, SortedRows),
            window_bytes=self.window_bytes,
            cache_entries=context.cache_entries,
        )
        table.after_flush = _sweep(self, self.expires_with, context)
        return table


@dataclass(eq=False, kw_only=True)
class GroupFoldNode(KeyedFoldNode, RowStoreNode):
    """A step that aggregates changing rows by group.

    With `drops_empty`, a group is deleted with its last row.
    """

    drops_empty: bool = False
    is_total: bool = False

    takes_replays = False

    @cached_property
    def lists(self) -> SortedRowsNode:
        return SortedRowsNode(name=f"{self.name}-groups")

    @property
    def side_stores(self) -> list[SideStoreNode]:
        return [*super().side_stores, self.lists]

    @property
    def rows(self) -> RowFacts:
        return super().rows._replace(is_total=self.is_total)

    @property
    def columns(self) -> Sequence[SortedColumn]:
        return () if self.aggregation is None else self.aggregation.sorted_columns

    @property
    def own_functions(self) -> list[Callable[..., Any]]:
        return [] if self.aggregation is None else self.aggregation.readers

    def check(self) -> None:
        check_undo(self)
        super().check()

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        yield wiring.DropsEmpty(self.drops_empty)
        yield from (wiring.SortedList(column.name) for column in self.columns)

    def _table(self, context: StepContext, *arguments: Any, **options: Any) -> Table:
        [parent] = self.parents
        assert isinstance(parent, ChangesNode), parent.name
        ready = self.aggregation if self.is_generated else None
        return GroupTable(
            *arguments,
            lists=context.operator_of(self.lists, SortedRows),
            decode_row=parent.row_serde.decode,
            columns=self.columns,
            drops_empty=self.drops_empty,
            in_place=None if ready is None else InPlace(ready.update, ready.undo(self.name)),
            on_retraction=context.on_retraction,
            **options,
        )
