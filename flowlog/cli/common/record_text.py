"""Records as lines of text, both ways: plain lines, `-f` formats, JSON objects.

The JSON form is the same for produce and consume, so `consume -o jsonl | produce --format jsonl`
copies records. Key, value and header values are strings where they are UTF-8; others appear as
base64 in `key_base64` and so on. null is no key, or a tombstone.
"""

from __future__ import annotations

import base64
import json
import os
import re
import sys
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.text_values import format_time, likely_unit
from flowlog.client.records import Headers, OutgoingRecord, ReceivedRecord
from flowlog.errors import ConfigError, FlowlogError

from . import exact_json
from .options import Options
from .output import JsonList, csv_line, utf8_stdout
from .text import bytes_as_text, printable, to_json

if TYPE_CHECKING:
    from flowlog.client.records import ReceivedRecord


_FIELDS: Final[Mapping[str, Callable[[ReceivedRecord], str]]] = {
    "t": lambda record: record.topic,
    "p": lambda record: str(record.partition),
    "o": lambda record: str(record.offset),
    "k": lambda record: bytes_as_text(record.key),
    "v": lambda record: bytes_as_text(record.value),
    "s": lambda record: str(record.size_bytes),
    "T": lambda record: str(record.timestamp_ms),
    "D": lambda record: format_time(record.timestamp_ms),
    "h": lambda record: ",".join(f"{key}={bytes_as_text(value)}" for key, value in record.headers),
    "%": lambda record: "%",
}
FORMAT_HELP: Final = (
    "%t topic, %p partition, %o offset, %k key, %v value, %h headers, %s bytes, "
    "%T timestamp in ms, %D the same as a date, %%; \\n and \\t."
)
_JSON_FIELDS: Final = frozenset(
    (
        "topic",
        "partition",
        "offset",
        "timestamp_ms",
        "key",
        "key_base64",
        "value",
        "value_base64",
        "headers",
    )
)
_CSV_FIELDS: Final = (
    "topic",
    "partition",
    "offset",
    "timestamp_ms",
    "key",
    "value",
    "headers",
    "key_base64",
    "value_base64",
)
_TIME_UNITS: Final = {  # The name, and nanoseconds in one.
    "s": ("seconds", 10**9),
    "ms": ("milliseconds", 10**6),
    "us": ("microseconds", 10**3),
    "ns": ("nanoseconds", 1),
}
_ESCAPES: Final = {"\\n": "\n", "\\t": "\t", "\\0": "\0", "\\\\": "\\"}


def compile_format(text: str) -> Callable[[ReceivedRecord], str]:
    """A function that writes a record in the format; a newline is added where none ends it.

    Raises:
        ConfigError: an unknown letter after %.
    """
    text = re.sub(r"\\[nt0\\]", lambda match: _ESCAPES[match[0]], text)
    pieces: list[Callable[[ReceivedRecord], str]] = []
    for literal, letter in re.findall(r"([^%]+)|%(.?)", text, re.DOTALL):
        if literal:
            pieces.append(_constant(literal))
        elif letter in _FIELDS:
            pieces.append(_FIELDS[letter])
        else:
            raise ConfigError(f"%{letter} is not a field", hint=FORMAT_HELP)
    end = "" if text.endswith(("\n", "\0")) else "\n"
    return lambda record: "".join(piece(record) for piece in pieces) + end


def _constant(text: str) -> Callable[[ReceivedRecord], str]:
    return lambda _record: text


def record_document(record: ReceivedRecord) -> dict[str, Any]:
    """The record as JSON fields."""
    return {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        **json_bytes("key", record.key),
        **json_bytes("value", record.value),
        "headers": [{"name": name, **json_bytes("value", value)} for name, value in record.headers],
    }


def record_json(record: ReceivedRecord) -> str:
    """The record as one JSON line, with its newline."""
    return to_json(record_document(record)) + "\n"


def parse_json_record(line: str, *, timestamp_unit: str | None = None) -> OutgoingRecord:
    """A record from a JSON line; topic, partition and offset it came from are not kept.

    Raises:
        FlowlogError: INVALID_RECORD.
    """
    try:
        return _record_of(exact_json.loads(line), timestamp_unit)
    except json.JSONDecodeError as error:
        raise _invalid(f"not JSON: {error.msg} at column {error.colno}") from None
    except exact_json.TooDeepError as error:
        raise FlowlogError(
            str(error), code="INVALID_RECORD", hint="to write lines as they are, leave out --format"
        ) from None


def _record_of(fields: Any, timestamp_unit: str | None) -> OutgoingRecord:
    if not isinstance(fields, dict):
        raise _invalid("not a JSON object")
    if unknown := fields.keys() - _JSON_FIELDS:
        raise _invalid(
            f"unknown field {min(unknown)!r}; to write lines as they are, leave out --format"
        )
    if "value" not in fields and "value_base64" not in fields:
        raise _invalid('no "value"; a tombstone has "value": null')
    return OutgoingRecord(
        key=_bytes_of(fields, "key"),
        value=_bytes_of(fields, "value"),
        headers=_headers_of(fields.get("headers")),
        timestamp_ms=_timestamp_of(fields, timestamp_unit),
    )


def _timestamp_of(fields: Mapping[str, Any], unit: str | None) -> int | None:
    text = fields.get("timestamp_ms")
    if text is None or text == "-1":  # The record that was consumed had none.
        return None
    if isinstance(text, exact_json.Number) and text.isdigit() and len(text) < 20:
        likely = likely_unit(int(text))
        # A line with an offset is from consume, and a copy keeps even a wrong time.
        if unit is None and likely != "ms" and "offset" not in fields:
            raise FlowlogError(
                f"timestamp_ms {text} seems to be in {_TIME_UNITS[likely][0]}, not milliseconds",
                code="INVALID_RECORD",
                hint=f"add --timestamp-unit {likely}, or --timestamp-unit ms to keep the number",
            )
        timestamp_ms = int(text) * _TIME_UNITS[unit or "ms"][1] // 10**6
        if timestamp_ms < 2**63:
            return timestamp_ms
    raise _invalid("timestamp_ms is not a whole number of milliseconds since 1970")


def parse_header(text: str) -> tuple[str, bytes]:
    """Read `key=value` of a -H option.

    Raises:
        ConfigError: there is no `=`.
    """
    key, separator, value = text.partition("=")
    if not separator or not key:
        raise ConfigError(f"header {text!r} is not KEY=VALUE")
    return key, os.fsencode(value)


def unescape(text: str) -> str:
    """A separator as typed: \\t, \\n and \\0 become what they stand for."""
    return re.sub(r"\\[nt0\\]", lambda match: _ESCAPES[match[0]], text)


def json_bytes(name: str, data: bytes | None) -> dict[str, str | None]:
    """Bytes as a JSON field: `name`, or `name_base64` where they are not UTF-8."""
    if data is None:
        return {name: None}
    try:
        return {name: data.decode("utf-8")}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode("ascii")}


def _bytes_of(fields: Mapping[str, Any], name: str) -> bytes | None:
    encoded = fields.get(f"{name}_base64")
    if isinstance(encoded, exact_json.Number):
        raise _invalid(f"{name}_base64 is not base64")
    if encoded is not None:
        try:
            return base64.b64decode(encoded, validate=True)
        except TypeError, ValueError:
            raise _invalid(f"{name}_base64 is not base64") from None
    value = fields.get(name)
    if value is None:
        return None
    text = value if isinstance(value, str) else exact_json.dumps(value)
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise _invalid(f"{name} holds a lone surrogate") from None


def _headers_of(headers: Any) -> Headers:
    if headers is None:
        return ()
    if isinstance(headers, dict):
        return tuple((name, _bytes_of(headers, name)) for name in headers)
    if isinstance(headers, list) and all(
        isinstance(header, dict) and "name" in header for header in headers
    ):
        return tuple((str(header["name"]), _bytes_of(header, "value")) for header in headers)
    raise _invalid("headers must be an object, or a list of objects with a name")


def _invalid(reason: str) -> FlowlogError:
    return FlowlogError(
        reason,
        code="INVALID_RECORD",
        hint='a line looks like {"key": "k", "value": "v", "headers": []}',
    )


class RecordPrinter:
    """A printer that writes records to standard output, line by line."""

    def __init__(self, line: Callable[[ReceivedRecord], str], *, safe: bool = False) -> None:
        self._line = line
        self._safe = safe
        self._out = utf8_stdout()

    def record(self, record: ReceivedRecord) -> None:
        line = self._line(record)
        self._out.write(printable(line) if self._safe else line)

    def flush(self) -> None:
        self._out.flush()

    def close(self) -> None:
        """Line output needs no terminator."""


class JsonPrinter(RecordPrinter):
    """A printer that writes records as one JSON list, as they come."""

    def __init__(self) -> None:
        super().__init__(record_json)
        self._list = JsonList()

    def record(self, record: ReceivedRecord) -> None:
        self._list.add(record_document(record))

    def close(self) -> None:
        self._list.close()


class CsvPrinter(RecordPrinter):
    """A printer of records as CSV: a header, and a column for each field of the JSON form."""

    def __init__(self) -> None:
        super().__init__(self._row)
        self._header = csv_line(_CSV_FIELDS)
        self._on_terminal = self._out.isatty()

    def _row(self, record: ReceivedRecord) -> str:
        return csv_line(map(record_document(record).get, _CSV_FIELDS), escape=self._on_terminal)

    def record(self, record: ReceivedRecord) -> None:
        self._out.write(self._header + self._line(record))
        self._header = ""

    def close(self) -> None:
        self._out.write(self._header)


def record_printer(chosen: Options, form: str | None) -> RecordPrinter:
    if chosen.output == "json":
        return JsonPrinter()
    if chosen.output == "jsonl":
        return RecordPrinter(record_json)
    if chosen.output == "csv":
        return CsvPrinter()
    on_terminal = sys.stdout.isatty()
    return RecordPrinter(compile_format(form or _default_format(on_terminal)), safe=on_terminal)


def _default_format(on_terminal: bool) -> str:
    return "%t %p:%o  %D  %k  %v" if on_terminal else "%v"
