"""Schema registry: parses Protobuf schemas, checks compatibility, and encodes and decodes messages.

A schema is a .proto file, as text or as the base64 of its `FileDescriptorProto`.

A payload begins with the path to its message among the file's, in zigzag varints:

    count | index of the message | index of the nested message …      or 0 alone, for the first message

A map field defines a nested message too. Confluent's Python serializer counts it. The Java one does not
if it normalizes the schema, or has it as text with `map<>` (`ProtobufSchema.toMessageIndexes`).
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from google.protobuf import descriptor_pool, json_format, message_factory
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet
from google.protobuf.message import DecodeError

from flowlog.base.extras import require
from flowlog.base.processes import python_command, run_program
from flowlog.registry.errors import InvalidSchemaError, RegistryError
from flowlog.registry.json_text import as_json
from flowlog.registry.schemas import Resolved
from flowlog.schema.model import DataType
from flowlog.schema.protobuf import message_to_json, type_of_message

from .protobuf_changes import file_problems
from .protobuf_text import proto_text

BUILT_IN: Final = ("google/protobuf/", "google/type/", "confluent/")
"""Every registry and client knows these files, so no reference names them."""
COMPILE_TIMEOUT_S: Final = 30

_OWN_NAME: Final = "flowlog-schema.proto"
_IMPORT: Final = re.compile(r"""["']((?:google|confluent)(?:/[a-z][a-z_]*)+)\.proto["']""")
_MAP_OPTION: Final = re.compile(r"\boption\s+map_entry\s*=\s*true\s*;")
"""Confluent's Java serializer may spell a map as a message with this option, which protoc refuses."""
_MAP_MARK: Final = "flowlog_map_entry"


class Parsed:
    """A parsed Protobuf schema, which is one .proto file.

    `file` is its descriptor, in a pool of its own.
    """

    def __init__(self, source: Resolved) -> None:
        self._source = source
        self._files: dict[str, Any] = {}
        self._pool = descriptor_pool.DescriptorPool()
        for name, text in source.imports.items():
            self._add(name, text)
        self.file = self._add(_OWN_NAME, source.text)

    def _add(self, name: str, text: str) -> Any:
        if name not in self._files:
            proto = _from_base64(text)
            imports = text if proto is None else " ".join(map(repr, proto.dependency))
            for path in _IMPORT.findall(imports):
                if f"{path}.proto" not in self._source.imports:
                    self._add_built_in(_built_in(path))
            proto = _compile(text, self._files) if proto is None else proto
            proto.name = name
            self._add_proto(proto)
        return self._pool.FindFileByName(name)

    def _add_built_in(self, file: Any) -> None:
        if file is not None and file.name not in self._files:
            for dependency in file.dependencies:
                self._add_built_in(dependency)
            self._add_proto(FileDescriptorProto.FromString(file.serialized_pb))

    def _add_proto(self, proto: Any) -> None:
        try:
            self._pool.Add(proto)
            self._pool.FindFileByName(proto.name)
        except (TypeError, KeyError) as error:
            raise InvalidSchemaError(str(error)) from None
        self._files[proto.name] = proto

    @property
    def identity(self) -> bytes:
        proto = FileDescriptorProto.FromString(self._files[_OWN_NAME].SerializeToString())
        proto.ClearField("source_code_info")
        proto.syntax = proto.syntax or "proto2"
        _drop_usual_json_names(proto.extension, proto.message_type)
        encoded: bytes = proto.SerializeToString(deterministic=True)
        return encoded

    def stored_text(self) -> str:
        """Text, which every client reads. A descriptor that `proto_text` cannot spell stays as it is."""
        if _from_base64(self._source.text) is not None:
            with suppress(InvalidSchemaError):
                text = proto_text(self._files[_OWN_NAME], self._pool)
                if (
                    Parsed(Resolved(text, "PROTOBUF", self._source.imports)).identity
                    == self.identity
                ):
                    return text
        return self._source.text

    def serialized(self) -> str:
        """The schema in the form of `?format=serialized`."""
        return b64encode(self._files[_OWN_NAME].SerializeToString()).decode()

    def data_type(self, message: str | None = None) -> DataType:
        return type_of_message(self.message_at([0]) if message is None else self._named(message))

    def cannot_read(self, writer: Parsed) -> Iterator[str]:
        return file_problems(self.file, writer.file)

    def message_at(self, indexes: Sequence[int]) -> Any:
        """The descriptor of a message. Raises as `_name_at`."""
        name = _name_at(self._files[_OWN_NAME], indexes)
        return self._pool.FindMessageTypeByName(f"{self.file.package}.{name}".lstrip("."))

    def read(self, payload: bytes) -> Any:
        """The message. It may raise anything for other bytes."""
        indexes, start = read_indexes(payload, 0)
        kind = message_factory.GetMessageClass(self.message_at(indexes))
        return kind.FromString(payload[start:])

    def to_json(self, payload: bytes) -> bytes:
        return message_json(self.read(payload))

    def json_encoder(self, message: str | None) -> Callable[[bytes], bytes]:
        descriptor = self.message_at([0]) if message is None else self._named(message)
        head = indexes_of(descriptor)
        kind = message_factory.GetMessageClass(descriptor)

        def encode(text: bytes) -> bytes:
            parsed = json_format.Parse(text, kind(), descriptor_pool=self._pool)
            return head + bytes(parsed.SerializeToString(deterministic=True))

        return encode

    def _named(self, message: str) -> Any:
        for name in f"{self.file.package}.{message}", message:
            with suppress(KeyError):
                if (found := self._pool.FindMessageTypeByName(name)).file.name == _OWN_NAME:
                    return found
        known = ", ".join(self.file.message_types_by_name)
        raise ValueError(f"the schema has no message {message!r}; it has {known}")


def message_json(message: Any) -> bytes:
    return as_json(message_to_json(message))


def indexes_of(descriptor: Any) -> bytes:
    """What a payload of this message begins with. Raises ValueError if that may mean another one."""
    file = FileDescriptorProto.FromString(descriptor.file.serialized_pb)
    protos = file.message_type
    indexes = []
    for name in local_name(descriptor).split("."):
        indexes.append([proto.name for proto in protos].index(name))
        protos = protos[indexes[-1]].nested_type
    _name_at(file, indexes)
    encoded = bytearray()
    for number in [0] if indexes == [0] else [len(indexes), *indexes]:
        number <<= 1
        while number > 0x7F:
            encoded.append(number & 0x7F | 0x80)
            number >>= 7
        encoded.append(number)
    return bytes(encoded)


def _name_at(file: Any, indexes: Sequence[int]) -> str:
    """The name of the message at these indexes.

    Raises ValueError unless the two ways to count lead to one message.
    """
    found = set()
    for counts_maps in True, False:
        protos = file.message_type
        names = []
        for index in indexes:
            protos = [proto for proto in protos if counts_maps or not proto.options.map_entry]
            if not 0 <= index < len(protos) or protos[index].options.map_entry:
                break
            names.append(protos[index].name)
            protos = protos[index].nested_type
        else:
            found.add(".".join(names))
    if not found:
        raise ValueError(f"the schema has no message at {list(indexes)}")
    if len(found) > 1:
        raise ValueError(
            f"the message at {list(indexes)} may be {' or '.join(sorted(found))}: serializers"
            " number nested messages differently after a map; use a top-level message"
        )
    return found.pop()


def read_indexes(data: bytes, start: int) -> tuple[tuple[int, ...], int]:
    """The message indexes at `start`, and where the message begins."""
    numbers: list[int] = []
    number = shift = 0
    for at in range(start, min(len(data), start + 500)):
        number = number | (data[at] & 0x7F) << shift
        shift += 7
        if data[at] < 0x80:
            numbers.append(number >> 1 ^ -(number & 1))
            number = shift = 0
            if len(numbers) == numbers[0] + 1:
                return tuple(numbers[1:]) or (0,), at + 1
    raise ValueError("no message indexes follow the schema id")


def local_name(descriptor: Any) -> str:
    """A message's name without its package."""
    return str(descriptor.full_name).removeprefix(f"{descriptor.file.package}.")


def _from_base64(text: str) -> Any:
    """The file descriptor that the text encodes; None for the text of a .proto file."""
    try:
        return FileDescriptorProto.FromString(b64decode(text, validate=True))
    except ValueError, DecodeError:
        return None


def _built_in(path: str) -> Any:
    """The descriptor of such a file, from the package that ships it; None if none is installed."""
    if path.startswith(BUILT_IN):
        package = "confluent_kafka.schema_registry." if path.startswith("confluent/") else ""
        with suppress(ImportError):
            return import_module(f"{package}{path.replace('/', '.')}_pb2").DESCRIPTOR
    return None


def _compile(text: str, imports: dict[str, Any]) -> Any:
    """Compile the text of a .proto file to its descriptor.

    protoc gets its imports as descriptors, so no name in a schema becomes a path.
    """
    require("grpc_tools", extra="protobuf", needed_by="reading the text of a .proto file")
    text = _MAP_OPTION.sub(f'reserved "{_MAP_MARK}";', text)
    with TemporaryDirectory(prefix="flowlog-protoc-") as name:
        folder = Path(name)
        (folder / "text").mkdir()
        (folder / "text" / _OWN_NAME).write_bytes(text.encode(errors="replace"))
        (folder / "in").write_bytes(FileDescriptorSet(file=imports.values()).SerializeToString())
        options = "-Itext", "--descriptor_set_in=in", "--descriptor_set_out=out", _OWN_NAME
        command = python_command("-m", "grpc_tools.protoc", *options)
        try:
            done = run_program(
                command, folder=folder, timeout_s=COMPILE_TIMEOUT_S, keep_errors=True
            )
        except TimeoutError:
            raise RegistryError("protoc takes too long", code="REGISTRY_UNAVAILABLE") from None
        if done.returncode:
            errors = done.stderr.decode(errors="replace").replace(f"{_OWN_NAME}:", "line ")
            raise InvalidSchemaError(" ".join(errors.split())[:1000])
        file = FileDescriptorSet.FromString((folder / "out").read_bytes()).file[0]
    _restore_maps(file.message_type)
    return file


def _restore_maps(messages: Sequence[Any]) -> None:
    for message in messages:
        if _MAP_MARK in message.reserved_name:
            message.reserved_name.remove(_MAP_MARK)
            message.options.map_entry = True
            message.ClearField("oneof_decl")  # Its key and value may be declared `optional`.
            for field in message.field:
                field.ClearField("oneof_index")
                field.ClearField("proto3_optional")
        _restore_maps(message.nested_type)


def _drop_usual_json_names(fields: Sequence[Any], messages: Sequence[Any]) -> None:
    """Remove the default JSON names: protoc writes them, and generated code does not."""
    for field in fields:
        if field.json_name == re.sub(r"_+(.?)", lambda found: found[1].upper(), field.name):
            field.ClearField("json_name")
    for message in messages:
        _drop_usual_json_names([*message.field, *message.extension], message.nested_type)
