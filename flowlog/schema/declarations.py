"""Derives the column types of SQL and of exports from declared types.

In the types here, the kind "null" means that nothing is declared, so the values decide.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from .model import (
    DECIMAL_PRECISION,
    NULL,
    SCALAR_CLASSES,
    UNKNOWN_DEFAULT,
    DataField,
    DataType,
    Kind,
)

_PREFERRED: Final[Sequence[set[Kind]]] = (
    {"decimal", "datetime", "time", "duration", "uuid", "bytes"},
    {"float", "date"},
    {"int"},
)
"""A kind also reads the stored values of some later kinds, or says more about them than text does."""


def for_columns(described: DataType) -> DataType:
    """The type with only scalars, lists, maps and records, whose fields have their stored names."""
    parts = [for_columns(part) for part in described.items]
    match described.kind:
        case "record" if described.form == "root":
            return for_columns(described.fields[0].type)
        case "record":
            return _record(described)
        case "list" | "set":
            return DataType("list", items=(parts[0],))
        case "tuple" if len(set(parts)) == 1:
            return DataType("list", items=(parts[0],))
        case "map" if parts[0].kind in SCALAR_CLASSES and parts[1].kind != "null":
            return DataType("map", items=tuple(parts))
        case "union":
            return combined(parts, are_alternatives=True)[0]
        case "decimal":
            precision = described.precision or DECIMAL_PRECISION
            scale = described.scale
            fits = scale is not None and 0 <= scale <= precision <= DECIMAL_PRECISION
            return (
                DataType("decimal", precision=precision, scale=scale)
                if fits
                else DataType("decimal")
            )
        case "int" if described.is_unsigned and described.bits == 64:
            return DataType("int", bits=64, is_unsigned=True)
        case kind if kind in SCALAR_CLASSES:
            return DataType(kind, has_zone=described.has_zone, spelling=described.spelling)
    return NULL


def _record(record: DataType) -> DataType:
    """A record's type for columns. Any producer may leave out a field that has a default."""
    fields = [
        DataField(
            field.stored_name,
            for_columns(field.type),
            other_names=field.other_names,
            default=_default(field),
            default_tags=(record.tag,) if record.tag else (),
        )
        for field in record.fields
    ]
    omits = record.omits_defaults or any(field.has_default for field in fields)
    if record.tag:
        name, tag = record.tag
        fields.insert(0, DataField(name, DataType("text" if isinstance(tag, str) else "int")))
    return DataType("record", fields=tuple(fields), form=record.form, omits_defaults=omits)


def _default(field: DataField) -> str | None:
    if field.default is None:
        return UNKNOWN_DEFAULT if field.computes_default else None
    # A default has its bytes in base 64, whatever the field's spelling is.
    is_misspelled = any(part.kind == "bytes" and part.spelling for part in field.type.walk())
    is_empty = field.default in ("null", '""', "[]", "{}")
    return UNKNOWN_DEFAULT if is_misspelled and not is_empty else field.default


def with_times_in_text(described: DataType) -> DataType:
    """The type, with its text marked as possible dates or times.

    SQL compares ISO 8601 text as dates or times, also if it is declared as `str`.
    """
    if described.kind == "text":
        return replace(described, spelling="times")
    return replace(
        described,
        items=(*described.items[:-1], *map(with_times_in_text, described.items[-1:])),
        fields=tuple(
            replace(field, type=with_times_in_text(field.type)) for field in described.fields
        ),
    )


def restored_from_text(found: DataType, declared: DataType) -> DataType:
    """Declares only the decimals, durations and bytes among the text of an inferred type."""
    if found.kind == "text" and declared.kind in ("decimal", "duration", "bytes"):
        return declared
    if found.kind == declared.kind == "list":
        return DataType("list", items=(restored_from_text(found.items[0], declared.items[0]),))
    if found.kind != "record":
        return NULL
    types = {field.name: field.type for field in declared.fields}
    other = declared.items[1] if declared.kind == "map" else NULL
    fields = (
        DataField(field.name, restored_from_text(field.type, types.get(field.name, other)))
        for field in found.fields
    )
    return DataType("record", fields=tuple(fields))


def combined(
    types: Sequence[DataType], *, are_alternatives: bool = False
) -> tuple[DataType, list[tuple[str, ...]]]:
    """One type for several results of `for_columns`, and the paths of the fields on which they differ.

    A record has the fields of all.

    Args:
        are_alternatives: each type describes other values, as in a union, and not the same ones.
    """
    types = list(
        dict.fromkeys(
            described for described in types if are_alternatives or described.kind != "null"
        )
    )
    if len(types) < 2:
        return next(iter(types), NULL), []
    kinds = {described.kind for described in types}
    if len(kinds) > 1:
        best = next((found for group in _PREFERRED if (found := group & kinds)), kinds)
        if len(best) > 1 or (are_alternatives and not kinds <= {"int", "float", "decimal"}):
            return NULL, [()]
        return combined([described for described in types if described.kind in best])[0], [()]
    first = types[0]
    shapes = {(described.form, *(field.name for field in described.fields)) for described in types}
    if len(shapes) > 1 and any(described.form == "array" for described in types):
        return NULL, [()]
    if first.kind == "bytes":  # Their spellings differ.
        return NULL if are_alternatives else first, [()]
    items = []
    fields = []
    paths = []
    for parts in zip(*(described.items for described in types), strict=True):
        item, inner = combined(parts, are_alternatives=are_alternatives)
        items.append(item)
        paths += inner
    by_name: dict[str, list[DataField]] = {}
    for field in (field for described in types for field in described.fields):
        by_name.setdefault(field.name, []).append(field)
    for name, same in by_name.items():
        own, inner = combined(
            [namesake.type for namesake in same], are_alternatives=are_alternatives
        )
        is_in_all = len(same) == len(types) or not are_alternatives
        fields.append(replace(_with_common_default(same, is_in_all), type=own))
        paths += [(name, *path) for path in inner]
    detailed = max(
        types,
        key=lambda described: (
            described.scale or 0,
            described.precision or 0,
            described.is_unsigned,
        ),
    )
    omits = any(described.omits_defaults for described in types)
    return replace(detailed, items=tuple(items), fields=tuple(fields), omits_defaults=omits), paths


def _with_common_default(same: Sequence[DataField], is_in_all: bool) -> DataField:
    """The first of these fields of one name, with the default that they agree on.

    If only some members of a union have a field, only their tags show where its default applies.
    """
    are_tagged = all(field.default_tags for field in same)
    tags = tuple(tag for field in same for tag in field.default_tags if are_tagged)
    defaults = {field.default for field in same if field.default is not None}
    if len(defaults) != 1 or not (is_in_all or are_tagged):
        default = UNKNOWN_DEFAULT if any(field.has_default for field in same) else None
    else:
        [default] = defaults
    return replace(same[0], default=default, default_tags=tags)
