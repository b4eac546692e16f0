"""Maps records to dataframe columns: the value's fields, and metadata columns that begin with _."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property, partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe, is_message
from flowlog.schema.arrow import arrow_type
from flowlog.streams.records import Headers
from flowlog.streams.serdes.field_reader import FieldReader, field_reader
from flowlog.streams.serdes.serde import BYTES, STR, Serde
from flowlog.streams.serdes.typed_json import is_dict, models_in, type_name

from .arrays import BINARY, TEXT, TIME, Convert, RecordCodec, array_codec, each, is_text
from .flat import FlatClass, flat_class

HEADERS: Final = pa.large_list(pa.struct([("key", TEXT), ("value", BINARY)]))
RECORD_COLUMNS: Final = ("_key", "_timestamp", "_partition", "_offset", "_headers", "_deleted")
_MS: Final = pa.timestamp("ms", "UTC")
_STORED_TYPES: Final = {
    pa.bool_(): pa.int64(),
    **{kind: kind for kind in (pa.int64(), pa.float64(), TEXT)},
}
"""By the type of a frame's column, that of the buffers which a `FieldReader` gives for it."""


def is_untyped(serde: Serde[Any]) -> bool:
    """Whether its values are dicts whose fields are not declared."""
    kind = serde.row_type or serde.type
    return is_dict(kind) and not hasattr(kind, "__required_keys__")


class _Declared:
    """The Arrow codec for a type annotation, with the conversion of its objects to and from it."""

    def __init__(self, annotation: Any) -> None:
        self._annotation = annotation
        self._type = describe(annotation)
        self.codec = array_codec(self._type, arrow_type(self._type, "frame"))

    def unpacked(self, values: Sequence[Any]) -> Sequence[Any]:
        if not is_message(self._annotation):
            return values
        from flowlog.schema.protobuf import message_to_plain

        return each(partial(message_to_plain, self._type), values)

    def built(self, items: Sequence[Any]) -> list[Any]:
        """The values for the items of an Arrow array, checked against their type."""
        return list(each(self._build, self.codec.plain(items)))

    @cached_property
    def _build(self) -> Convert:
        if is_message(self._annotation):
            from flowlog.schema.protobuf import message_from_plain

            return partial(message_from_plain, self._type, self._annotation)
        if not models_in(self._annotation):
            return partial(msgspec.convert, type=self._annotation)
        from pydantic import TypeAdapter

        return partial(TypeAdapter(self._annotation).validate_python, by_name=True)


class ValueColumns:
    """A converter between the values of one type and their dataframe columns.

    A class gives a column for each field. Any other type is the column `value`.
    """

    def __init__(self, serde: Serde[Any]) -> None:
        """Raises ConfigError if the type cannot be columns."""
        self._serde = serde
        self._type = serde.row_type or serde.type
        self._declared = _Declared(self._type)
        codec = self._declared.codec
        self.names = codec.type.names if isinstance(codec, RecordCodec) else ["value"]
        if taken := set(self.names).intersection(RECORD_COLUMNS):
            raise ConfigError(
                f"{type_name(self._type)} has a field {min(taken)}, like a column of the record",
                hint="rename the field",
            )

    def arrays(self, values: Sequence[Any]) -> dict[str, Any]:
        """The columns of these values, by name.

        A value of None is null in every column. Raises as `ArrayCodec.array`.
        """
        codec = self._declared.codec
        values = self._declared.unpacked(values)
        arrays = codec.arrays(values) if isinstance(codec, RecordCodec) else [codec.array(values)]
        return dict(zip(self.names, arrays, strict=True))

    def read(self, encoded: list[Any]) -> tuple[dict[str, Any], dict[str, list[Any]]] | None:
        """Like `arrays`, from encoded values and without building them; None if that is needed.

        Also returns the fields that it had to build, such as datetimes.
        """
        codec = self._declared.codec
        arrays = {}
        built = {}
        columns = self._reader and self._reader.columns(encoded)
        if not columns or not isinstance(codec, RecordCodec):
            return None
        for name, part, column in zip(self.names, codec.parts, columns, strict=True):
            if isinstance(column, list):
                arrays[name] = part.array(column)
                built[name] = column
            elif part.type in _STORED_TYPES:
                buffers = list(map(pa.py_buffer, (column.validity, column.cells, column.data)))
                kind = _STORED_TYPES[part.type]
                array = pa.Array.from_buffers(kind, column.length, buffers[: kind.num_buffers])
                arrays[name] = array if kind == part.type else array.cast(part.type)
            else:
                return None
        return arrays, built

    @cached_property
    def _reader(self) -> FieldReader | None:
        return field_reader(self._serde, [(name,) for name in self.names])

    def values(self, table: Any) -> list[Any]:
        """The reverse of `arrays`. Raises whatever the type raises for a row that it refuses."""
        if unknown := [name for name in table.column_names if name not in self.names]:
            raise ValueError(
                f"{type_name(self._type)} has no place for the column {unknown[0]!r}; select"
                f" {', '.join(self.names)}, and the columns of the record"
            )
        if self._flat and (values := self._flat.values(table)) is not None:
            return values
        rows = rows_of(table)
        if not isinstance(self._declared.codec, RecordCodec):
            rows = [row.get("value") for row in rows]
        if None in rows:
            raise ValueError("value is missing or null; to delete a key, set _deleted")
        return self._declared.built(rows)

    @cached_property
    def _flat(self) -> FlatClass | None:
        return flat_class(self._type)


def rows_of(table: Any) -> list[Any]:
    """Each row as a dict, also if there is no column."""
    rows: list[Any] = table.to_pylist() if table.num_columns else [{}] * table.num_rows
    return rows


class KeyColumn:
    """A converter between keys and the column `_key`, which has their type."""

    def __init__(self, serde: Serde[Any]) -> None:
        self._serde = serde
        self._declared = _Declared(serde.type)

    def array(self, keys: Sequence[Any]) -> Any:
        """The column for decoded keys."""
        return self._declared.codec.array(self._declared.unpacked(keys))

    def decoded(self, keys: Any) -> Any:
        """The column for a `BINARY` array of encoded keys."""
        if self._serde == BYTES:
            return keys
        if self._serde == STR:
            try:
                return keys.cast(TEXT)
            except pa.ArrowInvalid:
                raise ValueError("the key is not text; declare its type with key=") from None
        decode = self._serde.decode
        return self.array([None if key is None else decode(key) for key in keys.to_pylist()])

    def keys(self, column: Any) -> list[Any]:
        """The keys in a column, checked against their type."""
        return self._declared.built(column.to_pylist())

    def encoded(self, column: Any) -> Any:
        """The reverse of `decoded`."""
        if self._serde == STR and is_text(column.type):
            return column.cast(TEXT).cast(BINARY)
        if self._serde == BYTES and column.type == BINARY:
            return column
        encode = self._serde.encode
        return pa.array([None if key is None else encode(key) for key in self.keys(column)], BINARY)


def times_of(milliseconds: Any) -> Any:
    """`_timestamp`, from an int64 array. Kafka's -1 is null."""
    if len(milliseconds) and (pc.min(milliseconds).as_py() or 0) < 0:
        milliseconds = pc.if_else(pc.equal(milliseconds, -1), None, milliseconds)
    return milliseconds.view(_MS).cast(TIME)


def bounds_of(numbers: Any) -> tuple[int, int]:
    """The least and the greatest."""
    bounds = pc.min_max(numbers).as_py()
    return bounds["min"], bounds["max"]


def milliseconds_of(column: Any, default_ms: int) -> Any:
    """The reverse of `times_of`; whole numbers are taken as they are. Raises ValueError."""
    kind = column.type
    if pa.types.is_timestamp(kind) and kind.tz is not None:
        column = column.cast(pa.timestamp("ms", kind.tz), safe=False)
    elif not (pa.types.is_integer(kind) or pa.types.is_null(kind)):
        raise ValueError(f"_timestamp is {kind}, not a time with a zone or ms since 1970")
    column = column.cast(pa.int64())
    return column.fill_null(default_ms) if column.null_count else column


def headers_array(headers: Sequence[Headers | None]) -> Any:
    """The column `_headers`, from the headers of each record."""
    return pa.array([list(pairs or ()) for pairs in headers], HEADERS)


def headers_of(column: Any) -> list[Headers]:
    """The reverse of `headers_array`. Raises ValueError."""
    try:
        rows = pa.array(column.to_pylist(), HEADERS).to_pylist()
        headers = [[(header["key"], header["value"]) for header in row or ()] for row in rows]
        if all(name is not None for row in headers for name, _ in row):
            return list(headers)
    except TypeError, ValueError:
        pass
    raise ValueError("_headers is not a list of structs with a key and a value")
