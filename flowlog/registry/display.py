"""Converts Avro, Protobuf, JSON Schema and MessagePack data to JSON and back, for tools.

Tools have no classes for a record's key and value, so the schemas come from the schema registry.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from typing import Final, Literal

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.errors import FlowlogError

from .client import VARIABLE, named_registry
from .json_text import as_json
from .schemas import HEAD_BYTES, Resolved, head_of, id_in, is_framed
from .types import Parsed, parse

Encoding = Literal["auto", "raw", "registry", "msgpack"]
FindSchema = Callable[[int], Resolved]
"""As `Registry.schema`."""

UNKNOWN_IDS_MAX: Final = 10_000
UNKNOWN_S: Final = 60.0
"""For this long, "auto" does not ask again for an id that the registry did not have."""

_NAMES: Final = {"AVRO": "avro", "PROTOBUF": "protobuf", "JSON": "json-schema"}


@dataclass(frozen=True, slots=True)
class Decoded:
    """A key or value for display.

    format: "avro", "protobuf", "json-schema" or "msgpack", and `data` is JSON. Or "raw", and `data` is
        as it came: text, JSON, or anything else.
    """

    format: str
    data: bytes
    schema_id: int | None = None


class Decoder:
    """A decoder of any key or value, for display. Keep it: it asks for each schema once."""

    def __init__(self, find_schema: FindSchema) -> None:
        self._find_schema = find_schema
        self._schemas: dict[int, tuple[str, Parsed]] = {}
        self._unknown_until_s: dict[int, float] = {}

    def decode(self, data: bytes, encoding: Encoding = "auto") -> Decoded:
        """Decode a key or a value.

        With "auto", what names a schema and fits it is decoded, and all else stays raw.

        Raises:
            ValueError: the bytes are not in the encoding that was asked for.
            FlowlogError: the registry is away or refuses, or an extra is missing.
        """
        if encoding == "auto" and is_framed(data):
            with suppress(ValueError):  # A binary number begins with zeros too.
                if self._unknown_until_s.get(id_in(data), 0.0) <= time.monotonic():
                    return self.decode(data, "registry")
        if encoding in ("auto", "raw"):
            return Decoded("raw", data)
        try:
            if encoding == "msgpack":
                return Decoded("msgpack", as_json(msgspec.msgpack.decode(data)))
            name, schema = self.schema(schema_id := id_in(data))
            return Decoded(name, schema.to_json(data[HEAD_BYTES:]), schema_id)
        except FlowlogError, ValueError:
            raise
        except Exception as error:  # each library has errors of its own
            raise ValueError(f"{type(error).__name__}: {error}") from error

    def schema(self, schema_id: int) -> tuple[str, Parsed]:
        """The name of its format, and the schema. Raises ValueError if the registry lacks it."""
        if schema_id not in self._schemas:
            try:
                source = self._find_schema(schema_id)
                self._schemas[schema_id] = _NAMES[source.type], parse(source)
            except ValueError:
                if len(self._unknown_until_s) >= UNKNOWN_IDS_MAX:
                    self._unknown_until_s.clear()
                self._unknown_until_s[schema_id] = time.monotonic() + UNKNOWN_S
                raise
        return self._schemas[schema_id]


def open_decoder(cluster: Cluster, stack: ExitStack, url: str | None = None) -> Decoder:
    """A decoder that asks the registry at `url` or `FLOWLOG_REGISTRY`, or else reads the cluster's schemas.

    It connects when it meets a schema id. `stack` closes it.
    """
    if registry := named_registry(url, timeout_s=cluster.timeout_s, access=cluster.settings.http):
        return Decoder(registry.schema)
    from .server.store import Store

    store = stack.enter_context(closing(Store(cluster)))

    def find_schema(schema_id: int) -> Resolved:
        try:
            return store.schema(schema_id)
        except ClientError as error:
            if error.code != NOT_ALLOWED:
                raise
            raise ValueError(f"{error}; name the registry in {VARIABLE}") from None

    return Decoder(find_schema)


def json_encoder(
    schema_id: int, schema: Resolved, message: str | None = None
) -> Callable[[bytes], bytes]:
    """A function from JSON to framed bytes. It may raise anything for JSON that does not fit."""
    head = head_of(schema_id)
    encode = parse(schema).json_encoder(message)
    return lambda text: head + encode(text)


def json_to_msgpack(text: bytes) -> bytes:
    """JSON text as MessagePack. Raises msgspec.DecodeError for other text."""
    return msgspec.msgpack.encode(msgspec.json.decode(text))
