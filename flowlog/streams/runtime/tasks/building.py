"""Builds the stages of a task from the steps of its sub-topology."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from flowlog.logs import RARELY
from flowlog.streams.context import Ctx, State, StateMap
from flowlog.streams.errors import StateError
from flowlog.streams.on_error import STOP
from flowlog.streams.operators.as_of_join import AsOfJoin
from flowlog.streams.operators.custom_table import CustomTable
from flowlog.streams.operators.expiring_table import ExpiringTable
from flowlog.streams.operators.fold import Bind, Fold, Result, count
from flowlog.streams.operators.foreign_key_join import ForeignKeyResults, Subscriptions
from flowlog.streams.operators.hopping_table import HoppingRowsTable, HoppingTable
from flowlog.streams.operators.keyed_table import CountTable, KeyedTable
from flowlog.streams.operators.rate_limit import RateLimit
from flowlog.streams.operators.rows import OnFailure, Row
from flowlog.streams.operators.schedule import Schedule
from flowlog.streams.operators.session_table import SessionTable
from flowlog.streams.operators.sliding_table import SlidingTable
from flowlog.streams.operators.source_table import EachRowTable, SourceTable
from flowlog.streams.operators.state_maps import StateMaps
from flowlog.streams.operators.stateful_step import StatefulStep
from flowlog.streams.operators.stream_join import StreamJoin
from flowlog.streams.operators.table_history import TableHistory
from flowlog.streams.operators.table_join import TableJoin
from flowlog.streams.operators.timers import StreamTimers, Timers, WallClockTimers
from flowlog.streams.operators.window_rows import ExpiredRows
from flowlog.streams.operators.window_table import WindowTable
from flowlog.streams.operators.windowed import CACHE_ENTRIES
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.copying import copy_value
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.shapes import without_shape
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.state.store import Store
from flowlog.streams.topology.functions import Form, Function
from flowlog.streams.topology.nodes import (
    AsOfJoinNode,
    FoldNode,
    ForeignKeyJoinNode,
    HistoryNode,
    MapNode,
    SideStoreNode,
    StatefulNode,
    StateMapNode,
    StoreNode,
    StreamJoinNode,
    SubscribeNode,
    SubscriptionsNode,
    TableJoinNode,
    TableKeyNode,
    TableSourceNode,
    UserStateNode,
    window_of_rows,
)
from flowlog.streams.topology.table_rows import repeatable
from flowlog.streams.topology.topology import Stage, TaskId
from flowlog.streams.windows.emit import Emit, When
from flowlog.streams.windows.kinds import (
    CustomWindow,
    HoppingWindow,
    SessionWindow,
    SlidingWindow,
    WindowKind,
)

from .async_stage import AsyncStage
from .call_pool import CallPool
from .failures import AFTER_EXPIRY, AFTER_TIMER, PARTLY_LATE, LateWarning, log
from .pulse import Pulse
from .stages import (
    Continue,
    EachRowStage,
    ExpiringStage,
    ForeignKeyJoinStage,
    HistoryStage,
    StatefulStage,
    StoreStage,
    StreamJoinStage,
    SubscriptionsStage,
    TableStage,
    TaskStage,
    WindowRowsStage,
    WindowStage,
    delayed_ms,
)

if TYPE_CHECKING:
    from .pipeline import Pipeline


AnyWindowTable = WindowTable | SessionTable | SlidingTable


def make_window_table(
    store: Store,
    serde: Serde[Any],
    fold: Fold,
    window: WindowKind,
    *,
    emit: Emit,
    stream_time_ms: int,
    on_failure: OnFailure,
    cache_entries: int = CACHE_ENTRIES,
) -> AnyWindowTable:
    """The operator for the window, on a store as of the last commit.

    `stream_time_ms` is the task's at that commit; -1 before any record.
    """
    options: dict[str, Any] = {
        "emit": emit,
        "stream_time_ms": stream_time_ms,
        "on_failure": on_failure,
        "cache_entries": cache_entries,
    }
    if isinstance(window, SessionWindow):
        return SessionTable(store, serde, fold, window, **options)
    if isinstance(window, SlidingWindow):
        return SlidingTable(store, serde, fold, window, **options)
    if isinstance(window, CustomWindow):
        return CustomTable(store, serde, fold, window, **options)
    if isinstance(window, HoppingWindow) and fold.folds_rows:
        return HoppingRowsTable(store, serde, fold, window, **options)
    is_shared = fold.merges_exactly and emit.when in (When.COMMIT, When.CLOSE)
    if isinstance(window, HoppingWindow) and is_shared:
        return HoppingTable(store, serde, fold, window, **options)
    return WindowTable(store, serde, fold, window, **options)


def build_stage(task: Pipeline, stage: Stage, then: Continue, runner: CallPool) -> TaskStage:
    """Build a step's stage, backed by the task's store of the same name."""
    node, now_ms = stage.node, delayed_ms(task.stream_time_ms, stage.delay_ms)
    match node:
        case MapNode():
            return AsyncStage(
                node,
                TaskId(task.sub_topology.number, task.partition),
                runner,
                task.pulse,
                prepare_send=partial(task.prepare_send, node),
                fail=_on_failure(task, node),
                then=then,
            )
        case StatefulNode():
            return _stateful(task, node, then, now_ms)
        case StreamJoinNode():
            return _stream_join(task, node, then, now_ms)
        case SideStoreNode():
            return StoreStage(task.side_stores[node], then)
        case TableJoinNode():
            return _table_join(task, node, then)
        case SubscriptionsNode():
            return _subscriptions(task, node, then)
        case ForeignKeyJoinNode():
            results = ForeignKeyResults(
                task.stores[node.name], node.state_serde, cache_entries=task.cache_entries
            )
            return ForeignKeyJoinStage(results, then)
        case HistoryNode():
            return _history(task, node, then)
        case FoldNode():
            return _table(task, node, then, now_ms)
    emits_each_row = isinstance(node, TableSourceNode) and node.emits_each_row
    source = (EachRowTable if emits_each_row else SourceTable)(
        task.stores[node.name],
        node.state_serde,
        cache_entries=task.cache_entries,
        keeps_old=emits_old_values(node),
    )
    return (EachRowStage if emits_each_row else TableStage)(source, then)


def build_side_store(task: Pipeline, node: SideStoreNode, store: Store) -> Schedule | StateMaps:
    """Build one more store of a step, before the step's own stage."""
    if isinstance(node, StateMapNode):
        return StateMaps(store, _state_serde(task, node))
    return Schedule(store)


def _stateful(task: Pipeline, node: StatefulNode, then: Continue, now_ms: int) -> TaskStage:
    context, state = Ctx(node.state_key_serde, partial(task.send, node)), State[Any]()
    maps = {name: task.side_stores[one] for name, one in node.maps.items()}
    check = _state_serde(task, node).encode if _goes_on(task, node) else None
    inject = partial(
        _with_injected, node, pulse=task.pulse, context=context, state=state, maps=maps, check=check
    )
    call, timers, wall_timers = inject(node.function), None, None
    if node.schedule is not None:
        timers = StreamTimers(task.side_stores[node.schedule], node.timers, stream_time_ms=now_ms)
        timers.on_late = LateWarning(node.name, task.partition, AFTER_TIMER)
    if node.wall_schedule is not None:
        schedule = task.side_stores[node.wall_schedule]
        wall_timers = WallClockTimers(schedule, node.wall_timers, task.wall_clock)
    if handlers := node.timers | node.wall_timers:
        context.timers = all_timers = Timers(filter(None, (timers, wall_timers)))
        call = all_timers.dispatcher(call, {name: inject(one) for name, one in handlers.items()})
    bind = context.bind if node.function.takes_context or handlers else None
    step = StatefulStep(
        node.name,
        task.stores[node.name],
        _state_serde(task, node),
        call,
        state,
        bind=_bind_with_maps(context, maps) if maps else bind,
        needs_guard=_needs_guard(task, node),
        on_failure=_on_failure(task, node),
        cache_entries=task.cache_entries,
    )
    return StatefulStage(step, then, timers, wall_timers)


def _bind_with_maps(context: Ctx, maps: Mapping[str, StateMaps]) -> Bind:
    def bind(message: Any, key: bytes, timestamp_ms: int) -> None:
        context.bind(message, key, timestamp_ms)
        for one in maps.values():
            one.begin(key, timestamp_ms)

    return bind


def _with_injected(
    node: StatefulNode,
    function: Function,
    *,
    pulse: Pulse,
    context: Ctx,
    state: State[Any],
    maps: Mapping[str, StateMaps],
    check: Callable[[Any], object] | None,
) -> Callable[..., Sequence[Any]]:
    """Wrap a function to inject its context and state, and to return a list of results.

    `check`: raises for a state that cannot be stored.
    """
    injected = [
        StateMap(maps[p.name], node.maps[p.name].entry_key_serde)
        if p.origin is StateMap
        else {Ctx: context, State: state}[p.origin]
        for p in function.parameters or ()
        if p.is_injected
    ]
    user_function = function.call
    is_generator = function.form is Form.GENERATOR
    # Results are emitted after the batch. If one refers to the state, the next record changes it.
    kept = (node.state_serde, *(one.state_serde for one in node.maps.values()))
    needs_copy = not all(serde.is_immutable for serde in kept) and not (
        node.value_serde and node.value_serde.is_immutable
    )

    def call(*values: Any) -> Sequence[Any]:
        if pulse.is_due:
            pulse.beat()
        try:
            given = user_function(*values, *injected)
            if is_generator:
                given = pulse.before_each(given)
                results: Sequence[Any] = list(map(copy_value, given) if needs_copy else given)
            else:
                results = (copy_value(given) if needs_copy else given,)
            if check is not None and state.value is not None:
                check(state.value)
            if maps:  # All are encoded first, because that may fail.
                for one, changes in [(one, one.changes()) for one in maps.values()]:
                    one.apply(changes)
            return results
        except Exception:
            context.take_back()
            raise

    return call


def _stream_join(task: Pipeline, node: StreamJoinNode, then: Continue, now_ms: int) -> TaskStage:
    late = [_late(task, node, serde) for serde in node.side_serdes]
    join = _join_operator(task, node, now_ms)
    return StreamJoinStage(join, then, late, now_ms=now_ms)


def _join_operator(task: Pipeline, node: StreamJoinNode, now_ms: int) -> StreamJoin | AsOfJoin:
    left, right = (_value_serde(task, node, one, keeps_shapes=True) for one in node.side_serdes)
    if isinstance(node, AsOfJoinNode):
        return AsOfJoin(
            task.stores[node.name],
            left,
            right,
            task.pulse.before(node.function.call),
            is_inner=node.how == "inner",
            history_ms=node.history_ms,
            grace_ms=node.grace_ms,
            on_failure=_on_failure(task, node),
            cache_entries=task.cache_entries,
        )
    return StreamJoin(
        task.stores[node.name],
        left,
        right,
        task.pulse.before(node.function.call),
        how=node.how,
        before_ms=node.before_ms,
        after_ms=node.after_ms,
        grace_ms=node.grace_ms,
        stream_time_ms=now_ms,
        on_failure=_on_failure(task, node),
        cache_rows=task.cache_entries,
    )


def _table_join(task: Pipeline, node: TableJoinNode, then: Continue) -> TaskStage:
    left, right = node.tables
    join = TableJoin(
        task.stores[node.name],
        _value_serde(task, node, node.state_serde),
        task.pulse.before(node.function),
        task.reader_of(left),
        task.reader_of(right),
        how=node.how,
        on_failure=_on_failure(task, node),
        cache_entries=task.cache_entries,
    )
    return _table_stage(task, node, join, then, sides=2)


def _table_stage(
    task: Pipeline, node: StoreNode, table: Any, then: Continue, *, sides: int = 1
) -> TableStage:
    if (window := window_of_rows(node)) is None:
        return TableStage(table, then, sides=sides)
    # The longest in the task: a row must stay while its partner in a join may change.
    delay_ms = max(
        (stage.delay_ms or 0) + stage.node.emit.every_ms
        for stage in task.sub_topology.stages
        if isinstance(stage.node, FoldNode)
    )
    expired = ExpiredRows(task.stores[node.name], window, delay_ms=delay_ms)
    return WindowRowsStage(table, then, expired, sides=sides)


def _history(task: Pipeline, node: HistoryNode, then: Continue) -> TaskStage:
    store, serde = task.stores[node.name], node.table.result_serde
    history = TableHistory(node.name, store, serde, task.reader_of(node.table))
    stage = task.table_stage(node.table).history = HistoryStage(history, then, task.expects_records)
    return stage


def _subscriptions(task: Pipeline, node: SubscriptionsNode, then: Continue) -> TaskStage:
    subscriptions = Subscriptions(
        task.stores[node.name],
        node.row_serde,
        _value_serde(task, node, node.joined_serde),
        task.pulse.before(node.function),
        task.reader_of(node.table),
        how="inner" if node.is_inner else "left",
        on_failure=_on_failure(task, node),
    )
    return SubscriptionsStage(subscriptions, then, sides=2)


def _value_serde(
    task: Pipeline, node: StoreNode, serde: Serde[Any], *, keeps_shapes: bool = False
) -> Serde[Any]:
    return task.pulse.before_serde(
        with_round_trips(serde, "value", node.name, keeps_shapes=keeps_shapes)
    )


def _state_serde(task: Pipeline, node: UserStateNode) -> Serde[Any]:
    return task.pulse.before_serde(stored_state_serde(task.app, node))


def stored_state_serde(app: str, node: UserStateNode) -> Serde[Any]:
    """A table's serde for stored states, which an older version may have written."""
    checked = with_round_trips(node.state_serde, "state", node.name, keeps_shapes=True)
    decode = checked.decode

    def decode_stored(state: bytes) -> Any:
        try:
            return decode(state)
        except Exception as error:
            raise StateError(
                f"table {node.name} holds a state that is not of type"
                f" {type_name(node.state_serde.type)}: {error}",
                code="STATE_TYPE_CHANGED",
                hint="make the new type accept the old values, or recompute the tables",
                try_command=f"flowlog app reset {app}",
            ) from error

    return replace(checked, decode=decode_stored)


def columns_not_in(node: UserStateNode, state: bytes) -> list[str]:
    """The aggregate columns added since this state was written, such as "sum ms"."""
    if not isinstance(node, FoldNode) or node.aggregation is None:
        return []
    known = msgspec.msgpack.decode(state)
    names = [field.encode_name for field in msgspec.structs.fields(node.state_serde.type)]
    return [name for name in names if name not in known]


def _table(task: Pipeline, node: FoldNode, then: Continue, now_ms: int) -> TaskStage:
    fold = _fold(task, node)
    state_serde = _state_serde(task, node)
    if node.may_have_shapes:
        then = _without_shapes(then)
    if _goes_on(task, node) and node.function is not None:
        fold = replace(fold, function=_with_check(fold.function, state_serde))
    on_failure = _on_failure(task, node)
    store = task.stores[node.name]
    if node.window is None:
        options: dict[str, Any] = {
            "on_failure": on_failure,
            "cache_entries": task.cache_entries,
            "keeps_old": emits_old_values(node),
        }
        stage: TableStage
        if node.ttl_ms is not None:
            options |= {"ttl_ms": node.ttl_ms, "stream_time_ms": now_ms}
            expiring = ExpiringTable(store, state_serde, fold, **options)
            expiring.on_late = LateWarning(node.name, task.partition, AFTER_EXPIRY)
            stage = ExpiringStage(expiring, then)
        else:
            kind = CountTable if node.is_count else KeyedTable
            stage = _table_stage(task, node, kind(store, state_serde, fold, **options), then)
        if node.schedule is not None:
            schedule = task.side_stores[node.schedule]
            stage.rate_limit = RateLimit(schedule, node.result_serde, node.emit.every_ms, now_ms)
        return stage
    windows = make_window_table(
        store,
        state_serde,
        fold,
        node.window,
        emit=node.emit,
        stream_time_ms=now_ms,
        on_failure=on_failure,
        cache_entries=task.cache_entries,
    )
    late = _late(task, node, node.input_value_serde)
    partly_late = LateWarning(node.name, task.partition, PARTLY_LATE)
    return WindowStage(windows, then, late, partly_late=partly_late, now_ms=now_ms)


def _without_shapes(then: Continue) -> Continue:
    """Updates carry the stored bytes of the new and the old state, which topics get as they are."""

    def emit(updates: Sequence[Any]) -> None:
        if any(0 in (row[3] or b"") or 0 in (row[4] or b"") for row in updates):
            updates = [
                (*row[:3], *(one and without_shape(one) for one in row[3:])) for row in updates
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


def emits_old_values(node: StoreNode) -> bool:
    """Whether a step downstream of a table needs a row's old value."""
    return any(isinstance(child, TableKeyNode | SubscribeNode) for child in node.children)


def _fold(task: Pipeline, node: FoldNode) -> Fold:
    ready = node.aggregation
    result = None if ready is None else Result(ready.result, ready.result_serde.encode)
    if node.folds_rows:
        guard = _needs_guard(task, node)
        init = node.init if ready is None else ready.init
        context = Ctx(node.state_key_serde, partial(task.send, node))
        bind = context.bind if node.takes_context or node.undo_takes_context else None
        fold = task.pulse.before(_row_fold(node, context))
        return Fold(
            node.name, fold, init, needs_guard=guard, bind=bind, result=result, folds_rows=True
        )
    if ready is not None:
        return Fold(
            node.name,
            ready.update,
            ready.init,
            merge=ready.merge,
            merges_exactly=ready.merges_exactly,
            result=result,
        )
    if node.function is None:
        return count(node.name)
    function, bind = node.function, None
    if node.takes_context:
        context = Ctx(node.state_key_serde, partial(task.send, node))
        function, bind = _with_context(function, context), context.bind
    if node.input_value_serde in (None, node.state_serde) and not node.state_serde.is_immutable:
        function = _with_own_state(function, _state_serde(task, node))
    function, guard = task.pulse.before(function), _needs_guard(task, node)
    return Fold(node.name, function, node.init, needs_guard=guard, bind=bind, merge=node.merge)


def _needs_guard(task: Pipeline, node: FoldNode | StatefulNode) -> bool:
    return _goes_on(task, node) and not node.state_serde.is_immutable


def _goes_on(task: Pipeline, node: FoldNode | StatefulNode) -> bool:
    """Whether the step goes on after a record has failed."""
    return (node.on_error or task.failures.default) != STOP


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


def _row_fold(node: FoldNode, context: Ctx) -> Callable[[Any, tuple[Any, Any]], Any]:
    """A fold that subtracts the old row from the state and adds the new one."""
    function, undo, init = node.function, node.undo, node.init
    if node.aggregation is not None:
        undo = node.aggregation.undo(node.name)
        function, init = node.aggregation.update, node.aggregation.init
    if function is None:
        return partial(_count_rows, node.name)
    assert undo is not None, "checked when the topology was compiled"
    if node.takes_context:
        function = _with_context(function, context)
    if node.undo_takes_context:
        undo = _with_context(undo, context)

    def fold(state: Any, change: tuple[Any, Any]) -> Any:
        old, new = change
        if old is not None:
            state = undo(state, old)
        if new is None:
            return state
        return function(init() if state is Tombstone else state, new)

    return repeatable(node.name, fold)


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


def _on_failure(task: Pipeline, node: StoreNode | MapNode) -> OnFailure:
    serde = node.parents[0].value_serde if len(node.parents) == 1 else None
    return lambda error, row: task.failures.handle(error, node, row[3], row, serde)


def _late(
    task: Pipeline, node: FoldNode | StreamJoinNode, serde: Serde[Any] | None
) -> Callable[[Sequence[Row]], None]:
    """Writes late rows to their topic; without one, warns that they are dropped."""
    if node.late_topic is None:
        return LateWarning(node.name, task.partition)
    append = task.append_to(node.late_topic)

    def write(rows: Sequence[Row]) -> None:
        for key, value, timestamp_ms, message, _ in rows:
            try:
                if value is not None and serde is not None:
                    append((key, serde.encode(value), timestamp_ms, None, message))
                elif message is not None:
                    append((key, message.value(), timestamp_ms, None, message))
            except Exception as error:
                task.failures.handle(error, node, message, (key, value, timestamp_ms), serde)

    return write
