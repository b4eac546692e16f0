"""Protobuf with Confluent's framing. The files that a schema imports are subjects of their own."""

from __future__ import annotations

from base64 import b64encode
from functools import partial
from typing import Any

from flowlog.registry.schemas import HEAD_BYTES, Reference, Schema, id_in
from flowlog.registry.types.protobuf import (
    BUILT_IN,
    indexes_of,
    local_name,
    read_indexes,
)
from flowlog.streams.serdes.messages import message_serde

from .binding import Codec, Place, Registration
from .link import AnyRegistry, Cached, writer_schema


def codec(kind: Any, registration: Registration, place: Place) -> Codec:
    """The codec of a class that protoc has generated."""
    plain = message_serde(kind)
    indexes = Cached(place.link, lambda *_: indexes_of(kind.DESCRIPTOR))  # Only writing may fail.

    def own_schema(registry: AnyRegistry) -> Schema:
        return _schema_of(kind.DESCRIPTOR.file, registry, may_add=registration.may_add)

    # Apart from the names, or protoc would run again for each record that is refused.
    schema_of = Cached(place.link, partial(writer_schema, kind="PROTOBUF"))

    def written_name(_: AnyRegistry, key: tuple[int, tuple[int, ...]]) -> str:
        return local_name(schema_of(key[0]).message_at(key[1]))

    head = registration.head(place, own_schema)
    name_of = Cached(place.link, written_name)
    own_name = local_name(kind.DESCRIPTOR)

    def decode(data: bytes) -> Any:
        """Protobuf would read most other messages without an error."""
        schema_id = id_in(data)
        path, start = read_indexes(data, HEAD_BYTES)
        if (name := name_of((schema_id, path))) != own_name:
            raise ValueError(f"the record is a message {name}, not {own_name}")
        return kind.FromString(data[start:])

    return Codec(lambda value: head() + indexes() + plain.encode(value), decode, is_framed=True)


def _schema_of(file: Any, registry: AnyRegistry, *, may_add: bool) -> Schema:
    """The schema of a .proto file. It registers the file's imports, each under its path."""
    references = []
    for imported in file.dependencies:
        if not imported.name.startswith(BUILT_IN):
            schema = _schema_of(imported, registry, may_add=may_add)
            registry.register(imported.name, schema, may_add=may_add)
            references.append(
                Reference(imported.name, imported.name, registry.version_of(imported.name, schema))
            )
    return Schema(b64encode(file.serialized_pb).decode(), "PROTOBUF", tuple(references))
