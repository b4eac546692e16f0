"""Schema registry: a schema as the REST API carries it, and the framing by which a record names its schema.

    0 | schema id: 4 bytes, big-endian | payload

A Protobuf payload begins with the indexes of its message; see `types.protobuf`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Literal

import msgspec

from .errors import InvalidSchemaError

SchemaType = Literal["AVRO", "PROTOBUF", "JSON"]

HEAD_BYTES: Final = 5
ID_MAX: Final = 2**31 - 1
DEPTH_MAX: Final = 100


class Reference(msgspec.Struct, frozen=True):
    """A schema's reference to another registered schema.

    `name` is an Avro type, a Protobuf import, or a `$ref`.
    """

    name: str
    subject: str
    version: int


class Schema(msgspec.Struct, frozen=True, omit_defaults=True):
    """The text of a schema, and where its references lead."""

    text: str = msgspec.field(name="schema")
    type: SchemaType = msgspec.field(name="schemaType", default="AVRO")
    references: tuple[Reference, ...] = ()


@dataclass(frozen=True)
class Resolved:
    """A schema with the texts of all that it refers to, by name. Each comes after its own references."""

    text: str
    type: SchemaType = "AVRO"
    imports: dict[str, str] = field(default_factory=dict)


def resolve(schema: Schema, find: Callable[[Reference], Schema]) -> Resolved:
    """Follow the references. Raises InvalidSchemaError if they have no end, or as `find`."""
    imports: dict[str, str] = {}

    def follow(references: tuple[Reference, ...], depth: int) -> None:
        if depth > DEPTH_MAX:
            raise InvalidSchemaError(f"its references are more than {DEPTH_MAX} deep")
        for reference in references:
            if reference.name not in imports:
                found = find(reference)
                follow(found.references, depth + 1)
                imports[reference.name] = found.text

    follow(schema.references, 0)
    return Resolved(schema.text, schema.type, imports)


def head_of(schema_id: int) -> bytes:
    """What comes before a payload of that schema."""
    return b"\0" + schema_id.to_bytes(4)


def is_framed(data: bytes) -> bool:
    """Whether the bytes may name a schema."""
    return len(data) >= HEAD_BYTES and data[0] == 0


def id_in(data: bytes) -> int:
    """The schema id of a key or value. Raises ValueError if it has none."""
    if not is_framed(data):
        raise ValueError(f"{data[:16]!r} does not begin with a zero byte and a schema id")
    return int.from_bytes(data[1:HEAD_BYTES], signed=True)
