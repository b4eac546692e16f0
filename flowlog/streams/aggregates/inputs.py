"""Finds the fields and functions that the columns of `fl.agg` read, and infers their types."""

from __future__ import annotations

import keyword
import typing
from collections.abc import Callable
from dataclasses import dataclass, replace
from operator import attrgetter, itemgetter
from types import UnionType
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.annotations import field_annotations
from flowlog.schema.class_fields import is_generic
from flowlog.streams.functions.result_types import column_type
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.probe import picked_type
from flowlog.streams.serdes.resolve import without_none
from flowlog.streams.serdes.typed_json import is_dict, type_name

Of = str | Callable[[Any], Any]
"""A field of the value, or a function of it."""

_KEPT_BY_JSON: Final = (bool, int, float, str)
"""A state needs no type for these. With one, stored windows would have another layout."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Input:
    """The values that one column aggregates. Any of them may be None, whatever its type says.

    column: the column's name.
    record_type: the type of the records that the values are read from.
    label: the field's name, or for a function the column's name in parentheses.
    variable: holds a value in the generated code; "" if the column reads nothing.
    code: the expression that reads a value from the record `v`.
    read: the function that does the same.
    type: the values' type, without None.
    declared_type: the same, or a more exact one that only `Serde.row_type` gives.
    is_optional: their type allows None.
    is_generic: their type was filled in; see `is_generic`.
    """

    column: str
    record_type: Any
    label: str = ""
    variable: str = ""
    code: str = ""
    read: Callable[[Any], Any] = lambda record: record
    type: Any = Any
    declared_type: Any = Any
    is_optional: bool = False
    is_generic: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether the values are read from JSON without a type."""
        return self.type in (Any, bool, int, float)

    def may_be(self, *classes: Any) -> bool:
        """False if the values' type rules out these classes."""
        return _may_be(self.type, classes)


class Inputs:
    """The inputs of one aggregation. Columns of the same field or function share a variable."""

    def __init__(self, record_type: Any, row_type: Any) -> None:
        self.record_type = record_type
        self._row_type = row_type
        self.distinct: dict[Of, Input] = {}
        """The input of the first column of each field or function."""

    def add(self, column: str, of: Of | None) -> Input:
        """The input of a column. Raises ConfigError if the field is missing, or its type unknown."""
        if of is None:
            return Input(column=column, record_type=self.record_type)
        if of not in self.distinct:
            self.distinct[of] = self._new_input(column, of)
        label = of if isinstance(of, str) else f"({column})"
        return replace(self.distinct[of], column=column, label=label)

    def _new_input(self, column: str, of: Of) -> Input:
        variable = f"x{len(self.distinct)}"
        read, code = self._reader(column, of, variable)
        kind = column_type(read, self.record_type)
        is_filled = False
        if isinstance(of, str) and (kind is UNSET or is_generic(kind)):
            is_filled = True
            kind = field_annotations(self.record_type).get(of, kind)
        if kind is UNSET:
            self._check_may_lack_type(column, of)
            kind = Any
        declared_type = without_none(kind)
        if kind is Any and (picked := picked_type(read, self._row_type)) is not None:
            is_filled = True
            declared_type = without_none(picked)
            if declared_type not in _KEPT_BY_JSON:
                kind = picked
        return Input(
            column=column,
            record_type=self.record_type,
            variable=variable,
            code=code,
            read=read,
            type=without_none(kind),
            declared_type=declared_type,
            is_optional=kind is Any or without_none(kind) != kind,
            is_generic=is_filled,
        )

    def _reader(self, column: str, of: Of, variable: str) -> tuple[Callable[[Any], Any], str]:
        """The function that reads a value, and the expression that does."""
        if not isinstance(of, str):
            return of, f"read_{variable}(v)"
        if is_dict(self.record_type):
            return itemgetter(of), f"v[{of!r}]"
        if of.isidentifier() and not keyword.iskeyword(of):
            return attrgetter(of), f"v.{of}"
        raise ConfigError(f"{column}: {of!r} is not a field's name")

    def _check_may_lack_type(self, column: str, of: Of) -> None:
        """Raise ConfigError unless it is the key of a dict."""
        if not isinstance(of, str):
            raise ConfigError(
                f"{column}: cannot infer the return type of its function",
                hint="use a function with an annotated result",
            )
        if not is_dict(self.record_type):
            names = ", ".join(sorted(field_annotations(self.record_type)))
            raise ConfigError(
                f"{column}: {type_name(self.record_type)} has no field {of!r}",
                hint=f"name one of {names}, or pass a function" if names else "pass a function",
            )


def _may_be(kind: Any, classes: tuple[type, ...]) -> bool:
    """False if a declared type rules out these classes."""
    origin = typing.get_origin(kind) or kind
    if origin in (typing.Union, UnionType):
        return all(_may_be(member, classes) for member in typing.get_args(kind))
    return origin in (Any, object) or not isinstance(origin, type) or issubclass(origin, classes)
