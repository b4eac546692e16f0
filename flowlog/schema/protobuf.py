"""Maps Protobuf message types to flowlog's data types, and converts messages to dicts and back.

An enum value is given by its name.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC
from functools import lru_cache
from typing import Any, Final

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor

from .model import ANY_JSON, DataField, DataType, Expansion

_ToPlain = Callable[[DataType, Any], Any]

_SCALARS: Final = {
    FieldDescriptor.CPPTYPE_BOOL: DataType("bool"),
    FieldDescriptor.CPPTYPE_DOUBLE: DataType("float"),
    FieldDescriptor.CPPTYPE_FLOAT: DataType("float", bits=32),
    FieldDescriptor.CPPTYPE_STRING: DataType("text"),
    FieldDescriptor.CPPTYPE_INT32: DataType("int", bits=32),
    FieldDescriptor.CPPTYPE_INT64: DataType("int", bits=64),
    FieldDescriptor.CPPTYPE_UINT32: DataType("int", bits=32, is_unsigned=True),
    FieldDescriptor.CPPTYPE_UINT64: DataType("int", bits=64, is_unsigned=True),
}


def type_of_message(descriptor: Any, within: Expansion | None = None) -> DataType:
    """The type of the messages that a descriptor describes."""
    if descriptor.full_name == "google.protobuf.Timestamp":
        return DataType("datetime", has_zone=True)
    within = within or Expansion()
    if descriptor in within.enclosing:
        return DataType("reference", name=descriptor.full_name)
    fields = (
        DataField(field.name, _field_type(field, within), is_required=False)
        for field in descriptor.fields
    )

    def record() -> DataType:
        return DataType("record", name=descriptor.full_name, fields=tuple(fields))

    return record() if descriptor.GetOptions().map_entry else within.expand(descriptor, record)


@lru_cache(256)
def queried_type(descriptor: Any) -> DataType:
    """A message's type for SQL and exports.

    A wrapper is its value, and Google's other messages are their JSON.
    """
    return _unwrapped(type_of_message(descriptor))


def _unwrapped(described: DataType) -> DataType:
    if described.kind == "record" and described.name.startswith("google.protobuf."):
        is_wrapper = [field.name for field in described.fields] == ["value"]
        return described.fields[0].type.optional() if is_wrapper else ANY_JSON
    fields = tuple(replace(field, type=_unwrapped(field.type)) for field in described.fields)
    return replace(described, fields=fields, items=tuple(map(_unwrapped, described.items)))


def queried_value(message: Any) -> Any:
    """The message as a value of its `queried_type`. A time with nanoseconds is text."""
    described = queried_type(message.DESCRIPTOR)
    if described.kind == "record":
        return _fields_to_plain(described, message, lambda _, inner: queried_value(inner))
    if described.kind == "datetime":
        return message.ToJsonString() if message.nanos % 1000 else message.ToDatetime(UTC)
    return message_to_json(message) if described.kind == "json" else message.value


def message_to_json(message: Any) -> Any:
    """Protobuf's JSON form, with the names of the .proto file, and with fields that are 0 or empty."""
    return json_format.MessageToDict(
        message,
        preserving_proto_field_name=True,
        always_print_fields_with_no_presence=True,
        descriptor_pool=message.DESCRIPTOR.file.pool,
    )


def _field_type(field: Any, within: Expansion) -> DataType:
    if field.message_type is not None:
        own = type_of_message(field.message_type, within)
        if field.message_type.GetOptions().map_entry:
            parts = tuple(entry_field.type.optional(False) for entry_field in own.fields)
            return DataType("map", name=own.name, items=parts)
    elif field.enum_type is not None:
        symbols = tuple(symbol.name for symbol in field.enum_type.values)
        own = DataType("text", name=field.enum_type.full_name, symbols=symbols)
    else:
        own = DataType("bytes") if field.type == field.TYPE_BYTES else _SCALARS[field.cpp_type]
    if field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED:
        return DataType("list", items=(own,))
    return own.optional(field.has_presence)


def message_to_plain(described: DataType, message: Any) -> Any:
    """The message as a value of its described type. Raises ValueError for a time with nanoseconds."""
    if described.kind == "datetime":
        if message.nanos % 1000:
            raise ValueError("a column of times has no nanoseconds")
        return message.ToDatetime(UTC)
    if not described.fields:
        return json_format.MessageToDict(message)
    return _fields_to_plain(described, message, message_to_plain)


def _fields_to_plain(described: DataType, message: Any, nested: _ToPlain) -> dict[str, Any]:
    return {
        own.name: None
        if own.type.is_optional and not message.HasField(own.name)
        else _to_plain(own.type, field, getattr(message, own.name), nested)
        for own, field in zip(described.fields, message.DESCRIPTOR.fields, strict=True)
    }


def _to_plain(described: DataType, field: Any, value: Any, nested: _ToPlain) -> Any:
    if described.kind == "list":
        return [_to_plain(described.items[0], field, element, nested) for element in value]
    if described.kind == "map":
        item = field.message_type.fields_by_name["value"]
        return {
            key: _to_plain(described.items[1], item, value[key], nested) for key in sorted(value)
        }
    if described.symbols:
        known = field.enum_type.values_by_number.get(value)
        return str(value) if known is None else known.name
    return value if field.message_type is None else nested(described, value)


def message_from_plain(described: DataType, cls: Any, plain: Any) -> Any:
    """The reverse of `message_to_plain`."""
    if described.kind == "datetime":
        (timestamp := cls()).FromDatetime(plain)
        return timestamp
    if not described.fields:
        return json_format.ParseDict(plain, cls())
    return cls(
        **{
            own.name: _from_plain(own.type, field, plain[own.name])
            for own, field in zip(described.fields, cls.DESCRIPTOR.fields, strict=True)
            if plain.get(own.name) is not None
        }
    )


def _from_plain(described: DataType, field: Any, value: Any) -> Any:
    if described.kind == "list" and isinstance(value, list):
        return [_from_plain(described.items[0], field, element) for element in value]
    if described.kind == "map":
        item = field.message_type.fields_by_name["value"]
        return {
            key: _from_plain(described.items[1], item, element) for key, element in value.items()
        }
    if described.symbols:
        return int(value) if str(value).removeprefix("-").isdecimal() else value
    if field.message_type is None:
        return value
    return message_from_plain(described, message_factory.GetMessageClass(field.message_type), value)
