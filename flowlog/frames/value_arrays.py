"""SQL and dataframes: converts one column's decoded values to an Arrow array of its declared or
inferred type.

`value_reading.read_scalar` says what fits. The usual spellings take a faster way, a column at a
time. The conversions raise one of the exceptions in `MISFITS` unless every value fits.
"""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import accumulate, chain, repeat
from operator import attrgetter
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from flowlog.schema.arrow import arrow_type
from flowlog.schema.model import DECIMAL_PRECISION, DataType
from flowlog.schema.spellings import PLAIN
from flowlog.schema.value_reading import INTEGER_PATTERN, MISFITS, as_object, fills_in, read_scalar

from .fine_times import fitted_texts
from .json_values import as_json, as_text

_TAKEN_BY_ARROW: Final[dict[str, set[type]]] = {
    "bool": {bool},
    "int": {int},
    "float": {int, float},
    "text": {str},
    "bytes": {bytes},
}
_READ_BY_MSGSPEC: Final[dict[str, Any]] = {
    "duration": list[timedelta | None],
    "bytes": list[bytes | None],
}


def column_type(described: DataType) -> Any:
    return arrow_type(described, "query")


def value_array(described: DataType, values: Sequence[Any]) -> Any:
    kind = described.kind
    classes = set(map(type, values)) - {NoneType}
    if not classes:
        return pa.nulls(len(values), column_type(described))
    if classes <= _TAKEN_BY_ARROW.get(kind, set()):
        return pa.array(values, column_type(described))
    if kind == "json" or described.spelling == "mixed":
        return pa.array(_each(as_json if kind == "json" else as_text, values), pa.string())
    if kind in ("list", "map", "record"):
        return _nested_array(described, values, classes)
    if classes == {str}:
        return text_array(described, pa.array(values, pa.string()))
    return _scalar_array(described, _each(partial(read_scalar, described), values))


def fitted_array(described: DataType, stored: Any) -> Any:
    """Like `value_array`, from an array of the values as they are stored."""
    kind = described.kind
    final = column_type(described)
    if stored.null_count == len(stored):
        return pa.nulls(len(stored), final)
    if pa.types.is_nested(stored.type) or pa.types.is_nested(final):
        return _fitted_parts(described, stored)
    if stored.type == pa.string() and kind != "json":
        return text_array(described, stored)
    if (stored.type == final and kind != "json") or (
        pa.types.is_integer(stored.type) and kind in ("int", "float")
    ):
        return stored.cast(final)
    return value_array(described, stored.to_pylist())


def _fitted_parts(described: DataType, stored: Any) -> Any:
    kind = described.kind
    nulls = stored.is_null()
    if kind == "list" and pa.types.is_list(stored.type):
        items = fitted_array(described.items[0], stored.values)
        return pa.ListArray.from_arrays(stored.offsets, items, mask=nulls)
    if kind == "map" and pa.types.is_map(stored.type):
        keys, items = map(fitted_array, described.items, (stored.keys, stored.items))
        return pa.MapArray.from_arrays(stored.offsets, keys, items, mask=nulls)
    if not (described.fields and pa.types.is_struct(stored.type)):
        raise TypeError(f"a value is no {kind}")
    found = dict(zip(stored.type.names, stored.flatten(), strict=True))
    names = [field.name for field in described.fields]
    if (
        not {field.name for field in described.fields if fills_in(described, field)}
        <= set(found)
        <= set(names)
    ):
        raise ValueError("a record has other fields")
    missing = pa.nulls(len(stored))
    parts = [fitted_array(field.type, found.get(field.name, missing)) for field in described.fields]
    return pa.StructArray.from_arrays(parts, names, mask=nulls)


def text_array(described: DataType, texts: Any) -> Any:
    """From an array of the strings that spell some scalars."""
    if described.kind == "text":
        return texts
    texts = fitted_texts(described, texts)
    with suppress(*MISFITS):
        if pattern := _plain_pattern(described):
            if pc.all(pc.match_substring_regex(texts, f"^(?:{pattern})$"), min_count=0).as_py():
                return _cast(described, texts)
        elif (
            not described.is_inferred
            and described.spelling in ("", "iso8601")
            and (kind := _READ_BY_MSGSPEC.get(described.kind))
        ):
            return _scalar_array(described, msgspec.convert(texts.to_pylist(), kind))
    coded = texts.dictionary_encode()
    values = _each(partial(read_scalar, described), coded.dictionary.to_pylist())
    return _scalar_array(described, values).take(coded.indices)


def _plain_pattern(described: DataType) -> str | None:
    """The texts that `_cast` reads as `read_scalar` does, or else refuses."""
    if described.kind in ("date", "datetime", "time"):
        return PLAIN[described.kind].pattern.replace("2[0-8]", "2[0-9]")  # Arrow knows leap years.
    if described.kind == "decimal" and not described.is_inferred:
        scale = described.scale or 0
        whole = (described.precision or DECIMAL_PRECISION) - scale
        start = rf"-?\d{{1,{min(whole, 24)}}}" if whole else "-?0"
        zeros = max(0, DECIMAL_PRECISION - min(whole, 24) - scale)  # More would overflow.
        return rf"{start}(?:\.\d{{0,{scale}}}0{{0,{zeros}}})?"
    if described.kind == "uuid" and not described.is_inferred:
        return "-".join(f"[0-9a-fA-F]{{{count}}}" for count in (8, 4, 4, 4, 12))
    return INTEGER_PATTERN if described.kind == "int" and not described.is_inferred else None


def _cast(described: DataType, texts: Any) -> Any:
    if described.kind == "uuid":
        filled = texts.fill_null(str(UUID(int=0))).cast(pa.binary(36))
        digits = filled.buffers()[1][36 * filled.offset :][: 36 * len(filled)].to_pybytes()
        packed = pa.py_buffer(unhexlify(digits.translate(None, b"-")))
        ids = pa.Array.from_buffers(pa.binary(16), len(filled), [None, packed])
        texts = pc.if_else(texts.is_null(), None, ids)
    if described.kind == "time":
        texts = pc.binary_replace_slice(texts, 0, 0, "1970-01-01T").cast(pa.timestamp("us"))
    return texts.cast(column_type(described))


def _scalar_array(described: DataType, values: Sequence[Any]) -> Any:
    if described.kind == "uuid":
        values = _each(attrgetter("bytes"), values)
    return pa.array(values, column_type(described))


def _nested_array(described: DataType, values: Sequence[Any], classes: set[type]) -> Any:
    if described.kind != "list" and (list in classes or described.omits_defaults):
        values = [as_object(described, value) for value in values]
        classes = set(map(type, values)) - {NoneType}
    if not classes <= ({list, tuple} if described.kind == "list" else {dict}):
        raise TypeError(f"a value is no {described.kind}")
    nulls = pa.array([value is None for value in values], pa.bool_())
    values = [value or {} for value in values]
    if described.kind == "record":
        names = [field.name for field in described.fields]
        if not set(names).issuperset(chain.from_iterable(values)):
            raise ValueError("an object has another field")
        parts = [
            value_array(field.type, field_values(values, field.name)) for field in described.fields
        ]
        return pa.StructArray.from_arrays(parts, names, mask=nulls)
    offsets = pa.array(list(accumulate(map(len, values), initial=0)), pa.int32())
    firsts = value_array(described.items[0], list(chain.from_iterable(values)))
    if described.kind == "list":
        return pa.ListArray.from_arrays(offsets, firsts, mask=nulls)
    items = value_array(described.items[1], list(chain.from_iterable(map(dict.values, values))))
    return pa.MapArray.from_arrays(offsets, firsts, items, mask=nulls)


def map_keys(array: Any, *path: str) -> Iterator[tuple[tuple[str, ...], Any]]:
    """The path and the keys of each map within an array, if its keys are text."""
    if pa.types.is_map(array.type):
        if array.type.key_type == pa.string():
            yield path, array.keys
        yield from map_keys(array.items, *path, "")
    elif pa.types.is_list(array.type):
        yield from map_keys(array.values, *path)
    elif pa.types.is_struct(array.type):
        for name in array.type.names:
            yield from map_keys(array.field(name), *path, name)


def field_values(objects: Sequence[dict[str, Any]], name: str) -> list[Any]:
    return list(map(dict.get, objects, repeat(name)))


def _each(convert: Any, values: Sequence[Any]) -> list[Any]:
    return [None if value is None else convert(value) for value in values]
