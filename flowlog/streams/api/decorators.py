"""The `@app.stream` and `@app.table` decorators, which add a user's function to the app's graph.

A table's function is a *fold*: it takes a key's state and a value, and returns the next state. The
tables of `count`, `agg=` and `to_table` are added here too.

The overloads tell a type checker the result type for each form of function; at run time there is
one implementation.
"""

# A function may fit several overloads, and the first one wins.
# mypy: disable-error-code=overload-overlap

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import (
    TYPE_CHECKING,
    Any,
    Concatenate,
    Protocol,
    overload,
)

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import require_resolved
from flowlog.streams.aggregates.aggregation import Aggregation, Column, aggregation_of
from flowlog.streams.durations import Duration, to_ms
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.call_options import CallOptions
from flowlog.streams.functions.context import Batch, Ctx
from flowlog.streams.functions.signatures import (
    Form,
    Function,
    caller_locals,
    checked,
    read_function,
)
from flowlog.streams.on_error import STOP, OnError
from flowlog.streams.operators.steps.state_maps import ENTRY_KEYS
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.serdes.further_classes import factory_of
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.serde import BYTES, INT, STR, Converted, Serde
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.serdes.windowed import session_serde, windowed_serde
from flowlog.streams.topology.graph.function_checks import (
    STEP_INJECTABLE,
    Given,
    check_arguments,
    check_returns,
    fits,
    given_by,
    require_result_class,
)
from flowlog.streams.topology.graph.names import checked_name, step_name
from flowlog.streams.topology.graph.nodes import (
    ExpiringFoldNode,
    FoldNode,
    KeyedFoldNode,
    MapNode,
    Node,
    ScheduleNode,
    StatefulNode,
    StateMapNode,
    StoreNode,
    TableKeyNode,
    WindowedFoldNode,
    WindowRowsNode,
)
from flowlog.streams.topology.graph.nodes.changes import ChangesNode
from flowlog.streams.topology.graph.nodes.row_stores import GroupFoldNode
from flowlog.streams.topology.graph.nodes.stateful import set_ttl
from flowlog.streams.topology.graph.topics import Topic as DeclaredTopic
from flowlog.streams.windows.emit import ON_UPDATE, Emit, When
from flowlog.streams.windows.kinds import (
    CustomWindow,
    SessionWindow,
    SpanWindow,
    WindowKind,
    have_same_bounds,
    window_text,
)

from .checked_results import BatchResult, Cached, Returning, StepResult
from .frame_steps import Frame, frame_step, takes_frame
from .row_steps import regrouped
from .selectors import Selector
from .stream import Output, StreamFunction, StreamLike, Topic, written_to
from .table import Table, TableFunction, WindowedTableFunction

if TYPE_CHECKING:
    from .app_core import AppCore


class StreamDecorator[K, V, Written = Any]:
    """The decorator of `app.stream(source)`, which makes a function a step."""

    def __init__(
        self,
        app: AppCore,
        sources: Sequence[str | StreamLike[K, V]],
        to: Output | None,
        name: str | None,
        on_error: OnError | None,
        options: CallOptions,
        ttl: Duration | None = None,
    ) -> None:
        self._app = app
        self._sources = sources
        self._to = to
        self._ttl = ttl
        self._name = name
        self._on_error = on_error
        self._options = options

    @overload
    def __call__[**P, K2, R](
        self, function: Returning[Concatenate[V, P], Iterator[Rec[K2, R]], StepResult[Written]]
    ) -> StreamFunction[Concatenate[V, P], Iterator[Rec[K2, R]], K2, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Returning[Concatenate[V, P], Iterator[R], StepResult[Written]]
    ) -> StreamFunction[Concatenate[V, P], Iterator[R], K, R]: ...
    @overload
    def __call__[**P, K2, R](
        self,
        function: Returning[Concatenate[V, P], Awaitable[Rec[K2, R] | None], StepResult[Written]],
    ) -> StreamFunction[Concatenate[V, P], Awaitable[Rec[K2, R] | None], K2, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Returning[Concatenate[V, P], Awaitable[R | None], StepResult[Written]]
    ) -> StreamFunction[Concatenate[V, P], Awaitable[R | None], K, R]: ...
    @overload
    def __call__[**P, K2, R](
        self,
        function: Returning[
            Concatenate[V, P], Rec[K2, R] | type[Tombstone] | None, StepResult[Written]
        ],
    ) -> StreamFunction[Concatenate[V, P], Rec[K2, R] | type[Tombstone] | None, K2, R]: ...
    @overload
    def __call__[**P, R](
        self,
        function: Returning[Concatenate[V, P], R | type[Tombstone] | None, StepResult[Written]],
    ) -> StreamFunction[Concatenate[V, P], R | type[Tombstone] | None, K, R]: ...
    @overload
    def __call__[F: Frame, **P, R](
        self, function: Returning[Concatenate[F, P], R, object]
    ) -> StreamFunction[Concatenate[F, P], R, Any, Any]: ...
    @overload
    def __call__(self, function: Cached) -> StreamFunction[..., Any, Any, Any]: ...
    def __call__(self, function: Callable[..., Any]) -> StreamFunction[..., Any, Any, Any]:
        """Add the step.

        Raises:
            ConfigError: a function that cannot be a step.
            TopologyError: types that do not fit.
        """
        names = caller_locals(1)
        if takes_frame(function, names):
            return self._add_frame_step(read_function(function, names), names)
        read = read_function(function, names, is_batch=self._options.batch is not None)
        self._check_batch(read)
        name = checked_name(self._name or step_name(function), "step")
        parent = self._app._input(self._sources, read.first_type)

        def check(read: Function) -> None:
            check_arguments(read, [given_by(parent)], injectable=STEP_INJECTABLE)
            check_returns(read, wants_result=self._to is not None)

        read = checked(read, check)
        self._check_async(read)
        node = self._step(name, read, parent)
        if self._ttl is not None:
            set_ttl(node, self._ttl)
        node.takes_deletes = read.takes_none(0)
        parent.add(node)
        return written_to(StreamFunction(self._app, node), self._to)

    def _add_frame_step(
        self, read: Function, names: Mapping[str, Any]
    ) -> StreamFunction[..., Any, Any, Any]:
        if self._options != CallOptions() or self._ttl is not None:
            raise ConfigError(
                f"{read.name} takes a frame, so its only options are to=, name= and on_error=",
                hint="a frame has the records that are there; to call a service, take an fl.Batch",
            )
        parent, node = frame_step(
            self._app,
            read,
            names,
            name=checked_name(self._name or step_name(read.call), "step"),
            sources=self._sources,
            to=self._to,
            on_error=self._on_error,
        )
        parent.add(node)
        return written_to(StreamFunction(self._app, node), self._to)

    def _step(self, name: str, read: Function, parent: Node) -> MapNode | StatefulNode:
        is_rekeyed = read.key_type is not UNSET
        key_serde = key_serde_for(read.key_type) if is_rekeyed else parent.key_serde
        if read.has_state:
            return StatefulNode(
                name=name,
                key_serde=key_serde or STR,
                value_serde=result_serde(read),
                on_error=self._on_error,
                function=read,
                options=self._options,
                state_key_serde=parent.key_serde or STR,
                state_serde=BYTES if read.state_type is UNSET else serde_for(read.state_type),
                maps={
                    parameter: _state_map(name, read, parameter, parent)
                    for parameter in read.map_types
                },
            )
        return MapNode(
            name=name,
            key_serde=key_serde,
            value_serde=result_serde(read),
            on_error=self._on_error,
            function=read,
            input_key_serde=parent.key_serde,
            options=self._options,
        )

    def _check_batch(self, read: Function) -> None:
        if self._options.batch is None:
            if read.parameters and read.parameters[0].origin is Batch:
                raise ConfigError(
                    f"{read.name} takes an fl.Batch, and has no batch=",
                    hint="@app.stream(..., batch=200)",
                )
        elif read.takes_context:
            raise ConfigError(
                f"{read.name} gets many records at once, so it has no fl.Ctx",
                hint="its fl.Batch has one for each record, in .contexts",
            )

    def _check_async(self, read: Function) -> None:
        """Check the options that need the pool of calls."""
        is_async = read.form is Form.COROUTINE
        options = self._options
        is_pooled = is_async or options.needing_pool or (options.concurrency and not read.has_state)
        if is_pooled and read.has_state:
            self._check_calls_with_state(read)
        if options.independent and not is_pooled:
            raise ConfigError(
                f"{read.name} makes its calls one after the other, so it has no independent=",
                hint="make it an async def, or give it timeout= and concurrency=",
            )
        if not is_pooled and (options.concurrency or options.ordered):
            option = "concurrency=" if options.concurrency else "ordered="
            raise ConfigError(
                f"{read.name} makes its calls one after the other, so it has no {option}",
                hint=f"leave {option} out. For calls that overlap, make it an async def, or give it"
                " timeout= and concurrency=",
            )
        if read.state_type is Any:
            raise TopologyError(
                f"{read.name} does not declare the type of its state",
                code="TYPE_UNKNOWN",
                hint="fl.State[Account], with the class of the state",
            )

    def _check_calls_with_state(self, read: Function) -> None:
        if self._options.batch is not None:
            raise ConfigError(
                f"{read.name} has state, so it cannot have batch=",
                hint="call the service in a step without state, before or after it",
            )
        if read.map_types:
            raise ConfigError(
                f"the calls of {read.name} run beside its task, so it cannot have an fl.StateMap",
                hint="keep a dict in an fl.State, or the map in a plain function before or after it",
            )
        if self._options.ordered not in (None, "key"):
            raise ConfigError(
                f"{read.name} has state, so its calls are ordered by key",
                hint="leave ordered= out; concurrency=1 makes one call at a time",
            )


class BatchDecorator[K, V, Written](Protocol):
    """A `StreamDecorator` with `batch=`, as type checkers see it."""

    @overload
    def __call__[**P](
        self,
        function: Returning[Concatenate[Batch[V], P], Awaitable[None], BatchResult[Written]],
    ) -> StreamFunction[Concatenate[Batch[V], P], Awaitable[None], K, None]: ...
    @overload
    def __call__[**P, K2, R](
        self,
        function: Returning[
            Concatenate[Batch[V], P],
            Awaitable[Iterable[Rec[K2, R] | None]],
            BatchResult[Written],
        ],
    ) -> StreamFunction[
        Concatenate[Batch[V], P], Awaitable[Iterable[Rec[K2, R] | None]], K2, R
    ]: ...
    @overload
    def __call__[**P, R](
        self,
        function: Returning[
            Concatenate[Batch[V], P], Awaitable[Iterable[R | None]], BatchResult[Written]
        ],
    ) -> StreamFunction[Concatenate[Batch[V], P], Awaitable[Iterable[R | None]], K, R]: ...
    @overload
    def __call__[**P, K2, R](
        self,
        function: Returning[
            Concatenate[Batch[V], P], Iterable[Rec[K2, R] | None], BatchResult[Written]
        ],
    ) -> StreamFunction[Concatenate[Batch[V], P], Iterable[Rec[K2, R] | None], K2, R]: ...
    @overload
    def __call__[**P, R](
        self,
        function: Returning[Concatenate[Batch[V], P], Iterable[R | None], BatchResult[Written]],
    ) -> StreamFunction[Concatenate[Batch[V], P], Iterable[R | None], K, R]: ...
    @overload
    def __call__[**P](
        self, function: Returning[Concatenate[Batch[V], P], None, BatchResult[Written]]
    ) -> StreamFunction[Concatenate[Batch[V], P], None, K, None]: ...


def _state_map(step: str, read: Function, parameter: str, parent: Node) -> StateMapNode:
    key_type, value_type = read.map_types[parameter] or (Any, Any)
    if key_type not in ENTRY_KEYS or value_type is Any:
        raise TopologyError(
            f"{read.name}: {parameter} needs keys of type str, int or bytes, and a type of values",
            code="TYPE_UNKNOWN",
            hint=f"{parameter}: fl.StateMap[str, Item]",
        )
    return StateMapNode(
        name=checked_name(f"{step}-{parameter.strip('_').replace('_', '-')}", "store"),
        state_key_serde=parent.key_serde or STR,
        state_serde=serde_for(value_type),
        entry_key_serde=ENTRY_KEYS[key_type],
    )


def result_serde(read: Function) -> Serde[Any] | None:
    """The serde of a function's results, if there is one: a sink may bring its own."""
    if read.result_type is UNSET:
        return None
    try:
        serde = serde_for(read.result_type)
    except ConfigError:
        return None
    return replace(serde, is_unchecked=True) if read.may_be_ignored else serde


@dataclass(frozen=True, slots=True)
class TableOptions:
    """The arguments of `@app.table(...)` or `count(...)`."""

    by: Selector | None = None
    window: WindowKind | None = None
    key_type: Any = None
    init: Callable[[], Any] | None = None
    emit: Emit = ON_UPDATE
    late: str | DeclaredTopic[Any, Any] | None = None
    idle_close: Duration | None = None
    ttl: Duration | None = None
    name: str | None = None
    on_error: OnError | None = None
    partitions: int | None = None
    backfill: bool = False
    drop_empty: bool = False


class TableDecoratorBase[V]:
    """The base of the decorators that `app.table` returns when it is given options.

    It adds nothing to the app until it gets a function.
    """

    def __init__(self, app: AppCore, source: StreamLike[Any, V], options: TableOptions) -> None:
        self._app = app
        self._source = source
        self._options = options
        app._unused_decorators.append(self)
        app._changed()

    def _note_use(self) -> None:
        if self in self._app._unused_decorators:
            self._app._unused_decorators.remove(self)

    def _explain_disuse(self) -> str:
        return (
            f"app.table(...) of {self._source!r} has added no table: with its options it is a"
            " decorator. Put it over a fold function. A topic read as a table takes only key= and value="
        )


class TableDecorator[K, V](TableDecoratorBase[V]):
    """The decorator of `app.table(source)`, which makes a function a fold without windows."""

    def __call__[S, **P](
        self, function: Callable[Concatenate[S, V, P], S]
    ) -> TableFunction[Concatenate[S, V, P], S, K, S]:
        """Add the table.

        Raises:
            ConfigError: the function is not a fold.
            TopologyError: types cannot be inferred.
        """
        self._note_use()
        node = add_fold(self._app, self._source, function, self._options)
        return TableFunction(self._app, node, function)

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise AttributeError(
                f"app.table(...) with these options is a decorator, so it has no {name!r}: put it"
                " over a fold function. A topic read as a table takes only key= and value="
            )


class TopicTable[K, V](Table[K, V]):
    """A topic as a table, which `app.table(topic)` returns.

    As a decorator it folds the topic's records.
    """

    def __init__(self, app: AppCore, topic: Topic[K, V], options: TableOptions) -> None:
        self._app = app
        self._topic = topic
        self._options = options
        app._topic_tables.append(self)
        app._changed()

    def _as_node(self) -> StoreNode:
        return self._app._table_of(self._topic)

    def _source_topic(self) -> Topic[K, V]:
        return self._topic

    def __call__[S, **P](
        self, function: Callable[Concatenate[S, V, P], S]
    ) -> TableFunction[Concatenate[S, V, P], S, K, S]:
        """Add a fold, as `@app.table(stream)` does."""
        self._app._topic_tables.remove(self)
        root = self._app._roots.get(self._topic.name)
        if isinstance(root, StoreNode) and not root.children:
            del self._app._roots[root.name]
        node = add_fold(self._app, self._topic, function, self._options)
        return TableFunction(self._app, node, function)


class WindowedTableDecorator[K, V](TableDecoratorBase[V]):
    """The decorator of `app.table(source, window=...)`, which makes a function a windowed fold."""

    def __call__[S, **P](
        self, function: Callable[Concatenate[S, V, P], S]
    ) -> WindowedTableFunction[Concatenate[S, V, P], S, K, S]:
        """Add the table.

        Raises:
            ConfigError: the function is not a fold.
            TopologyError: types cannot be inferred.
        """
        self._note_use()
        node = add_fold(self._app, self._source, function, self._options)
        return WindowedTableFunction(self._app, node, function)


def add_fold(
    app: AppCore,
    source: StreamLike[Any, Any],
    function: Callable[..., Any],
    options: TableOptions,
) -> FoldNode:
    """Add a fold, and the step that sets its keys if there is one."""
    read = read_function(function, caller_locals(2))
    if read.form is not Form.PLAIN:
        raise ConfigError(
            f"{read.name} is not a fold: a fold is a plain function of state and value",
            hint="return the next state; @app.stream takes generators and async functions",
        )
    name = checked_name(options.name or step_name(function), "table")
    check_arguments(read, [("its state", UNSET), given_by(source._as_node())])
    check_returns(read, wants_result=True)
    state_type = _state_type(read)
    node = _fold_node(app, _keyed(source, name, options), name, options)
    node.state_serde = node.value_serde = serde_for(state_type)
    node.function = function
    node.init = first_state(read.name, state_type, options.init)
    node.takes_context = read.takes_context
    node.takes_deletes = read.takes_none(1) and options.window is None and not node.folds_rows
    return node


def add_latest(
    app: AppCore,
    source: StreamLike[Any, Any],
    name: str,
    kind: Callable[..., FoldNode] = KeyedFoldNode,
) -> FoldNode:
    """Add a table of each key's latest value."""
    parent = source._as_node()
    serde = known_value_serde(parent)
    node = _fold_node(app, parent, checked_name(name, "table"), TableOptions(), kind)
    node.remedy = "give to_table by_time=True"
    node.state_serde = node.value_serde = serde
    node.init = type(None)
    node.function = _latest
    node.takes_deletes = True
    node.keeps_latest = True
    return node


def _latest(_state: Any, value: Any) -> Any:
    return Tombstone if value is None else value


def add_window_rows(
    app: AppCore,
    windows: FoldNode,
    name: str,
    row: Callable[[Any, Any], Any] | None,
    serde: Serde[Any] | None = None,
) -> FoldNode:
    """Add a table with a row for each key and window; see `WindowedTable.to_table`."""
    if serde is None and row is not None:
        example = "def row(key: fl.Windowed[str], count: int) -> tuple[str, int]"
        serde = serde_of_row(row, [("its key", UNSET), given_by(windows)], example)
    serde = serde or windows.result_serde
    node = _fold_node(app, windows, checked_name(name, "table"), TableOptions(), WindowRowsNode)
    node.state_serde = node.value_serde = serde
    node.init = type(None)
    node.function = _latest
    node.takes_deletes = True
    node.keeps_rows = row is None
    if row is not None:

        def latest(state: Any, value: Any, context: Ctx) -> Any:
            return _latest(state, None if value is None else row(context.key, value))

        node.function = latest
        node.takes_context = True
    return node


def serde_of_row(row: Callable[..., Any], given: list[Given], example: str) -> Serde[Any]:
    """The serde for the results of a `to_table(row=...)`.

    `example` is the hint if the function does not fit.
    """
    read = read_function(row)
    check_arguments(read, given, injectable=())
    require_resolved(read.result_type)
    serde = result_serde(read)
    if serde is None or read.form is not Form.PLAIN or read.key_type is not UNSET:
        raise ConfigError(
            f"row={read.name} must be a plain function whose result is annotated",
            hint=example,
        )
    return serde


def known_value_serde(node: Node) -> Serde[Any]:
    """The serde of a step's results, for a step that stores them."""
    if node.value_serde is None:
        require_result_class(node)
        raise TopologyError(
            f"the output type of {node.name} is not known",
            code="TYPE_UNKNOWN",
            hint="annotate the result of its function",
        )
    return node.value_serde


def add_count(app: AppCore, source: StreamLike[Any, Any], options: TableOptions) -> FoldNode:
    """Add a table that counts records."""
    name = checked_name(options.name or "", "table")
    return _fold_node(app, _keyed(source, name, options), name, options)


def add_aggregation(
    app: AppCore,
    source: StreamLike[Any, Any],
    columns: Aggregation[Any] | Column,
    options: TableOptions,
) -> FoldNode:
    """Add a table of aggregates."""
    aggregation = aggregation_of(columns)
    if options.name is None:
        raise ConfigError("a table with agg= needs a name", hint='name="..."')
    name = checked_name(options.name, "table")
    parent = source._as_node()
    given = parent.given_serde or known_value_serde(parent)
    ready = aggregation.for_values(given.type, row_type=given.row_type)
    keyed = _keyed(source, name, options)
    kind = KeyedFoldNode
    if isinstance(keyed, TableKeyNode | ChangesNode):
        ready = aggregation.for_values(given.type, row_type=given.row_type, subtracts=True)
        if options.drop_empty:
            ready = replace(ready, needs_a_value=())
        ready.undo(name)  # fail early if it cannot be undone
        kind = GroupFoldNode if ready.sorted_columns else kind
    node = _fold_node(app, keyed, name, options, kind)
    node.aggregation = ready
    node.state_serde = ready.state_serde
    node.value_serde = ready.result_serde
    return node


def _keyed(source: StreamLike[Any, Any], name: str, options: TableOptions) -> Node:
    """The step that sets the table's keys, if there is one: what `source.by(...)` adds."""
    if options.by is None:
        return source._as_node()
    keyed = source.by(options.by, name=name, key=options.key_type, partitions=options.partitions)
    node = keyed._as_node()
    node.on_error = options.on_error
    return node


def _fold_node(
    app: AppCore,
    parent: Node,
    name: str,
    options: TableOptions,
    kind: Callable[..., FoldNode] = KeyedFoldNode,
) -> FoldNode:
    """Add a counting table, which the caller may turn into another kind of fold."""
    folds_rows = isinstance(parent, TableKeyNode | ChangesNode)
    if options.drop_empty or kind is GroupFoldNode or parent.emits_changes:
        parent = _rows_with_identities(parent, name, options)
        kind = GroupFoldNode
    if folds_rows and options.window is not None:
        _check_window_over_rows(name, parent.parents[0], options.window, options.late)
    key_serde = parent.key_serde or STR
    if options.window is not None and key_serde.format == "windowed":
        raise ConfigError(
            f"{name}: the keys of {parent.name} include their windows, so none would be combined",
            hint='give those emit="close", and rekey them in a step with fl.rec(value, key=ctx.key.key)',
        )
    if options.window is not None:
        kind = WindowedFoldNode
        if options.window.time_per_key and options.emit.when is When.TIME:
            raise ConfigError(
                f"{name}: fl.every() counts in stream time, which windows with time_per_key=True do not have",
                hint='use emit="update", which emits a window at most once for each commit',
            )
    elif options.ttl is not None:
        kind = ExpiringFoldNode
    node = kind(
        name=name,
        key_serde=_window_key_serde(key_serde, options.window),
        value_serde=INT,
        # A row that was skipped would still be undone when it changes.
        on_error=options.on_error or (STOP if folds_rows else None),
        state_key_serde=key_serde,
        state_serde=INT,
        input_value_serde=parent.value_serde,
        window=options.window,
        emit=options.emit,
        late_topic=late_topic(app, parent, options.late),
        idle_close_ms=None if options.idle_close is None else to_ms(options.idle_close),
        ttl_ms=_ttl_ms(name, options, folds_rows=folds_rows),
        folds_rows=folds_rows,
        backfill=options.backfill,
    )
    if options.window is None and options.emit.when is When.TIME:
        node.schedule = ScheduleNode(name=f"{name}-held")
    if isinstance(node, GroupFoldNode):
        node.drops_empty = options.drop_empty
    parent.add(node)
    return node


def _rows_with_identities(parent: Node, name: str, options: TableOptions) -> Node:
    """The input of a fold that keeps sorted lists, or its groups' sizes."""
    if not isinstance(parent, TableKeyNode | ChangesNode):
        raise ConfigError(
            f"{name} folds stream records, so no group becomes empty: it has no drop_empty=",
            hint="it is for a regrouped table: app.table(table, by=...)",
        )
    if options.window is not None:
        raise ConfigError(
            f"{name}: groups of rows with window= have only count, sum, mean and quantile, and no"
            " drop_empty=",
            hint='for the best rows of each window, use table.top(...).to_table(name="...")',
        )
    return regrouped(parent, name=name) if isinstance(parent, TableKeyNode) else parent


def _check_window_over_rows(name: str, table: Node, window: WindowKind, late: object) -> None:
    """Refuse a window over rows, unless the rows are windows with the same bounds.

    Otherwise a row could not be subtracted from the window that it was added to.
    """
    own = table.window_of_rows
    if own is None:
        raise ConfigError(
            f"{name}: table rows can be updated or deleted, and a window cannot undo that",
            hint="leave out window=, or fold the changes: begin with @app.stream(table)",
        )
    if isinstance(own, SpanWindow):
        raise ConfigError(
            f"{name}: sessions and sliding windows differ from key to key, so a group has none",
            hint="leave out window=",
        )
    if not have_same_bounds(own, window) or late is not None:
        raise ConfigError(
            f"{name}: the rows of {table.name} are windows, and can only be grouped by those",
            hint=f"give it the same window=, {window_text(own)}, and no late=",
        )


def _ttl_ms(name: str, options: TableOptions, *, folds_rows: bool) -> int | None:
    if options.ttl is None:
        return None
    if options.window is not None:
        raise ConfigError(
            f"{name}: a table with windows has no ttl=",
            hint="windows expire on their own: set retention=",
        )
    if folds_rows:
        raise ConfigError(
            f"{name}: a table that folds the rows of another has no ttl=",
            hint="set ttl= on the source table: rows that expire there are removed here too",
        )
    ttl_ms = to_ms(options.ttl)
    if ttl_ms == 0:
        raise ConfigError(
            f"{name}: with ttl=0 every row would expire at once", hint='as in ttl="7d"'
        )
    return ttl_ms


def _window_key_serde(inner: Serde[Any], window: WindowKind | None) -> Serde[Any]:
    """The serde of the keys that a table emits."""
    if window is None:
        return inner
    if isinstance(window, SessionWindow):
        return session_serde(inner)
    size_ms = None if isinstance(window, CustomWindow) else window.size_ms
    return windowed_serde(inner, window.end_of, size_ms)


def _state_type(read: Function) -> Any:
    first = read.parameter_types[0] if read.parameter_types else UNSET
    state_type = first if first is not UNSET else read.result_type
    if state_type is UNSET:
        raise TopologyError(
            f"the state's type of {read.name} is not known",
            code="TYPE_UNKNOWN",
            hint=f"def {read.name}(state: State, value: Value) -> State",
        )
    if not fits(read.result_type, state_type):
        raise TopologyError(
            f"{read.name} takes {type_name(state_type)} as its state"
            f" and returns {type_name(read.result_type)}",
            code="TYPE_MISMATCH",
            hint="return the next state, of the same type",
        )
    return state_type


def first_state(step: str, state_type: Any, init: Callable[[], Any] | None) -> Callable[[], Any]:
    """The factory for a new key's state; tried here so that a mistake shows early."""
    if init is not None:
        if not callable(init):
            raise ConfigError("init must be a function without arguments", hint="init=lambda: 0")
        first = init()
        if first is init() and not isinstance(first, Hashable):
            raise ConfigError(
                f"{step}: init gives the same object each time, so all keys would share it",
                hint="create a new one in each call, as init=lambda: [] does",
            )
        return init
    make: Callable[[], Any] = factory_of(state_type)
    try:
        make()
    except TypeError as error:
        raise ConfigError(
            f"{step}: a new key cannot start from {state_type}(): {error}",
            hint="give its fields defaults, or pass init=",
        ) from None
    return make


def late_topic(
    app: AppCore, parent: Node, late: str | DeclaredTopic[Any, Any] | None
) -> DeclaredTopic[Any, Any] | None:
    if not isinstance(late, str | DeclaredTopic | None):
        raise ConfigError(
            "late= takes a topic or its name",
            hint='for a file, add app.topic("late", ...).to(sink)',
        )
    known = app._topics.get(late) if isinstance(late, str) else late
    if known and any(
        isinstance(serde, Converted) for serde in (known.key_serde, known.value_serde)
    ):
        raise ConfigError(
            f"late={known.name}: late records are written in their plain form, not in a format",
            hint="declare that topic with plain types, or give only its name",
        )
    if known is not None or not isinstance(late, str):
        return known
    topic: DeclaredTopic[Any, Any] = DeclaredTopic(
        checked_name(late, "topic"),
        key_serde=parent.key_serde,
        value_serde=parent.value_serde or BYTES,
    )
    app._declare(topic)
    return topic
