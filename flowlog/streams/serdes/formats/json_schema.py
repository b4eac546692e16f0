"""The codec of `fl.json_schema`: JSON with the framing of Confluent's schema registry.

Reading needs no registry: the user's class decides what is valid.
"""

from __future__ import annotations

import json
from typing import Any

from flowlog.errors import ConfigError
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import HEAD_BYTES, Resolved, Schema, id_in
from flowlog.registry.types.json_schema import Parsed
from flowlog.schema.annotations import describe
from flowlog.schema.json_schema import json_schema
from flowlog.schema.model import DataType
from flowlog.streams.serdes.exact import proof_for
from flowlog.streams.serdes.typed_json import json_serde

from .binding import Codec, Place, Registration
from .link import Cached
from .plain_values import with_defaults
from .whole_keys import whole_keys


def schema_text(kind: Any, given: str | None) -> str:
    """The given schema, or that of the type. Raises ConfigError if it is not valid."""
    text = given or json.dumps(json_schema(describe(kind)), separators=(",", ":"))
    try:
        Parsed(Resolved(text, "JSON"))
    except InvalidSchemaError as error:
        raise ConfigError(f"the JSON Schema is not valid: {error}") from None
    return text


def type_of_schema(text: str) -> DataType:
    """The type that a valid schema declares."""
    return Parsed(Resolved(text, "JSON")).data_type()


def codec(
    kind: Any, text: str, is_derived: bool, registration: Registration, place: Place
) -> Codec:
    """The codec of a type with this JSON Schema.

    A value is validated when it is written, unless its types show that it is valid.
    """
    plain = json_serde(kind)
    head = registration.head(place, lambda _: Schema(text, "JSON"))
    own = Cached(place.link, lambda *_: (Parsed(Resolved(text, "JSON")), proof_for(kind)))

    write = with_defaults(kind, plain.encode)
    read = whole_keys(kind, plain.decode, json.loads) if place.is_key else plain.decode

    def encode(value: Any) -> bytes:
        schema, is_exact = own()
        encoded = write(value)
        may_be_wrong = (
            not (is_derived and is_exact(value)) or b"NaN" in encoded or b"Inf" in encoded
        )
        return head() + (schema.checked(encoded) if may_be_wrong else encoded)

    def decode(data: bytes) -> Any:
        id_in(data)
        return read(data[HEAD_BYTES:])

    return Codec(encode, decode, is_framed=True)
