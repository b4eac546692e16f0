"""`fl.avro` and the other functions that declare a format, for `key=` and `value=` of a topic."""

from __future__ import annotations

import json
import typing
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final, Literal

from msgspec.msgpack import Decoder, Encoder

from flowlog.errors import ConfigError
from flowlog.registry.types import require_library
from flowlog.schema.annotations import describe, is_message
from flowlog.schema.avro import Scale
from flowlog.schema.model import DECIMAL_PRECISION, DataType
from flowlog.streams.serdes.further_classes import is_further_class
from flowlog.streams.serdes.numbers import plain_number
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import (
    field_types,
    is_dict,
    json_serde,
    models_in,
    type_name,
)

from .binding import Codec, Registration, topic_format
from .debezium import key_codec, row_codec
from .debezium_columns import NANOSECONDS, Columns, Unit
from .plain_values import dumper, loader, with_defaults
from .whole_keys import read_fields, whole_keys

_DECIMAL_DIGITS_MAX: Final = 16_383  # PostgreSQL's, after the point
_numbers: Final = count(1)


def serde[T](
    kind: type[T], *, encode: Callable[[T], bytes], decode: Callable[[bytes], T]
) -> Serde[T]:
    """A format of your own, as in `app.topic("odd", value=fl.serde(Order, encode=dump, decode=load))`.

    If either function raises, the record follows `on_error`.
    """
    if not (callable(encode) and callable(decode)):
        raise ConfigError("encode= and decode= are functions, to bytes and from bytes")

    def encode_to_bytes(value: T) -> bytes:
        encoded: object = encode(value)
        if not isinstance(encoded, bytes | bytearray | memoryview):
            raise TypeError(f"encode= returned a {type(encoded).__name__}, not bytes")
        return bytes(encoded)

    # Bytes pass unchanged between serdes of one name, so each has its own.
    own = Serde(
        f"serde {next(_numbers)}:{type_name(kind)}",
        kind,
        encode_to_bytes,
        decode,
        is_own=True,
        to_json=_to_json,
    )
    return topic_format("serde", kind, lambda _: Codec(encode_to_bytes, decode), own)


def msgpack[T](kind: type[T]) -> Serde[T]:
    """MessagePack. It needs no registry and no extra. Times with a zone are read back in UTC."""
    json_serde(kind)  # It refuses the same types.
    pack = Encoder(enc_hook=plain_number).encode
    unpack = Decoder().decode
    if models_in(kind):
        dump = dumper(kind)
        load = loader(kind)
        codec = Codec(lambda value: pack(dump(value)), lambda data: load(unpack(data)))
    else:
        codec = Codec(with_defaults(kind, pack), Decoder(kind).decode)
    for_keys = codec._replace(decode=whole_keys(kind, codec.decode, unpack))
    return topic_format("msgpack", kind, lambda place: for_keys if place.is_key else codec)


def avro[T](
    kind: type[T],
    *,
    schema: str | Mapping[str, Any] | None = None,
    scale: Scale | None = None,
    subject: str | None = None,
    register: bool = True,
) -> Serde[T]:
    """Avro with a schema registry. It needs flowlog's extra `avro`.

    Args:
        schema: the schema to write and to resolve to, as JSON; derived from the type unless given.
        scale: the digits after the point of derived decimals: a number, or one by field. 9 unless given.
        subject: where the schema is registered; TOPIC-value or TOPIC-key unless given.
        register: with False, the schema must be in the subject already.

    Raises:
        ConfigError: the type has no Avro schema, or the extra is not installed.
    """
    require_library("AVRO", "fl.avro")
    from .avro import Avro

    serde_for(kind)
    _check_scale(scale, DECIMAL_PRECISION)
    names = {name for part in describe(kind).walk() for name in _field_names(part)}
    _check_names(kind, names, scale=scale)
    if schema is not None and scale is not None:
        raise ConfigError("scale= is for a derived schema", hint="schema= has its own scales")
    avro_format = Avro(kind, _text(schema), scale, Registration(subject, register))
    return topic_format("avro", kind, avro_format.codec, schema_type=avro_format.schema_type)


def protobuf[T](kind: type[T], *, subject: str | None = None, register: bool = True) -> Serde[T]:
    """Protobuf with a schema registry, for a class that protoc has generated.

    It needs flowlog's extra `protobuf`. The options are those of `fl.avro`.
    """
    require_library("PROTOBUF", "fl.protobuf")
    from .protobuf import codec

    if not is_message(kind):
        raise ConfigError(
            f"{type_name(kind)} is not a Protobuf message",
            hint="as in fl.protobuf(order_pb2.Order)",
        )
    return topic_format("protobuf", kind, partial(codec, kind, Registration(subject, register)))


def json_schema[T](
    kind: type[T],
    *,
    schema: str | Mapping[str, Any] | None = None,
    subject: str | None = None,
    register: bool = True,
) -> Serde[T]:
    """JSON with a JSON Schema in a schema registry.

    It needs flowlog's extra `jsonschema`. The options are those of `fl.avro`.
    """
    require_library("JSON", "fl.json_schema")
    from .json_schema import codec, schema_text, type_of_schema

    json_serde(kind)
    text = schema_text(kind, _text(schema))
    schema_type = None if schema is None else partial(type_of_schema, text)
    make_codec = partial(codec, kind, text, schema is None, Registration(subject, register))
    return topic_format("json-schema", kind, make_codec, schema_type=schema_type)


def debezium[T](
    kind: type[T],
    *,
    scale: Scale | None = None,
    time_unit: Unit | Mapping[str, Unit] | None = None,
    decimal_mode: Literal["precise", "string"] = "precise",
) -> Serde[T]:
    """The rows in Debezium's change events. A delete is a record without a value.

    The options are for records without a schema (`schemas.enable=false`).

    Args:
        scale: the digits after the point of decimal columns: a number, or one by column.
        time_unit: "ms", "us" or "ns", or one by column. A timestamp's is found by its size unless given.
        decimal_mode: the connector's `decimal.handling.mode`.
    """
    if not _is_row(describe(kind)) and not is_dict(kind):
        raise ConfigError(
            f"{type_name(kind)} is not a row", hint="use a class with fields, or dict"
        )
    _check_names(kind, read_fields(describe(kind)), scale=scale, time_unit=time_unit)
    columns = _columns(scale, time_unit, decimal_mode)
    return topic_format(
        "debezium", kind, partial(row_codec, kind, columns), options=_options(columns)
    )


def debezium_key[T](
    column: str | Sequence[str],
    kind: type[T],
    *,
    scale: int | None = None,
    time_unit: Unit | None = None,
    decimal_mode: Literal["precise", "string"] = "precise",
) -> Serde[T]:
    """The primary key in Debezium's keys, as in `fl.debezium_key("id", int)`.

    Several columns give a tuple: `fl.debezium_key(["shop", "id"], tuple[str, int])`. The options are
    those of `fl.debezium`.
    """
    names = [column] if isinstance(column, str) else list(column)
    is_tuple = typing.get_origin(kind) is tuple and len(typing.get_args(kind)) == len(names)
    if not names or (len(names) > 1 and not is_tuple):
        raise ConfigError(
            f"the columns {names} do not fit {type_name(kind)}",
            hint='as in fl.debezium_key(["shop", "id"], tuple[str, int])',
        )
    _check_names(kind, names, scale=scale, time_unit=time_unit)
    columns = _columns(scale, time_unit, decimal_mode)
    return topic_format(
        "debezium", kind, partial(key_codec, names, kind, columns), options=_options(columns)
    )


def _field_names(record: DataType) -> set[str]:
    """The names that `scale=` may have."""
    return {field.stored_name for field in record.fields} | field_types(record.cls).keys()


def _is_row(described: DataType) -> bool:
    return described.kind == "record" and described.form == "object"


def _to_json(value: Any) -> bytes:
    """Encode a value as JSON for queries.

    It raises for a class that JSON cannot hold, and queries then show the bytes.
    """
    if is_further_class(type(value)):  # Readers expect the bytes of its own serde.
        raise TypeError(f"a {type(value).__name__} is shown as its bytes")
    return json_serde(type(value)).encode(value)


def _columns(scale: Scale | None, time_unit: Any, decimal_mode: Any) -> Columns:
    _check_scale(scale, _DECIMAL_DIGITS_MAX)
    units = time_unit.values() if isinstance(time_unit, Mapping) else [time_unit or "ms"]
    if not all(unit in NANOSECONDS for unit in units):
        raise ConfigError(f"time_unit={time_unit!r}", hint='"ms", "us" or "ns"')
    if decimal_mode not in ("precise", "string"):
        raise ConfigError(f"decimal_mode={decimal_mode!r}", hint='"precise" or "string"')
    return Columns(scale, time_unit, decimal_mode)


def _options(columns: Columns) -> dict[str, Any]:
    return {
        name: dict(option) if isinstance(option, Mapping) else option
        for name, option in vars(columns).items()
    }


def _text(schema: str | Mapping[str, Any] | None) -> str | None:
    if schema is None or isinstance(schema, str):
        return schema
    with suppress(TypeError):
        return json.dumps(schema)
    raise ConfigError("schema= is JSON, as text or as a dict", hint="for a file: path.read_text()")


def _check_scale(scale: Scale | None, most: int) -> None:
    """Raises ConfigError for a scale beyond `most`."""
    scales = scale.values() if isinstance(scale, Mapping) else [] if scale is None else [scale]
    if not all(type(digits) is int and 0 <= digits <= most for digits in scales):
        raise ConfigError(f"scale={scale!r}", hint='as in scale=2, or scale={"total": 2}')


def _check_names(kind: Any, names: Collection[str], **options: Any) -> None:
    """Raises ConfigError if an option that is given by field has a name that is not among these."""
    for option, given in options.items():
        if isinstance(given, Mapping) and (unknown := given.keys() - names):
            raise ConfigError(
                f"{option}= names {min(unknown)!r}, and {type_name(kind)} has no such field"
            )
