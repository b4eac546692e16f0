"""The `@app.join` decorator: checks a join of streams or tables, and adds its steps to the graph.

Joins of two tables by any fields are in `row_joins`.
"""

# A function may fit several overloads, and the first one wins.
# mypy: disable-error-code=overload-overlap

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any, Concatenate, overload

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import require_resolved
from flowlog.streams.durations import Duration, to_ms, to_text, warn_of_seconds
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.context import Ctx
from flowlog.streams.functions.result_types import selected_key_type
from flowlog.streams.functions.signatures import (
    Form,
    Function,
    caller_locals,
    checked,
    read_function,
)
from flowlog.streams.on_error import OnError
from flowlog.streams.operators.joins.foreign_key_join import ANSWER, SUBSCRIPTION
from flowlog.streams.records import UNSET, Rec, Tombstone
from flowlog.streams.serdes.resolve import key_serde_for
from flowlog.streams.serdes.serde import BYTES, STR, Serde
from flowlog.streams.serdes.typed_json import is_dict, type_name
from flowlog.streams.topology.graph.function_checks import (
    check_arguments,
    check_returns,
    given_by,
    or_none,
)
from flowlog.streams.topology.graph.names import checked_name, step_name
from flowlog.streams.topology.graph.nodes import (
    AsOfJoinNode,
    FoldNode,
    ForeignKeyJoinNode,
    GlobalTableNode,
    How,
    JoinInputNode,
    KeyNode,
    MapNode,
    Node,
    StoreNode,
    StreamJoinNode,
    SubscribeNode,
    SubscriptionsNode,
    TableJoinNode,
    connect_join,
)
from flowlog.streams.topology.graph.nodes.as_of import base_tables, holds_input
from flowlog.streams.windows.kinds import SpanWindow, have_same_bounds

from . import join_kinds
from .checked_results import Cached, Returning, StepResult, Value
from .decorators import known_value_serde, late_topic, result_serde
from .selectors import Selector, check_field, function_of
from .stream import Output, StreamFunction, StreamLike, Topic, written_to
from .table import GlobalTable, Table, TableFunction

if TYPE_CHECKING:
    from .app_core import AppCore


Within = Duration | tuple[Duration, Duration]
"""How far apart two records may be: "5m" either way; ("-5m", "10m") from 5 minutes before the left
one to 10 minutes after it."""


@dataclass(frozen=True, slots=True)
class JoinOptions:
    """The arguments of `@app.join(...)`."""

    how: How
    to: Output | None
    name: str | None
    on_error: OnError | None
    within: Within | None = None
    grace: Duration = 0
    late: str | Topic[Any, Any] | None = None
    idle_close: Duration | None = None
    on: Selector | None = None
    fk: Selector | None = None
    history: Duration | None = None
    backfill: bool = False

    @property
    def given(self) -> list[str]:
        """The names of the given options that only some kinds of join take."""
        optional = "fk", "on", "within", "history", "late", "idle_close"
        names = [name for name in optional if getattr(self, name) is not None]
        return names + [name for name in ("grace", "backfill") if getattr(self, name)]

    @property
    def left_key(self) -> Selector | None:
        """Where a left value has the key of its partner; None if that is its own key."""
        return self.fk if self.on is None else self.on


def join_decorator(
    app: AppCore,
    left: StreamLike[Any, Any],
    right: StreamLike[Any, Any] | GlobalTable[Any, Any],
    options: JoinOptions,
) -> JoinDecorator[Any, Any, Any] | TableJoinDecorator[Any, Any, Any]:
    """The decorator for this kind of join.

    Raises ConfigError for operands and options that do not go together.
    """
    _check_windows(left._as_node(), right._as_node(), options.within)
    kind = _kind_of(left, right, options)
    kind.check(options.how, options.given)
    if options.on is not None and options.fk is not None:
        raise ConfigError("fk= is another name for on=", hint="leave out fk=")
    if options.history is not None:
        _check_history(left, right._as_node(), options)
    elif kind is join_kinds.GLOBAL:
        _check_global(left, options)
    else:
        _check_window_rows(left._as_node(), right._as_node(), options)
    if kind in (join_kinds.TABLES, join_kinds.FOREIGN_KEY):
        assert isinstance(left, Table), left
        assert isinstance(right, Table), right
        return TableJoinDecorator(app, left, right, options)
    if isinstance(left, Table) and options.on is not None:
        raise ConfigError(
            f"{left!r} is a table, and on= with within= is for a stream",
            hint="for a stream of its changes, begin with @app.stream(table)",
        )
    return JoinDecorator(app, left, right, options)


def _kind_of(left: object, right: object, options: JoinOptions) -> join_kinds.JoinKind:
    if isinstance(right, GlobalTable):
        return join_kinds.GLOBAL
    if options.history is not None:
        return join_kinds.AS_OF
    if options.within is not None:
        return join_kinds.STREAMS
    if not isinstance(right, Table):
        raise ConfigError(
            f"{right!r} is a stream: two streams are joined within some time of each other",
            hint="to look a table up for each record, put the stream first"
            if isinstance(left, Table)
            else 'within="5m"',
        )
    if not isinstance(left, Table):
        return join_kinds.LOOKUP
    return join_kinds.TABLES if options.left_key is None else join_kinds.FOREIGN_KEY


def _check_global(left: StreamLike[Any, Any], options: JoinOptions) -> None:
    if options.on is None:
        raise ConfigError(
            "a join with a global table looks a key up for every record", hint='on="currency"'
        )
    if isinstance(left, Table):
        raise ConfigError(
            f"{left!r} is a table: a join with a global table would lose its deletes",
            hint="use table.map(...) and call the global table's get in it, or join with app.table(...)",
        )


def _check_windows(left: Node, right: Node, within: Within | None) -> None:
    """Refuse a join of windows that would not match.

    Windows are joined like streams: by their start, and the time of their last record.
    """
    if not (
        isinstance(left, FoldNode) and isinstance(right, FoldNode) and left.window and right.window
    ):
        return
    is_final = left.emits_on_close and right.emits_on_close
    if not is_final or not have_same_bounds(left.window, right.window):
        raise ConfigError(
            f"the windows of {left.name} and {right.name} would not match one to one",
            hint='give both the same window= and emit="close"; to join open windows, call'
            ' .to_table(name="...") on both',
        )
    if not isinstance(left.window, SpanWindow) and min(_bounds(within or 0)) < left.window.size_ms:
        raise ConfigError(
            f"a join of {left.name} and {right.name} must span a whole window, or some would not match",
            hint=f'within="{to_text(left.window.size_ms)}"',
        )


def _check_window_rows(left: Node, right: Node, options: JoinOptions) -> None:
    """Refuse a join of window rows with other rows.

    Rows that are windows expire without a delete, so their partners must expire with them.
    """
    left_window = left.window_of_rows
    right_window = right.window_of_rows
    is_by_key = options.within is None and options.left_key is None
    if (left_window or right_window) and not (left_window == right_window and is_by_key):
        raise ConfigError(
            f"the rows of {(left if left_window else right).name} are windows: they can only be joined by"
            " key, with rows of the same windows",
            hint='give both tables the same window=, grace and retention, and call .to_table(name="...")'
            " on both. To join other tables, pass the windows through @app.stream before to_table: that"
            " table keeps them for ever",
        )


def _check_history(left: StreamLike[Any, Any], right: Node, options: JoinOptions) -> None:
    is_global = isinstance(right, GlobalTableNode)
    if isinstance(left, Table) or not (
        is_global or (isinstance(right, StoreNode) and right.is_table)
    ):
        raise ConfigError(
            "history= joins a stream with a table",
            hint='app.join(orders, app.table("rates", value=float), history="1d")',
        )
    if isinstance(right, StoreNode):
        for table in base_tables(right):
            if reason := _why_no_versions(table):
                raise ConfigError(
                    f"history= needs each version of the rows of {table.name}, but {reason}",
                    hint="join a topic's table, a fold of a stream, or a stream's to_table(), or a filter,"
                    " map or join by key of those",
                )
    if to_ms(options.grace) > to_ms(options.history or 0):
        raise ConfigError(
            f"grace={options.grace!r} is longer than history={options.history!r}",
            hint="keep the versions for at least as long as records wait",
        )


def _why_no_versions(table: StoreNode) -> str:
    if table.window or table.window_of_rows:
        return "they are windows"
    if table.ttl_ms is not None:
        return "they expire"
    if table.mirrors_topic or (isinstance(table, FoldNode) and not table.folds_rows):
        return ""
    return "they are computed only once per commit"


class JoinDecorator[K, A, B, Written = Any]:
    """The decorator of `@app.join(stream, table)` and `@app.join(stream, stream, within=...)`.

    K is the type of the keys. A and B are those of the left and right values that the function gets.
    """

    def __init__(
        self,
        app: AppCore,
        left: StreamLike[K, Any],
        right: StreamLike[K, Any] | GlobalTable[Any, Any],
        options: JoinOptions,
    ) -> None:
        self._app = app
        self._left = left
        self._right = right
        self._options = options

    @overload
    def __call__[**P, R](
        self, function: Returning[Concatenate[A, B, P], Iterator[R], StepResult[Written]]
    ) -> StreamFunction[Concatenate[A, B, P], Iterator[R], K, R]: ...
    @overload
    def __call__[**P, R](
        self, function: Returning[Concatenate[A, B, P], Awaitable[R | None], StepResult[Written]]
    ) -> StreamFunction[Concatenate[A, B, P], Awaitable[R | None], K, R]: ...
    @overload
    def __call__[**P, K2, R](
        self,
        function: Returning[
            Concatenate[A, B, P], Rec[K2, R] | type[Tombstone] | None, StepResult[Written]
        ],
    ) -> StreamFunction[Concatenate[A, B, P], Rec[K2, R] | type[Tombstone] | None, K2, R]: ...
    @overload
    def __call__[**P, R](
        self,
        function: Returning[Concatenate[A, B, P], R | type[Tombstone] | None, StepResult[Written]],
    ) -> StreamFunction[Concatenate[A, B, P], R | type[Tombstone] | None, K, R]: ...
    @overload
    def __call__(self, function: Cached) -> StreamFunction[..., Any, Any, Any]: ...
    def __call__(self, function: Callable[..., Any]) -> StreamFunction[..., Any, Any, Any]:
        """Add the join.

        Raises:
            ConfigError: a function that cannot be a step.
            TopologyError: types that do not fit.
        """
        read = read_function(function, caller_locals(1))
        name = checked_name(self._options.name or step_name(function), "step")
        left = self._left._as_node()
        right = self._right._as_node()
        is_global = isinstance(right, GlobalTableNode)
        if not is_global:
            left = self._under_right_keys(name, right)
            _check_keys(left, right)
        is_lookup = is_global or (self._options.within is None and self._options.history is None)
        read = checked(
            read,
            lambda read: _check_function(read, left, right, self._options, has_context=is_lookup),
        )
        node: MapNode | StreamJoinNode
        if is_lookup:
            node = self._look_up(name, read, left, right)
        else:
            node = self._pair(name, read, left, right)
        return written_to(StreamFunction(self._app, node), self._options.to)

    def _under_right_keys(self, name: str, right: Node) -> Node:
        """The left records, grouped by `on=` if there is one."""
        left = self._left._as_node()
        options = self._options
        if options.on is None:
            return left
        key_of = function_of(options.on, left.value_serde)
        serde = left.value_serde
        key_type = selected_key_type(key_of, serde)
        if key_type in (UNSET, Any):
            key_type = right.key_serde or STR
        if options.how != "inner":
            key_of = _refusing_none(key_of, name)
        node = self._left.by(key_of, name=f"{name}-on", key=key_type)._as_node()
        node.on_error = options.on_error
        return node

    def _look_up(self, name: str, read: Function, left: Node, table: Node) -> MapNode:
        keys = left if isinstance(table, GlobalTableNode) else table
        node = MapNode(
            name=name,
            key_serde=_key_serde(read, left, keys),
            value_serde=result_serde(read),
            on_error=self._options.on_error,
            function=read,
            input_key_serde=left.key_serde or keys.key_serde,
            is_inner=self._options.how == "inner",
        )
        if isinstance(table, GlobalTableNode):
            node.global_table = table
            if self._options.on is not None:
                node.global_key = _lookup_key(
                    function_of(self._options.on, left.value_serde), table
                )
            if self._options.history is not None:
                node.is_as_of = True
                table.history_ms = max(table.history_ms or 0, to_ms(self._options.history))
        else:
            assert isinstance(table, StoreNode), table
            node.table = table
        left.add(node)
        return node

    def _pair(self, name: str, read: Function, left: Node, right: Node) -> StreamJoinNode:
        options = self._options
        if read.form is not Form.PLAIN:
            what = "two streams" if options.history is None else "with history="
            raise ConfigError(
                f"{name} joins {what}: it must be a plain function of the two values",
                hint="do the rest in a separate step after the join",
            )
        key_serde = left.key_serde or right.key_serde or STR
        common: dict[str, Any] = {
            "name": name,
            "key_serde": _key_serde(read, left, right) or STR,
            "value_serde": result_serde(read),
            "on_error": options.on_error,
            "state_key_serde": key_serde,
            "state_serde": BYTES,
            "function": read,
            "side_serdes": (known_value_serde(left), known_value_serde(right)),
            "how": options.how,
            "grace_ms": to_ms(options.grace),
            "late_topic": late_topic(self._app, left, options.late),
            "idle_close_ms": None if options.idle_close is None else to_ms(options.idle_close),
        }
        if options.history is None:
            before_ms, after_ms = _bounds(options.within)
            node = StreamJoinNode(**common, before_ms=before_ms, after_ms=after_ms)
            connect_join(node, left, right)
        else:
            assert isinstance(right, StoreNode), right
            tables = base_tables(right)
            if any(map(holds_input, tables)):  # A record must wait for the rows of its own time.
                common["grace_ms"] = max(1, common["grace_ms"])
            history_ms = max(to_ms(options.history), common["grace_ms"])
            node = AsOfJoinNode(**common, table=right, history_ms=history_ms)
            connect_join(node, left)
            for table in tables:
                table.add(node)
        return node


class TableJoinDecorator[K, A, B, Written = Any]:
    """The decorator of `@app.join(table, table)`, by key or by a foreign key.

    K is the type of the keys. A and B are those of the left and right values that the function gets.
    """

    def __init__(
        self, app: AppCore, left: Table[K, Any], right: Table[K, Any], options: JoinOptions
    ) -> None:
        self._app = app
        self._left = left
        self._right = right
        self._options = options

    def __call__[R](
        self, function: Returning[[A, B], R | None, Value[Written]]
    ) -> TableFunction[[A, B], R | None, K, R]:
        """Add the table.

        Raises:
            ConfigError: a function that cannot be a step.
            TopologyError: types that do not fit or are not known.
        """
        read = read_function(function, caller_locals(1))
        left = self._left._as_node()
        right = self._right._as_node()
        name = checked_name(self._options.name or step_name(function), "table")
        if read.form is not Form.PLAIN:
            raise ConfigError(
                f"{name} joins two tables: it must be a plain function of the two values"
            )
        _check_function(read, left, right, self._options, has_context=False)
        serde = result_serde(read)
        if serde is None:
            require_resolved(read.result_type)
            raise TopologyError(
                f"the return type of {name} is not known",
                code="TYPE_UNKNOWN",
                hint="annotate its result: the table keeps it",
            )
        node: TableJoinNode | ForeignKeyJoinNode
        if self._options.left_key is None:
            _check_keys(left, right)
            node = self._join(name, function, serde, left, right)
        else:
            node = self._join_by_foreign_key(name, function, serde, left, right)
        return written_to(TableFunction(self._app, node, function), self._options.to)

    def _join(
        self,
        name: str,
        function: Callable[[Any, Any], Any],
        serde: Serde[Any],
        left: StoreNode,
        right: StoreNode,
    ) -> TableJoinNode:
        key_serde = left.key_serde or right.key_serde or STR
        node = TableJoinNode(
            name=name,
            key_serde=key_serde,
            value_serde=serde,
            on_error=self._options.on_error,
            state_key_serde=key_serde,
            state_serde=serde,
            function=function,
            tables=(left, right),
            backfill=self._options.backfill,
            how=self._options.how,
        )
        connect_join(node, left, right)
        return node

    def _join_by_foreign_key(
        self,
        name: str,
        function: Callable[[Any, Any], Any],
        serde: Serde[Any],
        left: StoreNode,
        right: StoreNode,
    ) -> ForeignKeyJoinNode:
        """Send left rows to the right table's partitions, and route the responses back."""
        fk = self._options.left_key
        assert fk is not None
        if isinstance(self._options.on, str):
            check_field(self._options.on, left.result_serde)
        getter: Callable[[str], Any] = itemgetter if is_dict(left.result_serde.type) else attrgetter
        key_of = getter(fk) if isinstance(fk, str) else function_of(fk, left.result_serde)
        subscribe = SubscribeNode(
            name=f"{name}-subscription",
            key_serde=right.state_key_serde,
            value_serde=SUBSCRIPTION,
            key_of=key_of,
            foreign_key=_lookup_key(key_of, right),
            key_field=fk if isinstance(fk, str) else None,
            row_serde=left.result_serde,
            on_error=self._options.on_error,
        )
        left.add(subscribe)
        subscriptions = SubscriptionsNode(
            name=f"{name}-subscriptions",
            key_serde=left.state_key_serde,
            value_serde=ANSWER,
            state_key_serde=BYTES,
            state_serde=BYTES,
            on_error=self._options.on_error,
            function=function,
            row_serde=left.result_serde,
            joined_serde=serde,
            backfill=self._options.backfill,
            table=right,
            is_inner=self._options.how == "inner",
        )
        subscribe.add(subscriptions)
        changes = JoinInputNode(
            name=subscriptions.name,
            key_serde=right.key_serde,
            value_serde=right.value_serde,
            side=1,
        )
        right.add(changes)
        changes.add(subscriptions)
        answers = KeyNode(
            name=f"{name}-answer",
            key_serde=left.state_key_serde,
            value_serde=ANSWER,
            key_of=None,
        )
        subscriptions.add(answers)
        node = ForeignKeyJoinNode(
            name=name,
            key_serde=left.state_key_serde,
            value_serde=serde,
            state_key_serde=left.state_key_serde,
            state_serde=serde,
            backfill=self._options.backfill,
        )
        answers.add(node)
        return node


def _refusing_none(key_of: Callable[[Any], Any], join: str) -> Callable[[Any], Any]:
    """Make a key function raise for None.

    `by` drops a record whose key is None, which a left join must not do in silence.
    """

    def checked_key(value: Any) -> Any:
        if (key := key_of(value)) is None:
            raise ValueError(
                f"on= of {join} gives None, and a record without a key cannot be sent to its"
                ' partners. Let it give a key that no partner has, as in lambda x: x.customer or ""'
            )
        return key

    return checked_key


def _lookup_key(key_of: Callable[[Any], Any], table: Node) -> Callable[[Any], bytes | None]:
    """A function from a value to the encoded key of the row that it refers to."""
    serde = table.state_key_serde if isinstance(table, StoreNode) else table.key_serde
    assert serde is not None, table.name

    takes_any_type = serde.format == "json"

    def key_bytes(value: Any) -> bytes | None:
        if (key := key_of(value)) is None:
            return None
        try:
            encoded = serde.encode(key)
            if takes_any_type:
                serde.decode(encoded)
            return encoded
        except (TypeError, ValueError) as error:
            raise TypeError(
                f"{table.name} has keys of type {type_name(serde.type)}, and {key!r} is not one:"
                f" declare it with key={type(key).__name__}, or convert the key"
            ) from error

    return key_bytes


def _check_function(
    read: Function, left: Node, right: Node, options: JoinOptions, *, has_context: bool
) -> None:
    """Check that the function accepts the join's arguments, including None."""
    given = [given_by(left), given_by(right)]
    if isinstance(right, GlobalTableNode) and options.on is None:
        given[1] = f"all of {right.name}", Mapping
    elif options.how != "inner":
        given[1] = or_none(given[1])
    if options.how == "outer":
        given[0] = or_none(given[0])
    check_arguments(read, given, injectable=(Ctx,) if has_context else ())
    check_returns(read, wants_result=options.to is not None)


def _check_keys(left: Node, right: Node) -> None:
    """Check that both sides have keys of one type, because a join compares their bytes.

    Raises:
        TopologyError: the keys are of different types.
    """
    left_keys = left.key_serde
    right_keys = right.key_serde
    if left_keys is not None and right_keys is not None and left_keys != right_keys:
        first, second = (
            serde.name if left_keys.type == right_keys.type else type_name(serde.type)
            for serde in (left_keys, right_keys)
        )
        if Any in (left_keys.type, right_keys.type):
            vague = left if left_keys.type is Any else right
            raise TopologyError(
                f"the type of the keys of {vague.name} is not known, and a join compares their bytes",
                code="TYPE_MISMATCH",
                hint=f"give {vague.name} the other side's type, as in key=str",
            )
        raise TopologyError(
            f"{left.name} has keys of type {first}, {right.name} of type {second}:"
            " no record would match",
            code="TYPE_MISMATCH",
            hint='give one of them the other\'s keys: .by("FIELD"), or on="FIELD"',
        )


def _key_serde(read: Function, left: Node, right: Node) -> Serde[Any] | None:
    if read.key_type is not UNSET:
        return key_serde_for(read.key_type)
    return left.key_serde or right.key_serde


def _bounds(within: Within | None) -> tuple[int, int]:
    """How far before and after the left record the right one may be, in ms.

    Raises:
        ConfigError: bounds in the wrong order, or that cannot be read.
    """
    assert within is not None
    if not isinstance(within, tuple):
        return to_ms(within), to_ms(within)
    lower_ms, upper_ms = (_signed_ms(bound) for bound in within)
    if lower_ms > upper_ms:
        raise ConfigError(f"within={within!r} begins after it ends", hint='as in ("-5m", "10m")')
    return -lower_ms, upper_ms


def _signed_ms(bound: Duration) -> int:
    if isinstance(bound, str) and bound.strip().startswith("-"):
        return -to_ms(bound.strip()[1:])
    if isinstance(bound, str):
        return to_ms(bound.strip().removeprefix("+"))
    if isinstance(bound, int):
        warn_of_seconds(bound)
        return bound
    return round(bound.total_seconds() * 1000)
