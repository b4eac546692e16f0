"""Avro with Confluent's framing. A record is read with its writer's schema, then fitted to the class."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.registry.errors import InvalidSchemaError
from flowlog.registry.schemas import HEAD_BYTES, Resolved, Schema, id_in
from flowlog.registry.types.avro import Parsed
from flowlog.registry.types.avro_unions import Tags
from flowlog.schema.annotations import describe
from flowlog.schema.avro import Scale, avro_schema
from flowlog.schema.model import DataType
from flowlog.streams.serdes.exact import atoms_of, proof_for
from flowlog.streams.serdes.typed_json import models_in, type_name, types_in

from .absent_fields import AbsentFields, with_nulls
from .binding import Codec, Place, Registration
from .link import AnyRegistry, Cached, writer_schema
from .plain_values import dumper, loader, with_defaults
from .whole_keys import lacking, whole_keys

log: Final = logging.getLogger("flowlog.streams")

_TIMES: Final = "date", "time", "local-timestamp"
"""How the names of Avro's logical types for times begin."""


class Avro:
    """The implementation of `fl.avro`, which writes and reads the values of one type as Avro."""

    def __init__(
        self, kind: Any, text: str | None, scale: Scale | None, registration: Registration
    ) -> None:
        """Without `text`, the schema is derived. Raises ConfigError if it is not valid."""
        for part in types_in(kind) if text else ():
            if getattr(getattr(part, "__struct_config__", None), "omit_defaults", False):
                raise ConfigError(
                    f"{type_name(part)} has omit_defaults, so the defaults of schema= would replace its own",
                    hint="leave it out: Avro writes every field",
                )
        self._kind = kind
        self._is_derived = text is None
        self._scale = scale
        self._text = text or self._derived(describe(kind))
        self._registration = registration
        try:
            _ = self._own
        except InvalidSchemaError as error:
            raise ConfigError(f"the Avro schema is not valid: {error}") from None

    def __getstate__(self) -> dict[str, Any]:
        cached = "_own", "_write", "_absent", "_with_nulls"
        return {name: value for name, value in vars(self).items() if name not in cached}

    def _derived(self, described: DataType) -> str:
        schema = avro_schema(described, type_name(self._kind), self._scale)
        return json.dumps(schema, separators=(",", ":"))

    @cached_property
    def _absent(self) -> AbsentFields:
        return AbsentFields(describe(self._kind))

    @cached_property
    def _with_nulls(self) -> Avro:
        """The format for values that lack a field.

        Other values keep their schema, and so their bytes.
        """
        text = self._derived(with_nulls(describe(self._kind)))
        return Avro(self._kind, text, None, self._registration)

    @cached_property
    def _own(self) -> Parsed:
        return Parsed(Resolved(self._text), _tags_of(describe(self._kind)))

    def schema_type(self) -> DataType:
        return self._own.data_type()

    @cached_property
    def _write(self) -> Callable[[Any], bytes]:
        """The function that encodes a value.

        Each value is read back, unless its types show that nothing can be lost.
        """
        own = self._own
        dump = dumper(self._kind)
        if not self._is_derived:  # Its defaults may not be those of the class.
            dump = with_defaults(self._kind, dump)
        may_round = any({int, float} <= (atoms_of(part) or set()) for part in types_in(self._kind))
        if not self._is_derived or "logicalType" in self._text or may_round:
            return lambda value: own.write_exactly(dump(value))
        is_exact = proof_for(self._kind)
        return lambda value: (own.write if is_exact(value) else own.write_exactly)(dump(value))

    def codec(self, place: Place) -> Codec:
        head = self._registration.head(place, lambda _: Schema(self._text))
        reader_of = Cached(place.link, partial(self._reader, place.is_key))
        head_with_nulls = self._registration.head(place, lambda _: Schema(self._with_nulls._text))

        def encode(value: Any) -> bytes:
            start = (
                head()
            )  # Always first: the schema with nulls can read this one, but not the reverse.
            try:
                return start + self._write(value)
            except TypeError, ValueError:
                if not (self._is_derived and self._absent.are_possible):
                    raise
                if self._absent.without_nulls(plain := dumper(self._kind)(value)) != plain:
                    raise  # None is no value of such a field.
            payload = self._with_nulls._write(value)
            return head_with_nulls() + payload

        return Codec(encode, lambda data: reader_of(id_in(data))(data), is_framed=True)

    def _reader(
        self, is_key: bool, registry: AnyRegistry, schema_id: int
    ) -> Callable[[bytes], Any]:
        """Make the decoder for the records of one writer's schema.

        A class needs no Avro resolution: it matches fields by name, whatever the record's is.
        """
        writer = writer_schema(registry, schema_id, "AVRO")
        load = loader(self._kind)
        for place, written, read in self._own.pairs(writer):
            if "logicalType" not in read:  # The class has the plain type, as `int` for a time.
                written.pop("logicalType", None)
            elif self._is_derived and models_in(self._kind) and _lacks_unit(written, read):
                log.warning(
                    "the writer's schema has a plain number for the time in %s, so pydantic guesses"
                    " its unit; give the unit in schema=",
                    place,
                )
        reader = None if self._is_derived or writer.identity == self._own.identity else self._own
        if is_key:
            for name in reader.left_out(writer) if reader else ():
                raise lacking(name)
            load = whole_keys(self._kind, load)
        if self._absent.are_possible:
            load = partial(_load_without_nulls, self._absent, load)
        # Only a plain dict has room for the name of its branch.
        marks = any(part.kind == "json" for part in describe(self._kind).walk())
        return lambda data: load(writer.read(data, HEAD_BYTES, reader, marks_branches=marks))


def _load_without_nulls(absent: AbsentFields, load: Callable[[Any], Any], plain: Any) -> Any:
    return load(absent.without_nulls(plain))


def _lacks_unit(written: dict[str, Any], read: dict[str, Any]) -> bool:
    return "logicalType" not in written and read["logicalType"].startswith(_TIMES)


def _tags_of(described: DataType) -> Tags:
    return {
        record.name: {
            field.stored_name: (*field.type.symbols, None)
            for field in record.fields
            if field.type.symbols
        }
        | ({record.tag[0]: record.tag[1:]} if record.tag else {})
        for record in described.walk()
        if record.kind == "record"
    }
