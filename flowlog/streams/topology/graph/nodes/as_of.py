"""The step that joins each record with the row that a table had at the record's time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.losses import note_loss
from flowlog.streams.operators.joins.as_of_join import AS_OF_LAYOUT, AsOfJoin, RowReader, log
from flowlog.streams.operators.joins.table_join import joined_row
from flowlog.streams.operators.operator import Operator, Table
from flowlog.streams.operators.ordering.latest_table import LatestTable
from flowlog.streams.operators.ordering.sorter import Rank
from flowlog.streams.operators.rows import ROW_KEY, ROW_MESSAGE, ROW_TIMESTAMP, Row
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.state.layout import StoreLayout
from flowlog.streams.topology.graph import wiring

from .base import Node, StoreNode
from .folds import FoldNode
from .joins import StreamJoinNode, TableJoinNode
from .step_context import StepContext

_UNRANKED: Final = (
    "ties= cannot order two rows of key %.80r, so a join takes the one that came first"
)


@dataclass(eq=False, kw_only=True)
class AsOfJoinNode(StreamJoinNode):
    """A temporal stream-table join, which keeps the table's earlier rows for `history=`.

    Its parents after the first are the `base_tables` of its table, without a `JoinInputNode`.

    The generated code hands it each record of a table's topic. It watches a fold for its rows.
    """

    table: StoreNode
    history_ms: int
    before_ms: int = 0
    after_ms: int = 0

    keeps_versions = True

    def declare_rows(self) -> StoreLayout:
        return AS_OF_LAYOUT

    @property
    def derived_from(self) -> list[StoreNode]:
        return base_tables(self.table)

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return self.side_serdes[0], *(table.result_serde for table in self.derived_from)

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        if not self.table.mirrors_topic:
            yield wiring.VersionsOf(", ".join(table.name for table in self.derived_from))

    def build(self, context: StepContext) -> Operator:
        tables = self.derived_from
        serdes = [
            self.checked_serde(context, table.result_serde, keeps_shapes=True) for table in tables
        ]
        delay_ms = context.delays_ms[self] or 0
        join = AsOfJoin(
            self.name,
            context.stores[self.name],
            self.checked_serde(context, self.side_serdes[0], keeps_shapes=True),
            _reader(self.table, tables, serdes),
            context.heartbeat.before(self.function.call),
            table_count=len(tables),
            is_inner=self.how == "inner",
            history_ms=self.history_ms,
            grace_ms=self.grace_ms,
            on_failure=context.on_failure,
            input_time=lambda: context.time_before_loop() - delay_ms,
            may_split_causes=context.may_split_causes,
            cache_entries=context.cache_entries,
        )
        for number, (table, serde) in enumerate(zip(tables, serdes, strict=True)):
            if isinstance(table, FoldNode):
                fold = context.operator_of(table, Table)
                add = partial(join.add_row, number, is_sum=not table.keeps_latest)
                watch = _records if table.keeps_latest else partial(_states, fold)
                if isinstance(fold, LatestTable) and fold.rank is not None:
                    add = partial(_add_unless_outranked, join, number, fold.rank, serde.decode)
                fold.watchers[self.name] = partial(watch, serde.encode, add)
        return join


def base_tables(table: StoreNode) -> list[StoreNode]:
    """The tables from which `filter`, `map` and joins by key compute this one; else the table itself."""
    if not isinstance(table, TableJoinNode):
        return [table]
    return list(dict.fromkeys(base for side in table.tables for base in base_tables(side)))


def holds_input(node: Node) -> bool:
    """Whether a step before this one may hold records back until stream time advances."""
    return any(parent.time.holds_results or holds_input(parent) for parent in node.parents)


def _reader(
    table: StoreNode, bases: Sequence[StoreNode], serdes: Sequence[Serde[Any]]
) -> RowReader:
    if not isinstance(table, TableJoinNode):
        number = bases.index(table)
        decode = serdes[number].decode
        return lambda stored: None if (row := stored(number)) is None else decode(row)
    left, right = (_reader(side, bases, serdes) for side in table.tables)
    function = table.function
    how = table.how
    if table.tables[0] is table.tables[1] and len(table.parents) == 1:
        return lambda stored: joined_row(function, how, row := left(stored), row)
    return lambda stored: joined_row(function, how, left(stored), right(stored))


AddRow = Callable[[bytes, int, bytes | None], None]


def _records(encode: Callable[[Any], bytes], add: AddRow, rows: Iterable[Row]) -> Iterator[Row]:
    """Each record of a table of latest values is a version, in whatever order the records come."""
    for row in rows:
        key, value, timestamp_ms = row[:ROW_MESSAGE]
        try:
            encoded = None if value is None else encode(value)
        except Exception:
            key = None  # The table cannot store the value either, and reports that.
        if key is not None:
            add(key, timestamp_ms, encoded)
        yield row


def _add_unless_outranked(
    join: AsOfJoin,
    table: int,
    rank: Rank,
    decode: Callable[[bytes], Any],
    key: bytes,
    timestamp_ms: int,
    row: bytes | None,
) -> None:
    """Of a key's records of one time, the version is the one that a table with `by_time` keeps."""
    is_tie, held = join.version_of(table, key, timestamp_ms)
    if is_tie:
        try:
            new, old = (
                rank(None if version is None else decode(version)) for version in (row, held)
            )
            if not new > old:
                return
        except Exception:  # The user's `ties=` may raise anything.
            note_loss("joined_rows")
            log.warning(_UNRANKED, key, exc_info=True, extra=RARELY)
            return
    join.add_row(table, key, timestamp_ms, row, is_sum=False)


def _states(
    fold: Table, encode: Callable[[Any], bytes], add: AddRow, rows: Iterable[Row]
) -> Iterator[Row]:
    for row in rows:
        yield row
        if (key := row[ROW_KEY]) is not None:
            value = fold.value_of(key)[0]
            add(key, row[ROW_TIMESTAMP], None if value is None else encode(value))
