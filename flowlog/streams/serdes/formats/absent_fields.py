"""Maps the keys that a `TypedDict` may lack to nulls and back, because Avro has no absent fields."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from flowlog.schema.model import DataField, DataType


def with_nulls(described: DataType) -> DataType:
    """The type in which each field that may be absent is optional, with the default None."""

    def field(declared: DataField) -> DataField:
        field_type = with_nulls(declared.type)
        if _null_is_absence(declared):
            return replace(declared, type=field_type.optional(), default="null")
        return replace(declared, type=field_type)

    items = map(with_nulls, described.items)
    fields = map(field, described.fields)
    return replace(described, items=tuple(items), fields=tuple(fields))


class AbsentFields:
    """A converter that removes the nulls for absent fields from the plain values of one type."""

    def __init__(self, described: DataType) -> None:
        self._type = described
        self._records = {part.name: part for part in described.walk() if part.kind == "record"}
        self.are_possible = any(
            _null_is_absence(field) for part in described.walk() for field in part.fields
        )

    def without_nulls(self, plain: Any, described: DataType | None = None) -> Any:
        described = described or self._type
        if not isinstance(plain, dict | list):
            return plain
        if described.kind == "reference":
            return self.without_nulls(plain, self._records[described.name])
        if described.form == "root":
            return self.without_nulls(plain, described.fields[0].type)
        if described.kind == "union":
            return self.without_nulls(
                plain, max(described.items, key=lambda member: _fit(member, plain))
            )
        if isinstance(plain, list):
            items = described.items if described.kind == "tuple" else ()
            if len(items) != len(plain):
                items = (described.items[:1] or (described,)) * len(plain)
            return list(map(self.without_nulls, plain, items))
        if described.kind == "map":
            return {
                key: self.without_nulls(value, described.items[1]) for key, value in plain.items()
            }
        fields = {field.stored_name: field for field in described.fields}
        return {
            name: self.without_nulls(value, fields[name].type) if name in fields else value
            for name, value in plain.items()
            if not (value is None and name in fields and _null_is_absence(fields[name]))
        }


def _null_is_absence(field: DataField) -> bool:
    return field.may_be_unset and not field.type.is_optional


def _fit(member: DataType, plain: Any) -> tuple[bool, int]:
    """Score how well a member of a union fits a value. The right member scores highest."""
    if isinstance(plain, list):
        return member.kind in ("list", "set", "tuple"), 0
    names = {field.stored_name for field in member.fields}
    return member.kind in ("record", "map", "reference"), -len(names ^ plain.keys())
