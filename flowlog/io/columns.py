"""From a sink's key type and value type to columns, and from its rows to tuples.

The key's columns come first, then the value's. A class gives a column for each field, by its name in
Python. Any other key is the column `key` (a tuple: `key_0`, `key_1`, ...), and any other value the
column `value`. A window adds `window_start` and `window_end`.
"""

from __future__ import annotations

import enum
import types
import typing
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple
from uuid import UUID

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError, SinkRow, SinkRun
from flowlog.streams.records import Windowed
from flowlog.streams.serdes.fields import fields_of, members_of
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.typed_json import type_name

Kind = Literal[
    "int", "float", "text", "bool", "bytes", "decimal", "date", "time", "datetime", "uuid", "json"
]
"""A datetime is in UTC, and one without a zone is local time. JSON is text. An enum is its value."""

KeyNames = str | Sequence[str] | None
"""A sink's `key=`: the names of the key's columns. `()` leaves out the key of a stream."""

_KINDS: Final[dict[type, Kind]] = {
    bool: "bool",
    int: "int",
    float: "float",
    str: "text",
    bytes: "bytes",
    Decimal: "decimal",
    datetime: "datetime",
    date: "date",
    time: "time",
    UUID: "uuid",
}
"""Subclasses come before their bases."""
_ABSENT: Final = (types.NoneType, msgspec.UnsetType)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Column:
    """`is_key`: it is part of what identifies a table's row. All columns of a stream are nullable."""

    name: str
    kind: Kind
    is_nullable: bool
    is_key: bool = False


@dataclass(frozen=True, slots=True)
class Layout:
    """The columns of a sink.

    tuple_of: a row's values, in the order of the columns. A row that deletes its key has None in the
        columns of the value. It raises `BadRowError`.
    key_count: so many columns at the start have `is_key`.
    """

    columns: tuple[Column, ...]
    key_count: int
    tuple_of: Callable[[SinkRow], tuple[Any, ...]]


class _Cell(NamedTuple):
    """A column, the expression that reads it from `k`, `v` or `row`, and what converts that."""

    column: Column
    code: str
    convert: Callable[[Any], Any] | None = None


def layout_of(run: SinkRun, *, key: KeyNames = None, timestamp: str | None = None) -> Layout:
    """The columns for a sink's types.

    Args:
        run: what the sink is opened for.
        key: see `KeyNames`. Where a key's field or one of these names is also a field of the value,
            the two share a column, and a row in which they differ is refused.
        timestamp: the name of a last column, which holds the record's time.

    Raises:
        ConnectorError: two columns have one name, or `key` does not fit the key's type.
    """
    key_type, is_windowed = run.key_type, typing.get_origin(run.key_type) is Windowed
    if is_windowed:
        (key_type,) = typing.get_args(key_type)
    keys = _key_cells(key_type, "k.key" if is_windowed else "k", key)
    if run.is_table and not keys:
        raise ConnectorError("the rows of a table need their key", hint="leave out key=()")
    values = _field_cells(run.value_type, "v") or [_cell("value", run.value_type, "v")]
    may_share = key is not None or bool(fields_of(key_type))
    by_name = {one.column.name: one for one in keys} if may_share else {}
    shared = [(by_name[one.column.name], one) for one in values if one.column.name in by_name]
    values = [one for one in values if one.column.name not in by_name]
    _check_shared(shared)
    keys = [one._replace(column=replace(one.column, is_key=True)) for one in keys]
    if is_windowed:
        end = Column("window_end", "datetime", not run.has_sessions, run.has_sessions)
        keys.append(_Cell(Column("window_start", "datetime", False, True), "k.start", _time_of))
        keys.append(_Cell(end, "k.end", _time_of))
    times = []
    if timestamp is not None:
        times = [_Cell(Column(timestamp, "datetime", False), "row[2]", _time_of)]
    columns = [one.column for one in (*keys, *values, *times)]
    _check_names(columns)
    if not run.is_table:
        columns = [replace(one, is_nullable=True) for one in columns]
    tuple_of = _compile(keys, values, times, shared, needs_key=run.is_table)
    return Layout(tuple(columns), sum(one.is_key for one in columns), tuple_of)


def column_of(name: str, declared: Any) -> Column:
    """The column for a field of this type."""
    return _cell(name, declared, "").column


def _key_cells(key_type: Any, code: str, names: KeyNames) -> list[_Cell]:
    cells, parts = _field_cells(key_type, code), typing.get_args(key_type)
    if typing.get_origin(key_type) is tuple and parts and Ellipsis not in parts:
        cells = [_cell(f"key_{at}", part, f"{code}[{at}]") for at, part in enumerate(parts)]
    cells = cells or [_cell("key", key_type, code)]
    if names is None:
        return cells
    names = [names] if isinstance(names, str) else names
    if names and len(names) != len(cells):
        raise ConnectorError(
            f"key= names {len(names)} columns, but the key, {type_name(key_type)}, has {len(cells)}"
        )
    return [
        one._replace(column=replace(one.column, name=name))
        for name, one in zip(names, cells, strict=False)
    ]


def _field_cells(record_type: Any, code: str) -> list[_Cell]:
    is_dict = hasattr(typing.get_origin(record_type) or record_type, "__required_keys__")
    return [
        _cell(name, one, f"{code}.get({name!r})" if is_dict else f"{code}.{name}")
        for name, one in fields_of(record_type).items()
    ]


def _cell(name: str, declared: Any, code: str) -> _Cell:
    members = members_of(declared)
    present = [one for one in members if one not in _ABSENT]
    if msgspec.UnsetType in members:
        code = f"(None if {code} is UNSET else {code})"
    is_nullable = len(present) < len(members) or Any in present
    kind, convert = _kind_of(present[0]) if len(present) == 1 else (None, None)
    if kind is None:
        return _Cell(Column(name, "json", is_nullable), code, _json_writer(name, declared))
    return _Cell(Column(name, kind, is_nullable), code, convert)


def _kind_of(declared: Any) -> tuple[Kind | None, Callable[[Any], Any] | None]:
    if not isinstance(declared, type):
        return None, None
    if issubclass(declared, enum.Enum):
        held = {type(member.value) for member in declared}
        return _KINDS[held.pop()] if held in ({str}, {int}) else None, attrgetter("value")
    kind = next((kind for base, kind in _KINDS.items() if issubclass(declared, base)), None)
    if declared.__module__ == "pydantic.types" and declared.__name__.endswith(("Datetime", "Date")):
        kind = "date" if declared.__name__.endswith("Date") else "datetime"
    return kind, _in_utc if kind == "datetime" else None


def _json_writer(name: str, declared: Any) -> Callable[[Any], str]:
    try:
        encode = serde_for(declared).encode
    except ConfigError as error:
        raise ConnectorError(f"{name} cannot be a column: {error}") from None
    return lambda value: encode(value).decode()


def _in_utc(value: datetime) -> datetime:
    """A time without a zone is the worker's local time, as for `ts=`."""
    try:
        return value.astimezone(UTC)
    except (
        ValueError
    ):  # Python finds no local offset on the first and the last day of its calendar.
        return value.replace(tzinfo=value.replace(year=2001).astimezone().tzinfo).astimezone(UTC)


def _time_of(timestamp_ms: int) -> datetime:
    return _EPOCH + timedelta(0, 0, 0, timestamp_ms)


def _check_shared(shared: Sequence[tuple[_Cell, _Cell]]) -> None:
    for of_key, of_value in shared:
        if of_key.column.kind != of_value.column.kind:
            raise ConnectorError(
                f"column {of_key.column.name!r} is {of_key.column.kind} in the key, but"
                f" {of_value.column.kind} in the value",
                hint="give the key's column another name with key=, or declare the key's type",
            )


def _check_names(columns: Sequence[Column]) -> None:
    """Most targets ignore case."""
    seen: set[str] = set()
    for column in columns:
        if column.name.casefold() in seen:
            raise ConnectorError(
                f"two columns would be named {column.name!r}",
                hint="name the key's columns with key=, or rename the field",
            )
        seen.add(column.name.casefold())


def _compile(
    keys: Sequence[_Cell],
    values: Sequence[_Cell],
    times: Sequence[_Cell],
    shared: Sequence[tuple[_Cell, _Cell]],
    *,
    needs_key: bool,
) -> Callable[[SinkRow], tuple[Any, ...]]:
    """One function without loops, as it runs for each record."""
    names: dict[str, Any] = {"BadRowError": BadRowError, "UNSET": msgspec.UNSET}

    def read(cell: _Cell) -> str:
        if cell.convert is None:
            return cell.code
        names[function := f"convert_{len(names)}"] = cell.convert
        return f"(None if (x := {cell.code}) is None else {function}(x))"

    def result(has_key: bool, has_value: bool) -> str:
        in_value = {of_key.code: read(of_value) for of_key, of_value in shared if has_value}
        parts = [read(one) if has_key else in_value.get(one.code, "None") for one in keys]
        parts += [read(one) if has_value else "None" for one in values]
        return f"return ({', '.join([*parts, *map(read, times)])},)"

    lines = ["k, v = row[0], row[1]"]
    if needs_key:
        lines += ["if k is None: raise BadRowError('a row of a table needs a key')"]
    else:
        lines += [f"if k is None and v is None: {result(False, False)}"]
        lines += [f"if k is None: {result(False, True)}"]
    lines += [f"if v is None: {result(True, False)}"]
    for of_key, of_value in shared:
        problem = f"{of_key.column.name} differs between the key and the value"
        lines += [f"if {read(of_key)} != {read(of_value)}: raise BadRowError({problem!r})"]
    source = ["def tuple_of(row):", " try:", *(f"  {one}" for one in [*lines, result(True, True)])]
    source += [" except OverflowError as error: raise BadRowError(str(error)) from None"]
    exec(compile("\n".join(source), "<flowlog columns>", "exec"), names)
    tuple_of: Callable[[SinkRow], tuple[Any, ...]] = names["tuple_of"]
    return tuple_of
