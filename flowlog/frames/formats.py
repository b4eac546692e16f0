"""From the bytes of a key or value to plain Python values, in each format; and which format it is."""

from __future__ import annotations

import codecs
import json
import threading
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time
from decimal import Decimal
from functools import cache
from math import isfinite
from typing import Any, Final, Literal

import msgspec

from flowlog.errors import FlowlogError
from flowlog.registry.display import UNKNOWN_IDS_MAX, Decoder
from flowlog.registry.schemas import HEAD_BYTES, id_in, is_framed
from flowlog.schema.annotations import describe

Format = Literal["auto", "json", "registry", "msgpack", "debezium", "text", "bytes"]
"""A topic in "json" or "registry" may have records of both."""
Decode = Callable[[bytes], Any]
"""It gives dicts, lists and scalars, or `DELETED`. It may raise anything for other bytes."""

DELETED: Final = object()
DOUBLE_DIGITS: Final = 17
_DEBEZIUM_TIMES: Final[Mapping[str, type]] = {
    "Date": date,
    **dict.fromkeys(("Time", "MicroTime"), time),
    **dict.fromkeys(("Timestamp", "MicroTimestamp"), datetime),
}


def _number(text: str) -> float | Decimal:
    digits = text.lower().partition("e")[0].replace(".", "").lstrip("-0")
    value = float(text)
    return value if len(digits) <= DOUBLE_DIGITS and isfinite(value) else Decimal(text)


_json: Final = msgspec.json.Decoder(float_hook=_number).decode


def from_json(data: bytes) -> Any:
    """A number with more digits than a double has is a `Decimal`. NaN is read, as Python writes it."""
    try:
        return _json(data)
    except msgspec.DecodeError:
        if b"NaN" not in data and b"Infinity" not in data and data[:3] != codecs.BOM_UTF8:
            raise
    value = json.loads(data.decode("utf-8-sig"), parse_float=_number)
    msgspec.json.encode(value)  # It refuses half a surrogate pair.
    return value


class Formats:
    """The decoders, which share the registry's schemas."""

    def __init__(self, schemas: Decoder) -> None:
        self._schemas = schemas
        self._unknown: dict[int, str] = {}
        self._asking = threading.Lock()

    def value_decoder(self, form: Format) -> Decode:
        """For any format but "auto"."""
        if form == "debezium":
            return self._debezium_rows()
        plain: dict[str, Decode] = {
            "msgpack": msgspec.msgpack.decode,
            "text": bytes.decode,
            "bytes": bytes,
        }
        return plain.get(form, self._structured)

    def key_decoder(self, form: Format) -> Decode:
        """With "auto", what is neither text nor of a known schema stays bytes."""
        if form == "debezium":
            return self._debezium_keys()
        return self._any_key if form == "auto" else self.value_decoder(form)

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
            return schema.read(data, HEAD_BYTES)
        if name == "protobuf":
            return _from_message(schema.read(data[HEAD_BYTES:]))
        return from_json(data[HEAD_BYTES:])

    def _schema(self, schema_id: int) -> tuple[str, Any]:
        """An id that the registry lacks is not asked for again with each record."""
        if schema_id not in self._unknown:
            try:
                with self._asking:
                    return self._schemas.schema(schema_id)
            except ValueError as error:
                if len(self._unknown) >= UNKNOWN_IDS_MAX:
                    self._unknown.clear()
                self._unknown[schema_id] = str(error)
        raise ValueError(self._unknown[schema_id])

    def _debezium_reader(self, row: str | None) -> Callable[[bytes], tuple[Any, Any]]:
        from flowlog.streams.serdes.formats.debezium import PayloadReader, avro_reader

        return PayloadReader(cache(lambda id_: avro_reader(row, self._schema(id_)[1])), row)

    def _debezium_rows(self) -> Decode:
        read, convert = self._debezium_reader("after"), _debezium_converter()

        def decode(data: bytes) -> Any:
            event, schemas = read(data)
            if event is None or event.get("op") == "d":
                return DELETED
            if not isinstance(row := event.get("after"), dict):
                raise ValueError(f"Debezium's event has no row: its op is {event.get('op')!r}")
            return convert(row, schemas)

        return decode

    def _debezium_keys(self) -> Decode:
        read, convert = self._debezium_reader(None), _debezium_converter()

        def decode(data: bytes) -> Any:
            if not (data.startswith(b"{") or is_framed(data)):
                return self._any_key(data)
            key = convert(*read(data))
            return key.popitem()[1] if len(key) == 1 else key

        return decode


def _debezium_converter() -> Callable[[Any, Any], dict[str, Any]]:
    from flowlog.streams.serdes.formats.debezium_columns import Columns

    convert, type_of = Columns().convert, cache(describe)

    def cell(name: str, value: Any, schema: Any) -> Any:
        meaning = schema.get("name", "").rpartition(".")[2]
        if isinstance(value, Decimal) and not schema:
            return _number(str(value))
        is_bytes = schema.get("type") == "bytes" and not meaning
        kind: Any = bytes if is_bytes else _DEBEZIUM_TIMES.get(meaning, Any)
        return convert(name, value, type_of(kind), schema)

    return lambda row, schemas: {n: cell(n, one, schemas.get(n, {})) for n, one in row.items()}


def _from_message(message: Any) -> Any:
    """Not Protobuf's JSON form, in which 64-bit integers are text."""
    name = message.DESCRIPTOR.full_name
    if name == "google.protobuf.Timestamp" and not message.nanos % 1000:
        return message.ToDatetime(UTC)
    if name.startswith("google.protobuf."):
        if message.DESCRIPTOR.file.name.endswith("wrappers.proto"):
            return message.value
        from flowlog.registry.types.protobuf import message_json

        return from_json(message_json(message))
    return {
        field.name: None
        if field.has_presence and not message.HasField(field.name)
        else _from_field(field, getattr(message, field.name))
        for field in message.DESCRIPTOR.fields
    }


def _from_field(field: Any, value: Any) -> Any:
    if isinstance(value, int | float | str | bytes):
        if field.enum_type is None:
            return value
        member = field.enum_type.values_by_number.get(value)
        return str(value) if member is None else member.name
    if hasattr(value, "DESCRIPTOR"):
        return _from_message(value)
    if isinstance(value, Mapping):
        inner = field.message_type.fields_by_name["value"]
        return {str(key): _from_field(inner, one) for key, one in value.items()}
    return [_from_field(field, one) for one in value]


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
