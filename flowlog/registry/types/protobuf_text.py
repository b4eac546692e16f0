"""Schema registry: a `FileDescriptorProto` as the text of a .proto file.

It leaves out groups, extensions and editions. Its caller compiles the text to see that nothing is lost.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

from google.protobuf import message_factory, text_format


def proto_text(file: Any, pool: Any) -> str:
    """The text of the file. `pool` has the file's imports, which may define options."""
    return "\n".join(_Printer(file, pool).lines()) + "\n"


class _Printer:
    """A printer that writes a file descriptor as the lines of one .proto file."""

    def __init__(self, file: Any, pool: Any) -> None:
        self._file = file
        self._pool = pool

    def lines(self) -> Iterator[str]:
        file = self._file
        yield f'syntax = "{file.syntax or "proto2"}";'
        if file.package:
            yield f"package {file.package};"
        for at, name in enumerate(file.dependency):
            yield f"import {'public ' * (at in file.public_dependency)}{json.dumps(name)};"
        yield from self._statements(file)
        for message in file.message_type:
            yield from ("", *self._message(message))
        for enum in file.enum_type:
            yield from ("", *self._enum(enum))
        for service in file.service:
            methods = (line for method in service.method for line in self._method(method))
            yield from ("", *_block(f"service {service.name}", self._statements(service), methods))

    def _message(self, message: Any) -> Iterator[str]:
        return _block(
            f"message {message.name}",
            self._statements(message),
            _reserved(message, is_end_included=False),
            self._members(message),
            *map(self._enum, message.enum_type),
        )

    def _members(self, message: Any) -> Iterator[str]:
        """A map field defines a nested message, and must keep its place among the others."""
        nested = list(message.nested_type)
        printed = set()
        maps = {inner.name: inner for inner in nested if inner.options.map_entry}
        for field in message.field:
            entry = maps.get(field.type_name.rpartition(".")[2])
            if entry is not None and entry in nested:
                while (first := nested.pop(0)) != entry:
                    yield from self._message(first)
                yield self._field(f"map<{', '.join(map(_type_of, entry.field))}>", field)
            elif not field.HasField("oneof_index") or field.proto3_optional:
                label = field.Label.Name(field.label).removeprefix("LABEL_").lower()
                is_implied = self._file.syntax == "proto3" and not field.proto3_optional
                prefix = "" if label == "optional" and is_implied else f"{label} "
                yield self._field(prefix + _type_of(field), field)
            elif (index := field.oneof_index) not in printed:
                printed.add(index)
                own = (f for f in message.field if f.HasField("oneof_index"))
                fields = (self._field(_type_of(f), f) for f in own if f.oneof_index == index)
                yield from _block(f"oneof {message.oneof_decl[index].name}", fields)
        for inner in nested:
            yield from self._message(inner)

    def _field(self, kind: str, field: Any) -> str:
        options = list(self._options(field))
        if field.HasField("default_value"):
            is_text = field.type in (field.TYPE_STRING, field.TYPE_BYTES)
            default = field.default_value
            options.append(f"default = {json.dumps(default) if is_text else default}")
        if field.json_name:
            options.append(f"json_name = {json.dumps(field.json_name)}")
        return f"{kind} {field.name} = {field.number}{_in_brackets(options)};"

    def _enum(self, enum: Any) -> Iterator[str]:
        values = (f"{v.name} = {v.number}{_in_brackets([*self._options(v)])};" for v in enum.value)
        reserved = _reserved(enum, is_end_included=True)
        return _block(f"enum {enum.name}", self._statements(enum), reserved, values)

    def _method(self, method: Any) -> Iterable[str]:
        takes = "stream " * method.client_streaming + method.input_type
        returns = "stream " * method.server_streaming + method.output_type
        head = f"rpc {method.name}({takes}) returns ({returns})"
        return (
            _block(head, self._statements(method)) if method.HasField("options") else [f"{head};"]
        )

    def _statements(self, owner: Any) -> Iterator[str]:
        return (f"option {option};" for option in self._options(owner))

    def _options(self, owner: Any) -> Iterator[str]:
        options = owner.options
        with suppress(KeyError):  # Only the pool's own class knows custom options.
            described = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            kind = message_factory.GetMessageClass(described)
            options = kind.FromString(options.SerializeToString())
        for field, found in options.ListFields():
            name = f"(.{field.full_name})" if field.is_extension else field.name
            is_list = hasattr(found, "append")
            for value in found if is_list else [found]:
                out = text_format.TextWriter(as_utf8=False)
                text_format.PrintFieldValue(field, value, out, as_one_line=True)
                yield f"{name} = {out.getvalue().strip()}"


def _type_of(field: Any) -> str:
    return str(field.type_name or field.Type.Name(field.type).removeprefix("TYPE_").lower())


def _reserved(owner: Any, *, is_end_included: bool) -> Iterator[str]:
    for span in owner.reserved_range:
        last = span.end if is_end_included else span.end - 1
        yield (
            f"reserved {span.start};" if last == span.start else f"reserved {span.start} to {last};"
        )
    for name in owner.reserved_name:
        yield f"reserved {json.dumps(name)};"


def _in_brackets(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _block(head: str, *parts: Iterable[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from (f"  {line}" for part in parts for line in part)
    yield "}"
