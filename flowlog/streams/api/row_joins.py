"""`@app.join(left.by(...), right.by(...))`: two tables, joined by any fields."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, Any

from flowlog.errors import ConfigError
from flowlog.schema.type_hints import require_resolved
from flowlog.streams.errors import TopologyError
from flowlog.streams.functions.signatures import Form, Function, caller_locals, read_function
from flowlog.streams.operators.changing_rows.row_changes import joined_identities
from flowlog.streams.operators.changing_rows.row_join import JoinRules, RowHow
from flowlog.streams.records import UNSET, Tombstone
from flowlog.streams.serdes.resolve import key_serde_for
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.function_checks import (
    check_arguments,
    check_returns,
    given_by,
    or_none,
)
from flowlog.streams.topology.graph.names import checked_name, step_name
from flowlog.streams.topology.graph.nodes import Node, StoreNode, TableKeyNode

from . import join_kinds, row_steps
from .checked_results import Returning, Value
from .decorators import result_serde
from .joining import JoinOptions, _check_keys
from .stream import StreamLike, written_to
from .table import Table, TableFunction

if TYPE_CHECKING:
    from .app_core import AppCore


def joins_rows(left: object, right: object, how: str) -> bool:
    """Whether the join matches the rows of two tables by any fields."""
    nodes = (side._as_node() for side in (left, right) if isinstance(side, StreamLike))
    is_regrouped = any(isinstance(node, TableKeyNode) for node in nodes)
    return how in ("semi", "anti") or (is_regrouped and all(map(_has_rows, (left, right))))


def _has_rows(side: object) -> bool:
    if isinstance(side, Table):
        return True
    return isinstance(side, StreamLike) and isinstance(side._as_node(), TableKeyNode)


class RowJoinDecorator[K, **P, Written = Any]:
    """The decorator of `@app.join(table.by(...), table.by(...))`.

    K is the key type of the joined table, and P stands for the function's parameters.
    One side may be a table, by its own keys.
    """

    def __init__(
        self, app: AppCore, left: Any, right: Any, how: RowHow, options: JoinOptions
    ) -> None:
        """Raises ConfigError for options that do not go with such a join."""
        join_kinds.ROWS.check(how, options.given)
        if not (_has_rows(left) and _has_rows(right)):
            raise ConfigError(
                f'how="{how}" joins two tables', hint='for a stream, use how="left" and filter'
            )
        self._app = app
        self._how = how
        self._options = options
        self._sides: tuple[Node, Node] = left._as_node(), right._as_node()
        for table in map(_table_of, self._sides):
            if table.window_of_rows is not None:
                raise ConfigError(
                    f"the rows of {table.name} are windows: they can only be joined by key, with rows"
                    " of the same windows",
                    hint="pass the windows through @app.stream before to_table: that table keeps them"
                    " for ever",
                )

    def __call__[R](
        self, function: Returning[P, R | None, Value[Written]]
    ) -> TableFunction[P, R | None, K, R]:
        """Add the table.

        Raises:
            ConfigError: a function that cannot be a step.
            TopologyError: types that do not fit or are not known.
        """
        read = read_function(function, caller_locals(1))
        options = self._options
        name = checked_name(options.name or step_name(function), "table")
        rules = JoinRules(self._how)
        serde = self._checked_result(name, read)
        _check_keys(*self._sides)
        key_serde, key_of = _result_keys(
            rules, *(_table_of(side).state_key_serde for side in self._sides)
        )

        call: Callable[..., Any] = function

        def result_of(row: Any) -> Any:
            result = call(*row) if rules.has_pairs else call(row)
            return None if result is Tombstone else result

        left, right = (
            row_steps.regrouped(node, name=f"{name}-{side}")
            if isinstance(node, TableKeyNode)
            else row_steps.table_rows(_table_of(node), name=f"{name}-{side}")
            for node, side in zip(self._sides, ("left", "right"), strict=True)
        )
        joined = row_steps.join_rows(left, right, name=f"{name}-rows", how=self._how)
        joined.backfill = options.backfill
        results = row_steps.map_rows(joined, result_of, serde, name=f"{name}-result")
        keyed = row_steps.key_rows(results, key_serde, name=name, key_of_identity=key_of)
        for step in left, right, results, keyed:
            step.on_error = options.on_error
        table = row_steps.rows_table(keyed, name=name)
        return written_to(TableFunction(self._app, table, function), options.to)

    def _checked_result(self, name: str, read: Function) -> Serde[Any]:
        if read.form is not Form.PLAIN or read.key_type is not UNSET:
            raise ConfigError(
                f"{name} joins two tables: it must be a plain function that sets no key"
            )
        left, right = map(given_by, self._sides)
        given = {
            "inner": [left, right],
            "left": [left, or_none(right)],
            "outer": [or_none(left), or_none(right)],
        }
        check_arguments(read, given.get(self._how, [left]), injectable=())
        check_returns(read, wants_result=True)
        if (serde := result_serde(read)) is None:
            require_resolved(read.result_type)
            raise TopologyError(
                f"the return type of {name} is not known",
                code="TYPE_UNKNOWN",
                hint="annotate its result: the table keeps it",
            )
        return serde


def _table_of(side: Node) -> StoreNode:
    table = side.parents[0] if isinstance(side, TableKeyNode) else side
    assert isinstance(table, StoreNode), table.name
    return table


def _result_keys(
    rules: JoinRules, left: Serde[Any], right: Serde[Any]
) -> tuple[Serde[Any], Callable[[bytes], bytes]]:
    """The serde of the table's keys, and the function that makes one from the identity of a joined row."""
    if not rules.has_pairs:
        return left, lambda identity: joined_identities(identity)[0] or b""
    first = left.type | None if rules.how == "outer" else left.type
    second = right.type if rules.how == "inner" else right.type | None
    pair: Any = tuple[first, second]  # type: ignore[valid-type]  # made at run time
    # No part of a primary key may be NULL. A sink keeps an annotated tuple in one column, as JSON.
    serde = key_serde_for(pair if rules.how == "inner" else Annotated[pair, "one column"])

    def key_of(identity: bytes) -> bytes:
        left_key, right_key = joined_identities(identity)
        return serde.encode(
            (
                None if left_key is None else left.decode(left_key),
                None if right_key is None else right.decode(right_key),
            )
        )

    return serde, key_of
