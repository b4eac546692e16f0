"""Builds an SQL view's interval and ASOF joins, as `app.join` with `within=` or `history=`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from flowlog.streams.api.decorators import known_value_serde, late_topic
from flowlog.streams.api.ordering import add_latest_by_time
from flowlog.streams.api.stream import Stream
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET, rec
from flowlog.streams.serdes.serde import BYTES, STR
from flowlog.streams.topology.graph.nodes import (
    AsOfJoinNode,
    FilterNode,
    KeyNode,
    Node,
    StreamJoinNode,
    connect_join,
)
from flowlog.views.expressions import (
    ClassInput,
    Column,
    Expr,
    Input,
    call,
    compile_filter,
    compile_key,
    compile_row,
)
from flowlog.views.plan import Join, Shared
from flowlog.views.sources import has_exact_values
from flowlog.views.terms import Ref, all_of, inlined, ref, refs
from flowlog.views.time_plan import AsOf, IntervalJoin, TimeJoin, duration_text

from .builder import Builder, RecordKey, Rows, serde_of, tuples
from .keys import TableKey, key_fields
from .steps import build, rows_of
from .whole_times import with_whole_times


@dataclass(frozen=True, slots=True)
class _Sides:
    """The two inputs of an interval or ASOF join, keyed for the join.

    values: the columns of both, as expressions over the inputs.
    key: the records' key, if they are joined by it. The columns `in_key` are not in their values.
    """

    nodes: Sequence[Node]
    inputs: Sequence[Input]
    values: dict[Ref, Expr]
    key: RecordKey | None
    in_key: set[Ref]


@build.register
def _(plan: IntervalJoin, builder: Builder) -> Rows:
    name = builder.name("join")
    sides = _sides(plan, builder, name)
    node = StreamJoinNode(
        **_fields(plan, builder, name, sides),
        grace_ms=plan.timing.grace_ms,
        before_ms=-plan.lower_ms,
        after_ms=plan.upper_ms,
    )
    connect_join(node, *sides.nodes)
    kept_ms = 2 * max(-plan.lower_ms, plan.upper_ms) + plan.timing.grace_ms
    builder.keeps(node, f"each record for at most {duration_text(kept_ms)}", plan)
    return _joined(plan, node, sides)


@build.register
def _(plan: AsOf, builder: Builder) -> Rows:
    name = builder.name("join")
    timing = plan.timing
    sides = _sides(plan, builder, name)
    left, right = sides.nodes
    table = add_latest_by_time(builder.app, Stream(builder.app, right), f"{name}-latest", None)
    node = AsOfJoinNode(
        **_fields(plan, builder, name, sides),
        grace_ms=max(1, timing.grace_ms),  # A record must wait for the rows of its own time.
        table=table,
        history_ms=timing.history_ms,
    )
    connect_join(node, left)
    table.add(node)
    grace = duration_text(timing.grace_ms)
    history = duration_text(timing.history_ms)
    builder.keeps(table, "the latest right record of each key", plan)
    bound = f"each left record for {grace}, and each key's right ones of its last {history}, and one more"
    builder.keeps(node, bound, plan)
    return _joined(plan, node, sides)


def _joined(plan: TimeJoin, node: Node, sides: _Sides) -> Rows:
    rows = tuples(node, _in_values(plan, sides))
    if sides.key is None:
        return rows
    return replace(rows, key=sides.key, values=dict.fromkeys(sides.in_key, sides.key.column))


def _in_values(plan: TimeJoin, sides: _Sides) -> list[Column]:
    return [column for column in plan.columns if ref(column) not in sides.in_key]


def _fields(plan: TimeJoin, builder: Builder, name: str, sides: _Sides) -> dict[str, Any]:
    columns = _in_values(plan, sides)
    how = plan.join.how
    where = all_of(
        [inlined(condition, sides.values) for condition in plan.join.conditions if how == "inner"]
    )
    values = [inlined(column, sides.values) for column in columns]
    function = compile_row(values, sides.inputs, where=where)
    if isinstance(plan, IntervalJoin) and plan.time_column is not None:
        function = _at_time(function, [ref(column) for column in columns].index(plan.time_column))
    keys = sides.nodes[0].key_serde or STR
    return {
        "name": name,
        "key_serde": keys,
        "value_serde": serde_of(columns),
        "state_key_serde": keys,
        "state_serde": BYTES,
        "function": Function(function, Form.PLAIN, None, UNSET, UNSET, False, False),
        "side_serdes": tuple(map(known_value_serde, sides.nodes)),
        "how": how,
        "late_topic": late_topic(builder.app, sides.nodes[0], plan.timing.late),
        "idle_close_ms": plan.timing.idle_close_ms,
    }


def _at_time(pair: Callable[[Any, Any], Any], place: int) -> Callable[[Any, Any], Any]:
    """Give each joined row the time in its column `place`, not the later time of its two records."""
    return lambda left, right: (row := pair(left, right)) and rec(row, timestamp=row[place])


def _sides(plan: TimeJoin, builder: Builder, name: str) -> _Sides:
    """Add the steps that filter and key both inputs of a join."""
    join = plan.join
    both = [rows_of(side, builder) for side in plan.inputs]
    key = _shared_key(plan, both)
    in_key = refs(join.equal[0]) if key else set()
    nodes = []
    inputs = []
    values = dict[Ref, Expr]()
    plain_key = _plain_key(join)
    for index, (side, rows) in enumerate(zip(plan.inputs, both, strict=True)):
        keys = [pair[index] for pair in join.equal]
        shows_alone = join.how == "outer" or (join.how == "left" and index == 0)
        rows = with_whole_times(rows, [time for time in plan.times if refs([time]) <= side.refs])
        if not (key or shows_alone):
            nullable = (expr for expr in keys if expr.type.nullable)
            rows = rows.where(call("not", call("is null", expr)) for expr in nullable)
        columns = [column for column in side.columns if ref(column) not in in_key]
        is_plain = isinstance(rows.inputs[0], ClassInput) and not rows.needs_key(columns)
        is_plain = is_plain and all(isinstance(expr, Column) for expr in rows.read(columns))
        if not is_plain or any(isinstance(part, Shared) for part in side.walk()):
            rows = tuples(builder.records(rows, columns), columns)
        node = _filtered(builder, rows)
        if key is None:
            own = [
                condition
                for condition in join.conditions
                if join.how != "inner" and refs([condition]) <= side.refs
            ]
            keyed = KeyNode(
                name=f"{name}-{('left', 'right')[index]}",
                key_serde=plain_key.serde() if plain_key else BYTES,
                value_serde=node.value_serde,
                key_of=plain_key.function(rows.read(keys), rows.inputs[0])
                if plain_key
                else _key_function(rows, keys, own, alone=b"%d" % index),
                key_fields=key_fields(rows.read(keys)) if plain_key else "",
            )
            node.add(keyed)
            node = keyed
        nodes.append(node)
        inputs.append(
            replace(
                rows.inputs[0],
                may_be_none=join.how == "outer" or (join.how == "left" and index == 1),
            )
        )
        values |= zip(map(ref, columns), rows.read(columns), strict=True)
    return _Sides(nodes, inputs, values, key, in_key)


def _shared_key(plan: TimeJoin, both: Sequence[Rows]) -> RecordKey | None:
    """The records' own key, if an inner join pairs them by that alone and needs no repartition."""
    join = plan.join
    left, right = both
    if join.how != "inner" or len(join.equal) != 1 or refs(join.equal[0]) & refs(join.conditions):
        return None
    for rows, value in zip(both, join.equal[0], strict=True):
        if not (rows.key and isinstance(value, Column) and rows.read([value]) == [rows.key.column]):
            return None
    is_same = (left.node.key_serde or STR) == (right.node.key_serde or STR)
    return left.key if is_same and left.key and has_exact_values(left.key.column.type) else None


def _plain_key(join: Join) -> TableKey | None:
    """The join's key in the form of a table's, which an erasure finds, if it is one plain value.

    None unless equal keys are all that decides a match: NULL must not meet NULL.
    """
    if len(join.equal) != 1 or (join.conditions and join.how != "inner"):
        return None
    left, right = (expr.type for expr in join.equal[0])
    nulls = left.nullable and join.how != "inner", right.nullable and join.how == "outer"
    if all(nulls) or not (has_exact_values(left) or left.is_integer):
        return None
    return TableKey([left.or_null(any(nulls))])


def _filtered(builder: Builder, rows: Rows) -> Node:
    if (condition := all_of(rows.conditions)) is None:
        return rows.node
    node = FilterNode(
        name=builder.name("where"),
        key_serde=rows.node.key_serde,
        value_serde=rows.node.value_serde,
        function=compile_filter(condition, rows.inputs),
    )
    rows.node.add(node)
    return node


def _key_function(
    rows: Rows, keys: Sequence[Expr], conditions: Sequence[Expr], *, alone: bytes
) -> Callable[[Any], bytes]:
    """Compile the function from a row to its encoded join key.

    A row that can match nothing gets the key `alone`, which the other side never has.
    """
    key_of = compile_key(rows.read(keys), rows.inputs, where=all_of(rows.read(conditions)))
    encode = serde_of(keys).encode

    def key(row: Any) -> bytes:
        key_values = key_of(row)
        return alone if key_values is None or None in key_values else encode(key_values)

    return key
