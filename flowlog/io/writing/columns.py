"""Maps a sink's key type and value type to columns, and converts its rows to tuples.

The key's columns come first, then the value's. A class gives a column for each field, by its name in
Python. Any other key is the column `key` (a tuple: `key_0`, `key_1`, ...), and any other value the
column `value`. A window adds `window_start` and `window_end`.
"""

from __future__ import annotations

import enum
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe, is_message
from flowlog.schema.class_fields import is_generic
from flowlog.schema.model import DataField, DataType, Kind, enum_value
from flowlog.streams.connectors.protocols import BadRowError, ConnectorError, SinkRow, SinkRun
from flowlog.streams.records import Windowed
from flowlog.streams.serdes.typed_json import json_serde, type_name

KeyNames = str | Sequence[str] | None
"""A sink's `key=`: the names of the key's columns. `()` leaves out the key of a stream."""

_INSTANT: Final = DataType("datetime", has_zone=True)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a sink. All columns of a stream are nullable.

    is_key: it is part of what identifies a table's row.
    is_json_text: `Layout.tuple_of` has written its values as JSON already.
    is_json_if_plain: its `plain` form is JSON text.
    """

    name: str
    type: DataType
    is_nullable: bool
    is_key: bool = False
    is_json_text: bool = False
    is_json_if_plain: bool = False

    @property
    def kind(self) -> Kind:
        return self.type.column_kind

    def plain(self) -> Column:
        """The column with a simple type: JSON text, or its kind without details. A target may have either form."""
        annotation = self.type.annotation if self.kind == "json" else None
        kind = "json" if self.is_json_if_plain else self.kind
        return replace(self, type=DataType(kind, annotation=annotation))

    def json_writer(self) -> Callable[[Any], str]:
        """The function that writes a value as JSON.

        Raises ConnectorError if its values cannot be written as JSON.
        """
        if self.is_json_text:
            return str
        try:
            encode = json_serde((self.kind == "json" and self.type.annotation) or Any).encode
        except ConfigError as error:
            raise ConnectorError(f"{self.name} cannot be a column: {error}") from None
        return lambda value: encode(value).decode()


@dataclass(frozen=True, slots=True)
class Layout:
    """The columns of a sink, with the function that converts a row to their tuple.

    tuple_of: a row's values, in the order of the columns. A row that deletes its key has None in the
        columns of the value. It raises `BadRowError`.
    key_count: so many columns at the start have `is_key`.
    """

    columns: tuple[Column, ...]
    key_count: int
    tuple_of: Callable[[SinkRow], tuple[Any, ...]]

    @property
    def may_have_equal_keys(self) -> bool:
        """Whether keys with different bytes can have equal values; see `equal_keys`."""
        return any(
            column.kind in ("decimal", "datetime", "time") or column.type.kind == "union"
            for column in self.columns[: self.key_count]
            if column.type is not _INSTANT
        )


class _Cell(NamedTuple):
    """A column, with the Python expression that reads its value and the function that converts it.

    The expression may use the variables `k`, `key`, `v` and `row`.
    """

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
    key_type = run.key_type
    is_windowed = typing.get_origin(run.key_type) is Windowed
    if is_windowed:
        (key_type,) = typing.get_args(key_type)
    of_key = describe(key_type)
    of_value = describe(run.value_type)
    key = run.key_names if key is None else key
    keys = _key_cells(of_key, "key", key)
    if run.is_table and not keys:
        raise ConnectorError("the rows of a table need their key", hint="leave out key=()")
    values = _field_cells(of_value, "v") or [
        _cell(DataField("value", of_value, hint=run.value_type), "v")
    ]
    may_share = key is not None or bool(of_key.fields)
    by_name = {cell.column.name: cell for cell in keys} if may_share else {}
    shared = [(by_name[cell.column.name], cell) for cell in values if cell.column.name in by_name]
    values = [cell for cell in values if cell.column.name not in by_name]
    _check_shared(shared)
    keys = list(map(_as_key, keys))
    shared = [(_as_key(first), _as_key(second)) for first, second in shared]
    if is_windowed:
        end = Column("window_end", _INSTANT, not run.has_sessions, run.has_sessions)
        keys.append(_Cell(Column("window_start", _INSTANT, False, True), "k.start", _time_of))
        keys.append(_Cell(end, "k.end", _time_of))
    times = []
    if timestamp is not None:
        times = [_Cell(Column(timestamp, _INSTANT, False), "row[2]", _time_of)]
    columns = [cell.column for cell in (*keys, *values, *times)]
    _check_names(columns)
    if not run.is_table:
        columns = [replace(column, is_nullable=True) for column in columns]
    inputs = {
        "key": ("k and k.key" if is_windowed else "k", _unpacker(of_key)),
        "v": ("row[1]", _unpacker(of_value)),
    }
    tuple_of = _compile(inputs, keys, values, times, shared, needs_key=run.is_table)
    return Layout(tuple(columns), sum(column.is_key for column in columns), tuple_of)


def _key_cells(key_type: DataType, code: str, names: KeyNames) -> list[_Cell]:
    cells = _field_cells(key_type, code)
    if key_type.kind == "tuple" and typing.get_origin(key_type.annotation) is tuple:
        parts = enumerate(key_type.items)
        cells = [
            _cell(DataField(f"key_{place}", part), f"{code}[{place}]") for place, part in parts
        ]
    cells = cells or [_cell(DataField("key", key_type), code)]
    if names is None:
        return cells
    names = [names] if isinstance(names, str) else names
    if names and len(names) != len(cells):
        raise ConnectorError(
            f"key= names {len(names)} columns, but the key, {type_name(key_type.annotation)}, has {len(cells)}"
        )
    return [
        cell._replace(column=replace(cell.column, name=name))
        for name, cell in zip(names, cells, strict=False)
    ]


def _field_cells(record: DataType, code: str) -> list[_Cell]:
    """A cell for each field of a class.

    A class behind a `NewType` or `Annotated` is one column, and stored targets depend on that.
    """
    annotation = typing.get_origin(record.annotation) or record.annotation
    if annotation is not record.cls and not is_message(annotation):
        return []
    is_dict = issubclass(record.cls or dict, dict)
    return [
        _cell(field, f"{code}.get({field.name!r})" if is_dict else f"{code}.{field.name}")
        for field in record.fields
    ]


def _cell(field: DataField, code: str) -> _Cell:
    if field.may_be_unset:
        code = f"(None if {code} is UNSET else {code})"
    column = Column(
        field.name, field.type, field.is_nullable, is_json_if_plain=_is_json_if_plain(field)
    )
    has_enum = any(isinstance(part.cls, enum.EnumType) for part in field.type.walk())
    return _Cell(column, code, enum_value if has_enum and column.kind != "json" else None)


def _is_json_if_plain(field: DataField) -> bool:
    hint = field.hint
    described = field.type
    is_hidden = is_generic(hint) or typing.get_origin(hint) is Final or described.cls is bytearray
    return is_hidden or described.kind in ("duration", "union")


def _as_key(cell: _Cell) -> _Cell:
    """Make a cell part of the key.

    A part of a key that is a list or a class is JSON text, which every target can compare.
    """
    column = replace(cell.column, is_key=True)
    if column.kind != "json":
        return cell._replace(column=column)
    write = column.json_writer()
    return _Cell(replace(column, type=DataType("json"), is_json_text=True), cell.code, write)


def _unpacker(described: DataType) -> Callable[[Any], Any] | None:
    if not is_message(described.annotation):
        return None
    from flowlog.schema.protobuf import message_to_plain

    return partial(message_to_plain, described)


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
    """Refuse two columns of one name, in any case. Most targets ignore case."""
    seen: set[str] = set()
    for column in columns:
        if column.name.casefold() in seen:
            raise ConnectorError(
                f"two columns would be named {column.name!r}",
                hint="name the key's columns with key=, or rename the field",
            )
        seen.add(column.name.casefold())


def _compile(
    inputs: Mapping[str, tuple[str, Callable[[Any], Any] | None]],
    keys: Sequence[_Cell],
    values: Sequence[_Cell],
    times: Sequence[_Cell],
    shared: Sequence[tuple[_Cell, _Cell]],
    *,
    needs_key: bool,
) -> Callable[[SinkRow], tuple[Any, ...]]:
    """Generate `Layout.tuple_of`, whose variables are `inputs`.

    It is one function without loops, as it runs for each record.
    """
    names: dict[str, Any] = {"BadRowError": BadRowError, "UNSET": msgspec.UNSET}

    def converted(code: str, convert: Callable[[Any], Any] | None) -> str:
        if convert is None:
            return code
        names[function := f"convert_{len(names)}"] = convert
        return f"(None if (x := {code}) is None else {function}(x))"

    def read(cell: _Cell) -> str:
        return converted(cell.code, cell.convert)

    def result(has_key: bool, has_value: bool) -> str:
        in_value = {of_key.code: read(of_value) for of_key, of_value in shared if has_value}
        parts = [read(cell) if has_key else in_value.get(cell.code, "None") for cell in keys]
        parts += [read(cell) if has_value else "None" for cell in values]
        return f"return ({', '.join([*parts, *map(read, times)])},)"

    lines = ["k = row[0]", *(f"{name} = {converted(*reading)}" for name, reading in inputs.items())]
    if needs_key:
        lines += ["if k is None: raise BadRowError('a row of a table needs a key')"]
    else:
        lines += [f"if k is None and v is None: {result(False, False)}"]
        lines += [f"if k is None: {result(False, True)}"]
    lines += [f"if v is None: {result(True, False)}"]
    for of_key, of_value in shared:
        problem = f"{of_key.column.name} differs between the key and the value"
        lines += [f"if {read(of_key)} != {read(of_value)}: raise BadRowError({problem!r})"]
    source = [
        "def tuple_of(row):",
        " try:",
        *(f"  {line}" for line in [*lines, result(True, True)]),
    ]
    source += [
        " except (OverflowError, ValueError) as error: raise BadRowError(str(error)) from None"
    ]
    exec(compile("\n".join(source), "<flowlog columns>", "exec"), names)
    tuple_of: Callable[[SinkRow], tuple[Any, ...]] = names["tuple_of"]
    return tuple_of
