"""The secondary indexes and top-N rankings declared on a table, and how they read a row's fields."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.annotations import describe, is_message
from flowlog.schema.model import ANY_JSON, SCALAR_CLASSES, DataType, union_of
from flowlog.schema.type_hints import is_for_type_checkers, type_hints
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import is_dict

IndexedBy = str | Callable[[Any], Any]
"""A field, a path such as "address.city", or a function of the row. "" is the row itself."""

_ORDERED: Final = (*SCALAR_CLASSES, "json", "null")


@dataclass(frozen=True)
class IndexPart:
    """One field or function of an index.

    types: of its values. Only a function that returns a tuple has several.
    """

    by: IndexedBy
    read: Callable[[Any], Any] = field(compare=False)
    types: tuple[DataType, ...] = field(compare=False)


class ListedIndex(msgspec.Struct, frozen=True):
    """An index or a ranking, as `/v1/tables` lists it.

    fields: paths in the row's value, by Python's names. "" is the value itself, and None a function.
    per_window: its entries begin with the start of their window in ms, before the fields.
    top, groups, lowest: a ranking's size (else 0), how many of the fields name a group, and whether
        the lowest value is first.
    """

    name: str
    fields: tuple[str | None, ...]
    per_window: bool = False
    top: int = 0
    groups: int = 0
    lowest: bool = False


@dataclass(frozen=True)
class TableIndex:
    """An index, or the index behind a ranking. It has one entry for every row; see `ListedIndex`.

    is_of_state: the table is an aggregate, whose rows are a version and a state.
    """

    name: str
    parts: tuple[IndexPart, ...]
    is_of_state: bool = False
    per_window: bool = False
    top: int = 0
    groups: int = 0
    lowest: bool = False

    @property
    def functions(self) -> list[Callable[[Any], Any]]:
        return [part.by for part in self.parts if callable(part.by)]

    @property
    def has_open_types(self) -> bool:
        """Whether only its entries tell if a value has the right type."""
        return any(
            data_type.kind in ("json", "datetime")
            for part in self.parts
            for data_type in part.types
        )

    def listed(self) -> ListedIndex:
        head = "state." if self.is_of_state else ""
        fields = tuple(
            None if callable(part.by) else (head + part.by).rstrip(".") for part in self.parts
        )
        return ListedIndex(self.name, fields, self.per_window, self.top, self.groups, self.lowest)


def declared_type(serde: Serde[Any]) -> DataType:
    """The type of the rows, without asking a schema registry."""
    row_type = serde.row_type or serde.type
    return serde.data_type() if is_message(row_type) else describe(row_type)


def index_part(table: str, row: DataType, by: IndexedBy) -> IndexPart:
    """Make the part of an index for a field or a function.

    Raises ConfigError if the rows have no such field, or if its values have no order.
    """
    if callable(by):
        read = by
        value_type = _result_type(by)
    elif isinstance(by, str):
        read, value_type = _field_reader(table, row, by)
    else:
        raise ConfigError(f"{by!r} is neither the name of a field nor a function")
    types = value_type.items if value_type.kind == "tuple" and callable(by) else (value_type,)
    for member in (member for data_type in types for member in members_of(data_type)):
        if member.kind not in _ORDERED:
            what = getattr(by, "__name__", by) or "a row"
            raise ConfigError(
                f"{what} of table {table} is a {member.kind}, which cannot be indexed",
                hint="name a field with text, numbers or times, or pass a function that returns one",
            )
    return IndexPart(by, read, types)


def members_of(data_type: DataType) -> tuple[DataType, ...]:
    """The members of a union, or else the type itself."""
    return data_type.items if data_type.kind == "union" else (data_type,)


def _result_type(function: Callable[[Any], Any]) -> DataType:
    try:
        result = describe(type_hints(function)["return"])
    except KeyError, NameError, TypeError:
        return ANY_JSON
    has_order = all(part.kind in (*_ORDERED, "tuple", "union") for part in result.walk())
    return result if has_order or not is_for_type_checkers(function) else ANY_JSON


def _field_reader(table: str, row: DataType, path: str) -> tuple[Callable[[Any], Any], DataType]:
    names = path.split(".") if path else []
    value_type = row
    is_always_there = bool(names)
    for name in names:
        members = members_of(value_type)
        fields = [member_field for member in members for member_field in member.fields]
        named = [member_field for member_field in fields if member_field.name == name]
        if not named and not any(member.kind in ("map", "json", "reference") for member in members):
            known = ", ".join(dict.fromkeys(member_field.name for member_field in fields))
            raise ConfigError(
                f"the rows of table {table} have no field {path!r}",
                hint=f"the fields are {known}" if known else "name no field to use the whole value",
            )
        may_lack = value_type.is_optional or len(named) < len(members)
        may_lack |= any(member_field.may_be_unset for member_field in named)
        is_always_there &= not (may_lack or value_type.cls is None or is_dict(value_type.cls))
        value_type = union_of(member_field.type for member_field in named) if named else ANY_JSON
        value_type = value_type.optional(value_type.is_optional or may_lack)
    return attrgetter(path) if is_always_there else partial(_read_path, names), value_type


def _read_path(names: list[str], value: Any) -> Any:
    """A field that a row lacks is None."""
    for name in names:
        value = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
    return None if value is msgspec.UNSET else value
