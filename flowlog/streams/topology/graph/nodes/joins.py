"""The graph nodes of stream-stream, table-table and foreign-key joins.

A stream-table lookup is a `MapNode`, and `as_of` has the join with `history=`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from flowlog.streams.column_functions import fields_read
from flowlog.streams.errors import StateError
from flowlog.streams.operators.joins.foreign_key_join import (
    RESULTS_LAYOUT,
    UNANSWERED,
    ForeignKeyResults,
    Subscriptions,
    result_of,
)
from flowlog.streams.operators.joins.join_buffer import JOIN_LAYOUT
from flowlog.streams.operators.joins.stream_join import StreamJoin
from flowlog.streams.operators.joins.table_history import TableHistory
from flowlog.streams.operators.joins.table_join import TableJoin
from flowlog.streams.operators.operator import Operator, Table
from flowlog.streams.operators.rows import How
from flowlog.streams.operators.tables.expiring_table import ExpiringTable, read_at
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.stand_ins import are_immutable, partial_decoder
from flowlog.streams.state.entry import TIMESTAMP_BYTES, leading_key
from flowlog.streams.state.layout import Expiry, KeyAfter, RowKind, StoreLayout
from flowlog.streams.topology.graph import wiring
from flowlog.streams.windows.kinds import WindowKind
from flowlog.streams.windows.layout import rows_layout

from .base import FunctionNode, Node, OperatorNode, StoreNode
from .empty_totals import excuses_failure
from .facts import CodeFacts, PairingFacts, TimeFacts
from .folds import without_expired_rows
from .sources import key_origins, source_topics
from .step_context import StepContext


@dataclass(eq=False, kw_only=True)
class JoinInputNode(Node):
    """One side of a join; its only child is the join."""

    side: int

    is_side = True
    has_own_name = False

    keeps_values = True

    @property
    def reads_values(self) -> bool:
        [join] = self.children
        assert isinstance(join, OperatorNode), join.name
        return not join.follows_rows

    @property
    def used_fields(self) -> set[str] | None:
        """A join of streams stores a stand-in's JSON, so no function before it may have had the value."""
        [parent] = self.parents
        [join] = self.children
        is_first = parent.decodes_stream or parent.changes_key
        if not (is_first and isinstance(join, StreamJoinNode)) or join.keeps_versions:
            return None
        return fields_read(join.function.call, self.side)


@dataclass(eq=False, kw_only=True)
class StreamJoinNode(FunctionNode, StoreNode):
    """A join of two streams, which pairs records that have the same key and lie close in time.

    before_ms, after_ms: the right record's time lies in [left - before, left + after].
    """

    side_serdes: tuple[Serde[Any], Serde[Any]]
    how: How
    before_ms: int
    after_ms: int
    grace_ms: int

    kind = "join"
    is_table = False

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return self.side_serdes

    @property
    def stored_serdes(self) -> Sequence[Serde[Any]]:
        return self.state_key_serde, *self.side_serdes

    @property
    def used_fields(self) -> set[str] | None:
        """Each side names its own."""
        return None if self.keeps_versions else set()

    @property
    def right_side(self) -> Node | None:
        return self.parents[1]

    @property
    def time(self) -> TimeFacts:
        awaits_partners = self.keeps_versions or self.how != "inner"
        return super().time._replace(
            has_windows=True,
            own_delay_ms=max(self.before_ms, self.after_ms, 0) + self.grace_ms,
            missed_after_ms=self.grace_ms if awaits_partners else None,
            keeps_partners=not self.keeps_versions and self.how != "outer",
        )

    @property
    def pairing(self) -> PairingFacts:
        return PairingFacts(self.grace_ms, self.how == "inner")

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield wiring.JoinOption("history" if self.keeps_versions else "within")
        if self.keeps_versions or self.how != "inner":
            grace_ms = self.grace_ms + delay_ms
            yield wiring.HeldToJoin(self.after_ms + grace_ms, self.before_ms + grace_ms)
        for parent in self.parents:
            side: wiring.Side = "left" if parent is self.parents[0] else "right"
            yield from (wiring.OnSide(topic, side) for topic in source_topics(parent))
            yield from (wiring.OnSide(keys.text, side) for keys in key_origins(parent))

    def build(self, context: StepContext) -> Operator:
        left, right = (
            self.checked_serde(context, serde, keeps_shapes=True) for serde in self.side_serdes
        )
        sides = [
            (serde, fields_read(self.function.call, side))
            for side, serde in enumerate((left, right))
        ]
        return StreamJoin(
            context.stores[self.name],
            left,
            right,
            context.heartbeat.before(self.function.call),
            how=self.how,
            readers=[partial_decoder(serde, used) for serde, used in sides],
            is_only_read=[are_immutable(serde, used) for serde, used in sides],
            before_ms=self.before_ms,
            after_ms=self.after_ms,
            grace_ms=self.grace_ms,
            stream_time_ms=context.now_ms,
            on_failure=context.on_failure,
            cache_entries=context.cache_entries,
        )

    def declare_rows(self) -> StoreLayout:
        return JOIN_LAYOUT

    def refusal_as_new(self, topic: str) -> StateError | None:
        if self.how == "inner" or self.keeps_versions:
            return None
        return StateError(
            f"{self.name} is new, and would report records as unmatched because the app has already"
            f" read their matches in {topic}",
            code="JOIN_ADDED",
        )


@dataclass(eq=False, kw_only=True)
class TableJoinNode(StoreNode):
    """A table computed from the rows that two tables have for a key."""

    function: Callable[[Any, Any], Any]
    tables: tuple[StoreNode, StoreNode]
    how: How

    follows_rows = emits_latest_rows = True

    @property
    def kind(self) -> str:
        return "table" if len(self.parents) == 1 else "join"

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(self.function)

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return None, None

    @property
    def tables_read(self) -> tuple[StoreNode, ...]:
        return self.tables

    @property
    def right_side(self) -> Node | None:
        return self.tables[1]

    @property
    def window_of_rows(self) -> WindowKind | None:
        return self.tables[0].window_of_rows

    @property
    def expiring_tables(self) -> list[StoreNode]:
        return [table for side in self.tables for table in side.expiring_tables]

    @property
    def may_flush_early(self) -> bool:
        return len(self.parents) == 1 and not self.expiring_tables

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield wiring.JoinedTables(self.tables[0].name, self.tables[1].name, self.how)

    def lookup(self, context: StepContext) -> Callable[..., Any]:
        expiring = [context.operator_of(table, ExpiringTable) for table in self.expiring_tables]
        table = context.operator_of(self, Table)
        return partial(read_at, expiring, table.lookup) if expiring else table.row_of

    def declare_rows(self) -> StoreLayout:
        return rows_layout(self.window_of_rows)

    def build(self, context: StepContext) -> Table:
        tables = (context.operator_of(table, Table) for table in self.tables)
        left, right = (
            table.shared_value_of if self.only_reads else table.value_of for table in tables
        )
        join = TableJoin(
            context.stores[self.name],
            self.checked_serde(context, self.state_serde),
            context.heartbeat.before(self.function),
            left,
            right,
            how=self.how,
            on_failure=context.on_failure,
            is_excused=lambda side, row, time_ms: excuses_failure(
                self, self.tables[side], row, time_ms
            ),
            cache_entries=context.cache_entries,
        )
        return without_expired_rows(self, join, context)


@dataclass(eq=False, kw_only=True)
class SubscribeNode(Node):
    """The first step of a foreign-key join.

    It sends each row to the partition of the row that it refers to.
    """

    key_of: Callable[[Any], Any]
    foreign_key: Callable[[Any], bytes | None]
    key_field: str | None = None
    row_serde: Serde[Any]

    kind = "subscribe"
    changes_key = carries_rows = orders_by_commit = True
    reads_values = False

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(key_of=self.key_of, key_field=self.key_field)


@dataclass(eq=False, kw_only=True)
class SubscriptionsNode(StoreNode):
    """The middle of a foreign-key join: stores which rows refer to each row of `table`.

    It sends back an *answer*, the joined row, when either of the two changes.
    """

    function: Callable[[Any, Any], Any]
    row_serde: Serde[Any]
    joined_serde: Serde[Any]
    table: StoreNode
    is_inner: bool

    kind = "join"
    is_table = False
    follows_rows = True
    emits_deletes = False

    @property
    def how(self) -> Literal["inner", "left"]:
        """The kind of join."""
        return "inner" if self.is_inner else "left"

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(self.function)

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return None, None

    @property
    def tables_read(self) -> tuple[StoreNode, ...]:
        return (self.table,)

    @property
    def right_side(self) -> Node | None:
        return self.table

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        fields = (parent.key_field for parent in self.parents if isinstance(parent, SubscribeNode))
        yield from (wiring.ForeignKey(field) for field in fields if field)
        yield wiring.ForeignTable(self.table.name, self.how)

    def declare_rows(self) -> StoreLayout:
        """A row belongs to the foreign key. The key of the row that refers to it follows."""
        return StoreLayout(
            RowKind("subscription", leading_key, Expiry.NEVER, end=UNANSWERED),
            others=(RowKind("unanswered", KeyAfter(len(UNANSWERED)), Expiry.WHEN_DUE, UNANSWERED),),
        )

    def build(self, context: StepContext) -> Subscriptions:
        return Subscriptions(
            context.stores[self.name],
            self.row_serde,
            self.checked_serde(context, self.joined_serde),
            context.heartbeat.before(self.function),
            context.operator_of(self.table, Table).value_of,
            how=self.how,
            on_failure=context.on_failure,
        )


@dataclass(eq=False, kw_only=True)
class ForeignKeyJoinNode(StoreNode):
    """The result table of a foreign-key join: the newest answer for each row."""

    kind = "join"
    follows_tables = starts_from_rows = emits_latest_rows = True

    def stored_value(self, stored: bytes) -> tuple[int, bytes]:
        return result_of(stored)

    def declare_rows(self) -> StoreLayout:
        return RESULTS_LAYOUT

    def build(self, context: StepContext) -> ForeignKeyResults:
        store = context.stores[self.name]
        return ForeignKeyResults(store, self.state_serde, cache_entries=context.cache_entries)


@dataclass(eq=False, kw_only=True)
class HistoryNode(StoreNode):
    """A step that keeps a table's earlier rows.

    They are for joins whose records a repartition loop delays; see `loops`.
    """

    table: StoreNode

    is_table = False
    keeps_earlier_rows = True

    @property
    def served_step(self) -> Node:
        return self.table

    def lookup(self, context: StepContext) -> Callable[..., Any]:
        return context.operator_of(self, TableHistory).value_at

    def declare_rows(self) -> StoreLayout:
        return StoreLayout(RowKind("replaced row", KeyAfter(TIMESTAMP_BYTES), Expiry.WHEN_DUE))

    def build(self, context: StepContext) -> TableHistory:
        table = context.operator_of(self.table, Table)
        serde = self.table.result_serde
        store = context.stores[self.name]
        history = TableHistory(store, serde, table.value_of, context.expects_records)
        table.watchers[self.name] = history.watch
        return history


def connect_join(join: StreamJoinNode | TableJoinNode, *inputs: Node) -> None:
    """Connect a join to its left and right inputs."""
    for side, parent in enumerate(inputs):
        node = JoinInputNode(
            name=join.name,
            key_serde=parent.key_serde,
            value_serde=parent.value_serde,
            side=side,
        )
        parent.add(node)
        node.add(join)
