"""Generates the Python code that decodes or encodes one Kafka protocol message at one version.

Each struct is read by a function `read_<struct>(buffer, position, end, budget)` that returns an
instance of its class and the position after it. Neighbouring fields of fixed size are unpacked
in one call. `budget` is explained at `primitives.claim`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from struct import Struct, pack, unpack_from
from typing import Any, Final

from kio.schema.errors import ErrorCode

from . import primitives
from .primitives import ProtocolError
from .schema import (
    FIXED_FORMATS,
    STRUCT,
    FieldSchema,
    StructSchema,
    fixed_bytes,
    least_element_bytes,
)

_INDENT: Final = "    "


class Source:
    """A buffer that collects and compiles generated Python source, with the globals it needs."""

    def __init__(self, **known: Any) -> None:
        self._lines: list[str] = []
        self._depth = 0
        self._globals: dict[str, Any] = dict(known)

    def line(self, text: str) -> None:
        self._lines.append(_INDENT * self._depth + text)

    @contextmanager
    def block(self, opening: str) -> Iterator[None]:
        """Indent what is written inside under a line that ends in a colon."""
        self.line(opening + ":")
        self._depth += 1
        yield
        self._depth -= 1

    def constant(self, prefix: str, value: Any) -> str:
        """Bind a value to a unique global name; return the name."""
        name = f"{prefix}_{len(self._globals)}"
        self._globals[name] = value
        return name

    def compiled(self, title: str) -> dict[str, Any]:
        """Compile the lines; return the namespace with their functions."""
        assert self._depth == 0, "compiled inside a block"
        exec(compile("\n".join(self._lines), f"<flowlog wire: {title}>", "exec"), self._globals)
        return self._globals


def identifier(name: str) -> str:
    """Return the name, after checking that it is a plain identifier."""
    assert name.isidentifier(), f"{name!r} cannot become part of source code"
    return name


Reader = Callable[[primitives.Buffer, int, int, list[int]], tuple[Any, int]]

_READ_HELPERS: Final[Mapping[str, Any]] = {
    name: value for name, value in vars(primitives).items() if not name.startswith("_")
} | {
    "ProtocolError": ProtocolError,
    "error_codes": {code.value: code for code in ErrorCode},
    "unpack_from": unpack_from,
}
_NULL_STRUCT: Final = 0xFF
_PRESENT_STRUCT: Final = 0x01


def compile_reader(schema: StructSchema, classes: Mapping[str, type[Any]], title: str) -> Reader:
    """Compile the reader of a message; `classes` by the structs' names, `title` for tracebacks."""
    source = Source(**_READ_HELPERS)
    _ReaderSource(source, classes).write_struct(schema)
    reader: Reader = source.compiled(title)[f"read_{schema.name}"]
    return reader


class _ReaderSource:
    """A generator of the Python source that decodes a message's structs.

    There is one per message, so that each struct comes once.
    """

    def __init__(self, source: Source, classes: Mapping[str, type[Any]]) -> None:
        self._source = source
        self._classes = classes
        self._written: set[str] = set()

    def write_struct(self, struct: StructSchema) -> None:
        if struct.name in self._written:
            return
        self._written.add(struct.name)
        for field in struct.fields:
            if field.struct is not None:
                self.write_struct(field.struct)
        with self._source.block(
            f"def read_{identifier(struct.name)}(buffer, position, end, budget)"
        ):
            self._write_fields(struct)
            if struct.is_flexible:
                self._write_tagged_fields([f for f in struct.fields if f.tag is not None])
            made = self._source.constant("class", self._classes[struct.name])
            arguments = ", ".join(f"{identifier(f.name)}={_variable(f)}" for f in struct.fields)
            self._source.line(f"return {made}({arguments}), position")

    def _write_fields(self, struct: StructSchema) -> None:
        untagged = [field for field in struct.fields if field.tag is None]
        for is_fixed, run in groupby(untagged, key=_is_fixed):
            if is_fixed:
                self._write_fixed_run(list(run))
                continue
            for field in run:
                self._write_value(field, is_flexible=struct.is_flexible)

    def _write_fixed_run(self, run: list[FieldSchema]) -> None:
        layout = Struct(">" + "".join(FIXED_FORMATS[field.kind] for field in run))
        unpack = self._source.constant("unpack", layout.unpack_from)
        targets = "".join(f"{_variable(field)}, " for field in run)
        self._source.line(f"{targets}= {unpack}(buffer, position)")
        self._source.line(f"position += {layout.size}")
        for field in run:
            converted = _converted(field.kind, _variable(field))
            if converted != _variable(field):
                self._source.line(f"{_variable(field)} = {converted}")

    def _write_value(self, field: FieldSchema, *, is_flexible: bool) -> None:
        if field.is_array:
            self._write_array(field, is_flexible=is_flexible)
        elif field.kind == STRUCT and field.is_nullable:
            self._write_nullable_struct(field)
        elif field.kind in FIXED_FORMATS:
            self._write_fixed_run([field])
        else:
            call = _read_call(field, is_nullable=field.is_nullable, is_flexible=is_flexible)
            self._source.line(f"{_variable(field)}, position = {call}")
            self._write_copy(field, _variable(field))

    def _write_copy(self, field: FieldSchema, variable: str) -> None:
        # A group keeps metadata and assignments for hours: a slice would pin the whole frame.
        if field.kind != "bytes":
            return
        with self._source.block(f"if {variable} is not None"):
            self._source.line(f"{variable} = bytes({variable})")

    def _write_nullable_struct(self, field: FieldSchema) -> None:
        # KIP-893: a signed byte, -1 for null and 1 before a struct.
        self._source.line("marker = buffer[position]")
        self._source.line("position += 1")
        with self._source.block(f"if marker == {_NULL_STRUCT}"):
            self._source.line(f"{_variable(field)} = None")
        with self._source.block(f"elif marker == {_PRESENT_STRUCT}"):
            call = _read_call(field, is_nullable=False, is_flexible=True)
            self._source.line(f"{_variable(field)}, position = {call}")
        with self._source.block("else"):
            self._source.line(
                "raise ProtocolError('a nullable struct begins with neither -1 nor 1')"
            )

    def _write_array(self, field: FieldSchema, *, is_flexible: bool) -> None:
        prefix = "compact_" if is_flexible else ""
        self._source.line(f"count, position = read_{prefix}count(buffer, position)")
        with self._source.block("if count < 0"):
            if field.is_nullable:
                self._source.line(f"{_variable(field)} = None")
            else:
                self._source.line("raise ProtocolError('null for an array that is never null')")
        with self._source.block("else"):
            least = least_element_bytes(field, is_flexible=is_flexible)
            self._source.line(f"claim(count, {least}, end - position, budget)")
            self._write_elements(field, is_flexible=is_flexible)

    def _write_elements(self, field: FieldSchema, *, is_flexible: bool) -> None:
        variable = _variable(field)
        if field.kind in FIXED_FORMATS and _converted(field.kind, "x") == "x":
            layout = f"f'>{{count}}{FIXED_FORMATS[field.kind]}'"
            self._source.line(f"{variable} = unpack_from({layout}, buffer, position)")
            self._source.line(f"position += count * {fixed_bytes(field.kind)}")
            return
        self._source.line("elements = []")
        with self._source.block("for _ in range(count)"):
            self._write_element(field, is_flexible=is_flexible)
            self._source.line("elements.append(element)")
        self._source.line(f"{variable} = tuple(elements)")

    def _write_element(self, field: FieldSchema, *, is_flexible: bool) -> None:
        if field.kind in FIXED_FORMATS:
            layout = Struct(">" + FIXED_FORMATS[field.kind])
            unpack = self._source.constant("unpack", layout.unpack_from)
            self._source.line(f"element, = {unpack}(buffer, position)")
            self._source.line(f"element = {_converted(field.kind, 'element')}")
            self._source.line(f"position += {layout.size}")
            return
        call = _read_call(field, is_nullable=False, is_flexible=is_flexible)
        self._source.line(f"element, position = {call}")
        self._write_copy(field, "element")

    def _write_tagged_fields(self, fields: Iterable[FieldSchema]) -> None:
        fields = sorted(fields, key=lambda field: field.tag or 0)
        for field in fields:
            self._source.line(f"{_variable(field)} = {self._missing_value(field)}")
        # Nearly always there are no tags: one byte, zero.
        with self._source.block("if buffer[position]"):
            known = self._source.constant("tags", frozenset(field.tag for field in fields))
            self._source.line(f"tags, after = read_tags(buffer, position, end, {known})")
            for field in fields:
                self._write_tagged_field(field)
            self._source.line("position = after")
        with self._source.block("else"):
            self._source.line("position += 1")

    def _write_tagged_field(self, field: FieldSchema) -> None:
        with self._source.block(f"if {field.tag} in tags"):
            self._source.line(f"position, stop = tags[{field.tag}]")
            # Reads are bounded only by the message's end, so check the field's own size afterwards.
            self._write_value(field, is_flexible=True)
            self._source.line("expect_position(position, stop)")

    def _missing_value(self, field: FieldSchema) -> str:
        if field.default_is_struct:
            assert field.struct is not None
            return self._source.constant("class", self._classes[field.struct.name]) + "()"
        return self._source.constant("default", field.default)


def _variable(field: FieldSchema) -> str:
    return f"field_{identifier(field.name)}"


def _is_fixed(field: FieldSchema) -> bool:
    return field.kind in FIXED_FORMATS and not field.is_array


def _converted(kind: str, variable: str) -> str:
    if kind == "uuid":
        return f"uuid_of({variable})"
    if kind == "error_code":
        return f"error_codes[{variable}]"
    return variable


def _read_call(field: FieldSchema, *, is_nullable: bool, is_flexible: bool) -> str:
    if field.struct is not None:
        return f"read_{identifier(field.struct.name)}(buffer, position, end, budget)"
    null = "nullable_" if is_nullable else ""
    compact = "compact_" if is_flexible else ""
    shape = "string" if field.kind == "string" else "slice"
    return f"read_{null}{compact}{shape}(buffer, position, end)"


Writer = Callable[[bytearray, Any], None]
Merged = Mapping[str, Mapping[str, FieldSchema]]

_WRITE_HELPERS: Final[Mapping[str, Any]] = {
    name: value for name, value in vars(primitives).items() if not name.startswith("_")
} | {"pack": pack}
_EMPTY_VALUES: Final[Mapping[str, str]] = {"string": "''", "bytes": "b''", "records": "b''"}


def compile_writer(
    schema: StructSchema, merged: Merged, classes: Mapping[str, type[Any]], title: str
) -> Writer:
    """Compile the writer of a message.

    Args:
        merged: the fields of all versions by struct and name; see `null` in `_WriterSource`.
        classes: the structs' classes, by name.
        title: what tracebacks call the source.
    """
    source = Source(**_WRITE_HELPERS)
    _WriterSource(source, merged, classes).write_struct(schema)
    writer: Writer = source.compiled(title)[f"write_{schema.name}"]
    return writer


class _WriterSource:
    """A generator of the Python source that encodes a message's structs.

    There is one per message, so that each struct comes once.

    If a field is nullable only in newer versions, older versions write null as empty, which had
    that meaning there (JoinGroup's `protocol_name`, "all topics" in Metadata 0).
    """

    def __init__(self, source: Source, merged: Merged, classes: Mapping[str, type[Any]]) -> None:
        self._source = source
        self._merged = merged
        self._classes = classes
        self._written: set[str] = set()

    def write_struct(self, struct: StructSchema) -> None:
        if struct.name in self._written:
            return
        self._written.add(struct.name)
        for field in struct.fields:
            if field.struct is not None:
                self.write_struct(field.struct)
        with self._source.block(f"def write_{identifier(struct.name)}(out, message)"):
            self._write_fields(struct)
            if struct.is_flexible:
                self._write_tagged_fields([f for f in struct.fields if f.tag is not None])
            self._source.line("return None")

    def _write_fields(self, struct: StructSchema) -> None:
        untagged = [field for field in struct.fields if field.tag is None]
        for is_fixed, run in groupby(untagged, key=_is_fixed):
            if is_fixed:
                self._write_fixed_run(list(run))
                continue
            for field in run:
                self._source.line(f"value = message.{identifier(field.name)}")
                if self._merged[struct.name][field.name].is_nullable and not field.is_nullable:
                    with self._source.block("if value is None"):
                        empty = "()" if field.is_array else _EMPTY_VALUES[field.kind]
                        self._source.line(f"value = {empty}")
                self._write_value(field, "out", is_flexible=struct.is_flexible)

    def _write_fixed_run(self, run: list[FieldSchema]) -> None:
        layout = Struct(">" + "".join(FIXED_FORMATS[field.kind] for field in run))
        packer = self._source.constant("pack", layout.pack)
        values = ", ".join(_packable(f.kind, f"message.{identifier(f.name)}") for f in run)
        self._source.line(f"out += {packer}({values})")

    def _write_value(self, field: FieldSchema, out: str, *, is_flexible: bool) -> None:
        """Write the statements that append the variable `value` to the variable named `out`."""
        if field.is_array:
            self._write_array(field, out, is_flexible=is_flexible)
        elif field.kind == STRUCT and field.is_nullable:
            self._write_nullable_struct(field, out)
        else:
            statement = _put(field, out, is_nullable=field.is_nullable, is_flexible=is_flexible)
            self._source.line(statement)

    def _write_nullable_struct(self, field: FieldSchema, out: str) -> None:
        # KIP-893: a signed byte, -1 for null and 1 before a struct.
        with self._source.block("if value is None"):
            self._source.line(f"{out}.append({_NULL_STRUCT})")
        with self._source.block("else"):
            self._source.line(f"{out}.append({_PRESENT_STRUCT})")
            self._source.line(_put(field, out, is_nullable=False, is_flexible=True))

    def _write_array(self, field: FieldSchema, out: str, *, is_flexible: bool) -> None:
        put_count = "put_compact_count" if is_flexible else "put_count"
        if not field.is_nullable:
            self._write_elements(field, out, put_count, is_flexible=is_flexible)
            return
        with self._source.block("if value is None"):
            self._source.line(f"{put_count}({out}, -1)")
        with self._source.block("else"):
            self._write_elements(field, out, put_count, is_flexible=is_flexible)

    def _write_elements(
        self, field: FieldSchema, out: str, put_count: str, *, is_flexible: bool
    ) -> None:
        self._source.line(f"{put_count}({out}, len(value))")
        if field.kind in FIXED_FORMATS and _packable(field.kind, "x") == "x":
            layout = f"f'>{{len(value)}}{FIXED_FORMATS[field.kind]}'"
            self._source.line(f"{out} += pack({layout}, *value)")
            return
        with self._source.block("for value in value"):
            self._source.line(_put(field, out, is_nullable=False, is_flexible=is_flexible))

    def _write_tagged_fields(self, fields: list[FieldSchema]) -> None:
        if not fields:
            self._source.line("out.append(0)")
            return
        self._source.line("tag_count, tagged = 0, bytearray()")
        for field in sorted(fields, key=lambda field: field.tag or 0):
            self._write_tagged_field(field)
        self._source.line("put_uvarint(out, tag_count)")
        self._source.line("out += tagged")

    def _write_tagged_field(self, field: FieldSchema) -> None:
        # A tagged field that has its default is left out.
        self._source.line(f"value = message.{identifier(field.name)}")
        with self._source.block(f"if value != {self._default(field)}"):
            self._source.line("part = bytearray()")
            self._write_value(field, "part", is_flexible=True)
            self._source.line(f"put_tag(tagged, {field.tag}, part)")
            self._source.line("tag_count += 1")

    def _default(self, field: FieldSchema) -> str:
        if field.default_is_struct:
            assert field.struct is not None
            return self._source.constant("default", self._classes[field.struct.name]())
        return self._source.constant("default", field.default)


def _packable(kind: str, expression: str) -> str:
    return f"uuid_bytes({expression})" if kind == "uuid" else expression


def _put(field: FieldSchema, out: str, *, is_nullable: bool, is_flexible: bool) -> str:
    if field.struct is not None:
        return f"write_{identifier(field.struct.name)}({out}, value)"
    if field.kind in FIXED_FORMATS:
        layout = FIXED_FORMATS[field.kind]
        return f"{out} += pack('>{layout}', {_packable(field.kind, 'value')})"
    null = "nullable_" if is_nullable else ""
    compact = "compact_" if is_flexible else ""
    shape = "string" if field.kind == "string" else "bytes"
    return f"put_{null}{compact}{shape}({out}, value)"
