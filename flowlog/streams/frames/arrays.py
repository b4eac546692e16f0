"""Converts Python values to Arrow arrays and back. A value is kept exactly, or refused.

The caller chooses the Arrow type: usually that of `schema.arrow`, or else that of an existing target.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from enum import EnumType
from functools import partial
from itertools import accumulate, chain
from operator import attrgetter, methodcaller
from types import NoneType
from typing import Any, Final

import msgspec
import pyarrow as pa

from flowlog.schema.clock_times import in_utc
from flowlog.schema.model import SCALAR_CLASSES, DataType, enum_value
from flowlog.streams.serdes.numbers import plain_number
from flowlog.streams.serdes.typed_json import json_serde

TIME: Final = pa.timestamp("us", "UTC")
TEXT: Final = pa.large_string()
BINARY: Final = pa.large_binary()
MISFITS: Final = TypeError, ValueError, ArithmeticError, AttributeError
"""What `ArrayCodec.array` raises for a value that does not fit."""

_MORE_CLASSES: Final = {"float": (int,), "decimal": (int,), "bytes": (bytearray,)}
_MICROSECOND: Final = timedelta(microseconds=1)
_WIDE: Final = Context(prec=76)

Convert = Callable[[Any], Any]


@dataclass(frozen=True, slots=True)
class ArrayCodec:
    """A converter between the Python values of one type and Arrow arrays.

    None is null, and is passed to neither function.

    classes: those that a value may have. Arrow takes more, but changes them: 1.5 would become 1.
    store: from a value to what Arrow takes.
    load: from what Arrow gives to what msgspec or pydantic builds a value from.
    """

    type: Any
    classes: tuple[type, ...] = (object,)
    store: Convert | None = None
    load: Convert | None = None

    def array(self, values: Sequence[Any]) -> Any:
        """Convert values to an Arrow array. Raises one of `MISFITS`."""
        value_classes = set(map(type, values)) - {NoneType}
        if any(hasattr(cls, "__array_interface__") for cls in value_classes):
            values = [
                plain_number(value) if hasattr(value, "__array_interface__") else value
                for value in values
            ]
            value_classes = set(map(type, values)) - {NoneType}
        for cls in value_classes:
            if not issubclass(cls, self.classes) or (cls is datetime and date in self.classes):
                raise TypeError(f"a {cls.__name__} does not fit a column of {self.type}")
        return self._array(each(self.store, values))

    def _array(self, values: Sequence[Any]) -> Any:
        return pa.array(values, self.type)

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        """Apply `load` to the items of an Arrow array."""
        return each(self.load, values)


@dataclass(frozen=True, slots=True, kw_only=True)
class _ListCodec(ArrayCodec):
    """A codec that converts lists, tuples and sets to Arrow's lists."""

    item: ArrayCodec

    def _array(self, values: Sequence[Any]) -> Any:
        items = self.item.array(list(chain.from_iterable(filter(None, values))))
        lists = pa.LargeListArray if pa.types.is_large_list(self.type) else pa.ListArray
        return lists.from_arrays(_offsets(values), items, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        return [self.item.plain(value) if isinstance(value, list) else value for value in values]


@dataclass(frozen=True, slots=True, kw_only=True)
class _MapCodec(ArrayCodec):
    """A codec from dicts to Arrow's maps, or to lists of structs with a key and a value."""

    key: ArrayCodec
    item: ArrayCodec

    def _array(self, values: Sequence[Any]) -> Any:
        keys = self.key.array([key for mapping in values if mapping for key in mapping])
        items = self.item.array(
            [item for mapping in values if mapping for item in mapping.values()]
        )
        if pa.types.is_map(self.type):
            return pa.MapArray.from_arrays(_offsets(values), keys, items, mask=_nulls(values))
        entries = pa.StructArray.from_arrays([keys, items], ["key", "value"])
        return pa.LargeListArray.from_arrays(_offsets(values), entries, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        return each(self._plain, values)

    def _plain(self, entries: Any) -> dict[Any, Any]:
        pairs = [
            (entry["key"], entry["value"]) if isinstance(entry, dict) else entry
            for entry in entries
        ]
        return {self.key.plain([key])[0]: self.item.plain([item])[0] for key, item in pairs}


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordCodec(ArrayCodec):
    """A codec that converts objects with named fields to Arrow's structs.

    `parts` has a codec for each field.
    """

    record: DataType
    parts: Sequence[ArrayCodec]

    def arrays(self, values: Sequence[Any]) -> list[Any]:
        """An array for each field. Raises ValueError, which names the field."""
        classes = set(map(type, values))
        arrays = []
        cls = self.record.cls
        are_dicts = issubclass(cls, dict) if cls else dict in classes
        for field, part in zip(self.record.fields, self.parts, strict=True):
            read: Convert = attrgetter(field.name)
            if are_dicts:
                read = methodcaller("get", field.stored_name)
            try:
                field_values = (
                    each(read, values) if NoneType in classes else list(map(read, values))
                )
                if field.may_be_unset:
                    field_values = [
                        None if value is msgspec.UNSET else value for value in field_values
                    ]
                arrays.append(part.array(field_values))
            except MISFITS as error:
                raise ValueError(f"{field.name} does not fit its column: {error}") from error
        return arrays

    def _array(self, values: Sequence[Any]) -> Any:
        fields = list(self.type)
        return pa.StructArray.from_arrays(self.arrays(values), fields=fields, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        is_struct = hasattr(self.record.cls, "__struct_config__")
        labels = {
            field.name: field.stored_name if is_struct else field.name
            for field in self.record.fields
        }
        return each(partial(self._plain, labels), values)

    def _plain(self, labels: dict[str, str], row: Any) -> Any:
        if not isinstance(row, dict):
            return row
        if unknown := row.keys() - labels.keys():
            raise ValueError(f"{min(unknown)!r} is none of the fields {', '.join(labels)}")
        record = self.record
        plain: dict[str, Any] = dict([record.tag] if record.tag else [])
        for field, part in zip(record.fields, self.parts, strict=True):
            if (value := row.get(field.name)) is not None:
                [plain[labels[field.name]]] = part.plain((value,))
            elif record.form != "object" or (field.name in row and not field.may_be_unset):
                plain[labels[field.name]] = None
        if record.form == "root":
            return plain["root"]
        return list(plain.values()) if record.form == "array" else plain


def array_codec(described: DataType, column_type: Any, *, to_utc: Convert = in_utc) -> ArrayCodec:
    """The codec for values of a type, in a column of the given Arrow type.

    Args:
        to_utc: see `clock_times`.

    Raises:
        ConfigError: the column is JSON text, and the type cannot be written as JSON.
    """
    if pa.types.is_struct(column_type):
        parts = [
            array_codec(field.type, column_type.field(field.name).type)
            for field in described.fields
        ]
        return RecordCodec(column_type, record=described, parts=parts)
    if described.kind == "map" and not is_text(column_type):
        key, item = map(
            array_codec, described.items, [field.type for field in column_type.field(0).type]
        )
        return _MapCodec(column_type, (dict,), key=key, item=item)
    if pa.types.is_nested(column_type):
        item = array_codec(described.items[0], column_type.value_type)
        return _ListCodec(column_type, (list, tuple, set, frozenset), item=item)
    if described.column_kind == "json":
        return _json_codec(described, column_type)
    return _scalar_codec(described, column_type, to_utc)


def _json_codec(described: DataType, column_type: Any) -> ArrayCodec:
    serde = json_serde(described.annotation or Any)
    return ArrayCodec(
        column_type,
        store=lambda value: serde.encode(value).decode(),
        load=lambda text: serde.decode(text.encode()) if isinstance(text, str) else text,
    )


def _scalar_codec(described: DataType, column_type: Any, to_utc: Convert) -> ArrayCodec:
    kind = described.column_kind
    classes = SCALAR_CLASSES[kind], *_MORE_CLASSES.get(kind, ())
    codec = partial(ArrayCodec, column_type, classes)
    if enums := [part.cls for part in described.walk() if isinstance(part.cls, EnumType)]:
        return ArrayCodec(column_type, (*enums, *classes), enum_value)
    if pa.types.is_decimal(column_type):
        return codec(_scaler(column_type.precision, column_type.scale), _without_padding)
    match kind:
        case "datetime":
            return codec(to_utc if column_type.tz else in_utc, _aware_in_utc)
        case "time":
            return codec(_without_zone)
        case "duration" if pa.types.is_integer(column_type):
            return codec(lambda value: value // _MICROSECOND)
        case "uuid":
            return codec(str if is_text(column_type) else attrgetter("bytes"))
    return codec()


def is_text(kind: Any) -> bool:
    """Whether an Arrow type holds text, in whichever layout."""
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return kind in (TEXT, pa.string(), pa.string_view())


def each(convert: Convert | None, values: Sequence[Any]) -> Sequence[Any]:
    """Convert the values that are not None."""
    return (
        values
        if convert is None
        else [None if value is None else convert(value) for value in values]
    )


def _offsets(values: Sequence[Any]) -> list[int]:
    return list(accumulate((len(value or ()) for value in values), initial=0))


def _nulls(values: Sequence[Any]) -> Any:
    return pa.array([value is None for value in values], pa.bool_())


def _scaler(precision: int, scale: int) -> Convert:
    """Make a function that gives a decimal this scale, or refuses it.

    Arrow's own rescaling overflows for long numbers.
    """
    exact = Context(prec=precision, traps=[Inexact, InvalidOperation])
    unit = Decimal(1).scaleb(-scale)

    def scaled(value: Decimal | int) -> Decimal:
        with suppress(ArithmeticError):
            if (result := exact.quantize(value, unit)).is_finite():
                return result
        raise ValueError(
            f"{value} does not have at most {precision - scale} digits before the point and"
            f" {scale} after it"
        )

    return scaled


def _without_padding(value: Any) -> Any:
    return Decimal(f"{_WIDE.normalize(value):f}") if isinstance(value, Decimal) else value


def _aware_in_utc(value: Any) -> Any:
    return in_utc(value) if isinstance(value, datetime) and value.tzinfo else value


def _without_zone(value: time) -> time:
    if value.tzinfo:
        raise ValueError("a column of times of day has no time zone")
    return value
