"""The fast way from JSON objects to columns: Arrow parses them, without the GIL.

It declines whatever it might not read exactly as `Layout` does.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from .formats import DOUBLE_DIGITS
from .layout import ValueColumn
from .shapes import EXACT_IN_DOUBLE, TIME_PATTERNS

_LONG_FRACTION: Final = r"[\s:,\[]-?(0\.0*[1-9]\d{{{}}}|{})".format(
    DOUBLE_DIGITS,
    "|".join(rf"[1-9]\d{{{n}}}\.\d{{{DOUBLE_DIGITS - n}}}" for n in range(DOUBLE_DIGITS)),
)
"""A number with more digits than a double has."""
_EMPTY: Final = pa.scalar(b"", pa.large_binary())
_NEWLINE: Final = pa.scalar(b"\n", pa.large_binary())
_NO_FIELDS: Final = pa.scalar(b"{}", pa.large_binary())


def parse_objects(
    values: Any, columns: Sequence[ValueColumn], *, allows_others: bool
) -> dict[str, Any] | None:
    """An array for each column; None unless every value is null or an object that fits them.

    Args:
        values: a `large_binary` array.
        columns: what to read.
        allows_others: whether the objects may have more fields.
    """
    if any(one.in_json is None for one in columns):
        return None
    if values.null_count:
        values = values.fill_null(_NO_FIELDS)
    if not _are_in_braces(values):
        return None
    lines = pc.binary_join_element_wise(values, _EMPTY, _NEWLINE)
    text = lines.buffers()[2][: pc.sum(pc.binary_length(lines)).as_py()]
    try:
        table = pyarrow.json.read_json(
            pa.BufferReader(text),
            pyarrow.json.ReadOptions(use_threads=False, block_size=text.size + 1),
            pyarrow.json.ParseOptions(
                explicit_schema=pa.schema([(one.key, one.in_json) for one in columns]),
                unexpected_field_behavior="ignore" if allows_others else "error",
            ),
        )
        if table.num_rows != len(values):
            return None
        table.validate(full=True)  # The parser does not check that text is UTF-8.
        arrays = [table.column(at).combine_chunks() for at in range(len(columns))]
        pairs = list(zip(arrays, columns, strict=True))
        leaves = [leaf for array, one in pairs for leaf in _leaves(array, one.field.type)]
        if not _are_exact(leaves, values):
            return None
        return {one.field.name: array.cast(one.field.type) for array, one in pairs}
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError):
        return None


def _are_in_braces(values: Any) -> bool:
    """Then each is one or more whole objects, or the lines are not JSON: `}` never precedes `{` in it."""
    if not pc.all(pc.starts_with(values, "{")).as_py():
        return False
    if pc.all(pc.ends_with(values, "}")).as_py():
        return True
    return bool(pc.all(pc.match_substring_regex(values, r"\}\s*$")).as_py())


def _leaves(array: Any, kind: Any) -> Iterator[tuple[Any, Any]]:
    if pa.types.is_struct(kind):
        for at, field in enumerate(kind):
            yield from _leaves(array.field(at), field.type)
    elif pa.types.is_list(kind):
        yield from _leaves(array.flatten(), kind.value_type)
    else:
        yield array, kind


def _are_exact(leaves: Sequence[tuple[Any, Any]], values: Any) -> bool:
    has_doubles = False
    for array, kind in leaves:
        if kind == pa.float64():
            has_doubles = True
            if (pc.max(pc.abs(array)).as_py() or 0) >= EXACT_IN_DOUBLE:
                return False
        elif pattern := TIME_PATTERNS.get(kind):
            are_times = pc.match_substring_regex(array, f"^{pattern}$")
            if pc.all(are_times).as_py() is False:
                return False
    return not (has_doubles and pc.any(pc.match_substring_regex(values, _LONG_FRACTION)).as_py())
