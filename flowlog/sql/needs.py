"""SQL queries: finds the columns and records that a statement can use, so that only those are read.

They come from DuckDB's plan, for each topic and table.

The answer may include too much, never too little: DuckDB still applies every condition, and any
part of the plan that is not understood selects everything.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.client.offsets import OffsetRange
from flowlog.frames.source import FieldRange, Selection

from .conditions import ANYTHING, LAST, Conditions, FirstRows, conditions_of, limited_scans
from .conditions import Node as Node

Span = tuple[int, int]
"""Both ends are inclusive."""

_ALL: Final[Span] = (-(2**63), 2**63 - 1)
_OPTIMIZERS: Final = (
    *("expression_rewriter", "filter_pushdown", "unused_columns"),
    *("cte_inlining", "cte_filter_pusher"),
)
"""The plan is made on empty tables, so no optimizer that looks at the rows may take part."""
_LEAST_TIMES: Final = {"TIMESTAMP": 0, "TIMESTAMP WITH TIME ZONE": 0, "DATE": 0, "BIGINT": 10**9}
"""From such a bound on, an integer may count the seconds or milliseconds since 1970."""
_OWN_COLUMNS: Final = "_timestamp", "_offset", "_key"
_ROW_BY_ROW: Final = {"LOGICAL_GET", "LOGICAL_FILTER", "LOGICAL_PROJECTION", "LOGICAL_UNNEST"}


@dataclass(frozen=True, slots=True)
class Scan:
    """One use of a table: its columns, and which of its rows are used."""

    columns: frozenset[str]
    conditions: Conditions
    first_rows: FirstRows | None

    def spans(self, name: str) -> list[Span]:
        """The values that are left to a column of integers or times. Null counts as any value."""
        spans = [
            (
                _ALL[0] if low.value is None else low.value + low.is_after,
                _ALL[1] if high.value is None else high.value + high.is_after - 1,
            )
            for interval in self.conditions.intervals.get((name,), [ANYTHING])
            for low, high in [ANYTHING if interval[1] == LAST else interval]
        ]
        return [(low, high) for low, high in spans if low <= high]


@dataclass(frozen=True, slots=True)
class Needs:
    """The columns and records that a statement uses of its sources.

    Without scans of a table, nothing is known about its use.
    """

    scans: dict[tuple[str, str], list[Scan]] = field(default_factory=dict)
    """By schema and table, in lower case."""
    has_star: bool = True
    """Whether a field that has no column yet could change the result."""
    is_row_by_row: bool = False
    """Whether each row of the result comes from one row of one table."""
    compares_times: bool = False
    """Whether a condition of a filter, a join or an aggregate has a date or a time."""


def find_needs(connection: Any, text: str) -> Needs:
    """Plan a statement, and find what it uses.

    Call it in the transaction that runs the statement, so that `now()` is the same.
    """
    others = connection.execute(
        "select string_agg(name) from duckdb_optimizers() where name not in ?", [_OPTIMIZERS]
    ).fetchall()[0][0]
    connection.execute("set disabled_optimizers = ?", [others])
    plan = _document(connection, "json_serialize_plan(?, optimize := true)", text)
    connection.execute("reset disabled_optimizers")
    if plan["error"]:
        return Needs()
    operators = [node for node in nodes(plan) if str(node.get("type")).startswith("LOGICAL_")]
    reads = [operator for operator in operators if operator["type"] == "LOGICAL_GET"]
    scans: dict[tuple[str, str], list[Scan]] = {}
    limits = {id(read): first for read, first in limited_scans(operators)}
    for read in reads:
        if "table" in (table := read.get("function_data") or {}):
            place = table["schema"].lower(), table["table"].lower()
            scans.setdefault(place, []).append(_scan(read, limits.get(id(read))))
    tree = syntax_tree(connection, text)
    has_star = tree["error"] or any(
        node.get("class") == "STAR" or node.get("ref_type") == "NATURAL" for node in nodes(tree)
    )
    is_row_by_row = len(reads) == 1 and {operator["type"] for operator in operators} <= _ROW_BY_ROW
    return Needs(scans, has_star, is_row_by_row, any(map(_compares_times, operators)))


def _compares_times(operator: Node) -> bool:
    conditions = [operator.get(name) for name in ("table_filters", "conditions", "condition")]
    if operator["type"] == "LOGICAL_FILTER":
        conditions += operator["expressions"]
    elif operator["type"] in ("LOGICAL_AGGREGATE_AND_GROUP_BY", "LOGICAL_WINDOW"):
        conditions += (
            expression.get("filter") or expression.get("filter_expr")
            for expression in operator["expressions"]
        )
    return any(str(node.get("id")).startswith(("TIMESTAMP", "DATE")) for node in nodes(conditions))


def describes(tree: Node) -> bool:
    """Whether a statement asks for the columns of something."""
    return any(node.get("show_type") == "DESCRIBE" for node in nodes(tree))


def syntax_tree(connection: Any, text: str) -> Node:
    """DuckDB's syntax tree. Its field `error` is true for any statement but a query."""
    return _document(connection, "json_serialize_sql(?)", text)


def _document(connection: Any, call: str, text: str) -> Node:
    try:
        found: Node = json.loads(
            connection.execute(f"select system.main.{call}", [text]).fetchall()[0][0]
        )
    except ValueError, RecursionError:
        return {"error": True}
    return found


def nodes(document: Any) -> Iterator[Node]:
    """Every object in a JSON document, such as a plan or a syntax tree."""
    left = [document]
    while left:
        if isinstance(part := left.pop(), dict):
            yield part
            left += part.values()
        elif isinstance(part, list):
            left += part


def _scan(read: Node, first_rows: FirstRows | None) -> Scan:
    names = dict(enumerate(read["names"]))
    used = [names.get(column["index"], "") for column in read.get("column_indexes", ())]
    return Scan(frozenset(used), conditions_of(read), first_rows)


def selection_of(scans: Sequence[Scan], partitions: Collection[int]) -> Selection:
    """The records of a topic with these partitions that any of the scans can use."""
    offsets = {}
    for number in partitions:
        readers = [
            scan for scan in scans if any(a <= number <= b for a, b in scan.spans("_partition"))
        ]
        if spans := [span for scan in readers for span in scan.spans("_offset")]:
            low, high = _hull(spans)
            offsets[number] = OffsetRange(low, high + 1)
    first_us, last_us = _hull(
        [span for scan in scans for span in scan.spans("_timestamp")] or [_ALL]
    )
    return Selection(
        offsets,
        since_ms=None if first_us == _ALL[0] else -(-first_us // 1000),
        until_ms=None if last_us == _ALL[1] else last_us // 1000 + 1,
        field=_time_field(scans),
    )


def _time_field(scans: Sequence[Scan]) -> FieldRange | None:
    """A field with times, of which all scans use only those from some time on."""
    for (name, *inner), kind in scans[0].conditions.types.items():
        least = _LEAST_TIMES.get(kind["id"])
        if least is not None and not inner and name not in _OWN_COLUMNS:
            low, high = _hull([span for scan in scans for span in scan.spans(name)] or [_ALL])
            if low >= least:
                return FieldRange(name, low, min(high, _ALL[1]))
    return None


def _hull(spans: Sequence[Span]) -> Span:
    return min(low for low, _ in spans), max(high for _, high in spans)
