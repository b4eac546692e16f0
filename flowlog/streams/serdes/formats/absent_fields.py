"""Avro has no absent fields, so a key that a `TypedDict` may lack is written as null."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from flowlog.schema.model import DataField, DataType


def with_nulls(described: DataType) -> DataType:
    """The type in which each field that may be absent is optional, with the default None."""

    def field(one: DataField) -> DataField:
        own = with_nulls(one.type)
        if _null_is_absence(one):
            return replace(one, type=own.optional(), default="null")
        return replace(one, type=own)

    items, fields = map(with_nulls, described.items), map(field, described.fields)
    return replace(described, items=tuple(items), fields=tuple(fields))


class AbsentFields:
    """Takes those nulls out of the plain values of one type."""

    def __init__(self, described: DataType) -> None:
        self._type = described
        self._records = {one.name: one for one in described.walk() if one.kind == "record"}
        self.are_possible = any(_null_is_absence(f) for t in described.walk() for f in t.fields)

    def without_nulls(self, plain: Any, described: DataType | None = None) -> Any:
        described = described or self._type
        if not isinstance(plain, dict | list):
            return plain
        if described.kind == "reference":
            return self.without_nulls(plain, self._records[described.name])
        if described.form == "root":
            return self.without_nulls(plain, described.fields[0].type)
        if described.kind == "union":
            return self.without_nulls(plain, max(described.items, key=lambda t: _fit(t, plain)))
        if isinstance(plain, list):
            items = described.items if described.kind == "tuple" else ()
            if len(items) != len(plain):
                items = (described.items[:1] or (described,)) * len(plain)
            return list(map(self.without_nulls, plain, items))
        if described.kind == "map":
            return {key: self.without_nulls(one, described.items[1]) for key, one in plain.items()}
        fields = {one.stored_name: one for one in described.fields}
        return {
            name: self.without_nulls(one, fields[name].type) if name in fields else one
            for name, one in plain.items()
            if not (one is None and name in fields and _null_is_absence(fields[name]))
        }


def _null_is_absence(field: DataField) -> bool:
    return field.may_be_unset and not field.type.is_optional


def _fit(member: DataType, plain: Any) -> tuple[bool, int]:
    """The member of a union that holds the value has the greatest."""
    if isinstance(plain, list):
        return member.kind in ("list", "set", "tuple"), 0
    names = {one.stored_name for one in member.fields}
    return member.kind in ("record", "map", "reference"), -len(names ^ plain.keys())
