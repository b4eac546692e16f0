"""Values as Arrow arrays, and the way back. A value is kept exactly, or refused.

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
    """Converts the values of one type. None is null, and is passed to neither function.

    classes: those that a value may have. Arrow takes more, but changes them: 1.5 would become 1.
    store: from a value to what Arrow takes.
    load: from what Arrow gives to what msgspec or pydantic builds a value from.
    """

    type: Any
    classes: tuple[type, ...] = (object,)
    store: Convert | None = None
    load: Convert | None = None

    def array(self, values: Sequence[Any]) -> Any:
        """Raises one of `MISFITS`."""
        held = set(map(type, values)) - {NoneType}
        if any(hasattr(one, "__array_interface__") for one in held):
            values = [plain_number(v) if hasattr(v, "__array_interface__") else v for v in values]
            held = set(map(type, values)) - {NoneType}
        for one in held:
            if not issubclass(one, self.classes) or (one is datetime and date in self.classes):
                raise TypeError(f"a {one.__name__} does not fit a column of {self.type}")
        return self._array(each(self.store, values))

    def _array(self, values: Sequence[Any]) -> Any:
        return pa.array(values, self.type)

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        """Apply `load` to the items of an Arrow array."""
        return each(self.load, values)


@dataclass(frozen=True, slots=True, kw_only=True)
class _ListCodec(ArrayCodec):
    item: ArrayCodec

    def _array(self, values: Sequence[Any]) -> Any:
        items = self.item.array(list(chain.from_iterable(filter(None, values))))
        lists = pa.LargeListArray if pa.types.is_large_list(self.type) else pa.ListArray
        return lists.from_arrays(_offsets(values), items, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        return [self.item.plain(one) if isinstance(one, list) else one for one in values]


@dataclass(frozen=True, slots=True, kw_only=True)
class _MapCodec(ArrayCodec):
    """For Arrow's map, or a list of structs with a key and a value."""

    key: ArrayCodec
    item: ArrayCodec

    def _array(self, values: Sequence[Any]) -> Any:
        keys = self.key.array([key for one in values if one for key in one])
        items = self.item.array([item for one in values if one for item in one.values()])
        if pa.types.is_map(self.type):
            return pa.MapArray.from_arrays(_offsets(values), keys, items, mask=_nulls(values))
        entries = pa.StructArray.from_arrays([keys, items], ["key", "value"])
        return pa.LargeListArray.from_arrays(_offsets(values), entries, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        return each(self._plain, values)

    def _plain(self, entries: Any) -> dict[Any, Any]:
        pairs = [(one["key"], one["value"]) if isinstance(one, dict) else one for one in entries]
        return {self.key.plain([key])[0]: self.item.plain([item])[0] for key, item in pairs}


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordCodec(ArrayCodec):
    """For a record. `parts` has a codec for each of its fields."""

    record: DataType
    parts: Sequence[ArrayCodec]

    def arrays(self, values: Sequence[Any]) -> list[Any]:
        """An array for each field. Raises ValueError, which names the field."""
        classes, arrays = set(map(type, values)), []
        cls = self.record.cls
        are_dicts = issubclass(cls, dict) if cls else dict in classes
        for field, part in zip(self.record.fields, self.parts, strict=True):
            read: Convert = attrgetter(field.name)
            if are_dicts:
                read = methodcaller("get", field.stored_name)
            try:
                held = each(read, values) if NoneType in classes else list(map(read, values))
                if field.may_be_unset:
                    held = [None if one is msgspec.UNSET else one for one in held]
                arrays.append(part.array(held))
            except MISFITS as error:
                raise ValueError(f"{field.name} does not fit its column: {error}") from error
        return arrays

    def _array(self, values: Sequence[Any]) -> Any:
        fields = list(self.type)
        return pa.StructArray.from_arrays(self.arrays(values), fields=fields, mask=_nulls(values))

    def plain(self, values: Sequence[Any]) -> Sequence[Any]:
        is_struct = hasattr(self.record.cls, "__struct_config__")
        labels = {
            one.name: one.stored_name if is_struct else one.name for one in self.record.fields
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


def array_codec(described: DataType, held: Any, *, to_utc: Convert = in_utc) -> ArrayCodec:
    """For values of a type, in a column of the Arrow type `held`.

    Args:
        to_utc: see `clock_times`.

    Raises:
        ConfigError: the column is JSON text, and the type cannot be written as JSON.
    """
    if pa.types.is_struct(held):
        parts = [array_codec(one.type, held.field(one.name).type) for one in described.fields]
        return RecordCodec(held, record=described, parts=parts)
    if described.kind == "map" and not is_text(held):
        key, item = map(array_codec, described.items, [one.type for one in held.field(0).type])
        return _MapCodec(held, (dict,), key=key, item=item)
    if pa.types.is_nested(held):
        item = array_codec(described.items[0], held.value_type)
        return _ListCodec(held, (list, tuple, set, frozenset), item=item)
    if described.column_kind == "json":
        return _json_codec(described, held)
    return _scalar_codec(described, held, to_utc)


def _json_codec(described: DataType, held: Any) -> ArrayCodec:
    serde = json_serde(described.annotation or Any)
    return ArrayCodec(
        held,
        store=lambda value: serde.encode(value).decode(),
        load=lambda text: serde.decode(text.encode()) if isinstance(text, str) else text,
    )


def _scalar_codec(described: DataType, held: Any, to_utc: Convert) -> ArrayCodec:
    kind = described.column_kind
    classes = SCALAR_CLASSES[kind], *_MORE_CLASSES.get(kind, ())
    codec = partial(ArrayCodec, held, classes)
    if enums := [one.cls for one in described.walk() if isinstance(one.cls, EnumType)]:
        return ArrayCodec(held, (*enums, *classes), enum_value)
    if pa.types.is_decimal(held):
        return codec(_scaler(held.precision, held.scale), _without_padding)
    match kind:
        case "datetime":
            return codec(to_utc if held.tz else in_utc, _aware_in_utc)
        case "time":
            return codec(_without_zone)
        case "duration" if pa.types.is_integer(held):
            return codec(lambda value: value // _MICROSECOND)
        case "uuid":
            return codec(str if is_text(held) else attrgetter("bytes"))
    return codec()


def is_text(kind: Any) -> bool:
    """Whether an Arrow type holds text, in whichever layout."""
    kind = kind.value_type if pa.types.is_dictionary(kind) else kind
    return kind in (TEXT, pa.string(), pa.string_view())


def each(convert: Convert | None, values: Sequence[Any]) -> Sequence[Any]:
    """Convert the values that are not None."""
    return values if convert is None else [None if one is None else convert(one) for one in values]


def _offsets(values: Sequence[Any]) -> list[int]:
    return list(accumulate((len(one or ()) for one in values), initial=0))


def _nulls(values: Sequence[Any]) -> Any:
    return pa.array([one is None for one in values], pa.bool_())


def _scaler(precision: int, scale: int) -> Convert:
    """Arrow's own rescaling overflows for long numbers."""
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
