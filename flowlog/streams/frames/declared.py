"""The cell for a declared type, and the function that builds its values again."""

from __future__ import annotations

import enum
import typing
from datetime import date, datetime
from functools import partial
from operator import attrgetter, methodcaller
from types import NoneType
from typing import Any

import msgspec
import pyarrow as pa

from flowlog.streams.serdes.fields import fields_of, members_of
from flowlog.streams.serdes.messages import is_message
from flowlog.streams.serdes.typed_json import field_types, json_serde, models_in

from .cells import SCALARS, TEXT, Cell, Convert, Member, StructCell, list_cell, struct_cell


def cell_of(declared: Any, *around: Any) -> Cell:
    """What has no Arrow type of its own is JSON text. `around` holds the enclosing types.

    Raises:
        ConfigError: it cannot be written as JSON either.
    """
    present = [one for one in members_of(declared) if one not in (NoneType, msgspec.UnsetType)]
    if len(present) == 1 and present[0] not in around:
        [kind] = present
        if is_message(kind):
            from .protobuf import message_cell

            return message_cell(kind.DESCRIPTOR)
        if typing.get_origin(kind) is list and typing.get_args(kind):
            return list_cell(cell_of(typing.get_args(kind)[0], *around), (list, tuple))
        if fields_of(kind):
            return _class_cell(kind, around)
        if isinstance(kind, type) and (cell := _scalar_cell(kind)):
            return cell
    serde = json_serde(declared)
    return Cell(TEXT, store=lambda one: serde.encode(one).decode(), load=partial(_parsed, serde))


def _parsed(serde: Any, value: Any) -> Any:
    return serde.decode(value.encode()) if isinstance(value, str) else value


def _scalar_cell(kind: type) -> Cell | None:
    if issubclass(kind, enum.Enum):
        held = {type(member.value) for member in kind}
        is_plain = held in ({str}, {int})
        return Cell(SCALARS[held.pop()].type, (kind,), attrgetter("value")) if is_plain else None
    if kind.__module__ == "pydantic.types" and kind.__name__.endswith(("Datetime", "Date")):
        if kind.__name__ == "NaiveDatetime":
            return Cell(pa.timestamp("us"), (datetime,))
        return SCALARS[date if kind.__name__.endswith("Date") else datetime]
    return next((cell for base, cell in SCALARS.items() if issubclass(kind, base)), None)


def _class_cell(kind: Any, around: tuple[Any, ...]) -> StructCell:
    bare, fields = typing.get_origin(kind) or kind, fields_of(kind)
    arguments = dict(zip(getattr(bare, "__parameters__", ()), typing.get_args(kind), strict=False))
    is_struct, is_dict = issubclass(bare, msgspec.Struct), hasattr(bare, "__required_keys__")
    members = {}
    for (name, declared), label in zip(
        fields.items(), field_types(bare) if is_struct else fields, strict=True
    ):
        if isinstance(declared, typing.TypeVar):
            declared = arguments.get(declared, Any)
        read: Convert = methodcaller("get", name) if is_dict else attrgetter(name)
        is_optional = is_dict and name not in bare.__required_keys__
        if msgspec.UnsetType in members_of(declared):
            read, is_optional = partial(_unless_unset, read), True
        members[name] = Member(cell_of(declared, kind, *around), read, label, is_optional)
    is_array = bare.__struct_config__.array_like if is_struct else issubclass(bare, tuple)
    return struct_cell(members, is_array=is_array)


def _unless_unset(read: Convert, value: Any) -> Any:
    return None if (held := read(value)) is msgspec.UNSET else held


def builder_of(declared: Any) -> Convert:
    """The function that checks what `Cell.plain` gives, and makes a value of the type."""
    if is_message(declared):
        from .protobuf import build_message

        return partial(build_message, declared)
    if not models_in(declared):
        return partial(msgspec.convert, type=declared)
    from pydantic import TypeAdapter

    return partial(TypeAdapter(declared).validate_python, by_name=True)
