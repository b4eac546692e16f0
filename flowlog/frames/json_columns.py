"""The fast ways from JSON objects to columns: Arrow does the work, without the GIL.

Objects that are flat and all alike are split at their commas, which takes half the time of parsing
them. Both ways decline whatever they might not read exactly as `Layout` does.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.json

from flowlog.schema.model import DataType
from flowlog.schema.value_reading import EXACT_IN_DOUBLE, MISFITS, read_scalar

from .json_values import SAFE_DIGITS, json_number
from .layout import ValueColumn
from .value_arrays import column_type, text_array

_LONG_NUMBER: Final = rf"[\s:,\[]-?[\d.]{{{SAFE_DIGITS + 1}}}[\d.eE]"
_TINY_NUMBER: Final = r"[\s:,\[]-?[\d.]+[eE]-\d{3}"
"""A double keeps all other numbers below `EXACT_IN_DOUBLE`."""
_BETWEEN_VALUES: Final = bytes.maketrans(b",:[]{}", b" " * 6)
_INFERRED_FLOAT: Final = DataType("float", is_inferred=True)
_EMPTY: Final = pa.scalar(b"", pa.large_binary())
_NEWLINE: Final = pa.scalar(b"\n", pa.large_binary())
_NO_FIELDS: Final = pa.scalar(b"{}", pa.large_binary())

_FIELD_START: Final = re.compile(rb'[{ ]?"([\w.@$ -]*)": ?')
_FLAT_FIELDS_MAX: Final = 100
_FLAT_VALUES: Final = {
    pa.string(): r'"[^"\\,\x00-\x1f]*"',
    pa.int64(): r"-?(?:0|[1-9]\d*)",
    pa.float64(): r"-?(?:0|[1-9]\d*)(?:\.\d+)?",
    pa.bool_(): "true|false",
    pa.null(): "null",
}


def parse_objects(
    values: Any, columns: Sequence[ValueColumn], known: Sequence[ValueColumn] | None
) -> dict[str, Any] | None:
    """An array for each column; None unless every value is null or an object that fits them.

    Args:
        values: a `large_binary` array, not empty.
        columns: what to read.
        known: if given, the objects must have no other fields than these, at any depth.
    """
    allows_others, null_count = known is None, values.null_count
    types = {one.key: _in_json(one.type) for one in known or columns}
    if any(one is None for one in types.values()):
        return None
    if values.null_count:
        values = values.fill_null(_NO_FIELDS)
    lines = pc.binary_join_element_wise(values, _EMPTY, _NEWLINE)
    text = lines.buffers()[2][: pc.sum(pc.binary_length(lines)).as_py()]
    try:
        arrays = _split(values, text, types, allows_others)
        is_split = arrays is not None
        if arrays is None and (arrays := _parse(values, text, types, allows_others)) is None:
            return None
        if any(one.has_default and arrays[one.key].null_count > null_count for one in columns):
            return None
        if unsure := [one.key for one in columns if _has_inferred_floats(one.type)]:
            for texts in [arrays[key] for key in unsure] if is_split else _long_fractions(text):
                _check_doubles(texts)
        return {one.field.name: _typed(one.type, arrays[one.key]) for one in columns}
    except (*MISFITS, pa.ArrowNotImplementedError):
        return None


def _in_json(described: DataType) -> Any:
    """The type as which Arrow reads it from JSON, or None if it cannot."""
    match described.kind:
        case "null":
            return pa.null()
        case "bool" | "int" | "float":
            return column_type(described)
        case "list":
            return None if (item := _in_json(described.items[0])) is None else pa.list_(item)
        case "record" if described.form == "object":
            parts = {one.name: _in_json(one.type) for one in described.fields}
            return None if any(one is None for one in parts.values()) else pa.struct(parts)
        case "record" | "map" | "json":
            return None
    return None if described.spelling == "mixed" else pa.string()


def _typed(described: DataType, array: Any) -> Any:
    if described.kind == "record":
        parts = [
            _typed(f.type, one) for f, one in zip(described.fields, array.flatten(), strict=True)
        ]
        for field, part in zip(described.fields, parts, strict=True):
            if field.has_default and part.null_count > array.null_count:
                raise ValueError("a null may stand for a missing field, which has a default")
        return pa.StructArray.from_arrays(parts, array.type.names, mask=array.is_null())
    if described.kind == "list":
        items = _typed(described.items[0], array.values)
        return pa.ListArray.from_arrays(array.offsets, items, mask=array.is_null())
    if described.kind not in ("null", "bool", "int", "float"):
        return text_array(described, array)
    array = array.cast(column_type(described))
    if described.kind == "float" and (pc.max(pc.abs(array)).as_py() or 0) >= EXACT_IN_DOUBLE:
        raise ValueError("a double may stand for a larger integer")
    return array


def _split(
    values: Any, text: Any, types: dict[str, Any], allows_others: bool
) -> dict[str, Any] | None:
    """For objects with the fields of the first, in its order, and no comma or escape in a value.

    It gives the text of the values.
    """
    starts = _field_starts(values[0].as_py())
    if (
        not starts
        or not types.keys() <= starts.keys()
        or not set(types.values()) <= {*_FLAT_VALUES}
    ):
        return None
    if not (allows_others or starts.keys() == types.keys()):
        return None
    anything = "|".join(_FLAT_VALUES.values())
    fields = [
        rf"\Q{start}\E(?:{_FLAT_VALUES.get(types.get(key), anything)}|null)"
        for key, start in starts.items()
    ]
    if not _has_match(text, rf"^(?:{','.join(fields)}\}}\n)*$"):
        return None
    table = pyarrow.csv.read_csv(
        pa.BufferReader(text),
        pyarrow.csv.ReadOptions(
            use_threads=False, block_size=text.size + 1, column_names=list(starts)
        ),
        pyarrow.csv.ParseOptions(quote_char=False),
        pyarrow.csv.ConvertOptions(
            column_types=dict.fromkeys(starts, pa.binary()), include_columns=list(types)
        ),
    )
    if table.num_rows != len(values):
        return None
    last = next(reversed(starts))
    return {
        key: _cells(table[key].chunk(0), starts[key], "}" if key == last else "", kind)
        for key, kind in types.items()
    }


def _field_starts(value: bytes) -> dict[str, str]:
    """What precedes the value of each field, such as `{"a": `. Empty if it is not flat."""
    starts = {}
    for number, part in enumerate(value.split(b",", _FLAT_FIELDS_MAX)):
        found = _FIELD_START.match(part)
        if not found or part.startswith(b"{") != (number == 0) or found[1].decode() in starts:
            return {}
        starts[found[1].decode()] = found[0].decode()
    return starts


def _cells(parts: Any, start: str, end: str, kind: Any) -> Any:
    """The text of the values, without quotes."""
    quote = int(kind == pa.string())
    cells = pc.binary_slice(parts, len(start) + quote, -(len(end) + quote) or 2**30)
    if (is_null := pc.ends_with(parts, f"null{end}")).true_count:
        cells = pc.if_else(is_null, None, cells)
    return cells.cast(pa.string())


def _parse(
    values: Any, text: Any, types: dict[str, Any], allows_others: bool
) -> dict[str, Any] | None:
    if not _are_in_braces(values):
        return None
    table = pyarrow.json.read_json(
        pa.BufferReader(text),
        pyarrow.json.ReadOptions(use_threads=False, block_size=text.size + 1),
        pyarrow.json.ParseOptions(
            explicit_schema=pa.schema(types),
            unexpected_field_behavior="ignore" if allows_others else "error",
        ),
    )
    table.validate(full=True)  # The parser does not check that text is UTF-8.
    arrays = {key: table.column(at).combine_chunks() for at, key in enumerate(types)}
    return arrays if table.num_rows == len(values) else None


def _are_in_braces(values: Any) -> bool:
    """Then each is one or more whole objects, or the lines are not JSON: `}` never precedes `{` in it."""
    if not pc.all(pc.starts_with(values, "{")).as_py():
        return False
    if pc.all(pc.ends_with(values, "}")).as_py():
        return True
    return bool(pc.all(pc.match_substring_regex(values, r"\}\s*$")).as_py())


def _has_inferred_floats(described: DataType) -> bool:
    return any(one.kind == "float" and one.is_inferred for one in described.walk())


def _has_match(text: Any, pattern: str) -> bool:
    whole = pa.Array.from_buffers(
        pa.large_binary(), 1, [None, pa.array([0, text.size]).buffers()[1], text]
    )
    return bool(pc.match_substring_regex(whole, pattern)[0].as_py())


def _long_fractions(text: Any) -> list[Any]:
    """An array of those in some JSON, or no array. Raises ValueError for a number near a double's least."""
    if not _has_match(text, f"{_LONG_NUMBER}|{_TINY_NUMBER}"):
        return []
    data = text.to_pybytes().translate(_BETWEEN_VALUES)
    if _has_match(text, _TINY_NUMBER):
        raise ValueError("a double may lose the digits of a tiny number")
    words = _long(pc.ascii_split_whitespace(pa.array([data]).view(pa.string())).flatten())
    return [words.filter(pc.match_substring_regex(words, r"^-?\d+(\.\d+|(\.\d+)?[eE][-+]?\d+)$"))]


def _long(texts: Any) -> Any:
    return texts.filter(pc.greater(pc.binary_length(texts), SAFE_DIGITS + 1))


def _check_doubles(texts: Any) -> None:
    """Raises one of `MISFITS` if a double would change one of the numbers among them."""
    long = _long(texts)
    printed = long.cast(pa.float64()).cast(pa.string())
    for number in long.filter(pc.not_equal(long, printed)).to_pylist():
        read_scalar(_INFERRED_FLOAT, json_number(number))
