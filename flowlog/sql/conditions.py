"""SQL queries: reads a scan's conditions on columns, its order and its limit from DuckDB's plan.

They are pushed down to topics and tables, so that fewer rows are fetched.

A cast, a collation or any other function around a column makes a condition unknown here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

Node = dict[str, Any]
Column = tuple[str, ...]
"""A column's name, and the names of the fields that lead into it."""


class Edge(NamedTuple):
    """One end of an interval: just before or after a constant, which is as DuckDB stores it."""

    rank: int
    value: Any = None
    is_after: bool = False


FIRST: Final = Edge(0)
_CONSTANT_RANK: Final = 1
BEFORE_NULL: Final = Edge(2)
LAST: Final = Edge(3)
Interval = tuple[Edge, Edge]
ANYTHING: Final[Interval] = FIRST, LAST

_ORDERED_TYPES: Final = {
    *("BOOLEAN", "INTEGER", "BIGINT", "UBIGINT", "DOUBLE", "DECIMAL", "VARCHAR", "UUID"),
    *("DATE", "TIMESTAMP", "TIMESTAMP WITH TIME ZONE"),
}


@dataclass(slots=True)
class Conditions:
    """The constraints that one scan puts on the values of its columns.

    intervals: they hold the values of every row that the statement uses. They are sorted and apart.
    types: of those columns, as the plan has them.
    is_exact: the scan has no other condition.
    """

    intervals: dict[Column, list[Interval]] = field(default_factory=dict)
    types: dict[Column, Node] = field(default_factory=dict)
    is_exact: bool = True


class FirstRows(NamedTuple):
    """A LIMIT on a scan's rows. `column` is the first term of their order, if any."""

    row_count: int
    column: Column | None = None
    is_descending: bool = False
    has_nulls_first: bool = False


def conditions_of(read: Node) -> Conditions:
    """The conditions of a scan, which is a LOGICAL_GET in the plan."""
    if not read.get("table_filters_by_projection"):
        return Conditions(is_exact=False)
    filters = read["table_filters"]
    found = Conditions(is_exact=not any(filters[name] for name in filters.keys() - {"filters"}))
    for entry in filters.get("filters", ()):
        if column := _read_column(read, entry["key"]):
            _add(found, *column, entry["value"])
        else:
            found.is_exact = False
    return found


def _read_column(read: Node, position: int) -> tuple[Column, Node] | None:
    """What a scan reads at this position, and its type."""
    place = read["column_indexes"][position]
    if place["index"] >= len(read["names"]):  # the row's id
        return None
    names = [read["names"][place["index"]]]
    kind = read["returned_types"][place["index"]]
    inner = place.get("child_indexes") if place.get("index_type") == "PUSHDOWN_EXTRACT" else None
    while inner:
        if len(inner) > 1 or kind["id"] != "STRUCT":
            return None
        [place] = inner
        name, kind = _struct_field(kind, place["index"])
        names.append(name)
        if not (inner := place.get("child_indexes")) and place["type"] != kind:
            return None  # DuckDB has moved a cast into the scan.
    return tuple(names), kind


def _struct_field(struct: Node, position: int) -> tuple[str, Node]:
    found = struct["type_info"]["child_types"][position]
    return found["first"], found["second"]


def _filter_type(condition: Node) -> str:
    return str(condition.get("filter_type", "")).removeprefix("LEGACY_")


def _add(found: Conditions, column: Column, kind: Node, condition: Node) -> None:
    match _filter_type(condition):
        case "CONJUNCTION_AND":
            for child in condition["child_filters"]:
                _add(found, column, kind, child)
        case "STRUCT_EXTRACT":
            name, inner = _struct_field(kind, condition["child_idx"])
            _add(found, (*column, name), inner, condition["child_filter"])
        case "OPTIONAL_FILTER" if condition.get("child_filter"):
            found.is_exact = False
            _add(found, column, kind, condition["child_filter"])
        case _ if kind["id"] in _ORDERED_TYPES and (own := _intervals(condition, kind)) is not None:
            found.intervals[column] = _both(found.intervals.get(column, [ANYTHING]), own)
            found.types[column] = kind
        case _:
            found.is_exact = False


def _intervals(condition: Node, kind: Node) -> list[Interval] | None:
    """Exactly the values that meet a condition; None if they are not known."""
    match _filter_type(condition):
        case "IS_NULL":
            return [(BEFORE_NULL, LAST)]
        case "IS_NOT_NULL":
            return [(FIRST, BEFORE_NULL)]
        case "CONSTANT_COMPARISON":
            return _compared(condition["comparison_type"], condition["constant"], kind)
        case "IN_FILTER":
            return _either(
                _compared("COMPARE_EQUAL", constant, kind) for constant in condition["values"]
            )
        case "CONJUNCTION_OR":
            return _either(_intervals(child, kind) for child in condition["child_filters"])
        case "CONJUNCTION_AND":
            found = [ANYTHING]
            for child in condition["child_filters"]:
                if (own := _intervals(child, kind)) is None:
                    return None
                found = _both(found, own)
            return found
    return None


def _compared(comparison: str, constant: Node, kind: Node) -> list[Interval] | None:
    value = constant.get("value")
    if constant["type"] != kind or value is None or value != value:
        return None
    if isinstance(value, dict):  # 128 bits
        value = (value["upper"] << 64) + value["lower"]
    before = Edge(_CONSTANT_RANK, value)
    after = Edge(_CONSTANT_RANK, value, is_after=True)
    return {
        "COMPARE_EQUAL": [(before, after)],
        "COMPARE_NOTEQUAL": [(FIRST, before), (after, BEFORE_NULL)],
        "COMPARE_LESSTHAN": [(FIRST, before)],
        "COMPARE_LESSTHANOREQUALTO": [(FIRST, after)],
        "COMPARE_GREATERTHAN": [(after, BEFORE_NULL)],
        "COMPARE_GREATERTHANOREQUALTO": [(before, BEFORE_NULL)],
    }.get(comparison)


def _both(first: Sequence[Interval], second: Sequence[Interval]) -> list[Interval]:
    common = ((max(a[0], b[0]), min(a[1], b[1])) for a in first for b in second)
    return [(low, high) for low, high in common if low < high]


def _either(choices: Iterable[list[Interval] | None]) -> list[Interval] | None:
    intervals = []
    joined = list[Interval]()
    for choice in choices:
        if choice is None:
            return None
        intervals += choice
    for low, high in sorted(intervals):
        if joined and low <= joined[-1][1]:
            joined[-1] = joined[-1][0], max(high, joined[-1][1])
        else:
            joined.append((low, high))
    return joined


def limited_scans(operators: Iterable[Node]) -> Iterator[tuple[Node, FirstRows]]:
    """The scans that reach a LIMIT through nothing but projections and one ORDER BY."""
    for limit in (operator for operator in operators if operator["type"] == "LOGICAL_LIMIT"):
        rows = limit["limit_val"]
        offset = limit["offset_val"]
        if rows["type"] != "CONSTANT_VALUE" or offset["type"] not in ("CONSTANT_VALUE", "UNSET"):
            continue
        first = FirstRows(rows["constant_integer"] + offset["constant_integer"])
        below = _below_projections(limit)
        if below["type"] == "LOGICAL_ORDER_BY":
            order = below["orders"][0]
            if (column := _origin(order["expression"], below["children"][0])) is None:
                continue
            directions = order["type"] == "DESCENDING", order["null_order"] == "NULLS FIRST"
            first = FirstRows(first.row_count, column, *directions)
            below = _below_projections(below)
        if below["type"] == "LOGICAL_GET":
            yield below, first


def _below_projections(operator: Node) -> Node:
    while (operator := operator["children"][0])["type"] == "LOGICAL_PROJECTION":
        pass
    return operator


def _origin(expression: Node, operator: Node) -> Column | None:
    """The scanned column that an expression on the output of an operator is, if it is one."""
    if expression.get("qname", {}).get("path", [])[-1:] == ["struct_extract"]:
        struct, name = expression["children"]
        outer = _origin(struct, operator)
        is_named = name["type"] == "VALUE_CONSTANT" and isinstance(name["value"].get("value"), str)
        return (*outer, name["value"]["value"]) if outer and is_named else None
    if expression["type"] != "BOUND_REF":
        return None
    at = expression["index"]
    if operator["type"] == "LOGICAL_PROJECTION":
        return _origin(operator["expressions"][at], operator["children"][0])
    if operator["type"] != "LOGICAL_GET":
        return None
    kept = operator.get("projection_ids")
    found = _read_column(operator, kept[at] if kept else at)
    return found[0] if found and found[1] == expression["return_type"] else None
