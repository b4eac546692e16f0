"""SQL queries: converts a result's columns for its output format, such as text, JSON or Parquet."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, Literal

import pyarrow as pa

from .catalog import quoted

Cells = Literal["text", "flat", "json", "typed"]
"""What a result holds: text; text with nested values as JSON; JSON; or types that Parquet has."""
SelectList = Callable[[list[str], list[Any]], str]
"""A writer's own conversions, from the names and types of the columns."""

HAS_MONTHS: Final = "an interval has months, which a duration in Parquet lacks"
_NESTED: Final = re.compile(r"(?s)(STRUCT|TUPLE|MAP)\(.*|.*\]")
_NOT_IN_PARQUET: Final = re.compile(r"\b(VARIANT|UNION|BIT|BIGNUM|UHUGEINT|TIME WITH TIME ZONE)\b")
_RESTORED: Final = {"uuid": pa.uuid(), "interval": pa.duration("us")}
"""DuckDB would give a UUID as text, and an interval in a type that Parquet lacks."""
_MONTHS: Final = "year({0}) != 0 or month({0}) != 0"
_FOR_PARQUET: Final = {
    "uuid": "{0}::blob",
    "interval": f"if({_MONTHS}, error('{HAS_MONTHS}'), epoch_us({{0}}))",
    "other with intervals": "{0}::varchar",
}
_FOR_JSON: Final = dict.fromkeys(
    ("timestamp with time zone", "time with time zone"),
    r"regexp_replace({0}::varchar, '[-+]\d\d$', '\0:00')",
)
"""RFC 3339 requires the minutes of an offset, and so do apps."""


def conversions(names: list[str], types: list[Any], cells: Cells, *, has_months: bool) -> str:
    """A select list. Unless `has_months`, such an interval in a typed result fails with `HAS_MONTHS`."""
    parts = []
    for number, (name, kind) in enumerate(zip(names, types, strict=True), 1):
        value = f"#{number}"
        words = re.sub(r"""".*?"|'.*?'""", "", str(kind))
        if cells == "json":
            value = f"coalesce({json_text(value, kind)}, 'null')"
        elif cells == "flat" and _NESTED.fullmatch(str(kind)):
            value = json_text(value, kind)
        elif (
            cells != "typed"
            or _NOT_IN_PARQUET.search(words)
            or (has_months and "INTERVAL" in words)
        ):
            value += "::varchar"
        else:
            value = _converted(value, kind, _FOR_PARQUET)
        parts.append(f"{value} as {quoted(name)}")
    return ", ".join(parts)


def json_text(value: str, kind: Any) -> str:
    """The expression that gives a value of this type as JSON."""
    return f"to_json({_converted(value, kind, _FOR_JSON)})::varchar"


def _type_name(kind: Any) -> str:
    is_other = kind.id not in ("enum", "interval") and "INTERVAL" in str(kind)
    return "other with intervals" if is_other else str(kind.id)


def _contains(kind: Any, names: Collection[str]) -> bool:
    if kind.id in ("list", "map", "struct"):
        return any(_contains(child, names) for _, child in kind.children)
    return _type_name(kind) in names


def _converted(value: str, kind: Any, forms: Mapping[str, str]) -> str:
    """`forms` has the expression for each type that is converted, at any depth."""
    if not _contains(kind, forms):
        return value
    item = f"item{len(str(kind))}"  # An inner type has a shorter name.
    match kind.id:
        case "list":
            return f"list_transform({value}, lambda {item}: {_converted(item, kind.child, forms)})"
        case "map":
            return f"map_from_entries(list_transform(map_entries({value}), lambda {item}: {_packed(item, kind, forms)}))"
        case "struct":
            return f"if({value} is null, null, {_packed(value, kind, forms)})"
    return forms[_type_name(kind)].format(value)


def _packed(value: str, kind: Any, forms: Mapping[str, str]) -> str:
    fields = (
        f"{quoted(n)} := {_converted(f'({value}).{quoted(n)}', child, forms)}"
        for n, child in kind.children
    )
    return f"struct_pack({', '.join(fields)})"


def result_schema(schema: Any, types: list[Any]) -> Any:
    """What the batches that `conversions` gives are cast to. Text stays text."""
    return pa.schema(map(_restored, schema, types))


def _restored(field: Any, kind: Any) -> Any:
    held = field.type
    if held == pa.string() or not _contains(kind, _FOR_PARQUET):
        return field
    if kind.id == "list":
        return field.with_type(pa.list_(_restored(held.value_field, kind.child)))
    if kind.id == "map":
        return field.with_type(
            pa.map_(_restored(held.key_field, kind.key), _restored(held.item_field, kind.value))
        )
    if kind.id == "struct":
        return field.with_type(pa.struct(map(_restored, held, dict(kind.children).values())))
    return field.with_type(_RESTORED[kind.id])
