"""JSON with Confluent's framing. Reading needs no registry: the class decides what is valid."""

from __future__ import annotations

import json
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import HEAD_BYTES, Resolved, Schema, id_in
from flowlog.registry.types.json_schema import Parsed
from flowlog.streams.serdes.exact import proof_for
from flowlog.streams.serdes.typed_json import json_serde, models_in, writes_aliases

from .binding import Codec, Place, Registration
from .classes import with_defaults
from .link import Cached
from .whole_keys import whole_keys

_DRAFT_7: Final = "http://json-schema.org/draft-07/schema#"
_DRAFT_2020: Final = "https://json-schema.org/draft/2020-12/schema"


def schema_text(kind: Any, given: str | None) -> str:
    """The given schema, or that of the type. Raises ConfigError if it is not valid."""
    text = given or json.dumps(_schema_of(kind), separators=(",", ":"))
    try:
        Parsed(Resolved(text, "JSON"))
    except InvalidSchemaError as error:
        raise ConfigError(f"the JSON Schema is not valid: {error}") from None
    return text


def codec(
    kind: Any, text: str, is_derived: bool, registration: Registration, place: Place
) -> Codec:
    """A value is validated when it is written, unless its types show that it is valid."""
    plain, head = json_serde(kind), registration.head(place, lambda _: Schema(text, "JSON"))
    own = Cached(place.link, lambda *_: (Parsed(Resolved(text, "JSON")), proof_for(kind)))

    write = with_defaults(kind, plain.encode)
    read = whole_keys(kind, plain.decode, json.loads) if place.is_key else plain.decode

    def encode(value: Any) -> bytes:
        (schema, is_exact), encoded = own(), write(value)
        may_be_wrong = (
            not (is_derived and is_exact(value)) or b"NaN" in encoded or b"Inf" in encoded
        )
        return head() + (schema.checked(encoded) if may_be_wrong else encoded)

    def decode(data: bytes) -> Any:
        id_in(data)
        return read(data[HEAD_BYTES:])

    return Codec(encode, decode, is_framed=True)


def _schema_of(kind: Any) -> dict[str, Any]:
    """Objects are closed: a registry lets only those get a new field."""
    if models := models_in(kind):
        from pydantic import TypeAdapter

        schema = TypeAdapter(kind).json_schema(
            mode="serialization", by_alias=writes_aliases(models)
        )
    else:
        schema = msgspec.json.schema(kind)
    definitions = schema.get("$defs", {})
    if root := schema.pop("$ref", None):
        schema |= definitions[name := root.rpartition("/")[2]]
        if json.dumps(root) not in json.dumps(definitions):
            del definitions[name]
    if not definitions:
        schema.pop("$defs", None)
    for one in schema, *definitions.values():
        if "properties" in one:
            one.setdefault("additionalProperties", False)
    return {"$schema": _DRAFT_2020 if '"prefixItems"' in json.dumps(schema) else _DRAFT_7, **schema}
