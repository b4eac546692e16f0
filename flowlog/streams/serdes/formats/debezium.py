"""Reads and writes Debezium's keys and change events, so that an app sees plain database rows.

It reads those of Kafka Connect's JSON converter and of an Avro converter.

With `schemas.enable`, the JSON is {"schema": ..., "payload": ...}. An event has `op` and the row `after`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from flowlog.registry.json_text import exact_json
from flowlog.registry.schemas import HEAD_BYTES, id_in, is_framed
from flowlog.schema.annotations import describe
from flowlog.schema.model import ANY_JSON
from flowlog.streams.serdes.typed_json import json_serde

from .binding import Codec, Place
from .debezium_columns import Column, Columns
from .link import AnyRegistry, Cached, writer_schema
from .plain_values import loader
from .whole_keys import read_fields

Schemas = Mapping[str, Column]
"""The columns' schemas, by name."""
AvroReader = Callable[[bytes], tuple[Any, Schemas]]

SCHEMAS_MAX: Final = 100

OWN_EVENT: Final = b'{"op":"c","source":{"connector":"flowlog"},"before":null,"after":'
"""What flowlog writes. The row follows as plain JSON."""
_parts: Final = partial(msgspec.json.decode, type=dict[str, msgspec.Raw])
_key_json: Final = msgspec.json.Encoder(decimal_format="number").encode
"""A decimal is a number: the text "1234" would be read as base64."""


def row_codec(kind: Any, columns: Columns, place: Place) -> Codec:
    """The codec of change events. A delete is read as None."""
    plain = json_serde(kind)
    load = loader(kind)
    read = _reader(place, "after")
    kinds = read_fields(describe(kind))
    takes_all = not kinds or getattr(kind, "model_config", {}).get("extra") == "allow"

    def decode(data: bytes) -> Any:
        if data.startswith(OWN_EVENT):
            return plain.decode(data[len(OWN_EVENT) : -1])
        event, schemas = read(data)
        if event is None or event.get("op") == "d":
            return None
        if event.get("op") == "t":
            raise ValueError("the database table was truncated, and its rows here cannot follow")
        if event.get("op") not in ("c", "u", "r") or not isinstance(
            row := event.get("after"), dict
        ):
            raise ValueError('it is not a change event of Debezium: it lacks "op" or "after"')
        return load(
            {
                name: columns.convert(name, value, kinds.get(name, ANY_JSON), schemas.get(name, {}))
                for name, value in row.items()
                if takes_all or name in kinds
            }
        )

    return Codec(lambda row: OWN_EVENT + plain.encode(row) + b"}", decode, has_deletes=True)


def key_codec(names: Sequence[str], kind: Any, columns: Columns, place: Place) -> Codec:
    """The codec of keys, which are the value of one column, or a tuple of several."""
    is_tuple = len(names) > 1
    load = loader(kind)
    read = _reader(place, None)
    kinds = describe(kind).items if is_tuple else [describe(kind)]

    def encode(key: Any) -> bytes:
        return _key_json(dict(zip(names, key if is_tuple else [key], strict=True)))

    def decode(data: bytes) -> Any:
        key, schemas = read(data)
        if key is None or key.keys() != set(names):  # Without one, rows would replace each other.
            raise ValueError(f"the key has the columns {list(key or ())}, not {list(names)}")
        values = [
            columns.convert(name, key[name], column_type, schemas.get(name, {}))
            for name, column_type in zip(names, kinds, strict=True)
        ]
        return load(values if is_tuple else values[0])

    return Codec(encode, decode)


def _reader(place: Place, row: str | None) -> PayloadReader:
    def load(registry: AnyRegistry, schema_id: int) -> AvroReader:
        return avro_reader(row, writer_schema(registry, schema_id, "AVRO"))

    return PayloadReader(Cached(place.link, load), row)


class PayloadReader:
    """A decoder of a Debezium key or event to its payload and the schemas of its columns.

    The columns are those of the payload, or of its field `row`.
    """

    def __init__(self, avro: Callable[[int], AvroReader], row: str | None) -> None:
        self._row = row
        self._avro = avro
        self._schemas: dict[bytes, Schemas] = {}

    def __call__(self, data: bytes) -> tuple[dict[str, Any] | None, Schemas]:
        if is_framed(data):
            return self._avro(id_in(data))(data)
        parts = _parts(data)
        if parts.keys() != {"schema", "payload"}:
            return exact_json(data), {}
        return exact_json(parts["payload"]), self._columns(bytes(parts["schema"]))

    def _columns(self, text: bytes) -> Schemas:
        if (schemas := self._schemas.get(text)) is None:
            if len(self._schemas) >= SCHEMAS_MAX:
                self._schemas.clear()
            schemas = _connect_fields(msgspec.json.decode(text))
            if self._row is not None:
                schemas = _connect_fields(schemas.get(self._row))
            self._schemas[text] = schemas
        return schemas


def _connect_fields(schema: Any) -> Schemas:
    return {field["field"]: field for field in (schema or {}).get("fields", ())}


def avro_reader(row: str | None, parsed: Any) -> AvroReader:
    """What `PayloadReader` needs for the records of one Avro schema."""

    def column(schema: Any) -> dict[str, Any]:
        branches = schema if isinstance(schema, list) else [schema]
        definition = parsed.definition(
            next((branch for branch in branches if branch != "null"), "null")
        )
        items = {"items": column(definition["items"])} if "items" in definition else {}
        return {**definition, "name": definition.get("connect.name", ""), **items}

    def fields(schema: Any) -> Schemas:
        return {field["name"]: column(field["type"]) for field in schema.get("fields", ())}

    schemas = fields(column(parsed.schema))
    schemas = schemas if row is None else fields(schemas.get(row, {}))
    return lambda data: (parsed.read(data, HEAD_BYTES), schemas)
