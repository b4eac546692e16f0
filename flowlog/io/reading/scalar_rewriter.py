"""Source connectors: replaces single values in JSON, by the type that a class declares for each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import Final

import msgspec

from flowlog.schema.model import ANY_JSON, DataField, DataType

from .json_rows import members_of

Rewrite = Callable[[DataField, DataType, bytes], bytes]
"""From the innermost field, the declared type and the JSON of a scalar to its new JSON."""

_items: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


class ScalarRewriter:
    """A rewriter of the scalars in the JSON of one type, however deep they lie."""

    def __init__(self, root: DataType, rewrite: Rewrite, *, only_with: bytes) -> None:
        """`only_with`: JSON that lacks these bytes stays as it is."""
        self._records = {part.name: part for part in root.walk() if part.kind == "record"}
        self._root = DataField("value", root)
        self._rewrite = rewrite
        self._only_with = only_with

    def rewritten(self, data: bytes) -> bytes:
        """Return the JSON with its scalars rewritten.

        What is not valid JSON, or does not fit the type, stays for the decoder to report.
        """
        return self._rewritten(self._root, self._root.type, data)

    def _rewritten(self, field: DataField, wanted: DataType, data: bytes) -> bytes:
        if self._only_with not in data:
            return data
        if not data.startswith((b"{", b"[")):
            return self._rewrite(field, wanted, data)
        members = list(map(self._resolved, wanted.items if wanted.kind == "union" else [wanted]))
        with suppress(ValueError, msgspec.DecodeError):
            return (self._object if data.startswith(b"{") else self._array)(field, members, data)
        return data

    def _resolved(self, wanted: DataType) -> DataType:
        return self._records.get(wanted.name, ANY_JSON) if wanted.kind == "reference" else wanted

    def _object(self, outer: DataField, members: Sequence[DataType], data: bytes) -> bytes:
        parts = members_of(data)
        for member in members:
            is_object = member.kind == "map" or (
                member.kind == "record" and member.form == "object"
            )
            if is_object and _has_tag(member, parts.get(member.tag[0]) if member.tag else None):
                places = {name: (one, one.type) for one in member.fields for name in one.read_names}
                other = outer, member.items[1] if member.kind == "map" else ANY_JSON
                return msgspec.json.encode(
                    {name: self._part(places.get(name, other), raw) for name, raw in parts.items()}
                )
        return data

    def _array(self, outer: DataField, members: Sequence[DataType], data: bytes) -> bytes:
        parts = _items(data)
        other = (outer, ANY_JSON)
        for member in members:
            if member.kind in ("list", "set"):
                place = outer, member.items[0]
                return msgspec.json.encode(list(map(self._part, repeat(place), parts)))
            if member.kind == "tuple" or (member.form == "array" and _has_tag(member, parts[0])):
                own = [(outer, item) for item in member.items] or [
                    *[other] * bool(member.tag),
                    *((one, one.type) for one in member.fields),
                ]
                return msgspec.json.encode(list(map(self._part, chain(own, repeat(other)), parts)))
        return data

    def _part(self, place: tuple[DataField, DataType], raw: msgspec.Raw) -> msgspec.Raw:
        return msgspec.Raw(self._rewritten(*place, bytes(raw)))


def _has_tag(record: DataType, tag: msgspec.Raw | None) -> bool:
    return record.tag is None or tag is None or msgspec.json.decode(tag) == record.tag[1]
