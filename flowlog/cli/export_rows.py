"""A record or a table's entry as a flat row. A cell is JSON text, so that numbers keep all their digits."""

from __future__ import annotations

import codecs
import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flowlog.base.text_values import format_time

from . import exact_json
from .text import bytes_as_text

if TYPE_CHECKING:
    from flowlog.client.records import ReceivedRecord
    from flowlog.registry.display import Decoder, Encoding

Row = dict[str, bytes]

NULL: Final = b"null"
RECORD_COLUMNS: Final = ("_key", "_timestamp", "_partition", "_offset")
_OWN_NAMES: Final = frozenset(
    {*RECORD_COLUMNS, "_headers", "_deleted", "_key_base64", "_value_base64"}
)

_json: Final = msgspec.json.encode
_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_any: Final = msgspec.json.Decoder(msgspec.Raw).decode


def value_cells(data: bytes) -> Row:
    """A cell for each field of a JSON object. Other JSON, and text, is the cell `value`.

    Raises:
        UnicodeDecodeError: it is not text.
    """
    data = data.removeprefix(codecs.BOM_UTF8)
    text = data.decode()
    with suppress(msgspec.DecodeError, RecursionError):
        if not data.lstrip().startswith(b"{"):
            return {"value": _in_one_line(bytes(_any(data)).strip())}
        return {name: _in_one_line(bytes(cell)) for name, cell in _fields(data).items()}
    with suppress(ValueError):  # Python writes NaN and Infinity, which msgspec does not read.
        if isinstance(found := exact_json.loads(text), dict):
            "".join(found).encode()  # A name with half a surrogate pair is none.
            return {name: exact_json.dumps(one).encode() for name, one in found.items()}
    return {"value": _json(text)}


def _in_one_line(cell: bytes) -> bytes:
    return b" ".join(cell.splitlines()) if cell[0] in b"[{" else cell


class RecordRows:
    """Makes rows of records, and counts the keys and values that it cannot decode."""

    def __init__(
        self, decoder: Decoder, key: Encoding | None, value: Encoding | None, values_only: bool
    ) -> None:
        self.count = 0
        self.undecoded_counts: Counter[str] = Counter()
        self.first_problems: dict[str, str] = {}
        self._decoder = decoder
        self._encodings: dict[str, Encoding] = {"key": key or "auto", "value": value or "auto"}
        self._values_only = values_only

    def row_of(self, record: ReceivedRecord) -> Row:
        """Raises FlowlogError if the registry is away."""
        self.count += 1
        value = {"_deleted": b"true"}
        if record.value is not None:
            value = self._cells(record, "value", record.value)
        if self._values_only:
            return value
        row = {
            "_key": NULL,
            "_timestamp": _json(format_time(record.timestamp_ms) or None),
            "_partition": b"%d" % record.partition,
            "_offset": b"%d" % record.offset,
        }
        if record.key is not None:
            row |= self._cells(record, "key", record.key)
        if record.headers:
            row["_headers"] = _json(
                [(name, one and bytes_as_text(one)) for name, one in record.headers]
            )
        return row | value

    def _cells(self, record: ReceivedRecord, part: str, data: bytes) -> Row:
        try:
            decoded = self._decoder.decode(data, self._encodings[part]).data
            if decoded.startswith(b"\0"):
                raise ValueError("it is binary, or names a schema that is not known")
            if part == "key":
                return {"_key": _json(decoded.decode())}
            cells = value_cells(decoded)
            return cells if _OWN_NAMES.isdisjoint(cells) else _apart(cells, _OWN_NAMES)
        except ValueError as error:
            self.undecoded_counts[part] += 1
            problem = "it is not UTF-8" if isinstance(error, UnicodeError) else error
            place = f"at offset {record.offset} of {record.topic}-{record.partition}"
            self.first_problems.setdefault(part, f"{place}: {problem}")
            return {f"_{part}_base64": _json(data)}


def entry_row(entry: Mapping[str, Any]) -> Row:
    """A table's entry, as a worker gives it, with its value's fields in place of `value`."""
    row: Row = {}
    for name, part in entry.items():
        data = json.dumps(part, ensure_ascii=False).encode(errors="backslashreplace")
        is_spread = name == "value" and isinstance(part, dict)
        row |= (
            _apart(value_cells(data), frozenset(entry) - {"value"}) if is_spread else {name: data}
        )
    return row


def _apart(cells: Row, taken: frozenset[str]) -> Row:
    """A field whose name is taken gets `value.` before it."""
    row = {}
    for name, cell in cells.items():
        free = name
        while free in taken or (free != name and free in cells):
            free = f"value.{free}"
        row[free] = cell
    return row


def cell_text(cell: bytes) -> str | None:
    """A string without its quotes, None for null, and all else as JSON."""
    if cell.startswith(b'"'):
        with suppress(msgspec.DecodeError):  # half a surrogate pair
            return msgspec.json.decode(cell, type=str) if b"\\" in cell else cell[1:-1].decode()
    return None if cell == NULL else cell.decode()
