"""The graph nodes of aggregations, which *fold* records or a table's rows into a state for each key."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import chain, repeat
from operator import add, contains, itemgetter
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.base.logs import RARELY
from flowlog.streams.aggregates.aggregation import NO_COLUMNS, ReadyAggregation
from flowlog.streams.column_functions import fields_read
from flowlog.streams.durations import to_text
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.context import Ctx, only_reads_record
from flowlog.streams.operators.fold import Bind, Fold, Result, count
from flowlog.streams.operators.group_fold import COUNT_GROUPS, GroupFold
from flowlog.streams.operators.late_warning import AFTER_EXPIRY, LateWarning
from flowlog.streams.operators.operator import Operator, Results, Table
from flowlog.streams.operators.partial_aggregates import (
    Combiner,
    PartialAggregate,
    read_partial_aggregate,
    taking_partial_aggregates,
)
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.tables.expiring_table import ExpiringTable
from flowlog.streams.operators.tables.keyed_table import CountTable, KeyedTable
from flowlog.streams.operators.tables.rate_limit import RateLimit
from flowlog.streams.operators.windows.key_time_table import KeyTimeTable
from flowlog.streams.operators.windows.window_choice import make_window_table
from flowlog.streams.operators.windows.window_rows import ExpiredRows
from flowlog.streams.operators.windows.windowed import WindowedFold
from flowlog.streams.records import TIMESTAMP_MAX_MS, Tombstone
from flowlog.streams.serdes.serde import INT, Serde
from flowlog.streams.serdes.stand_ins import are_immutable
from flowlog.streams.state.entry import UPDATE_ENCODED, UPDATE_OLD_ENCODED
from flowlog.streams.state.layout import StoreLayout, row_per_key
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph import wiring
from flowlog.streams.windows.emit import ON_UPDATE, Emit, When
from flowlog.streams.windows.key_times import read_key_time, read_partition_times, times_bytes
from flowlog.streams.windows.keys import WAITING, flagged
from flowlog.streams.windows.kinds import (
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    SpanWindow,
    TumblingWindow,
    WindowKind,
    window_text,
)
from flowlog.streams.windows.layout import rows_layout, window_layout
from flowlog.streams.windows.panes import HOPS_MIN, Panes
from flowlog.streams.windows.stored import emitted_time_ms, is_closed

from .base import SORT_FIRST, Node, StoreNode, UserStateNode
from .facts import CodeFacts, FoldFacts, KeyingFacts, TimeFacts
from .sources import key_origins
from .step_context import StepContext

log: Final = logging.getLogger("flowlog.streams.tasks")


@dataclass(eq=False, kw_only=True)
class FoldNode(UserStateNode):
    """A step that folds values into states: with a function, with an `fl.agg`, or else by counting.

    merge: the user's function that merges two states; sessions need it.
    folds_rows: the input is a table's rows, which may be retracted; `undo` subtracts them.
    keeps_latest: each row is the value of a record, as in `to_table`.
    takes_windows: its records are hopping windows like its own; see `regrouped_windows`.
    """

    input_value_serde: Serde[Any] | None
    function: Callable[..., Any] | None = None
    init: Callable[[], Any] = int
    takes_context: bool = False
    aggregation: ReadyAggregation | None = None
    merge: Callable[[Any, Any], Any] | None = None
    emit: Emit = ON_UPDATE
    folds_rows: bool = False
    keeps_latest: bool = False
    takes_windows: bool = False
    undo: Callable[..., Any] | None = None
    undo_takes_context: bool = False

    remedy = SORT_FIRST
    """Its `order_remedy`, if it has a function."""
    keyless_advice = "set a key in the producer, or fold by something else, with by="
    reuses_results = True

    has_user_keys = True

    @property
    def time(self) -> TimeFacts:
        keeps_latest = self.aggregation is not None and self.aggregation.keeps_latest
        has_due_sessions = self.emits_on_close and isinstance(self.window, SessionWindow)
        return super().time._replace(
            holds_rows=self.schedule is not None,
            emits_updates_at_once=self.emit.when in (When.COMMIT, When.CHANGE),
            keeps_latest=keeps_latest and not self.folds_rows,
            own_delay_ms=self.emit.every_ms,
            groups_own_hops=self.takes_windows,
            pending_store=self.name if has_due_sessions else "",
        )

    @property
    def code(self) -> CodeFacts:
        if self.aggregation is None:
            others: dict[str, object] = {"its init=": self.init, "its merge=": self.merge}
        else:
            others = {f"column {name}": of for name, of in self.aggregation.inputs.items()}
        return CodeFacts(self.function, self.undo, others=others)

    @property
    def folding(self) -> FoldFacts:
        return FoldFacts(self.aggregation, self.folds_rows, self.keeps_latest)

    @property
    def follows_tables(self) -> bool:
        return self.folds_rows

    def as_updates(self) -> StoreNode:
        own = copy(self)
        own.emit = ON_UPDATE
        return own

    @property
    def is_count(self) -> bool:
        """Whether it only counts records, and so needs no value."""
        return self.function is None and self.aggregation is None and not self.folds_rows

    @property
    def emits_on_close(self) -> bool:
        """Whether windows are emitted once, when they close."""
        return self.emit.when is When.CLOSE

    @property
    def emits_latest_rows(self) -> bool:
        return self.emit.when in (When.COMMIT, When.TIME)

    @property
    def result_serde(self) -> Serde[Any]:
        return self.state_serde if self.aggregation is None else self.aggregation.result_serde

    def result_of(self, state: bytes) -> bytes:
        if self.aggregation is None:
            return super().result_of(state)
        value = self.aggregation.result(self.state_serde.decode(state))
        return self.aggregation.result_serde.encode(value)

    @property
    def kind(self) -> str:
        if self.aggregation is not None:
            return "aggregate"
        return "count" if self.function is None else "fold"

    @property
    def input_serdes(self) -> Sequence[Serde[Any] | None]:
        return (self.input_value_serde,)

    @property
    def reads_values(self) -> bool:
        return not self.is_count

    @property
    def used_fields(self) -> set[str] | None:
        if self.aggregation is not None or self.folds_rows:
            return None
        return set() if self.function is None else fields_read(self.function, 1)

    @property
    def changes_values(self) -> bool:
        return self.function is not None

    @property
    def emits_deletes(self) -> bool:
        return not self.emits_on_close

    @property
    def senders(self) -> list[Callable[..., Any]]:
        both = (self.function, self.takes_context), (self.undo, self.undo_takes_context)
        return [function for function, takes_context in both if function and takes_context]

    @property
    def needs_order(self) -> bool:
        if self.folds_rows:
            return False
        return (
            self.function is not None if self.aggregation is None else self.aggregation.needs_order
        )

    @property
    def order_remedy(self) -> str:
        if self.aggregation is not None and self.aggregation.needs_order:
            return f"use fl.earliest and fl.latest for fl.first and fl.last, or {SORT_FIRST}"
        return "" if self.function is None else self.remedy

    @property
    def group_fold(self) -> GroupFold | None:
        if self.function is not None or self.folds_rows or self.time.measures_gaps:
            return None
        if self.has_history:
            return None
        return COUNT_GROUPS if self.aggregation is None else self.aggregation.in_groups

    @property
    def combiner(self) -> Combiner | None:
        """A table with `late=` needs each record, and so does one that emits each change."""
        ready = self.aggregation
        window = self.window
        if ready is None or self.partial_aggregate_reader is None or self.late_topic is not None:
            return None
        is_session = isinstance(window, SessionWindow)
        fold = ready.in_groups if is_session and not self.has_history else self.group_fold
        if not (fold and fold.can_combine) or self.emit.when not in (When.COMMIT, When.CLOSE):
            return None
        earliest_ms = needs.earliest_ms if (needs := self.in_view and self.in_view.needs) else 0
        return Combiner(fold, ready.init, ready.state_serde.encode, window, earliest_ms)

    @property
    def partial_aggregate_reader(
        self,
    ) -> Callable[[Any], list[tuple[PartialAggregate, int]]] | None:
        """Only the topic of its own `by=`, which has its name, gets partial aggregates."""
        ready = self.aggregation
        keys = self.parents[0]
        if ready is None or self.folds_rows or not (keys.is_by and keys.name == self.name):
            return None
        empty = ready.init() if isinstance(self.window, SessionWindow) else None
        return partial(read_partial_aggregate, ready.state_serde.decode, empty)

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        yield from key_origins(self)
        if not self.folds_rows:
            yield wiring.Input("stream")
        if self.emit.when is When.TIME:
            yield wiring.EmitsEvery()

    def first_state(self) -> Any:
        return self.init()

    def columns_not_in(self, state: bytes) -> list[str]:
        if self.aggregation is None:
            return []
        known = msgspec.msgpack.decode(state)
        names = [field.encode_name for field in msgspec.structs.fields(self.state_serde.type)]
        return [name for name in names if name not in known and not name.startswith(NO_COLUMNS)]

    def emitter(self, then: Callable[[Results], None]) -> Callable[[Results], None]:
        return _without_shapes(then, self.plain_json) if self.may_have_shapes else then

    def row_fold(self) -> Callable[[Any, tuple[Any, Any]], Any]:
        """Applies a row's change to a state, outside of a task. Its functions must take no `ctx`."""
        return _row_fold(self, None)

    def _fold(self, context: StepContext) -> Fold:
        fold = self._unchecked_fold(context)
        if context.goes_on and self.function is not None and not fold.needs_guard:
            return replace(fold, function=_with_check(fold.function, self.running_serde(context)))
        return fold

    def _unchecked_fold(self, context: StepContext) -> Fold:
        ready = self.aggregation
        result = (
            None
            if ready is None
            else Result(ready.result, ready.result_serde.encode, ready.key_field)
        )
        if self.folds_rows:
            guard = self.needs_guard(context)
            init = self.init if ready is None else ready.init
            ctx = context.new_ctx(self.state_key_serde)
            bind = ctx.bind if self.takes_context or self.undo_takes_context else None
            fold = context.heartbeat.before(_row_fold(self, ctx))
            return Fold(
                self.name, fold, init, needs_guard=guard, bind=bind, result=result, folds_rows=True
            )
        if ready is not None:
            check = self.running_serde(context).encode
            update = ready.checked_update(check) if context.goes_on else ready.update
            update, note_time = _with_time(update) if ready.needs_time else (update, None)
            return Fold(
                self.name,
                taking_partial_aggregates(update, ready.merge)
                if self.partial_aggregate_reader
                else update,
                ready.init,
                bind=note_time,
                merge=ready.merge,
                merges_exactly=ready.merges_exactly,
                result=result,
            )
        if self.function is None:
            return count(self.name)
        function = self.function
        bind = None
        if self.takes_context:
            ctx = context.new_ctx(self.state_key_serde)
            function = _with_context(function, ctx)
            bind = ctx.bind
        if self.input_value_serde in (None, self.state_serde) and not self.state_serde.is_immutable:
            function = _with_own_state(function, self.running_serde(context))
        value_serde = self.input_value_serde
        needs_guard = self.needs_guard(context)
        return Fold(
            self.name,
            context.heartbeat.before(function),
            self.init,
            needs_guard=needs_guard,
            bind=bind,
            merge=self.merge,
            may_repeat=not self.takes_context or only_reads_record(self.function, 2),
            only_reads_values=(
                needs_guard
                and value_serde is not None
                and are_immutable(value_serde, self.used_fields)
            ),
        )

    @property
    def takes_replays(self) -> bool:
        return not self.parents[0].carries_rows


@dataclass(eq=False, kw_only=True)
class KeyedFoldNode(FoldNode):
    """An aggregation with a state per key. With `emit=fl.every()` its `schedule` keeps waiting updates."""

    def declare_rows(self) -> StoreLayout:
        return row_per_key(self.ttl_expiry)

    def build(self, context: StepContext) -> Table:
        table = self._table(
            context,
            context.stores[self.name],
            self.running_serde(context),
            self._fold(context),
            on_failure=context.on_failure,
            cache_entries=context.cache_entries,
            keeps_old=self.emits_old_values,
        )
        if self.schedule is not None:
            schedule = context.operator_of(self.schedule, Schedule)
            limit = RateLimit(schedule, self.result_serde, self.emit.every_ms, context.now_ms)
            table.after_flush = limit.exchange
        return table

    def _table(self, context: StepContext, *arguments: Any, **options: Any) -> Table:
        return (CountTable if self.is_count else KeyedTable)(*arguments, **options)


@dataclass(eq=False, kw_only=True)
class ExpiringFoldNode(KeyedFoldNode):
    """An aggregation that keeps a state per key, until the key has not changed for `ttl_ms`."""

    ttl_ms: int

    needs_order = True

    @property
    def time(self) -> TimeFacts:
        return super().time._replace(measures_gaps=True)

    def lookup(self, context: StepContext) -> Callable[..., Any]:
        return context.operator_of(self, ExpiringTable).lookup_at

    def _table(self, context: StepContext, *arguments: Any, **options: Any) -> Table:
        table = ExpiringTable(
            *arguments, ttl_ms=self.ttl_ms, stream_time_ms=context.now_ms, **options
        )
        table.on_late = LateWarning(self.name, context.partition, AFTER_EXPIRY)
        return table


@dataclass(eq=False, kw_only=True)
class WindowRowsNode(KeyedFoldNode):
    """A table with a row for each key and window of its parent. The row expires with the window."""

    expires_windows = True

    @property
    def window_of_rows(self) -> WindowKind | None:
        return self.parents[0].window

    @property
    def tables_of_rows(self) -> list[StoreNode]:
        return [table for table in self.parents if isinstance(table, StoreNode)]

    def declare_rows(self) -> StoreLayout:
        return rows_layout(self.window_of_rows)

    def build(self, context: StepContext) -> Table:
        return without_expired_rows(self, super().build(context), context)


@dataclass(eq=False, kw_only=True)
class WindowedFoldNode(FoldNode):
    """A windowed aggregation, with a state per key and window."""

    window: WindowKind

    @property
    def time(self) -> TimeFacts:
        window = self.window
        delay_ms = (
            window.size_ms + window.grace_ms
            if isinstance(window, SlidingWindow)
            else window.wait_ms
        )
        time = super().time._replace(own_delay_ms=delay_ms)
        if not window.time_per_key:
            return time
        pending_store = self.name if self.emits_on_close else ""
        return time._replace(is_per_key=True, lateness_ms=None, pending_store=pending_store)

    @property
    def group_fold(self) -> GroupFold | None:
        merges_exactly = self.aggregation is None or self.aggregation.merges_exactly
        has_panes = isinstance(self.window, TumblingWindow) or (
            isinstance(self.window, HoppingWindow) and merges_exactly
        )
        is_quiet = self.emit.when in (When.COMMIT, When.CLOSE)
        return super().group_fold if has_panes and is_quiet and not self.takes_windows else None

    def check(self) -> None:
        if (
            isinstance(self.window, SessionWindow)
            and self.function is not None
            and self.merge is None
        ):
            name = self.name.replace("-", "_")
            raise TopologyError(
                f"{self.name} has no function to merge two sessions",
                code="MERGE_MISSING",
                hint=f"@{name}.merge on a function of the earlier and the later state",
            )
        super().check()

    def wiring_facts(self, delay_ms: int) -> Iterator[wiring.Fact]:
        yield from super().wiring_facts(delay_ms)
        if self.emits_on_close:
            grace = to_text(self.window.grace_ms + delay_ms)
            yield wiring.ClosesAfter(window_text(self.window), grace)

    def declare_rows(self) -> StoreLayout:
        return window_layout(self.window, self.state_serde.format)

    @cached_property
    def panes(self) -> Panes | None:
        """A count may become a function, and a column that is not exact may be added."""
        window = self.window
        ready = self.aggregation
        if not (isinstance(window, HoppingWindow) and self.emits_on_close):
            return None
        if window.size_ms < HOPS_MIN * window.every_ms or window.time_per_key:
            return None
        if ready is None:
            return Panes(window, int, add, INT.encode, INT.decode)
        return Panes(
            window, ready.init, ready.merge, ready.state_serde.encode, ready.state_serde.decode
        )

    @property
    def can_use_panes(self) -> bool:
        is_exact = self.is_count or (
            self.aggregation is not None and self.aggregation.merges_exactly
        )
        return self.panes is not None and is_exact and not (self.folds_rows or self.takes_windows)

    def holds_back(self, store: Store, row_key: bytes, time_ms: int) -> bool:
        if self.window.time_per_key:
            time_ms = emitted_time_ms(store, row_key[times_bytes(self.window) :])
        if self.emits_on_close:
            return not is_closed(self.window, row_key, time_ms)
        # When a session grows, its table deletes only the keys that it has emitted itself.
        is_session = isinstance(self.window, SessionWindow)
        return is_session and store.get(flagged(row_key, WAITING)) is not None

    def expiry_time_ms(self, store: Store, row_key: bytes, time_ms: int) -> int:
        if not self.window.time_per_key:
            return time_ms
        time = read_key_time(store, row_key[times_bytes(self.window) :])
        # A key may have been forgotten with all its windows, and have returned.
        forgotten_ms = read_partition_times(store).forgotten_ms
        gone_ms = forgotten_ms + self.window.retention_ms if forgotten_ms else -1
        return max(gone_ms, -1 if time is None else time.latest_ms)

    def build(self, context: StepContext) -> Operator:
        if not self.window.time_per_key:
            return self._table(context, context.now_ms)
        # At so late a time, a table of sessions or sliding windows loads none of them.
        time_ms = TIMESTAMP_MAX_MS * 2 if isinstance(self.window, SpanWindow) else -1
        return KeyTimeTable(
            context.stores[self.name],
            self._table(context, time_ms),
            self.window,
            emits_on_close=self.emits_on_close,
            has_one_partition=context.has_one_partition and not self.follows_merge,
            has_held_input=self.has_held_input,
            has_idle_close=self.idle_close_ms is not None,
            wall_clock=context.wall_clock,
        )

    def _table(self, context: StepContext, time_ms: int) -> WindowedFold:
        return make_window_table(
            context.stores[self.name],
            self.running_serde(context),
            self._fold(context),
            self.window,
            emit=self.emit,
            takes_windows=self.takes_windows,
            panes=self.panes if self.uses_panes else None,
            stream_time_ms=time_ms,
            on_failure=context.on_failure,
            cache_entries=context.cache_entries,
        )


@dataclass(eq=False, kw_only=True)
class TableKeyNode(Node):
    """A step that groups a table's rows by a new key, emitting both the old and the new row."""

    key_of: Callable[[Any], Any]
    row_serde: Serde[Any]
    partitions: int | None = None

    kind = "group by"
    changes_key = True
    carries_rows = True
    reads_values = False

    @property
    def code(self) -> CodeFacts:
        return CodeFacts(key_of=self.key_of)

    @property
    def keying(self) -> KeyingFacts:
        return KeyingFacts("table rows", self.partitions)

    @property
    def given_serde(self) -> Serde[Any]:
        return self.row_serde

    def check(self) -> None:
        """Check that every step after it can subtract a row."""
        for child in self.children:
            if not isinstance(child, FoldNode):
                raise TopologyError(
                    f"{self.name} groups the rows of a table: {child.name} cannot follow it",
                    hint="count them or fold them with @app.table; for a stream of changes,"
                    " begin with @app.stream(table)",
                )
            check_undo(child)

    def detach_if_unused(self) -> None:
        """For a step that groups the rows itself. It comes back if another step follows it."""
        if not self.children and self in self.parents[0].children:
            self.parents[0].children.remove(self)

    def add(self, child: Node) -> None:
        if self not in self.parents[0].children:
            self.parents[0].children.append(self)
        super().add(child)


def check_undo(fold: FoldNode) -> None:
    """Raises TopologyError if a fold of rows cannot subtract one."""
    if fold.function is not None and fold.undo is None:
        raise TopologyError(
            f"{fold.name} folds the rows of a table, which may be updated or deleted",
            code="UNDO_MISSING",
            hint=f"define how to retract a row: @{fold.name.replace('-', '_')}.undo over"
            " a function of state and row. To fold each change of a row instead, group a step"
            " that is declared with @app.stream(table)",
        )


def without_expired_rows(node: StoreNode, table: Table, context: StepContext) -> Table:
    """If the table's rows are windows, have it forget those that have expired."""
    if (window := node.window_of_rows) is not None:
        # The longest in the task: a row must stay while its partner in a join may change.
        delays_ms = (
            (delay_ms or 0) + step.emit.every_ms
            for step, delay_ms in context.delays_ms.items()
            if isinstance(step, FoldNode)
        )
        delay_ms = max(delays_ms, default=0)
        table.after_flush = ExpiredRows(context.stores[node.name], window, delay_ms=delay_ms).delete
    return table


def _without_shapes(
    then: Callable[[Results], None], plain_json: Callable[[bytes], bytes]
) -> Callable[[Results], None]:
    """Wrap `then`, so that it gets states without their shapes.

    Updates carry the stored bytes of the new and the old state, which topics get as they are.
    """

    def emit(updates: Results) -> None:
        both = chain(
            map(itemgetter(UPDATE_ENCODED), updates), map(itemgetter(UPDATE_OLD_ENCODED), updates)
        )
        if any(map(contains, filter(None, both), repeat(0))):
            updates = [
                (
                    *row[:UPDATE_ENCODED],
                    *(state and plain_json(state) for state in row[UPDATE_ENCODED:]),
                )
                for row in updates
            ]
        then(updates)

    return emit


def _with_check(
    function: Callable[[Any, Any], Any], serde: Serde[Any]
) -> Callable[[Any, Any], Any]:
    """Fail the record that makes a state which cannot be stored. A commit could only stop the worker."""

    def call(state: Any, value: Any) -> Any:
        state = function(state, value)
        if state is not None and state is not Tombstone:
            serde.encode(state)
        return state

    return call


def _with_time(update: Callable[..., Any]) -> tuple[Callable[[Any, Any], Any], Bind]:
    """An aggregation's update that gets each record's time, and the function that notes that time."""
    time_ms = 0

    def bind(_message: Any, _key: bytes, timestamp_ms: int) -> None:
        nonlocal time_ms
        time_ms = timestamp_ms

    return lambda state, value: update(state, value, time_ms), bind


def _with_own_state(function: Callable[..., Any], serde: Serde[Any]) -> Callable[[Any, Any], Any]:
    """Copy the state when a fold returns its input, which other windows and steps share."""

    def call(state: Any, value: Any) -> Any:
        state = function(state, value)
        return serde.decode(serde.encode(state)) if state is value is not None else state

    return call


def _with_context(function: Callable[..., Any], context: Ctx) -> Callable[[Any, Any], Any]:
    def call(state: Any, value: Any) -> Any:
        try:
            return function(state, value, context)
        except Exception:
            context.take_back()
            raise

    return call


def _row_fold(node: FoldNode, context: Ctx | None) -> Callable[[Any, tuple[Any, Any]], Any]:
    """A fold that subtracts the old row from the state and adds the new one."""
    function = node.function
    undo = node.undo
    init = node.init
    if node.aggregation is not None:
        undo = node.aggregation.undo(node.name)
        function = node.aggregation.update
        init = node.aggregation.init
    if function is None:
        return partial(_count_rows, node.name)
    assert undo is not None, "checked when the topology was compiled"
    if context is not None and node.takes_context:
        function = _with_context(function, context)
    if context is not None and node.undo_takes_context:
        undo = _with_context(undo, context)

    def fold(state: Any, change: tuple[Any, Any]) -> Any:
        old, new = change
        if old is not None:
            state = undo(state, old)
        if new is None:
            return state
        return function(init() if state is Tombstone else state, new)

    return node.repeatable(fold)


def _count_rows(table: str, count: int, change: tuple[Any, Any]) -> int:
    old, new = change
    if old is not None and count == 0:
        log.error(
            "%s is wrong: it subtracts a row that it never counted. Was its key function changed?"
            " Recompute it with flowlog app rebuild or reset",
            table,
            extra=RARELY,
        )
    return count + (new is not None) - (old is not None)


class Regrouping(NamedTuple):
    """A stored table, the step that groups its rows by a new key, and the fold of those groups."""

    table: StoreNode
    by: TableKeyNode
    fold: FoldNode


def regrouping_of(node: Node) -> Regrouping | None:
    """None unless the node folds the rows of a table that has a store."""
    if not (isinstance(node, FoldNode) and node.folds_rows):
        return None
    [by] = node.parents
    table = by.parents[0]
    if isinstance(by, TableKeyNode) and isinstance(table, StoreNode):
        return Regrouping(table, by, node)
    return None
