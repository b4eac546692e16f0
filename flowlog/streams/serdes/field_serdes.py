"""Calls the serde of a field `Annotated[str, fl.serde(...)]`, whose type JSON could hold without it.

It is for what only the app reads back. The field is then the serde's bytes in base 64, with a mark:

    {"$serde": "…"}, or ["$serde", "…"] in place of an object

So code without the serde fails on the field, and never takes it for a value. A field without the mark
is read as plain JSON: that is how topics have it, and values that were stored without the serde.

For the classes that JSON cannot hold, see `further_classes`.
"""

from __future__ import annotations

import json
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import repeat
from typing import Any, Final

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.class_fields import writes_aliases
from flowlog.schema.model import DataField, DataType

from .arrays import is_array_class
from .further_classes import needs_serde
from .serde import Serde
from .typed_json import models_in

_MARK: Final = "$serde"
_QUOTED_MARK: Final = b'"$serde"'
_UNKNOWN: Final = object()
"""In place of the value, while its JSON is read."""

_Convert = Callable[[DataType, Any, Any], Any]
"""Gives the new JSON of a field, from its type, its value and its JSON."""


class FieldSerdes:
    """The converter between a type's plain JSON, and that in which its fields' serdes have written them."""

    def __init__(
        self, data_type: DataType, noted: list[DataType], encode_part: Callable[[Any], bytes]
    ) -> None:
        """`noted`: the parts of the type that their serdes write."""
        self._type = data_type
        self._noted = set(map(id, noted))
        self._encode_part = encode_part
        self._records = {part.name: part for part in data_type.walk() if part.kind == "record"}

    @classmethod
    def of(cls, serde: Serde[Any]) -> FieldSerdes | None:
        """None unless it is a JSON serde whose type has such a field."""
        if serde.format != "json" or not serde.needs_check:
            return None
        data_type = describe(serde.type)
        noted = [part for part in data_type.walk() if part.serde is not None]
        if noted and (models := models_in(serde.type)):
            from pydantic_core import to_json

            noted = [part for part in noted if not is_array_class(part.cls)]
            encode_part: Any = partial(to_json, by_alias=writes_aliases(models))
        else:
            noted = [part for part in noted if not needs_serde(part)]
            encode_part = serde.encode_compactly or serde.encode
        return cls(data_type, noted, encode_part) if noted else None

    def encoder(self, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
        """Wrap the function that writes plain JSON."""
        return lambda value: self._convert(value, encode(value), _written)

    def decoder(self, decode: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
        """Wrap the function that reads plain JSON."""
        return lambda data: decode(
            self._convert(_UNKNOWN, data, self._read) if _QUOTED_MARK in data else data
        )

    def _convert(self, value: Any, data: bytes, convert: _Convert) -> bytes:
        # Numbers keep their text, so that no digit is lost.
        tree = json.loads(data, parse_float=msgspec.Raw, parse_constant=msgspec.Raw)
        return msgspec.json.encode(self._walk(self._type, value, tree, convert))

    def _read(self, part: DataType, _: Any, tree: Any) -> Any:
        match tree:
            case {"$serde": str(text)} if not _is_object(part):
                pass
            case ["$serde", str(text)] if _is_object(part):
                pass
            case _:
                return tree
        return msgspec.Raw(self._encode_part(_call(part.serde.decode, a2b_base64(text))))

    def _walk(self, part: DataType, value: Any, tree: Any, convert: _Convert) -> Any:
        """The parsed JSON of a part, with the fields in it converted."""
        if tree is None:
            return None
        if id(part) in self._noted:
            return convert(part, value, tree)
        part = self._records[part.name] if part.kind == "reference" else part
        if part.kind == "union":
            for member in self._members(part, value, tree):
                tree = self._walk(member, value, tree, convert)
        elif part.form == "root":
            [root] = part.fields
            tree = self._walk(root.type, _field_of(value, root.name), tree, convert)
        elif isinstance(tree, dict | list):
            for name, inner_type, inner in _inner_parts(part, value, tree):
                tree[name] = self._walk(inner_type, inner, tree[name], convert)
        return tree

    def _members(self, union: DataType, value: Any, tree: Any) -> list[DataType]:
        """The members of a union that a part may be of."""
        if value is _UNKNOWN:
            return [member for member in union.items if _has_tags_of(member, tree)]
        classes = (
            dict if hasattr(member.cls, "__total__") else member.cls for member in union.items
        )
        pairs = [pair for pair in zip(classes, union.items, strict=True) if pair[0] is not None]
        exact = [member for cls, member in pairs if type(value) is cls]
        return (exact or [member for cls, member in pairs if isinstance(value, cls)])[:1]


def _is_object(part: DataType) -> bool:
    return part.kind == "map" or (part.kind in ("record", "reference") and part.form == "object")


def _written(part: DataType, value: Any, _: Any) -> Any:
    text = b2a_base64(_call(part.serde.encode, value), newline=False).decode()
    return [_MARK, text] if _is_object(part) else {_MARK: text}


def _call(function: Callable[[Any], Any], argument: Any) -> Any:
    """Raises ValueError for whatever the user's function raises."""
    try:
        return function(argument)
    except Exception as error:
        raise ValueError(f"the serde of a field raised {error!r}") from error


def _field_of(value: Any, name: str) -> Any:
    if value is _UNKNOWN:
        return value
    return value[name] if isinstance(value, Mapping) else getattr(value, name)


def _inner_parts(part: DataType, value: Any, tree: Any) -> Iterable[tuple[Any, DataType, Any]]:
    """For each field or item that the JSON has: its name or index there, its type and its value."""
    is_object = isinstance(tree, dict)
    names: list[Any] = list(tree if is_object else range(len(tree)))
    named: Iterable[tuple[Any, DataField]]
    if part.kind == "record" and is_object:
        named = (
            (name, field) for field in part.fields for name in field.read_names if name in tree
        )
    elif part.kind == "record":
        named = zip(names[part.tag is not None :], part.fields, strict=False)
    elif not part.items:
        return ()
    else:
        types = part.items if part.kind == "tuple" else repeat(part.items[-1])
        items = repeat(value) if value is _UNKNOWN else value.values() if is_object else value
        return zip(names, types, items, strict=False)
    return [(name, field.type, _field_of(value, field.name)) for name, field in named]


def _has_tags_of(member: DataType, tree: Any) -> bool:
    """Whether the JSON has no tag that contradicts this member of a union."""
    if not isinstance(tree, dict):
        return not (member.tag and isinstance(tree, list)) or tree[:1] == [member.tag[1]]
    allowed = {field.stored_name: field.type.symbols for field in member.fields}
    allowed |= {member.tag[0]: member.tag[1:]} if member.tag else {}
    return all(
        tree[name] in symbols
        for name, symbols in allowed.items()
        if symbols and isinstance(tree.get(name), str | int)
    )
