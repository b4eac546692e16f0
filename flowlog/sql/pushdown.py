"""SQL queries: turns what a statement needs of an app's table into filters for its workers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from msgspec.structs import replace

from flowlog.frames.app_table import AppTable
from flowlog.frames.source import Source
from flowlog.streams.queries.row_filter import (
    AFTER,
    END,
    KEY,
    START,
    ColumnPath,
    RowFilter,
    RowOrder,
)
from flowlog.streams.state.index_values import NONE, encode_value

from .advice import mentions
from .catalog import Place
from .conditions import BEFORE_NULL, FIRST, LAST, Column, Edge, Interval, Node
from .needs import Needs, Scan

_KEYS_MAX: Final = 10_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_OUTER_EDGES: Final = {FIRST: b"", BEFORE_NULL: NONE, LAST: NONE + AFTER}


def select_rows(
    sources: Mapping[Place, Source], needs: Needs, text: str, *, needs_rows: bool
) -> None:
    """Have each table fetch the rows for all its uses at once. Raises as `AppTable.select`."""
    uses: dict[AppTable, list[list[Scan]]] = {}
    for (app, name), source in sources.items():
        if isinstance(source, AppTable):
            uses.setdefault(source, []).append(needs.scans.get((app.lower(), name.lower()), []))
    for table, by_name in uses.items():
        scans = [use for of_name in by_name for use in of_name]
        is_known = all(by_name)
        read = {name for use in scans for name in use.columns}
        # The plan lacks a column whose type alone has decided something, as in `typeof`.
        columns = [
            name
            for name in table.schema.names
            if name in read or mentions(text, name) or (needs.has_star and not is_known)
        ]
        has_filters = is_known and needs_rows
        table.select(columns, [_filter_of(table, use) for use in scans] if has_filters else None)
        for scan in scans if has_filters and "_window_start" in table.schema.names else ():
            _check_retention(table, scan, compares_times=needs.compares_times)


def _check_retention(table: AppTable, scan: Scan, *, compares_times: bool) -> None:
    """A window's `_timestamp` lies between its start and its end."""
    spans = [scan.spans(name) for name in ("_window_start", "_window_end", "_timestamp")]
    if all(spans):
        start_ms, *others_ms = (max(0, -(-of_column[0][0] // 1000)) for of_column in spans)
        until_ms = min(
            spans[0][-1][1] // 1000 + 1, spans[1][-1][1] // 1000, spans[2][-1][1] // 1000 + 1
        )
        end_ms, last_ms = others_ms
        table.check_retention(
            start_ms=start_ms,
            since_ms=max(end_ms - 1, last_ms),
            until_ms=until_ms,
            compares_times=compares_times,
        )


def _filter_of(table: AppTable, scan: Scan) -> RowFilter:
    found = RowFilter()
    is_exact = scan.conditions.is_exact
    for column, intervals in scan.conditions.intervals.items():
        path = _path_of(table, column)
        kind = scan.conditions.types[column]
        if path is None:
            is_exact = False
            continue
        try:
            ranges = [(_encoded(a, kind, path), _encoded(b, kind, path)) for a, b in intervals]
        except OverflowError:  # Python has no such date.
            is_exact = False
            continue
        found.conditions[path] = ranges
        if intervals and path == KEY:
            found = _with_keys(found, intervals, kind)
        elif intervals and path in (START, END):
            found = _with_times(found, intervals[0][0], intervals[-1][1])
    if (first := scan.first_rows) is None or not is_exact:
        return found
    order = None
    if first.column is not None:
        if (path := _path_of(table, first.column)) is None:
            return found
        order = RowOrder(path, first.is_descending, first.has_nulls_first)
    return replace(found, order=order, limit=max(1, first.row_count))


def _path_of(table: AppTable, column: Column) -> ColumnPath | None:
    path = table.path_of(column[0])
    return None if path is None else (*path, *column[1:])


def _with_keys(found: RowFilter, intervals: Sequence[Interval], kind: Node) -> RowFilter:
    if kind["id"] == "BIGINT":
        return replace(found, keys=_integers(intervals))
    are_points = all(low.value is not None and low.value == high.value for low, high in intervals)
    if are_points and kind["id"] in ("VARCHAR", "UUID", "DATE"):
        keys = [str(_python_value(low.value, kind)) for low, _ in intervals]
        if kind["id"] == "UUID":  # as other producers spell them
            keys += [key.replace("-", "") for key in keys]
            keys += [key.upper() for key in keys]
        return replace(found, keys=keys)
    if kind["id"] != "VARCHAR":
        return found
    low = intervals[0][0].value
    high = intervals[-1][1].value
    to_key = None if high is None else high.encode() + b"\0"
    return replace(found, from_key=(low or "").encode(), to_key=to_key)


def _integers(intervals: Sequence[Interval]) -> list[str] | None:
    """Such keys are not stored in order, so a short range is looked up key by key."""
    keys: list[str] = []
    for low, high in intervals:
        if None in (low.value, high.value) or high.value - low.value + len(keys) > _KEYS_MAX:
            return None
        keys += map(str, range(low.value + low.is_after, high.value + high.is_after))
    return keys


def _with_times(found: RowFilter, low: Edge, high: Edge) -> RowFilter:
    """A window whose start or end lies between the edges touches the time between them."""
    if low.value is not None:
        found = replace(found, since_ms=max(found.since_ms, low.value // 1000 - 1))
    if high.value is not None and (found.until_ms is None or high.value // 1000 < found.until_ms):
        found = replace(found, until_ms=high.value // 1000 + 1)
    return found


def _encoded(edge: Edge, kind: Node, path: ColumnPath) -> bytes:
    if edge.value is None:
        return _OUTER_EDGES[edge]
    is_in_ms = path in (START, END)
    value = Decimal(f"{edge.value}e-3") if is_in_ms else _python_value(edge.value, kind)
    return encode_value(value) + AFTER * edge.is_after


def _python_value(stored: Any, kind: Node) -> Any:
    """A constant of the plan as a Python value. Raises OverflowError."""
    match kind["id"]:
        case "DECIMAL":
            return Decimal(f"{stored}e-{kind['type_info'].get('scale', 0)}")
        case "UUID":
            return UUID(int=stored + 2**127)
        case "DATE":
            return _EPOCH.date() + timedelta(days=stored)
        case "TIMESTAMP":
            return _EPOCH.replace(tzinfo=None) + timedelta(microseconds=stored)
        case "TIMESTAMP WITH TIME ZONE":
            return _EPOCH + timedelta(microseconds=stored)
    return stored
