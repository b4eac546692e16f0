"""Schema registry: one module for each type of schema.

Each has a `Parsed`, and imports its library on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from importlib import import_module
from typing import Final, Protocol, Self

from flowlog.base.extras import require
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import Resolved, SchemaType
from flowlog.schema.model import DataType

_HOMES: Final = {
    "AVRO": ("avro", "avro", "fastavro"),
    "PROTOBUF": ("protobuf", "protobuf", "google.protobuf"),
    "JSON": ("json_schema", "jsonschema", "jsonschema"),
}
"""The module here, the extra, and the library."""
TYPES: Final = tuple(_HOMES)


class Parsed(Protocol):
    """The interface of a parsed, valid schema, whether Avro, Protobuf or JSON Schema."""

    @property
    def identity(self) -> Hashable:
        """Equal for two spellings of one schema."""

    def stored_text(self) -> str:
        """The spelling that the registry keeps."""

    def data_type(self, message: str | None = None) -> DataType:
        """The type of its data. `message` names one of a Protobuf file's, if not the first."""

    def cannot_read(self, writer: Self) -> Iterator[str]:
        """Why a reader with this schema may fail on the writer's data; nothing if it cannot."""

    def to_json(self, payload: bytes) -> bytes:
        """A payload as JSON. It may raise anything for other bytes."""

    def json_encoder(self, message: str | None) -> Callable[[bytes], bytes]:
        """The reverse of `to_json`. `message` names one of a Protobuf file's."""


def require_library(kind: SchemaType, needed_by: str) -> None:
    """Raises MissingExtraError unless the library for that type of schema is installed."""
    _, extra, library = _HOMES[kind]
    require(library, extra=extra, needed_by=needed_by)


def parse(schema: Resolved) -> Parsed:
    """Parse a schema of any type. Raises InvalidSchemaError or MissingExtraError."""
    require_library(schema.type, f"a schema of type {schema.type}")
    try:
        parsed: Parsed = import_module(f"{__name__}.{_HOMES[schema.type][0]}").Parsed(schema)
    except RecursionError:
        raise InvalidSchemaError("it is nested too deeply") from None
    return parsed
