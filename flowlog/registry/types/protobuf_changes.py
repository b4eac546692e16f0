"""Schema registry: checks whether one .proto file reads what another wrote.

Fields are matched by number, as on the wire.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto

_ALIKE: Final = (
    {"int32", "int64", "uint32", "uint64", "bool", "enum"},
    {"sint32", "sint64"},
    {"fixed32", "sfixed32"},
    {"fixed64", "sfixed64"},
    {"string", "bytes"},
)
"""Types that the language guide calls compatible."""


def file_problems(reader: Any, writer: Any) -> Iterator[str]:
    """Why the reader may fail on the writer's data. The arguments are file descriptors."""
    if reader.package != writer.package:
        yield f"the package is {writer.package!r} for the writer and {reader.package!r} for the reader"
    yield from _scope_problems(reader.message_types_by_name, writer.message_types_by_name, set())


def _scope_problems(readers: Any, writers: Any, seen: set[str]) -> Iterator[str]:
    for name, writer in writers.items():
        if writer.GetOptions().map_entry:  # It is compared with its field.
            continue
        if name not in readers:
            yield f"the reader lacks the message {writer.full_name}"
            continue
        reader = readers[name]
        yield from _message_problems(reader, writer, seen)
        yield from _scope_problems(reader.nested_types_by_name, writer.nested_types_by_name, seen)


def _message_problems(reader: Any, writer: Any, seen: set[str]) -> Iterator[str]:
    if writer.full_name in seen:
        return
    seen.add(writer.full_name)
    read = reader.fields_by_number
    written = writer.fields_by_number
    for field in reader.fields:
        other = written.get(field.number)
        if _has_label(field, "required") and not (other and _has_label(other, "required")):
            yield f"{field.full_name} is required, and the writer may leave it out"
        if other is not None:
            yield from _field_problems(field, other, seen)
    for oneof in reader.oneofs:
        before = [written[field.number] for field in oneof.fields if field.number in written]
        if len({(field.containing_oneof or field).full_name for field in before}) > 1:
            yield f"the writer may set several fields of the oneof {oneof.full_name}"
    for oneof in writer.oneofs:
        lost = [field.full_name for field in oneof.fields if field.number not in read]
        if 0 < len(lost) < len(oneof.fields):
            yield f"the reader's oneof {oneof.name} lacks {lost[0]}"


def _field_problems(reader: Any, writer: Any, seen: set[str]) -> Iterator[str]:
    kinds = {_kind(reader), _kind(writer)}
    is_alike = len(kinds) == 1 or any(kinds <= group for group in _ALIKE)
    if not is_alike or _message_name(reader) != _message_name(writer):
        written, read = (_message_name(field) or _kind(field) for field in (writer, reader))
        yield f"field {reader.number} ({reader.full_name}) is written as {written} and read as {read}"
    elif _has_label(writer, "repeated") and not _has_label(reader, "repeated"):
        yield f"{reader.full_name} is repeated only for the writer"
    elif reader.message_type is not None:
        yield from _message_problems(reader.message_type, writer.message_type, seen)


def _kind(field: Any) -> str:
    return str(FieldDescriptorProto.Type.Name(field.type)).removeprefix("TYPE_").lower()


def _message_name(field: Any) -> str:
    if field.message_type is None:
        return ""
    return "map" if field.message_type.GetOptions().map_entry else str(field.message_type.full_name)


def _has_label(field: Any, label: str) -> bool:
    """Newer releases of protobuf have `is_required` and `is_repeated` in place of `label`."""
    if hasattr(field, f"is_{label}"):
        return bool(getattr(field, f"is_{label}"))
    return bool(field.label == getattr(field, f"LABEL_{label.upper()}"))
