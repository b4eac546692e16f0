"""Shows the first rows of the final tables and streams, for `flowlog run` of an app without sinks."""

from __future__ import annotations

import json
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flowlog.base.text_values import format_time
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, table_section
from flowlog.cli.common.text import plural, to_json
from flowlog.errors import FlowlogError
from flowlog.streams.queries.texts import key_field, value_field
from flowlog.streams.records import Windowed

if TYPE_CHECKING:
    from flowlog.running.results import RunTable
    from flowlog.streams.queries.query import Row

SHOWN_ROWS: Final = 10
COUNTED_ROWS: Final = 10_000
"""The most rows counted in a kept table, so that a small run does not read a large table."""


def preview(table: RunTable, *, is_whole: bool) -> dict[str, Any]:
    """A table's first rows and its size, as `-o json` prints them.

    Unless `is_whole`, `row_count` is None if there are more than `COUNTED_ROWS`.
    """
    try:
        with table.open() as scan:
            rows = [_entry(table, row) for row in islice(scan.rows, SHOWN_ROWS)]
            limit = None if is_whole else COUNTED_ROWS + 1 - len(rows)
            count = len(rows) + sum(1 for _ in islice(scan.rows, limit))
    except FlowlogError as error:  # The run itself has ended well.
        return {"rows": [], "row_count": None, "warning": f"it cannot be shown: {error}"}
    is_counted = is_whole or count <= COUNTED_ROWS
    return {"rows": rows, "row_count": count if is_counted else None, "warning": scan.gap or None}


def preview_section(chosen: Options, table: RunTable, shown: dict[str, Any]) -> str:
    entries = shown["rows"]
    count = shown["row_count"]
    name = table.node.name
    warning = f"Warning: {shown['warning']}.\n" if shown["warning"] else ""
    if not entries:
        return f"{name}{'' if count is None else ': no rows'}\n{warning}"
    total = f"more than {COUNTED_ROWS:,} rows" if count is None else plural(count, "row")
    title = (
        f"{name}: {total}"
        if count == len(entries)
        else f"{name}: the first {len(entries)} of {total}"
    )
    rows = [_cells(entry, is_view=table.node.in_view is not None) for entry in entries]
    names = list(dict.fromkeys(name for row in rows for name in row))
    columns = [Column(column, _kind([row.get(column) for row in rows])) for column in names]
    texts = [{column: _text(row.get(column)) for column in names} for row in rows]
    return table_section(chosen, title, columns, texts) + warning


def _entry(table: RunTable, row: Row) -> dict[str, Any]:
    """A row with the fields that `flowlog state scan` prints."""
    entry: dict[str, Any] = {"key": None}
    if row.key is not None and table.key_serde.format in ("windowed", "session"):
        window: Windowed[Any] = table.key_serde.decode(row.key)
        key = window.key if isinstance(window.key, str) else _json(window.key).decode()
        entry = {"key": key, "start": window.start, "end": window.end}
    elif row.key is not None:
        entry = key_field(table.key_serde, row.key)
    if table.node.window is not None:
        entry |= {"start": row.start_ms, "end": row.end_ms, "closed": row.is_closed}
    if row.value is None:
        return entry | {"value": None}
    value: dict[str, Any] = json.loads(_json(value_field("value", table.value_serde, row.value)))
    return entry | value


def _json(value: Any) -> bytes:
    return msgspec.json.encode(value, enc_hook=str)


def _cells(entry: dict[str, Any], *, is_view: bool) -> dict[str, Any]:
    """An entry's cells by column. A view has only the columns of its query."""
    cells = dict(entry)
    for name in cells.keys() & {"start", "end"}:
        cells[name] = (
            None if cells[name] is None else format_time(cells[name]).replace(".000Z", "Z")
        )
    if type(value := cells.get("value")) is not dict or not value:
        return cells
    del cells["value"]
    own = (
        {}
        if is_view
        else {f"_{name}" if name in value else name: cell for name, cell in cells.items()}
    )
    return own | value


def _kind(values: list[Any]) -> str:
    return (
        "number"
        if all(type(value) in (int, float) for value in values if value is not None)
        else "text"
    )


def _text(value: Any) -> Any:
    """A value for a cell. A float becomes text, so that the table does not round it."""
    return to_json(value) if isinstance(value, dict | list | float) else value
