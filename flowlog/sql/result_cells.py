"""Converts the columns of a result to what its writer takes."""

from __future__ import annotations

import re
from typing import Any, Final, Literal

import pyarrow as pa

from .catalog import quoted

Cells = Literal["text", "flat", "json", "typed"]
"""What a result holds: text; text with nested values as JSON; JSON; or types that Parquet has."""

HAS_MONTHS: Final = "an interval has months, which a duration in Parquet lacks"
_NESTED: Final = re.compile(r"(?s)(STRUCT|TUPLE|MAP)\(.*|.*\]")
_NOT_IN_PARQUET: Final = re.compile(r"\b(VARIANT|UNION|BIT|BIGNUM|UHUGEINT|TIME WITH TIME ZONE)\b")
_RESTORED: Final = {"uuid": pa.uuid(), "interval": pa.duration("us")}
"""DuckDB would give a UUID as text, and an interval in a type that Parquet lacks."""


def conversions(names: list[str], types: list[Any], cells: Cells, *, has_months: bool) -> str:
    """A select list. Unless `has_months`, such an interval in a typed result fails with `HAS_MONTHS`."""
    parts = []
    for number, (name, kind) in enumerate(zip(names, types, strict=True), 1):
        value, words = f"#{number}", re.sub(r"""".*?"|'.*?'""", "", str(kind))
        if cells == "json":
            value = f"coalesce(to_json({value})::varchar, 'null')"
        elif cells == "flat" and _NESTED.fullmatch(str(kind)):
            value = f"to_json({value})::varchar"
        elif (
            cells != "typed"
            or _NOT_IN_PARQUET.search(words)
            or (has_months and "INTERVAL" in words)
        ):
            value += "::varchar"
        else:
            value = _stored(value, kind)
        parts.append(f"{value} as {quoted(name)}")
    return ", ".join(parts)


def _needs_restoring(kind: Any) -> bool:
    if kind.id in ("list", "map", "struct"):
        return any(_needs_restoring(one) for _, one in kind.children)
    return kind.id in _RESTORED or (kind.id != "enum" and "INTERVAL" in str(kind))


def _stored(value: str, kind: Any) -> str:
    """With the bytes of each UUID and the microseconds of each interval."""
    if not _needs_restoring(kind):
        return value
    item = f"item{len(str(kind))}"  # An inner type has a shorter name.
    match kind.id:
        case "uuid":
            return f"{value}::blob"
        case "interval":
            return f"if(year({value}) != 0 or month({value}) != 0, error('{HAS_MONTHS}'), epoch_us({value}))"
        case "list":
            return f"list_transform({value}, lambda {item}: {_stored(item, kind.child)})"
        case "map":
            return f"map_from_entries(list_transform(map_entries({value}), lambda {item}: {_packed(item, kind)}))"
        case "struct":
            return f"if({value} is null, null, {_packed(value, kind)})"
    return f"{value}::varchar"


def _packed(value: str, kind: Any) -> str:
    fields = (
        f"{quoted(n)} := {_stored(f'({value}).{quoted(n)}', one)}" for n, one in kind.children
    )
    return f"struct_pack({', '.join(fields)})"


def result_schema(schema: Any, types: list[Any]) -> Any:
    """What the batches that `conversions` gives are cast to. Text stays text."""
    return pa.schema(map(_restored, schema, types))


def _restored(field: Any, kind: Any) -> Any:
    held = field.type
    if held == pa.string() or not _needs_restoring(kind):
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
