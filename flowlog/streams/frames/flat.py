"""Fast path from dataframe columns to objects, for classes of text, numbers and booleans.

It builds no dict for each row.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from inspect import Parameter, signature
from typing import Any, Final

import msgspec
import pyarrow as pa
from msgspec import inspect

from flowlog.streams.serdes.typed_json import models_in

from .arrays import is_text

_FITS: Final = [
    (inspect.StrType(), is_text),
    (inspect.IntType(), pa.types.is_integer),
    (inspect.FloatType(), lambda kind: kind in (pa.float64(), pa.float32())),
    (inspect.BoolType(), pa.types.is_boolean),
]
"""The types without constraints, and the columns whose every value they take unchanged."""


class FlatClass:
    """A builder of the objects of a class with only plain fields from columns; see `flat_class`."""

    def __init__(self, kind: type, fields: Mapping[str, tuple[Any, bool]]) -> None:
        """`fields`: the test of each one's column, and whether it may be None."""
        self._kind = kind
        self._fields = fields

    def values(self, table: Any) -> list[Any] | None:
        """An object for each row.

        None if the types of the columns do not prove that the rows are valid.
        """
        if set(table.column_names) != self._fields.keys():
            return None
        for name, (fits, is_nullable) in self._fields.items():
            if not fits(table[name].type) or (table[name].null_count and not is_nullable):
                return None
        return list(map(self._kind, *(table[name].to_pylist() for name in self._fields)))


def flat_class(kind: Any) -> FlatClass | None:
    """The builder for a Struct or dataclass that takes only plain fields, by position; else None."""
    if not isinstance(kind, type) or models_in(kind):
        return None
    if not issubclass(kind, msgspec.Struct) and not dataclasses.is_dataclass(kind):
        return None
    described: Any = inspect.type_info(kind)
    fields = {}
    for field in described.fields:
        members = field.type.types if isinstance(field.type, inspect.UnionType) else [field.type]
        present = [member for member in members if member != inspect.NoneType()]
        if (
            fits := next((fits for plain_type, fits in _FITS if present == [plain_type]), None)
        ) is None:
            return None
        fields[field.name] = fits, len(present) < len(members)
    parameters = [
        (parameter.name, parameter.kind) for parameter in signature(kind).parameters.values()
    ]
    is_positional = parameters == [(name, Parameter.POSITIONAL_OR_KEYWORD) for name in fields]
    return FlatClass(kind, fields) if fields and is_positional else None
