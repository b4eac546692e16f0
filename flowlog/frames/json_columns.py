"""The fast ways from JSON objects to columns: Arrow does the work, without the GIL.

Objects that are flat and all alike are split at their commas, which takes half the time of parsing
them. Both ways decline whatever they might not read exactly as `Layout` does.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv
import pyarrow.json

from .formats import DOUBLE_DIGITS
from .layout import ValueColumn
from .shapes import EXACT_IN_DOUBLE, TIME_PATTERNS

_LONG_FRACTION: Final = r"(^|[\s:,\[])-?(0\.0*[1-9]\d{{{}}}|{})".format(
    DOUBLE_DIGITS,
    "|".join(rf"[1-9]\d{{{n}}}\.\d{{{DOUBLE_DIGITS - n}}}" for n in range(DOUBLE_DIGITS)),
)
"""A number with more digits than a double has."""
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
    values: Any, columns: Sequence[ValueColumn], *, allows_others: bool
) -> dict[str, Any] | None:
    """An array for each column; None unless every value is null or an object that fits them.

    Args:
        values: a `large_binary` array, not empty.
        columns: what to read.
        allows_others: whether the objects may have more fields.
    """
    if any(one.in_json is None for one in columns):
        return None
    if values.null_count:
        values = values.fill_null(_NO_FIELDS)
    lines = pc.binary_join_element_wise(values, _EMPTY, _NEWLINE)
    text = lines.buffers()[2][: pc.sum(pc.binary_length(lines)).as_py()]
    types = {one.key: one.in_json for one in columns}
    try:
        arrays = _split(values, text, types, allows_others)
        if arrays is None:
            arrays = _parse(values, text, types, allows_others)
        if arrays is None or not all(_is_exact(arrays[c.key], c.field.type) for c in columns):
            return None
        return {one.field.name: arrays[one.key].cast(one.field.type) for one in columns}
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return None


def _split(
    values: Any, text: Any, types: dict[str, Any], allows_others: bool
) -> dict[str, Any] | None:
    """For objects with the fields of the first, in its order, and no comma or escape in a value."""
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
    whole = pa.Array.from_buffers(
        pa.large_binary(), 1, [None, pa.array([0, text.size]).buffers()[1], text]
    )
    if not pc.match_substring_regex(whole, rf"^(?:{','.join(fields)}\}}\n)*$")[0].as_py():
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
    last, arrays = next(reversed(starts)), {}
    for key, kind in types.items():
        cells = _cells(table[key].chunk(0), starts[key], "}" if key == last else "", kind)
        if kind == pa.float64() and _has_long_fraction(cells):
            return None
        arrays[key] = pa.nulls(len(cells)) if kind == pa.null() else cells.cast(kind)
    return arrays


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
    kinds = [kind for key, array in arrays.items() for _, kind in _leaves(array, types[key])]
    if table.num_rows != len(values) or (pa.float64() in kinds and _has_long_fraction(values)):
        return None
    return arrays


def _are_in_braces(values: Any) -> bool:
    """Then each is one or more whole objects, or the lines are not JSON: `}` never precedes `{` in it."""
    if not pc.all(pc.starts_with(values, "{")).as_py():
        return False
    if pc.all(pc.ends_with(values, "}")).as_py():
        return True
    return bool(pc.all(pc.match_substring_regex(values, r"\}\s*$")).as_py())


def _has_long_fraction(texts: Any) -> bool:
    if (pc.max(pc.binary_length(texts)).as_py() or 0) <= DOUBLE_DIGITS:
        return False
    return bool(pc.any(pc.match_substring_regex(texts, _LONG_FRACTION)).as_py())


def _leaves(array: Any, kind: Any) -> Iterator[tuple[Any, Any]]:
    if pa.types.is_struct(kind):
        for at, field in enumerate(kind):
            yield from _leaves(array.field(at), field.type)
    elif pa.types.is_list(kind):
        yield from _leaves(array.flatten(), kind.value_type)
    else:
        yield array, kind


def _is_exact(column: Any, column_type: Any) -> bool:
    """Whether no double stands for a larger integer, and all text for a time is one."""
    for array, kind in _leaves(column, column_type):
        if kind == pa.float64():
            if (pc.max(pc.abs(array)).as_py() or 0) >= EXACT_IN_DOUBLE:
                return False
        elif pattern := TIME_PATTERNS.get(kind):
            are_times = pc.match_substring_regex(array, f"^{pattern}$")
            if pc.all(are_times).as_py() is False:
                return False
    return True
