"""Translates `TUMBLE` and `HOP` in an SQL view's FROM clause into its query plan.

They are short for `time_bucket`, and for a cross join with `range`. `window_start` and `window_end` are
names for expressions over the time column, so the rewrites find the same windows in both spellings.

Source: `plan_tumble_window` and `plan_hop_window` in risingwavelabs/risingwave.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import TYPE_CHECKING, Final

from sqlglot import exp

from flowlog.views.expressions import (
    Column,
    Constant,
    Expr,
    SqlType,
    SqlValueError,
    UnsupportedSqlError,
    bind,
    call,
    cast,
    constant,
    is_constant,
    times,
    value_of,
)
from flowlog.views.expressions.sql_types import BIGINT
from flowlog.views.plan import Plan, Project, Query, filtered
from flowlog.views.time_plan import Repeated

from .scopes import Entry, Relation, Scope, renamed
from .syntax import Node, refusal, shown
from .timed import REPEATS_MAX

if TYPE_CHECKING:
    from .queries import Reader

_EDGES: Final = "window_start", "window_end"
_SIZE_MAX: Final = timedelta(days=100_000)
_LENGTHS: Final = {"tumble": ("size",), "hop": ("hop", "size")}
"""The arguments between the time column and the offset."""


def table_of(window: Node) -> Node:
    """The table that a call reads. Raises UnsupportedSqlError if its arguments do not fit."""
    name = window.name.lower()
    args = window.expressions
    if len(args) - len(_LENGTHS[name]) not in (2, 3):
        lengths = ", ".join(_LENGTHS[name])
        raise refusal(window, f"write {name.upper()}(table, time_column, {lengths} [, offset])")
    if not isinstance(args[0], exp.Table):
        raise refusal(window, "begin with the name of a topic, a table, a view or a WITH step")
    return args[0]


def with_windows(reader: Reader, rows: Relation, item: Node) -> Relation:
    """The rows of a call's table, each once for each of its windows."""
    window = item.this
    time = _time(rows, window.expressions[1])
    hop, size, offset = _lengths(reader, window)
    plan = rows.plan
    start = _bucket(time, hop, offset)
    if size > hop:
        number = reader.namer.output(Column("row_number", BIGINT))[0]
        plan = _repeated(plan, number, size // hop, item)
        start = call("-", start, call("*", number, constant(hop)))
    if window.name.lower() == "hop" and time.type.nullable:  # TUMBLE keeps such a row.
        plan = filtered(plan, [call("not", call("is null", time))])
    if taken := [entry.name for entry in rows.entries if entry.name.lower() in _EDGES]:
        raise refusal(window, f"its table has a column {taken[0]}: rename that in a WITH step")
    edges = map(Entry, ("", ""), _EDGES, (start, call("+", start, constant(size))))
    return Relation(plan, _named((*rows.entries, *edges), plan, item))


def _time(rows: Relation, node: Node) -> Expr:
    time = Scope(rows.entries).resolve(node) if isinstance(node, exp.Column) else None
    if time is None:
        raise refusal(node, "name a column of the table; compute it in a WITH step if need be")
    if time.type.kind == "date":
        return cast(time, SqlType("timestamp"))
    if time.type.kind not in ("timestamp", "timestamptz"):
        made = f"epoch_ms({shown(node)})" if time.type.is_integer else f"{shown(node)}::timestamptz"
        unit = f". For seconds, take to_timestamp({shown(node)})" if time.type.is_integer else ""
        raise UnsupportedSqlError(
            f"windows need a timestamp or a date, and {shown(node)} is {time.type.text()}",
            hint=f"select {made} AS {shown(node.this)} in a WITH step,"
            f" and give that step to {node.parent.name.upper()}{unit}",
            node=node,
        )
    return time


def _lengths(reader: Reader, window: Node) -> tuple[timedelta, timedelta, timedelta]:
    """The hop, the size and the offset. A tumbling window hops by its size."""
    lengths = [_length(reader, node) for node in window.expressions[2:]]
    if window.name.lower() == "tumble":
        lengths.insert(0, lengths[0])
    hop, size, offset = (*lengths, timedelta())[:3]
    if min(hop, size) <= timedelta():
        raise refusal(window, "a window's size and its hop must be positive")
    if size > _SIZE_MAX:
        raise refusal(window, f"a window may have at most {_SIZE_MAX.days} days")
    if size % hop:
        raise refusal(window, "the hop comes first, and the size must be a multiple of it")
    if size // hop > REPEATS_MAX:
        raise refusal(window, f"the size may be at most {REPEATS_MAX} hops")
    return hop, size, offset


def _length(reader: Reader, node: Node) -> timedelta:
    expr = None if node.find(exp.Column) else bind(node, lambda _: None, reader.functions)
    if expr is not None and expr.type.kind == "months":
        raise refusal(node, "months differ in length: group by date_trunc('month', time)")
    try:
        length = value_of(expr) if expr is not None and is_constant(expr) else None
    except SqlValueError as error:
        raise refusal(node, str(error)) from None
    if not isinstance(length, timedelta):
        raise refusal(node, "write a constant interval, such as interval '5 minutes'")
    return length


def _bucket(time: Expr, width: timedelta, offset: timedelta) -> Expr:
    """The start of the time's bucket. Buckets begin at the offset from 1970.

    DuckDB's own origin is kept where it gives the same buckets. A stored view may then change its spelling.
    """
    origin = (times.EPOCH_UTC if time.type.kind == "timestamptz" else times.EPOCH) + offset % width
    if times.bucket(width, None, origin) == origin:
        return call("time_bucket", constant(width), time)
    return call("time_bucket", constant(width), time, Constant(origin, SqlType(time.type.kind)))


def _repeated(rows: Plan, number: Column, count: int, item: Node) -> Plan:
    """Repeat the rows below their select list, which may compute the time from the event time."""
    if isinstance(rows, Project):
        below = _repeated(rows.input, number, count, item)
        return Project(below, (*rows.outputs, (number, number)))
    return Repeated(rows, number, range(count), origin=item)


def _named(entries: tuple[Entry, ...], plan: Plan, item: Node) -> tuple[Entry, ...]:
    """The entries under the call's alias, or else under the name of its table."""
    visible = tuple(entry.name for entry in entries if entry.in_star)
    names = iter(renamed(Query(plan, visible, ()), item.args.get("alias")).names)
    table = item.alias or entries[0].table
    return tuple(
        replace(entry, table=table, name=next(names) if entry.in_star else entry.name)
        for entry in entries
    )
