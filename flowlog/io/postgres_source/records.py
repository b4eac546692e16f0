"""From the cells of a row, as PostgreSQL spells them, to a record."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Transformer
from psycopg.pq import Format
from psycopg.types.datetime import IntervalLoader

from flowlog.streams.connectors.protocols import BadRow
from flowlog.streams.records import Rec
from flowlog.streams.serdes.fields import fields_of
from flowlog.streams.serdes.resolve import serde_for, without_none
from flowlog.streams.serdes.typed_json import models_in

from .catalog import Column, Table
from .connection import Connection

if TYPE_CHECKING:
    from . import PostgresSource

Cells = Sequence[bytes | None]
"""One for each of `Table.columns`."""
Change = tuple[Cells, bool, int]
"""The cells, whether the row is deleted, and the time in ms. A deleted row has only its key."""

_TYPES: Final = psycopg.postgres.types
_TEXT: Final = _TYPES["text"]
_JSON: Final = (_TYPES["json"].oid, _TYPES["jsonb"].oid)
_JSON_ARRAYS: Final = (_TYPES["json"].array_oid, _TYPES["jsonb"].array_oid)
_BYTEA: Final = _TYPES["bytea"].oid


class _ExactInterval(IntervalLoader):
    def load(self, data: Buffer) -> timedelta:
        if b"mon" in (text := bytes(data)) or b"year" in text:
            raise ValueError(f"{text.decode()!r} has no fixed length; read it as str")
        return super().load(data)


class RecordMaker:
    """Decodes the rows of one table."""

    def __init__(self, connection: Connection, table: Table, source: PostgresSource) -> None:
        fields = {name: without_none(one) for name, one in fields_of(source.value_type).items()}
        connection.adapters.register_loader("interval", _ExactInterval)
        oids = [_loader_oid(one, fields[one.name]) for one in table.columns]
        self._table = table
        self._load = _loader(connection, oids)
        self._decoders = [
            (at, decode)
            for at, one in enumerate(table.columns)
            if (decode := _decoder(one, fields[one.name]))
        ]
        self._key_places = [list(fields).index(name) for name in source.key_names]
        self._key_type = source.key_type
        self._names, self._value_of = _builder(source.value_type)

    def records(self, changes: Iterable[Change]) -> tuple[list[Rec[Any, Any]], list[BadRow]]:
        """The records, and the rows that do not fit their class."""
        load, names, value_of = self._load, self._names, self._value_of
        key_of, key_type, convert = itemgetter(*self._key_places), self._key_type, msgspec.convert
        records: list[Rec[Any, Any]] = []
        bad_rows: list[BadRow] = []
        for cells, is_deleted, time_ms in changes:
            try:
                values = load(self._key_alone(cells) if is_deleted else cells)
                if self._decoders:
                    values = self._decoded(values)
                value = None if is_deleted else value_of(dict(zip(names, values)))  # noqa: B905
                records.append(Rec(value, convert(key_of(values), key_type), time_ms, None))
            except Exception as error:  # A class may raise anything on invalid input.
                bad_rows.append(self._bad_row(cells, error))
        return records, bad_rows

    def _key_alone(self, cells: Cells) -> Cells:
        return [cell if at in self._key_places else None for at, cell in enumerate(cells)]

    def _decoded(self, loaded: Sequence[Any]) -> list[Any]:
        values = list(loaded)
        for at, decode in self._decoders:
            values[at] = None if values[at] is None else decode(values[at])
        return values

    def _bad_row(self, cells: Cells, error: Exception) -> BadRow:
        texts = [None if cell is None else cell.decode(errors="replace") for cell in cells]
        key = ", ".join(str(texts[at]) for at in self._key_places)
        row = {column.name: text for column, text in zip(self._table.columns, texts, strict=True)}
        place = f"{self._table.name}, key {key[:100]!r}"
        return BadRow(error, place, msgspec.json.encode(row), key.encode())


def _loader_oid(column: Column, declared: Any) -> int:
    """A `str` takes any column. A type that psycopg does not know, such as an enum, is text."""
    if declared is str or column.base_oid in _JSON:
        return _TEXT.oid
    if column.base_oid in _JSON_ARRAYS or (column.is_array and _TYPES.get(column.base_oid) is None):
        return _TEXT.array_oid
    return column.base_oid


def _decoder(column: Column, declared: Any) -> Callable[[Any], Any] | None:
    """What follows the loader. JSON is decoded by its field's type, so a Decimal keeps all digits."""
    if declared is not str and column.base_oid in (*_JSON, *_JSON_ARRAYS):
        decode = serde_for(declared).decode
        return lambda loaded: None if loaded == "null" else decode(_json_text(loaded).encode())
    if declared is bytes and column.base_oid != _BYTEA:  # msgspec would take text for base 64.
        return lambda loaded: loaded.encode() if isinstance(loaded, str) else loaded
    return None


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
    names = list(fields_of(value_type))
    if models_in(value_type):
        from pydantic import TypeAdapter

        return names, partial(TypeAdapter(value_type).validate_python, by_name=True)
    convert = partial(msgspec.convert, type=value_type)
    config = getattr(value_type, "__struct_config__", None)
    if hasattr(value_type, "_fields") or (config and config.array_like):
        tag = [] if config is None or config.tag is None else [config.tag]
        return names, lambda row: convert([*tag, *row.values()])
    return list(getattr(value_type, "__struct_encode_fields__", names)), convert
