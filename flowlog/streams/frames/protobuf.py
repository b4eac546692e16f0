"""The cells of Protobuf's messages. An enum is its name, and a map a list of keys and values."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from operator import attrgetter
from typing import Any, Final

import pyarrow as pa
from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor

from .cells import SCALARS, TEXT, TIME, Cell, Member, list_cell, struct_cell

_SCALARS: Final = {
    FieldDescriptor.CPPTYPE_BOOL: SCALARS[bool],
    FieldDescriptor.CPPTYPE_DOUBLE: SCALARS[float],
    FieldDescriptor.CPPTYPE_FLOAT: SCALARS[float],
    FieldDescriptor.CPPTYPE_STRING: SCALARS[str],
    FieldDescriptor.CPPTYPE_UINT64: Cell(pa.uint64(), (int,)),
}
"""The others are signed integers."""


def message_cell(descriptor: Any, *around: Any) -> Cell:
    """A message within itself, or without fields, is JSON text."""
    kind = message_factory.GetMessageClass(descriptor)
    if descriptor.full_name == "google.protobuf.Timestamp":
        return Cell(TIME, store=_time_of, load=partial(_timestamp, kind))
    if descriptor in around or not descriptor.fields:
        store = partial(json_format.MessageToJson, indent=None)
        return Cell(TEXT, store=store, load=lambda text: json_format.Parse(text, kind()))
    return struct_cell({one.name: _member(one, descriptor, *around) for one in descriptor.fields})


def build_message(kind: Any, fields: Any) -> Any:
    """See `builder_of`."""
    return fields if isinstance(fields, kind) else kind(**fields)


def _member(field: Any, *around: Any) -> Member:
    read: Any = attrgetter(field.name)
    if field.message_type is None:
        cell = _scalar_cell(field)
    else:
        cell = message_cell(field.message_type, *around)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        entry = message_factory.GetMessageClass(field.message_type)
        cell = _map_cell(list_cell(cell), entry)
    elif (
        field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED
    ):
        cell = list_cell(cell)
    elif field.has_presence:
        read = partial(_if_present, field.name)
    return Member(cell, read, field.name, is_optional=True)


def _map_cell(entries: Cell, entry: Any) -> Cell:
    def store(held: Any) -> list[Any]:
        return [entry(key=key, value=held[key]) for key in sorted(held)]

    def load(items: Any) -> dict[Any, Any]:
        made = (entry(**one) for one in entries.plain([items])[0])
        return {one.key: one.value for one in made}

    return replace(entries, store=store, load=load)


def _scalar_cell(field: Any) -> Cell:
    if field.enum_type is None:
        is_bytes = field.type == field.TYPE_BYTES
        return SCALARS[bytes] if is_bytes else _SCALARS.get(field.cpp_type, SCALARS[int])
    names = {one.number: one.name for one in reversed(field.enum_type.values)}
    return Cell(
        TEXT,
        store=lambda number: names.get(number, str(number)),
        load=lambda name: int(name) if str(name).removeprefix("-").isdecimal() else name,
    )


def _if_present(name: str, message: Any) -> Any:
    return getattr(message, name) if message.HasField(name) else None


def _time_of(timestamp: Any) -> Any:
    if timestamp.nanos % 1000:
        raise ValueError("a column of times has no nanoseconds")
    return timestamp.ToDatetime(UTC)


def _timestamp(kind: Any, value: datetime) -> Any:
    timestamp = kind()
    timestamp.FromDatetime(value)
    return timestamp
