"""Checks that the class for a topic's keys has every field that their producer wrote.

Without one, different keys would be equal.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import cycle
from typing import Any, Final

from flowlog.schema.annotations import describe
from flowlog.schema.class_fields import pydantic_fields
from flowlog.schema.model import ANY_JSON, DataType

_PLAIN_DICT: Final = describe(dict)


def whole_keys(
    kind: Any, decode: Callable[[Any], Any], parse: Callable[[Any], Any] = lambda parts: parts
) -> Callable[[Any], Any]:
    """Wrap `decode`, so that it raises ValueError if it leaves a field out.

    `parse` gives its input as dicts and lists.
    """
    described = describe(kind)
    records = {part.name: part for part in described.walk() if part.kind == "record"}
    if not records:
        return decode

    def decode_whole(data: Any) -> Any:
        key = decode(data)
        for name in _left_out(described, parse(data), records):
            raise lacking(name)
        return key

    return decode_whole


def lacking(name: object) -> ValueError:
    """The error for a key with this field."""
    return ValueError(
        f"the key has the field {name!r}, which its type lacks, so different keys would be merged;"
        " add the field"
    )


def read_fields(record: DataType) -> dict[str, DataType]:
    """The types of a record's fields, under each name that they are read by."""
    types = {record.tag[0]: DataType("json", symbols=record.tag[1:])} if record.tag else {}
    types |= {name: field.type for field in record.fields for name in field.read_names}
    for info in (pydantic_fields(record.cls) or {}).values():
        for alias in getattr(info.validation_alias, "choices", [info.validation_alias]):
            if len(path := getattr(alias, "path", [])) > 1:
                types[path[0]] = _PLAIN_DICT
    return types


def _left_out(described: DataType, datum: Any, records: Mapping[str, DataType]) -> list[Any]:
    """The fields of the datum that the type drops. Of a union, the branch that keeps the most counts."""
    if not isinstance(datum, dict | list):
        return []
    branches = described.items if described.kind == "union" else [described]
    by_branch = (_left_out_by(branch, datum, records) for branch in branches)
    return min((names for names in by_branch if names is not None), key=len, default=[])


def _left_out_by(branch: DataType, datum: Any, records: Mapping[str, DataType]) -> list[Any] | None:
    """The fields of the datum that one branch drops; None if the datum is of another branch."""
    branch = records[branch.name] if branch.kind == "reference" else branch
    if branch.form == "root":
        return _left_out(branch.fields[0].type, datum, records)
    parts = dict(enumerate(datum)) if isinstance(datum, list) else datum
    if (types := _part_types(branch, datum)) is None:
        return None
    dropped: list[Any] = []
    for name, part in parts.items():
        if (part_type := types.get(name)) is None:
            dropped.append(name)
        elif (
            part_type.symbols and not part_type.name and part not in (*part_type.symbols, None)
        ):  # a tag
            return None
        else:
            dropped += _left_out(part_type, part, records)
    return dropped


def _part_types(branch: DataType, datum: Any) -> Mapping[Any, DataType] | None:
    match branch.kind, datum:
        case "list" | "tuple", list():
            return dict(zip(range(len(datum)), cycle(branch.items)))
        case "map", dict():
            return dict.fromkeys(datum, branch.items[1])
        case "record", list() if branch.form == "array":
            return dict(enumerate(read_fields(branch).values()))
        case "record", dict():
            # Computed fields are written, but tell no keys apart.
            computed = getattr(branch.cls, "model_computed_fields", {})
            is_open = getattr(branch.cls, "model_config", {}).get("extra") == "allow"
            others = datum if is_open else [field.alias or name for name, field in computed.items()]
            return dict.fromkeys(others, ANY_JSON) | read_fields(branch)
    return None
