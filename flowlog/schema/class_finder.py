"""Infers types from data without a schema, so that a Python class can be generated for it.

A class reads fewer spellings than a column does, so the rules are stricter than those for columns.
"""

from __future__ import annotations

import re
from dataclasses import replace
from decimal import Decimal
from typing import Any, Final

from .inference import TypeFinder
from .model import ANY_JSON, NULL, SCALAR_CLASSES, DataField, DataType, union_of

_RFC_3339: Final = re.compile(
    r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d:\d\d(\.\d{1,6})?(Z|[-+]\d\d:\d\d)?)?", re.ASCII
)
"""The dates and times that a class reads from JSON."""
_NUMBERS: Final = ("int", "float", "decimal")
"""Each of these kinds also holds the values of those before it."""


class ClassFinder(TypeFinder):
    """A `TypeFinder` that finds the type that a class needs for undeclared values.

    Unlike its base, which infers a column's type, it also notes which values are null, and which fields are missing.
    """

    def __init__(self, depth: int = 0) -> None:
        super().__init__(depth=depth, only_iso=True)
        self._added_count = 0
        self.has_nulls = self._has_other_text = False

    def add(self, value: Any, place: Any = None) -> None:
        self._added_count += 1
        if value is None:
            self.has_nulls = True
        elif type(value) is str and not (self._has_other_text or _RFC_3339.fullmatch(value)):
            self._has_other_text = True
        super().add(value, place)

    def _inner(self) -> TypeFinder:
        return ClassFinder(self._depth + 1)

    def class_type(self) -> DataType:
        """The type that reads all values so far. It is "null" without a value."""
        found = self._without_nulls()
        return found.optional(found.is_optional or self.has_nulls)

    def _without_nulls(self) -> DataType:
        categories = self._counts.keys()
        classes = self._classes
        if categories == {"object"} and self.fields:
            count = self._counts["object"]
            fields = (
                DataField(name, finder.class_type(), is_required=finder._added_count == count)
                for name, finder in self.fields.items()
                if isinstance(finder, ClassFinder)
            )
            return DataType("record", fields=tuple(fields))
        if categories == {"list"} and isinstance(self.item, ClassFinder):
            return DataType("list", items=(self.item.class_type(),))
        if classes == {dict}:
            return DataType("map", items=(DataType("text"), ANY_JSON))
        kind = self._data_type().kind
        if kind in ("null", "json"):
            return NULL if kind == "null" else ANY_JSON
        if classes == {int}:
            return DataType("int")
        if kind != "text" and not self._has_other_text:
            return DataType(kind)
        found = (
            DataType(kind) for kind, cls in SCALAR_CLASSES.items() if cls in classes - {Decimal}
        )
        if Decimal in classes and str in classes:  # A Decimal is read from text too.
            return ANY_JSON
        mixed = union_of([*found, *[DataType("float")] * (Decimal in classes)])
        return mixed if classes <= {bool, int, float, Decimal, str} else ANY_JSON


def common_type(first: DataType, other: DataType) -> DataType:
    """The type that reads the values of both, such as the rows of two files."""
    is_optional = first.is_optional or other.is_optional
    if "null" in (first.kind, other.kind):
        return (other if first.kind == "null" else first).optional(is_optional)
    if first.kind in _NUMBERS and other.kind in _NUMBERS:
        return DataType(max(first.kind, other.kind, key=_NUMBERS.index), is_optional)
    if first.kind != other.kind or (first.kind == "union" and first.items != other.items):
        return ANY_JSON
    by_name: dict[str, list[DataField]] = {}
    for field in (*first.fields, *other.fields):
        by_name.setdefault(field.name, []).append(field)
    fields = (
        DataField(
            name,
            common_type(same[0].type, same[-1].type),
            is_required=len(same) == 2 and all(field.is_required for field in same),
        )
        for name, same in by_name.items()
    )
    items = tuple(map(common_type, first.items, other.items))
    return DataType(first.kind, is_optional, items=items, fields=tuple(fields))


def with_declared_kinds(found: DataType, declared: DataType) -> DataType:
    """The type that was found, with the kinds of its declaration where they fit.

    A declaration knows what JSON does not show, such as that `"9.50"` is a decimal.
    """
    is_narrower = found.kind in ("null", "text", "date", "datetime") or (
        found.kind in _NUMBERS and declared.kind in _NUMBERS[_NUMBERS.index(found.kind) :]
    )
    if is_narrower and declared.kind in SCALAR_CLASSES:
        return DataType(declared.kind, found.is_optional)
    if found.kind != declared.kind:
        return found
    types = {field.name: field.type for field in declared.fields}
    fields = (
        replace(field, type=with_declared_kinds(field.type, types.get(field.name, NULL)))
        for field in found.fields
    )
    items = tuple(map(with_declared_kinds, found.items, declared.items))
    return replace(found, fields=tuple(fields), items=items)
