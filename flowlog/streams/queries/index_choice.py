"""Chooses the best secondary index for an SQL query's `RowFilter`, and the ranges to read. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

from flowlog.schema.model import SCALAR_CLASSES, DataType
from flowlog.streams.topology.graph.indexes import ListedIndex
from flowlog.streams.topology.graph.nodes import StoreNode

from .row_filter import AFTER, ANY_VALUE, END, KEY, START, ColumnPath, RowFilter, ValueRange

RANGES_MAX: Final = 10_000
_PYDANTIC_CHANGES: Final = re.compile(
    r"'function-|'post_init'|'custom_init': True|(to_lower|to_upper|strip_whitespace)': True"
)


@dataclass(frozen=True, slots=True)
class IndexPlan:
    """A way to answer a filter from one index.

    Read the entries that begin with one of `prefixes`, and go on with a value in `ranges`.

    covered: the columns whose conditions all these entries meet.
    is_limited: each range may end at the filter's limit.
    time_prefixes: a datetime follows each. SQL takes one without a zone as UTC; the index does not.
    """

    name: str
    prefixes: list[bytes]
    ranges: list[ValueRange]
    covered: set[ColumnPath]
    is_limited: bool
    time_prefixes: list[bytes]


def index_plans(node: StoreNode, wanted: RowFilter) -> list[IndexPlan]:
    """The plans that narrow the read, the best first."""
    plans = (_plan(node, index.listed(), wanted) for index in node.indexes.values())
    useful = [
        plan for plan in plans if plan.covered - {START} or (plan.is_limited and wanted.order)
    ]
    return sorted(useful, key=lambda plan: (plan.is_limited, len(plan.covered)), reverse=True)


def _plan(node: StoreNode, index: ListedIndex, wanted: RowFilter) -> IndexPlan:
    prefixes = [b""]
    ranges = [ANY_VALUE]
    covered = set[ColumnPath]()
    times = []
    is_ordered = wanted.order is None
    for column, kind in _columns(node.result_serde.data_type(), index):
        own = wanted.conditions.get(column, [ANY_VALUE])
        if len(prefixes) * len(own) > RANGES_MAX:
            break
        covered |= {column} & wanted.conditions.keys()
        if kind.kind == "datetime" and kind.has_zone is None:
            times += prefixes
        is_the_order = wanted.order is not None and wanted.order.column == column
        if is_the_order or not all(low and high == low + AFTER for low, high in own):
            ranges = own
            is_ordered = is_ordered or is_the_order
            break
        prefixes = [prefix + low for prefix in prefixes for low, _ in own]
    is_exact = wanted.conditions.keys() <= {*covered, KEY, START, END}
    is_limited = wanted.limit is not None and is_ordered and is_exact
    return IndexPlan(index.name, prefixes, ranges, covered, is_limited, times)


def _columns(row: DataType, index: ListedIndex) -> Iterator[tuple[ColumnPath, DataType]]:
    """The first parts of an index, for as long as they have the values that SQL sees."""
    if index.per_window:
        yield START, DataType("int")
    for path in index.fields:
        if path is None or (column := _stored_column(row, path)) is None:
            return
        yield column


def _stored_column(data_type: DataType, path: str) -> tuple[ColumnPath, DataType] | None:
    """The column and type of an index's field; None if SQL may see other values.

    SQL reads the stored field, while an index reads the attribute.
    """
    names = ["value"]
    if path:
        for name in path.split("."):
            field = next(
                (candidate for candidate in data_type.fields if candidate.name == name), None
            )
            if field is None or field.computes_default or field.other_names:
                return None
            if data_type.form == "root" or _may_change_fields(data_type.cls):
                return None
            names.append(field.stored_name)
            data_type = field.type
    return (tuple(names), data_type) if data_type.column_kind in SCALAR_CLASSES else None


@lru_cache(256)
def _may_change_fields(cls: Any) -> bool:
    """Whether a class runs code on the values that it reads."""
    schema = getattr(cls, "__pydantic_core_schema__", "")
    return hasattr(cls, "__post_init__") or bool(_PYDANTIC_CHANGES.search(repr(schema)))
