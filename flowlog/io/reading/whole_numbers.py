"""Source connectors: reads `12.0` in JSON from outside as 12 where a class declares an `int`.

pandas writes a column of integers so as soon as it has a gap. Only JSON that the class has refused is
rewritten. As in CSV, a number with an exponent is not, and neither is one that a float may have rounded.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import Any, Final

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.model import ANY_JSON, DataType
from flowlog.schema.value_reading import EXACT_IN_DOUBLE
from flowlog.streams.serdes.dataclass_json import fast_decoder
from flowlog.streams.serdes.serde import Converted, Serde
from flowlog.streams.serdes.typed_json import strict_form

from .json_rows import members_of

_WHOLE: Final = re.compile(rb"(-?\d{1,16})\.0+")
_items: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


def whole_number_decoder(serde: Serde[Any]) -> Callable[[bytes], Any]:
    """Like `serde.decode`, but reads `12.0` as an `int`. Valid values cost no extra call."""
    if serde.format != "json" or isinstance(serde, Converted):
        return serde.decode
    described, strict, lenient = describe(serde.type), strict_form(serde.decode), serde.decode
    if not any(part.kind == "int" for part in described.walk()):
        return lenient
    rewrite = _Rewriter(described).rewritten

    def decode(data: bytes) -> Any:
        try:
            return strict(data)
        except msgspec.DecodeError:
            data = data.removeprefix(codecs.BOM_UTF8)
        return lenient(rewrite(described, data.strip()))

    return fast_decoder(serde.type, decode)


class _Rewriter:
    """A rewriter that turns `12.0` into `12` in JSON, wherever the type has an `int`."""

    def __init__(self, root: DataType) -> None:
        self._records = {part.name: part for part in root.walk() if part.kind == "record"}

    def rewritten(self, wanted: DataType, data: bytes) -> bytes:
        """Return the JSON with its whole numbers rewritten.

        What is not valid JSON, or does not fit the type, stays for the decoder to report.
        """
        if b".0" not in data:
            return data
        members = list(map(self._resolved, wanted.items if wanted.kind == "union" else [wanted]))
        if whole := _WHOLE.fullmatch(data):
            kinds = {member.kind for member in members}
            is_int = "int" in kinds and kinds.isdisjoint(("float", "decimal"))
            return whole[1] if is_int and abs(int(whole[1])) < EXACT_IN_DOUBLE else data
        with suppress(ValueError, msgspec.DecodeError):
            if data.startswith(b"{"):
                return self._object(members, data)
            if data.startswith(b"["):
                return self._array(members, data)
        return data

    def _resolved(self, wanted: DataType) -> DataType:
        return self._records.get(wanted.name, ANY_JSON) if wanted.kind == "reference" else wanted

    def _object(self, members: Sequence[DataType], data: bytes) -> bytes:
        parts = members_of(data)
        for member in members:
            is_object = member.kind == "map" or (
                member.kind == "record" and member.form == "object"
            )
            if is_object and _has_tag(member, parts.get(member.tag[0]) if member.tag else None):
                types = {name: field.type for field in member.fields for name in field.read_names}
                other = member.items[1] if member.kind == "map" else ANY_JSON
                return msgspec.json.encode(
                    {name: self._part(types.get(name, other), raw) for name, raw in parts.items()}
                )
        return data

    def _array(self, members: Sequence[DataType], data: bytes) -> bytes:
        parts = _items(data)
        for member in members:
            if member.kind in ("list", "set"):
                return msgspec.json.encode(list(map(self._part, repeat(member.items[0]), parts)))
            if member.kind == "tuple" or (member.form == "array" and _has_tag(member, parts[0])):
                own = member.items or [ANY_JSON] * bool(member.tag) + [
                    part.type for part in member.fields
                ]
                types = chain(own, repeat(ANY_JSON))
                return msgspec.json.encode(list(map(self._part, types, parts)))
        return data

    def _part(self, wanted: DataType, raw: msgspec.Raw) -> msgspec.Raw:
        return msgspec.Raw(self.rewritten(wanted, bytes(raw)))


def _has_tag(record: DataType, tag: msgspec.Raw | None) -> bool:
    return record.tag is None or tag is None or msgspec.json.decode(tag) == record.tag[1]
