"""PostgreSQL source: converts a row's cells, as the server spells them, to a record."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import lru_cache, partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Transformer
from psycopg.pq import Format
from psycopg.types.datetime import IntervalLoader

from flowlog.io.databases.postgres_types import BASE_TYPE
from flowlog.schema.annotations import describe, field_annotations
from flowlog.schema.model import DataField, DataType, refined
from flowlog.schema.sql import type_of_postgres
from flowlog.streams.connectors.protocols import BadRow
from flowlog.streams.log_positions import position_headers
from flowlog.streams.records import Rec
from flowlog.streams.serdes.resolve import key_serde_for, serde_for, without_none
from flowlog.streams.serdes.typed_json import models_in

from .catalog import Table
from .connection import Connection

if TYPE_CHECKING:
    from . import PostgresSource

Cells = Sequence[bytes | None]
"""A cell for each of `Table.columns`."""
Change = tuple[Cells, bool, int, int]
"""The cells, whether the row is deleted, the time in ms, and its position's LSN. A deleted row has only its key."""

_TYPES: Final = psycopg.postgres.types
_TEXT: Final = _TYPES["text"]
_COLUMN_TYPES: Final = f"""
SELECT attname::text, base.oid, base.spelled FROM pg_attribute, {BASE_TYPE}
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped
"""


class _ExactInterval(IntervalLoader):
    """A psycopg loader for intervals that refuses months and years, whose length varies."""

    def load(self, data: Buffer) -> timedelta:
        if b"mon" in (text := bytes(data)) or b"year" in text:
            raise ValueError(f"{text.decode()!r} has no fixed length; read it as str")
        return super().load(data)


class RecordMaker:
    """A decoder that turns the rows of one table into records."""

    def __init__(
        self, connection: Connection, table: Table, source: PostgresSource, generation: int
    ) -> None:
        """`generation`: see `log_positions`."""
        self._headers_of = lru_cache(1)(partial(position_headers, generation))
        fields = {field.name: field.type for field in describe(source.value_type).fields}
        connection.adapters.register_loader("interval", _ExactInterval)
        stored_types = _column_types(connection, table)
        self._table = table
        self._load = _loader(
            connection,
            [_loader_oid(*stored_types[name], declared) for name, declared in fields.items()],
        )
        self._decoders = [
            (index, decode)
            for index, (name, declared) in enumerate(fields.items())
            if (decode := _decoder(stored_types[name][1], declared))
        ]
        self._key_places = [list(fields).index(name) for name in source.key_names]
        self._key_type = source.key_type
        self._encode_key = key_serde_for(source.key_type).encode
        self._names, self._value_of = _builder(source.value_type)

    def records(self, changes: Iterable[Change]) -> tuple[list[Rec[Any, Any]], list[BadRow]]:
        """The records, and the rows that do not fit their class."""
        load = self._load
        names = self._names
        value_of = self._value_of
        key_of = itemgetter(*self._key_places)
        key_type = self._key_type
        convert = msgspec.convert
        records: list[Rec[Any, Any]] = []
        bad_rows: list[BadRow] = []
        for cells, is_deleted, time_ms, lsn in changes:
            try:
                values = load(self._key_alone(cells) if is_deleted else cells)
                if self._decoders:
                    values = self._decoded(values)
                value = None if is_deleted else value_of(dict(zip(names, values)))  # noqa: B905
                key = convert(key_of(values), key_type)
                records.append(Rec(value, key, time_ms, self._headers_of(lsn)))
            except Exception as error:  # A class may raise anything on invalid input.
                bad_rows.append(self._bad_row(cells, error))
        return records, bad_rows

    def _key_alone(self, cells: Cells) -> Cells:
        return [cell if index in self._key_places else None for index, cell in enumerate(cells)]

    def _decoded(self, loaded: Sequence[Any]) -> list[Any]:
        values = list(loaded)
        for index, decode in self._decoders:
            try:
                values[index] = None if values[index] is None else decode(values[index])
            except (ValueError, msgspec.DecodeError) as error:
                raise ValueError(f"column {self._table.columns[index].name!r}: {error}") from None
        return values

    def _bad_row(self, cells: Cells, error: Exception) -> BadRow:
        texts = [None if cell is None else cell.decode(errors="replace") for cell in cells]
        key = ", ".join(str(texts[index]) for index in self._key_places)
        row = {column.name: text for column, text in zip(self._table.columns, texts, strict=True)}
        place = f"{self._table.name}, key {key[:100]!r}"
        return BadRow(
            error, place, msgspec.json.encode(row), self._topic_key(cells) or key.encode()
        )

    def _topic_key(self, cells: Cells) -> bytes | None:
        """The key as the topic has it, so that a resync does not take a bad row for a deleted one."""
        try:
            key = itemgetter(*self._key_places)(self._decoded(self._load(self._key_alone(cells))))
            return self._encode_key(msgspec.convert(key, self._key_type))
        except Exception:  # The key may be what is wrong with the row.
            return None


def row_type(connection: Connection, table: Table, value_type: Any) -> DataType:
    """The type of the class, with the digits and the zones that the table's columns declare."""
    fields = (
        DataField(name, data_type)
        for name, (_, data_type) in _column_types(connection, table).items()
    )
    return refined(describe(value_type), DataType("record", fields=tuple(fields)))


def rounded_columns(connection: Connection, table: Table, value_type: Any) -> list[str]:
    """The `numeric` columns that are read as `float`, although they can have more digits."""
    stored = {
        name: _innermost(data_type)
        for name, (_, data_type) in _column_types(connection, table).items()
    }
    return [
        field.name
        for field in describe(value_type).fields
        if (stored[field.name].kind, _innermost(field.type).kind) == ("decimal", "float")
        and not 0 < (stored[field.name].precision or 0) <= sys.float_info.dig
    ]


def _column_types(connection: Connection, table: Table) -> dict[str, tuple[int, DataType]]:
    """By name: the oid of the type without its domains, and that type."""
    rows = connection.execute(_COLUMN_TYPES, [table.oid])
    return {name: (oid, type_of_postgres(spelled).optional()) for name, oid, spelled in rows}


def _innermost(described: DataType) -> DataType:
    return _innermost(described.items[0]) if described.kind in ("list", "set") else described


def _is_plain_text(declared: DataType) -> bool:
    return declared.kind == "text" and not declared.symbols


def _loader_oid(oid: int, stored: DataType, declared: DataType) -> int:
    """The type as which psycopg loads a column.

    A `str` takes any column. A type that psycopg does not know, such as an enum, is text.
    """
    if _is_plain_text(declared) or stored.kind == "json":
        return _TEXT.oid
    is_text = _innermost(stored).kind == "json" or _is_plain_text(_innermost(declared))
    if stored.kind == "list" and (is_text or _TYPES.get(oid) is None):
        return _TEXT.array_oid
    return oid


def _decoder(stored: DataType, declared: DataType) -> Callable[[Any], Any] | None:
    """The conversion that a loaded cell still needs, if any.

    JSON is decoded by its field's type, so a Decimal keeps all digits.
    """
    match _innermost(stored).kind, _innermost(declared).kind:
        case "json", _ if without_none(declared.annotation) is not str:
            decode = serde_for(declared.annotation).decode
            return lambda loaded: None if loaded == "null" else decode(_json_text(loaded).encode())
        case "text", "bytes":  # msgspec would take the text for base 64.
            return partial(_each, lambda value: value.encode() if isinstance(value, str) else value)
        case "decimal" | "float", "int":
            return partial(_each, _whole_number)
        case "decimal", "float":
            return partial(_each, float)
    return None


def _each(convert: Callable[[Any], Any], loaded: Any) -> Any:
    if isinstance(loaded, list):
        return [None if element is None else _each(convert, element) for element in loaded]
    return convert(loaded)


def _whole_number(number: Decimal | float) -> int:
    if not Decimal(number).is_finite() or number != int(number):
        raise ValueError(f"{number} is not a whole number")
    return int(number)


def _json_text(loaded: str | list[Any] | None) -> str:
    if isinstance(loaded, list):
        return f"[{','.join(map(_json_text, loaded))}]"
    return loaded or "null"


def _loader(connection: Connection, oids: Sequence[int]) -> Callable[[Cells], Sequence[Any]]:
    transformer = Transformer(connection)
    transformer.set_loader_types(oids, Format.TEXT)
    return transformer.load_sequence


def _builder(value_type: Any) -> tuple[list[str], Callable[[dict[str, Any]], Any]]:
    """What checks a dict and makes a value of it, and the names that it expects for the fields."""
    names = list(field_annotations(value_type))
    if models_in(value_type):
        from pydantic import TypeAdapter

        return names, partial(TypeAdapter(value_type).validate_python, by_name=True)
    convert = partial(msgspec.convert, type=value_type)
    config = getattr(value_type, "__struct_config__", None)
    if hasattr(value_type, "_fields") or (config and config.array_like):
        tag = [] if config is None or config.tag is None else [config.tag]
        return names, lambda row: convert([*tag, *row.values()])
    return list(getattr(value_type, "__struct_encode_fields__", names)), convert
