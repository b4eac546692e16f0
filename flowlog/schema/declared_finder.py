"""Chooses column types for SQL and exports from a declared type and the actual values.

The declaration may be incomplete, or newer than the values. A *finder* (`TypeFinder`) takes the
values of one column or field, and gives a type that holds them all.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from .inference import Doubt, FieldPath, TypeFinder, decimal_column
from .model import ANY_JSON, DECIMAL_PRECISION, SCALAR_CLASSES, DataType
from .value_reading import MISFITS, as_object, digits_of, read_scalar

LEAST_SCALE: Final = 2
"""Of a decimal that declares none. With 18, the product of two prices would overflow in SQL."""


def finder_for(declared: DataType, depth: int = 1) -> TypeFinder:
    """The finder for a declared type, which is a result of `declarations.for_columns`."""
    if declared.kind == "null":
        return TypeFinder(depth=depth)
    if declared.spelling == "times":
        return _TimeTextFinder(replace(declared, spelling=""), depth)
    if declared.kind in SCALAR_CLASSES:
        return _ScalarFinder(declared, depth)
    return (_MapFinder if declared.kind == "map" else _NestedFinder)(declared, depth)


class _ScalarFinder(TypeFinder):
    """A finder of the type of values that are declared as scalars.

    The declared type holds until a value does not fit it. Then the type is inferred.
    """

    def __init__(self, declared: DataType, depth: int) -> None:
        super().__init__(depth=depth)
        self._declared = declared
        self._open = replace(declared, precision=None, scale=None, has_zone=None)
        self._misfit: tuple[Any, Any] | None = None
        self._zones: set[bool] = set()
        self._digits = 0, declared.scale or 0
        self.is_text_for_good = declared.kind == "text"

    def add(self, value: Any, place: Any = None) -> None:
        super().add(value, place)
        if value is None or self._misfit:
            return
        try:
            typed = read_scalar(self._open, value)
        except MISFITS:
            self._misfit = value, place
            return
        if self._open.kind == "datetime":
            self._zones.add(typed.tzinfo is not None)
        elif self._open.kind == "decimal":
            whole, places = digits_of(typed)
            self._digits = max(whole, self._digits[0]), max(places, self._digits[1])
            if sum(self._digits) > DECIMAL_PRECISION:
                self._misfit = value, place

    @property
    def is_final(self) -> bool:
        declared = self._declared
        if declared.kind == "datetime" and declared.has_zone is None:
            return not self._misfit and True in self._zones  # One time with a zone decides.
        return self.data_type() == declared

    def data_type(self) -> DataType:
        if self._misfit:
            return super().data_type()
        declared = self._declared
        whole, scale = self._digits
        if declared.kind == "datetime":
            zones = self._zones or {declared.has_zone is not False}
            return replace(declared, has_zone=min(zones) if len(zones) == 1 else None)
        if declared.kind != "decimal":
            return declared
        if declared.scale is None:
            scale = max(scale, min(LEAST_SCALE, DECIMAL_PRECISION - whole))
        elif scale == declared.scale and whole + scale <= (declared.precision or 0):
            return declared
        return decimal_column(whole, scale)

    def own_doubt(self, path: FieldPath) -> Doubt | None:
        if not self._misfit:
            return None
        kind = self._declared.kind
        looks_like = "number" if kind in ("int", "float") else kind
        reason = f"does not fit a column of the declared type {kind}"
        return Doubt(path, *self._misfit, reason, looks_like)


class _TimeTextFinder(_ScalarFinder):
    """A finder of the type of declared text that may spell times.

    It is text, unless all values are ISO 8601 of one type: dates, local times or instants.
    """

    def __init__(self, declared: DataType, depth: int) -> None:
        super().__init__(declared, depth)
        self._times = TypeFinder(only_iso=True)

    def add(self, value: Any, place: Any = None) -> None:
        super().add(value, place)
        self._times.add(value, place)

    def data_type(self) -> DataType:
        found = self._times.data_type()
        is_time = found.kind in ("null", "date", "datetime") and self._times.is_uniform
        return found if is_time else super().data_type()


class _NestedFinder(TypeFinder):
    """A finder of the type of a declared list or record.

    Fields that are not declared are inferred.
    """

    def __init__(self, declared: DataType, depth: int) -> None:
        super().__init__(depth=depth)
        self._declared = declared
        self.fields = {field.name: finder_for(field.type, depth + 1) for field in declared.fields}
        self.item = finder_for(declared.items[0], depth + 1) if declared.items else None
        super().add([] if self.item else {})

    def add(self, value: Any, place: Any = None) -> None:
        super().add(as_object(self._declared, value), place)

    @property
    def is_final(self) -> bool:
        parts = [self.item] if self.item else self.fields.values()
        return self.data_type().kind == self._declared.kind and all(part.is_final for part in parts)

    def data_type(self) -> DataType:
        if (found := super().data_type()).kind != "record":
            return found
        declared = {field.name: field for field in self._declared.fields}
        fields = tuple(
            replace(declared.get(field.name, field), type=field.type) for field in found.fields
        )
        return replace(self._declared, fields=fields)


class _MapFinder(TypeFinder):
    """A finder of the types of a declared map's keys and values.

    A value that is no map makes it JSON.
    """

    def __init__(self, declared: DataType, depth: int) -> None:
        super().__init__(depth=depth)
        self._declared = declared
        self._keys, self._values = (finder_for(part, depth + 1) for part in declared.items)
        self._misfit: tuple[Any, Any] | None = None

    def add(self, value: Any, place: Any = None) -> None:
        entries = as_object(self._declared, value)
        if type(entries) is dict and None not in entries:
            for key, entry_value in entries.items():
                self._keys.add(key, place)
                self._values.add(entry_value, place)
        elif value is not None:
            self._misfit = self._misfit or (value, place)

    @property
    def is_final(self) -> bool:
        return not self._misfit and self._keys.is_final and self._values.is_final

    def data_type(self) -> DataType:
        items = self._keys.data_type(), self._values.data_type()
        return ANY_JSON if self._misfit else replace(self._declared, items=items)

    def leaves(self, *path: str | None) -> Iterator[tuple[FieldPath, TypeFinder]]:
        if self._misfit:
            yield path, self
        else:
            yield from self._keys.leaves(*path, None)
            yield from self._values.leaves(*path, None)

    def own_doubt(self, path: FieldPath) -> Doubt | None:
        return (
            Doubt(path, *self._misfit, "is not the declared map", "map") if self._misfit else None
        )
