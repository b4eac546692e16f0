"""Avro with Confluent's framing. A record is read with its writer's schema, then fitted to the class."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cached_property
from typing import Any

from flowlog.errors import ConfigError
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import HEAD_BYTES, Resolved, Schema, id_in
from flowlog.registry.types.avro import Parsed
from flowlog.streams.serdes.exact import proof_for

from .avro_schema import schema_of
from .binding import Codec, Place, Registration
from .classes import Scale, dumper, loader, with_defaults
from .link import AnyRegistry, Cached, writer_schema


class Avro:
    """One type in Avro."""

    def __init__(
        self, kind: Any, text: str | None, scale: Scale | None, registration: Registration
    ) -> None:
        """Without `text`, the schema is derived. Raises ConfigError if it is not valid."""
        self._kind = kind
        self._is_derived = text is None
        self._text = text or json.dumps(schema_of(kind, scale), separators=(",", ":"))
        self._registration = registration
        try:
            _ = self._own
        except InvalidSchemaError as error:
            raise ConfigError(f"the Avro schema is not valid: {error}") from None

    def __getstate__(self) -> dict[str, Any]:
        return {name: one for name, one in vars(self).items() if name not in ("_own", "_write")}

    @cached_property
    def _own(self) -> Parsed:
        return Parsed(Resolved(self._text))

    @cached_property
    def _write(self) -> Callable[[Any], bytes]:
        """Each value is read back, unless its types show that nothing can be lost."""
        own, dump = self._own, dumper(self._kind)
        if not self._is_derived:  # Its defaults may not be those of the class.
            dump = with_defaults(self._kind, dump)
        if not self._is_derived or "logicalType" in self._text:
            return lambda value: own.write_exactly(dump(value))
        is_exact = proof_for(self._kind)
        return lambda value: (own.write if is_exact(value) else own.write_exactly)(dump(value))

    def codec(self, place: Place) -> Codec:
        head = self._registration.head(place, lambda _: Schema(self._text))
        reader_of = Cached(place.link, self._reader)
        return Codec(
            lambda value: head() + self._write(value),
            lambda data: reader_of(id_in(data))(data),
            is_framed=True,
        )

    def _reader(self, registry: AnyRegistry, schema_id: int) -> Callable[[bytes], Any]:
        """A class needs no Avro resolution: it matches fields by name, whatever the record's is."""
        writer, load = writer_schema(registry, schema_id, "AVRO"), loader(self._kind)
        _keep_raw(writer, writer.schema, self._own, self._own.schema, set())
        reader = None if self._is_derived or writer.identity == self._own.identity else self._own
        return lambda data: load(writer.read(data, HEAD_BYTES, reader))


def _keep_raw(writer: Parsed, written: Any, reader: Parsed, read: Any, seen: set[Any]) -> None:
    """Remove the writer's logical types where the reader has their plain type, as `int` for a time."""
    if (pair := (id(written), id(read))) in seen:
        return
    seen.add(pair)
    writtens, reads = _branches(writer, written), _branches(reader, read)
    for one in writtens:
        kinds = ("int", "long") if one["type"] == "int" else (one["type"],)
        other = next((branch for branch in reads if branch["type"] in kinds), None)
        if other is None:
            continue
        if "logicalType" not in other:
            one.pop("logicalType", None)
        for name in one.keys() & {"items", "values"}:
            _keep_raw(writer, one[name], reader, other[name], seen)
        fields = {field["name"]: field["type"] for field in other.get("fields", ())}
        for field in one.get("fields", ()):
            if field["name"] in fields:
                _keep_raw(writer, field["type"], reader, fields[field["name"]], seen)


def _branches(parsed: Parsed, schema: Any) -> list[Any]:
    return [parsed.definition(one) for one in (schema if isinstance(schema, list) else [schema])]
