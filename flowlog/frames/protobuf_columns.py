"""SQL and dataframes: reads Protobuf messages as Arrow columns, with flowlog's C extension.

The values are those of `schema.protobuf.queried_value`.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from google.protobuf.descriptor import FieldDescriptor

from flowlog.records.shapes import Kind
from flowlog.schema.model import DataType
from flowlog.schema.protobuf import queried_type, type_of_message

from .source import TIME
from .stored_arrays import (
    NOTHING,
    SECONDS,
    ArrayReader,
    checked,
    list_reader,
    map_reader,
    record_reader,
    scalar_reader,
)

_INTEGERS: Final = scalar_reader(Kind.VARINT)
_SCALARS: Final = {
    FieldDescriptor.TYPE_BOOL: scalar_reader(Kind.BOOL),
    FieldDescriptor.TYPE_STRING: scalar_reader(Kind.TEXT),
    FieldDescriptor.TYPE_BYTES: scalar_reader(Kind.BYTES),
    FieldDescriptor.TYPE_DOUBLE: scalar_reader(Kind.FLOAT),
    FieldDescriptor.TYPE_FLOAT: scalar_reader(Kind.WORD).viewed(pa.float32(), pa.float64()),
    FieldDescriptor.TYPE_INT64: _INTEGERS,
    FieldDescriptor.TYPE_UINT64: _INTEGERS.viewed(pa.uint64(), pa.uint64()),
    FieldDescriptor.TYPE_INT32: _INTEGERS.viewed(pa.int64(), pa.int32()),
    FieldDescriptor.TYPE_UINT32: _INTEGERS.viewed(pa.int64(), pa.uint32()),
    FieldDescriptor.TYPE_SINT64: scalar_reader(Kind.INT),
    FieldDescriptor.TYPE_SINT32: scalar_reader(Kind.INT).viewed(pa.int64(), pa.int32()),
    FieldDescriptor.TYPE_FIXED64: scalar_reader(Kind.FLOAT).viewed(pa.uint64(), pa.uint64()),
    FieldDescriptor.TYPE_SFIXED64: scalar_reader(Kind.FLOAT).viewed(pa.int64(), pa.int64()),
    FieldDescriptor.TYPE_FIXED32: scalar_reader(Kind.WORD),
    FieldDescriptor.TYPE_SFIXED32: scalar_reader(Kind.WORD).viewed(pa.int32(), pa.int64()),
}


def protobuf_reader(descriptor: Any, names: Collection[str]) -> ArrayReader:
    """A reader for the fields with these names. Raises ValueError for Google's own messages."""
    if (described := queried_type(descriptor)).kind != "record":
        raise ValueError("the message is no record")
    return _message(described, descriptor, names)


def _message(described: DataType, descriptor: Any, names: Collection[str] | None) -> ArrayReader:
    """The reader for a message. The fields with these names are needed, or all."""
    fields = [
        _field(own.type, field, names is None or field.name in names)
        for own, field in zip(described.fields, descriptor.fields, strict=True)
    ]
    return record_reader(fields, names is None).shaped(is_closed=bool(descriptor.extension_ranges))


def _field(described: DataType, field: Any, is_needed: bool) -> ArrayReader:
    if described.kind == "list":
        reader = list_reader(_value(described.items[0], field, is_needed))
    elif described.kind == "map":
        key, value = (
            _field(own, entry_field, is_needed).shaped(is_required=entry_field.has_presence)
            for own, entry_field in zip(described.items, field.message_type.fields, strict=True)
        )
        reader = map_reader(key, value, sorts=True)
    else:
        reader = _value(described, field, is_needed)
    group = field.containing_oneof.fields[0].number if field.containing_oneof else 0
    reader = reader.shaped(name=field.name, number=field.number, group=group)
    return reader if field.has_presence else reader.without_nulls()


def _value(described: DataType, field: Any, is_needed: bool) -> ArrayReader:
    if field.enum_type is not None:
        return _INTEGERS.then(partial(_symbols, field.enum_type)).shaped(is_kept=is_needed)
    if (message := field.message_type) is None:
        return _SCALARS[field.type].shaped(is_kept=is_needed)
    if field.type == field.TYPE_GROUP or described.kind in ("json", "reference"):
        return NOTHING
    if described.kind == "datetime":  # It is always kept, because it may be out of range.
        parts = [_field(DataType("int"), part, True) for part in message.fields]
        return record_reader(parts).then(partial(_times, is_needed))
    if described.kind == "record":
        return _message(described, message, None if is_needed else ())
    wrapper = _message(type_of_message(message), message, None if is_needed else ())
    return wrapper.then(lambda wrappers: wrappers.flatten()[0])


def _symbols(enum: Any, numbers: Any) -> Any:
    names = {symbol.number: enum.values_by_number[symbol.number].name for symbol in enum.values}
    places = pc.index_in(numbers, pa.array(names, pa.int64()))
    if places.null_count > numbers.null_count:
        raise ValueError("a number is not in its enum")
    return pa.array(names.values(), pa.string()).take(places)


def _times(is_needed: bool, stamps: Any) -> Any:
    """If they are needed, it raises ValueError for nanoseconds."""
    seconds, nanos = stamps.flatten()
    whole = checked(seconds, SECONDS.start, SECONDS.stop).view(pa.timestamp("s", "UTC"))
    rest = checked(nanos, 0, 10**9).cast(pa.int64()).view(pa.duration("ns"))
    return pc.add(whole.cast(TIME), rest.cast(pa.duration("us"), safe=is_needed))
