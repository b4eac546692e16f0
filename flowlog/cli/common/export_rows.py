"""Flattens a topic's records or a table's entries into rows for CSV and JSON Lines output.

Each field of a value becomes a column. It needs no pyarrow.

A cell keeps the JSON in which it is stored, so that a number keeps all its digits. Text that the
value's schema declares as a number becomes one.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from itertools import chain, repeat
from operator import or_
from typing import Any, Final

import msgspec
from msgspec import Raw

from flowlog.base.json_cells import cell_texts, json_lines
from flowlog.base.text_values import format_time
from flowlog.client.records import parts_of
from flowlog.frames.formats import READS_JSON, Decode, Format, Formats, is_outage, table_key_reading
from flowlog.frames.json_values import as_json, as_text, from_json
from flowlog.frames.published import SourceTypes
from flowlog.schema.model import NULL, DataType
from flowlog.schema.value_reading import (
    MISFITS,
    as_object,
    has_unknown_defaults,
    read_scalar,
    unfilled_paths,
)

from . import exact_json
from .text import bytes_as_text

Row = dict[str, Any]
"""A row's cells by column. msgspec encodes each cell as the JSON that the file should have."""

RECORD_COLUMNS: Final = ("_key", "_timestamp", "_partition", "_offset")
_OWN_NAMES: Final = frozenset(
    {*RECORD_COLUMNS, "_headers", "_deleted", "_key_base64", "_value_base64"}
)
_NOT_JSON: Final = ValueError, ArithmeticError, msgspec.DecodeError, RecursionError
_QUOTED_NUMBER: Final = re.compile(rb'(?m)^"(-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][-+]?\d+)?)"$')

_fields: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_any: Final = msgspec.json.Decoder(Raw).decode


class RecordRows:
    """A converter of a topic's messages to rows.

    It counts the keys and values that it cannot decode.
    """

    def __init__(
        self, formats: Formats, key: Format, value: Format, types: SourceTypes, sample: list[Any]
    ) -> None:
        self.bad_counts: Counter[str] = Counter()
        self.first_problems: dict[str, str] = {}
        keys, values = (list(filter(None, parts_of(sample, part))) for part in ("key", "value"))
        self._key = formats.key_reading(keys, key, types.key)
        self._decode_key = formats.key_decoder(key)
        self._keys_are_text = key in ("any", "raw")
        self._value = formats.value_reading(values, value, types.value)
        declared = self._value.type
        is_plain = declared.kind == "record" and declared.form == "object"
        self.unfilled: set[tuple[str, ...]] = set()
        """See `unfilled_paths`."""
        self._has_unknown_defaults = has_unknown_defaults(declared)
        self._keeps_json = self._value.format in READS_JSON and (
            is_plain or not _is_rewritten(declared)
        )

    def rows(self, messages: list[Any], *, values_only: bool) -> list[Row]:
        """A row for each message. Raises FlowlogError if the registry is away."""
        values = self._whole_batch(parts_of(messages, "value")) or [
            self._cells(message, "value", self._value_cells) for message in messages
        ]
        if self._keeps_json:
            for field in self._value.type.fields:
                if _is_rewritten(field.type):
                    _rewrite(values, field.name, field.type)
        return values if values_only else list(map(or_, self._own_cells(messages), values))

    def _whole_batch(self, values: list[Any]) -> list[Row] | None:
        declared = self._value.type
        if self._keeps_json and None not in values and not self._has_unknown_defaults:
            with suppress(*_NOT_JSON):
                text = b" ".join(values).decode()
                rows = list(map(_fields, values))
                if (
                    "\n" not in text
                    and "\r" not in text
                    and _OWN_NAMES.isdisjoint(chain.from_iterable(rows))
                ):
                    return (
                        [as_object(declared, row, Raw) for row in rows]
                        if declared.omits_defaults
                        else rows
                    )
        return None

    def _value_cells(self, data: bytes) -> Row:
        if self._has_unknown_defaults:
            self.unfilled.update(unfilled_paths(self._value.type, self._value.decode(data)))
        cells = _stored_cells(self._value.type, data) if self._keeps_json else None
        if cells is None:
            not_finite = Raw if data.startswith((b"{", b"[")) else str
            cells = _declared_cells(self._value.type, self._value.decode(data), not_finite)
        return _apart(cells, _OWN_NAMES)

    def _own_cells(self, messages: list[Any]) -> list[Row]:
        keys = parts_of(messages, "key")
        times = _time_texts(parts_of(messages, "timestamp"))
        texts = None
        with suppress(UnicodeDecodeError):
            if self._keys_are_text and not self._key and b"\0" not in b"".join(filter(None, keys)):
                texts = [None if key is None else key.decode() for key in keys]
        parts = (
            texts or [None] * len(keys),
            times,
            parts_of(messages, "partition"),
            parts_of(messages, "offset"),
        )
        rows = [
            {"_key": key, "_timestamp": time, "_partition": number, "_offset": offset}
            for key, time, number, offset in zip(*parts, strict=True)
        ]
        if texts is None:
            for row, message in zip(rows, messages, strict=True):
                row.update(self._cells(message, "key", self._key_cells))
        for row, headers in zip(rows, parts_of(messages, "headers"), strict=True):
            if headers:
                row["_headers"] = [
                    (name, content and bytes_as_text(content)) for name, content in headers
                ]
        return rows

    def _key_cells(self, data: bytes) -> Row:
        if self._key:
            with suppress(Exception):  # The plain decoder reports it, if it is no text either.
                return {"_key": _cell(self._key.type, self._key.decode(data))}
        return {"_key": as_text(self._decode_key(data))}

    def _cells(self, message: Any, part: str, convert: Decode) -> Row:
        if (data := getattr(message, part)()) is None:
            return {"_deleted": True} if part == "value" else {}
        try:
            cells: Row = convert(data)
        except Exception as error:  # each library has errors of its own
            if is_outage(error):
                raise
            self.bad_counts[part] += 1
            place = f"at offset {message.offset()} of {message.topic()}-{message.partition()}"
            self.first_problems.setdefault(part, f"{place}: {error}")
            cells = {f"_{part}_base64": data}
        return cells


def _time_texts(times_ms: list[int]) -> list[str | None]:
    seconds = {second: format_time(second * 1000) for second in {ms // 1000 for ms in times_ms}}
    if all(text.endswith("Z") for text in seconds.values()):
        return [f"{seconds[ms // 1000][:-4]}{ms % 1000:03}Z" for ms in times_ms]
    return [format_time(ms) or None for ms in times_ms]


def _stored_cells(declared: DataType, data: bytes) -> Row | None:
    """A cell for each field of a JSON object. Other JSON is the cell `value`. None if it is not JSON."""
    with suppress(*_NOT_JSON):
        text = data.decode("utf-8-sig").strip(" \t\r\n")
        with suppress(msgspec.DecodeError):
            line = b" ".join(bytes(_any(text.encode())).splitlines())
            if not text.startswith("{"):
                return {"value": Raw(line)}
            return dict(as_object(declared, _fields(line), Raw))
        # Python writes NaN and Infinity, which msgspec does not read.
        if text.startswith("{"):
            members = exact_json.loads(text)
            "".join(members).encode()  # A name with half a surrogate pair is none.
            cells = {name: Raw(exact_json.dumps(value).encode()) for name, value in members.items()}
            return dict(as_object(declared, cells, Raw))
    return None


def _declared_cells(declared: DataType, value: Any, not_finite: Any = Raw) -> Row:
    """The cells of a decoded value. NaN is unquoted only if it was so in the stored JSON."""
    value = _as_declared(declared, value)
    is_object = isinstance(value, dict) and all(type(name) is str for name in value)
    return {
        name: Raw(as_json(member, not_finite))
        for name, member in (value if is_object else {"value": value}).items()
    }


def _is_rewritten(declared: DataType) -> bool:
    return any(
        nested.kind in ("decimal", "map") or nested.form == "array" or nested.omits_defaults
        for nested in declared.walk()
    )


def _rewrite(rows: list[Row], name: str, declared: DataType) -> None:
    rows = [row for row in rows if type(row.get(name)) is Raw]
    if declared.kind == "decimal":
        cells = b"".join(_QUOTED_NUMBER.split(json_lines([row[name] for row in rows]))).splitlines()
        for row, cell in zip(rows, map(Raw, cells), strict=True):
            row[name] = cell
        return
    for row in rows:
        with suppress(*_NOT_JSON):
            row[name] = _cell(declared, from_json(bytes(row[name])))


def _cell(declared: DataType, value: Any) -> Raw:
    return Raw(as_json(_as_declared(declared, value), Raw))


def _as_declared(declared: DataType, value: Any) -> Any:
    """The value in its declared types: numbers in place of their text, records as dicts."""
    value = as_object(declared, value)
    if type(value) is str and declared.kind in ("int", "float", "decimal", "bool"):
        with suppress(*MISFITS):
            typed = read_scalar(declared, value)
            return Decimal(value) if declared.kind == "decimal" else typed
    elif type(value) is list and declared.kind == "list":
        return list(map(partial(_as_declared, declared.items[0]), value))
    elif type(value) is dict and declared.kind in ("record", "map"):
        types = {field.name: field.type for field in declared.fields}
        other = declared.items[-1] if declared.items else NULL
        return {
            name: _as_declared(types.get(name, other), member) for name, member in value.items()
        }
    return value


def entry_rows(entries: Sequence[Mapping[str, Any]], types: SourceTypes) -> list[Row]:
    """A table's entries, as a worker gives them, with each value's fields in place of `value`."""
    rows = []
    key = table_key_reading(types.key)
    for entry in entries:
        row: Row = {}
        for name, part in entry.items():
            is_value = name == "value"
            row |= (
                _apart(_declared_cells(types.value.type, part), entry.keys() - {name})
                if is_value
                else {name: part}
            )
        if key and "key" in entry:
            with suppress(*_NOT_JSON):
                row["key"] = _cell(key.type, key.decode(entry["key"].encode()))
        rows.append(row)
    return rows


def free_name(name: str, taken: Collection[str], fields: Collection[str]) -> str:
    """The column name for a field: its own, with `value.` before it if that is taken."""
    free = name
    while free in taken or (free != name and free in fields):
        free = f"value.{free}"
    return free


def _apart(cells: Row, taken: Collection[str]) -> Row:
    if cells.keys().isdisjoint(taken):
        return cells
    return {free_name(name, taken, cells): cell for name, cell in cells.items()}


def column_texts(rows: Sequence[Row], name: str) -> list[str | None]:
    return cell_texts(map(dict.get, rows, repeat(name)))
