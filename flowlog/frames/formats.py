"""SQL and dataframes: detects the format of keys and values, and decodes them to plain Python values."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import cache, lru_cache
from typing import Any, Final, Literal, NamedTuple

import msgspec

from flowlog.errors import FlowlogError
from flowlog.registry.display import UNKNOWN_IDS_MAX, Decoder
from flowlog.registry.schemas import HEAD_BYTES, id_in, is_framed
from flowlog.schema.annotations import describe
from flowlog.schema.declarations import combined, for_columns
from flowlog.schema.model import NULL, SCALAR_CLASSES, DataField, DataType
from flowlog.streams.serdes import serde
from flowlog.streams.serdes.published import UNDECLARED, PartType
from flowlog.streams.serdes.windowed import session_serde, windowed_serde

from .json_values import from_json, json_number

Format = Literal[
    "auto", "json", "registry", "msgpack", "debezium", "text", "bytes", "any", "raw", "framed"
]
"""A topic in "json" or "registry" may have records of both.

The last three are for exports, which look at each record by itself: "raw" is JSON or else text,
"framed" names a schema, and "any" is one of those or a MessagePack object.
"""
Decode = Callable[[bytes], Any]
"""A function that decodes bytes to dicts, lists and scalars, or to `DELETED`.

It may raise any exception for bytes in another format.
"""

READS_JSON: Final = ("json", "registry", "any", "raw")
READS_SCHEMAS: Final = ("json", "registry", "any", "framed")
DELETED: Final = object()
_BINARY: Final[Mapping[str, Decode]] = {
    "msgpack": msgspec.msgpack.decode,
    **{number.name: number.decode for number in (serde.int32, serde.int64, serde.float64)},
}
_AS_TEXT: Final = ("str", "text", "int", "float")
_WINDOWS: Final[Mapping[str, Any]] = {"windowed": windowed_serde, "session": session_serde}
_DEBEZIUM_TIMES: Final[Mapping[str, type]] = {
    "Date": date,
    **dict.fromkeys(("Time", "MicroTime"), time),
    **dict.fromkeys(("Timestamp", "MicroTimestamp"), datetime),
}


class Reading(NamedTuple):
    """The format, the decoding function and the declared type of a topic's keys or values."""

    format: str
    decode: Decode
    type: DataType = NULL


@lru_cache
def binary_decoder(published: str) -> Decode | None:
    """The decoder for a published format that is not text and names no schema; else None.

    The bytes of such a format do not show which it is.
    """
    outer, _, inner = published.partition(":")
    if outer not in _WINDOWS:
        return _BINARY.get(published)
    plain: dict[str, Decode] = {
        "json": from_json,
        "int": int,
        "float": float,
        "str": bytes.decode,
        "text": bytes.decode,
    }
    decode = _BINARY.get(inner) or plain.get(inner, bytes)
    split = _WINDOWS[outer](replace(serde.BYTES, decode=decode)).decode

    def decode_window(data: bytes) -> dict[str, Any]:
        window = split(data)
        return {"key": window.key, "start": window.start, "end": window.end}

    return decode_window


def _window_reading(split: Decode, declared: PartType) -> Reading:
    """A window's bounds as times. There is no `end` if neither the key nor the declaration gives it."""
    size_ms = declared.options.get("size_ms")
    bounds = ("start", "end") if size_ms or declared.format.startswith("session") else ("start",)

    def decode(data: bytes) -> dict[str, Any]:
        window = split(data)
        if size_ms:
            window["end"] = window["start"] + size_ms
        times = {name: datetime.fromtimestamp(window[name] / 1000, UTC) for name in bounds}
        return {"key": window["key"], **{name: at.isoformat() for name, at in times.items()}}

    fields = [field for field in declared.type.fields if field.name == "key"]
    fields += (DataField(name, DataType("datetime", has_zone=True)) for name in bounds)
    return Reading(declared.format, decode, replace(declared.type, fields=tuple(fields)))


def table_key_reading(declared: PartType) -> Reading | None:
    """Like `Formats.key_reading`, for the text that a worker gives for a key."""
    decode = from_json if declared.format == "json" else _unquoted
    is_plain = declared.type.kind in ("null", "text")
    return None if is_plain else Reading(declared.format, decode, declared.type)


class Formats:
    """A chooser of the decoders for a topic's keys and values.

    They share the registry's schemas.
    """

    def __init__(self, schemas: Decoder) -> None:
        self.schemas = schemas
        self._unknown: dict[int, str] = {}
        self._types: dict[int, DataType] = {}
        self._asking = threading.Lock()

    def use(self, schemas: Decoder) -> None:
        """Go on with another decoder, because the last one is closed."""
        self.schemas = schemas
        self._unknown = {}

    def value_reading(
        self, sample: Sequence[bytes], asked: Format, declared: PartType = UNDECLARED
    ) -> Reading:
        """A declaration counts only if most values of the sample are in its format."""
        form: str = asked
        if asked in ("auto", "any"):
            binary = binary_decoder(declared.format)
            if binary and 2 * sum(_attempt(binary, data) is None for data in sample) <= len(sample):
                return Reading(declared.format, binary, declared.type)
            found = self.detect(sample) if sample else declared.format
            is_plain = not any(data.lstrip().startswith((b"{", b"[", b'"')) for data in sample)
            if (
                declared.format in _AS_TEXT
                and is_plain
                and found not in ("bytes", "msgpack")
                and not any(map(is_framed, sample))
            ):
                return Reading("text", bytes.decode, declared.type)
            if asked == "auto":
                form = found if sample or found in ("debezium", "bytes") else "json"
        if form == "debezium":
            declared = declared if declared.format == form else UNDECLARED
            return Reading(form, self._debezium_rows(declared), declared.type)
        if form in ("text", "bytes"):
            return Reading(
                form, self._decoder(form), DataType("bytes") if form == "bytes" else NULL
            )
        # The class of a Protobuf message says no more than its schema.
        is_void = declared.format in ("debezium", "bytes", "str") or (
            declared.format == "protobuf" and sample
        )
        own = NULL if is_void else declared.type
        return Reading(
            form, self._decoder(form), own if form == "raw" else self._with_schemas(own, sample)
        )

    def key_reading(
        self, sample: Sequence[bytes], asked: Format, declared: PartType
    ) -> Reading | None:
        """How a topic's keys are decoded.

        None if the keys have no other type than text or bytes.
        """
        form = declared.format
        described = declared.type
        if asked in ("text", "bytes", "raw") or (asked == "msgpack" != form):
            return None
        if binary := binary_decoder(form):
            is_window = form.partition(":")[0] in _WINDOWS
            return (
                _window_reading(binary, declared) if is_window else Reading(form, binary, described)
            )
        if form == "debezium" or asked == "debezium":
            described = described if form == asked and not described.items else NULL
            reading = Reading("debezium", self._debezium_keys(declared), described)
        elif form in ("text", "int", "float"):
            reading = Reading("text", _unquoted, described)
        else:
            described = NULL if form in ("str", "bytes") else described
            described = self._with_schemas(described, sample if all(map(is_framed, sample)) else ())
            reading = Reading("JSON or of a schema", self._structured, described)
        return None if reading.type.kind in ("null", "text") else reading

    def key_decoder(self, form: Format) -> Decode:
        """The decoder for keys without a type.

        With "auto", what is neither text nor of a known schema stays bytes.
        """
        if form == "debezium":
            return self._debezium_keys(UNDECLARED)
        if form in ("any", "raw"):
            return lambda data: (
                self._framed(data) if form == "any" and is_framed(data) else _strict_text(data)
            )
        return self._any_key if form == "auto" else self._decoder(form)

    def _decoder(self, form: str) -> Decode:
        decoders: dict[str, Decode] = {
            "msgpack": msgspec.msgpack.decode,
            "text": bytes.decode,
            "bytes": bytes,
            "any": self._any_value,
            "raw": _json_or_text,
            "framed": self._framed,
        }
        return decoders.get(form, self._structured)

    def _with_schemas(self, declared: DataType, sample: Sequence[bytes]) -> DataType:
        """The declared type, combined with those of the schemas that the sample names."""
        # In Protobuf, the bytes after the id choose the message.
        examples = {framed[: HEAD_BYTES + 2]: framed for framed in sample if is_framed(framed)}
        found = {
            id(described): described
            for data in examples.values()
            if (described := _attempt(self._type, data))
        }
        own = combined(list(map(for_columns, found.values())), are_alternatives=True)[0]
        return combined([declared, own])[0]

    def _type(self, data: bytes) -> DataType:
        name, schema = self._schema(schema_id := id_in(data))
        if name == "protobuf":
            from flowlog.schema.protobuf import queried_type

            return queried_type(schema.read(data[HEAD_BYTES:]).DESCRIPTOR)
        self._framed(data)  # A binary number may only seem to name a schema.
        if schema_id not in self._types:
            self._types[schema_id] = schema.data_type()
        return self._types[schema_id]

    def _any_value(self, data: bytes) -> Any:
        try:
            return self._framed(data) if is_framed(data) else _json_or_text(data)
        except ValueError:
            if isinstance(value := _attempt(msgspec.msgpack.decode, data), dict) and value:
                return value
            raise

    def detect(self, values: Sequence[bytes]) -> Format:
        """The format of most of these values."""
        counts = Counter(map(self._kind, values))
        counts["json"] += counts["debezium"]
        if counts["json"] + counts["scalar"] == len(values) and not counts["debezium"]:
            return "json"
        counts["text"] += counts["scalar"] + counts["json"]
        forms: tuple[Format, ...] = "debezium", "json", "msgpack", "text"
        return next((form for form in forms if 2 * counts[form] >= len(values)), "bytes")

    def _kind(self, data: bytes) -> str:
        value = _attempt(self._structured, data)
        if isinstance(value, dict):
            event = value["payload"] if value.keys() == {"schema", "payload"} else value
            is_event = isinstance(event, dict) and {"op", "before", "after", "source"} <= set(event)
            return "debezium" if is_event else "json"
        if value is not None:
            return "json" if is_framed(data) else "scalar"
        if isinstance(_attempt(msgspec.msgpack.decode, data), dict):
            return "msgpack"
        return "bytes" if _text(data) is None else "text"

    def _any_key(self, data: bytes) -> Any:
        value = _attempt(self._framed, data) if is_framed(data) else _text(data)
        return data if value is None else value

    def _structured(self, data: bytes) -> Any:
        return self._framed(data) if is_framed(data) else from_json(data)

    def _framed(self, data: bytes) -> Any:
        name, schema = self._schema(id_in(data))
        if name == "avro":
            return schema.read(data, HEAD_BYTES, marks_branches=True)
        if name == "protobuf":
            from flowlog.schema.protobuf import queried_value

            return queried_value(schema.read(data[HEAD_BYTES:]))
        return from_json(data[HEAD_BYTES:])

    def schema_of(self, data: bytes) -> tuple[str, Any]:
        """The format and the schema that a value names. Raises ValueError if it is not valid in them."""
        if _attempt(self._framed, data) is None:
            raise ValueError("the value is not of a known schema")
        return self._schema(id_in(data))

    def _schema(self, schema_id: int) -> tuple[str, Any]:
        """An id that the registry lacks is not asked for again with each record."""
        if schema_id not in self._unknown:
            try:
                with self._asking:
                    return self.schemas.schema(schema_id)
            except ValueError as error:
                if len(self._unknown) >= UNKNOWN_IDS_MAX:
                    self._unknown.clear()
                self._unknown[schema_id] = str(error)
        raise ValueError(self._unknown[schema_id])

    def _debezium_reader(self, row: str | None) -> Callable[[bytes], tuple[Any, Any]]:
        from flowlog.streams.serdes.formats.debezium import PayloadReader, avro_reader

        return PayloadReader(cache(lambda id_: avro_reader(row, self._schema(id_)[1])), row)

    def _debezium_rows(self, declared: PartType) -> Decode:
        from flowlog.streams.serdes.formats.debezium import OWN_EVENT

        read = self._debezium_reader("after")
        convert = _debezium_converter(declared)

        def decode(data: bytes) -> Any:
            if data.startswith(OWN_EVENT):
                return from_json(data)["after"]
            event, schemas = read(data)
            if event is None or event.get("op") == "d":
                return DELETED
            if not isinstance(row := event.get("after"), dict):
                raise ValueError(f"Debezium's event has no row: its op is {event.get('op')!r}")
            return convert(row, schemas)

        return decode

    def _debezium_keys(self, declared: PartType) -> Decode:
        read = self._debezium_reader(None)
        convert = _debezium_converter(declared)

        def decode(data: bytes) -> Any:
            if not (data.startswith(b"{") or is_framed(data)):
                return self._any_key(data)
            key = convert(*read(data))
            return key.popitem()[1] if len(key) == 1 else key

        return decode


def _debezium_converter(declared: PartType) -> Callable[[Any, Any], dict[str, Any]]:
    from flowlog.streams.serdes.formats.debezium_columns import Columns

    convert = Columns(**declared.options).convert
    type_of = cache(describe)
    types = {field.name: field.type for field in declared.type.fields}

    def cell(name: str, value: Any, schema: Any) -> Any:
        if (own := types.get(name, declared.type)).kind in SCALAR_CLASSES:
            with suppress(ValueError):  # The column's caveat then names the value.
                return convert(name, value, own, schema)
        meaning = schema.get("name", "").rpartition(".")[2]
        if isinstance(value, Decimal) and not schema:
            return json_number(str(value))
        is_bytes = schema.get("type") == "bytes" and not meaning
        kind: Any = bytes if is_bytes else _DEBEZIUM_TIMES.get(meaning, Any)
        return convert(name, value, type_of(kind), schema)

    return lambda row, schemas: {
        n: cell(n, stored, schemas.get(n, {})) for n, stored in row.items()
    }


def _json_or_text(data: bytes) -> Any:
    try:
        return from_json(data)
    except ValueError, ArithmeticError, msgspec.DecodeError, RecursionError:
        return _strict_text(data).removeprefix("\ufeff")


def _strict_text(data: bytes) -> str:
    if data.startswith(b"\0"):
        raise ValueError("it is binary, or names a schema that is not known")
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise ValueError("it is not UTF-8") from None


def _unquoted(key: bytes) -> Any:
    """The text of a key, which an app may spell with JSON's quotes."""
    return from_json(key) if key.startswith(b'"') else _strict_text(key)


def _attempt(decode: Decode, data: bytes) -> Any:
    try:
        return decode(data)
    except Exception as error:  # each library has errors of its own
        if is_outage(error):
            raise
        return None


def is_outage(error: Exception) -> bool:
    """Whether a decoder failed for a reason other than its input, such as a registry that is away."""
    return isinstance(error, FlowlogError) and not isinstance(error, ValueError)


def _text(data: bytes) -> str | None:
    try:
        return None if b"\0" in data else data.decode()
    except UnicodeDecodeError:
        return None
