"""Serializes a `DataType` as JSON, so that tools know a type without the app's code.

This is a stored format.

    {"version": 1, "type": {"kind": "list", "items": [{"kind": "decimal", "scale": 2}]}}

The keys are the attributes of `DataType` and `DataField`, without those that have their default.
A reader ignores keys that it does not know, so only a change of meaning needs a new version.
"""

from __future__ import annotations

import dataclasses
from typing import Any, Final

import msgspec

from flowlog.errors import FlowlogError

from .model import DataField, DataType

VERSION: Final = 1
_ITEM_COUNTS: Final = {"list": 1, "set": 1, "map": 2}


def type_to_json(described: DataType) -> dict[str, Any]:
    """The type in its stored form, which has only dicts, lists, text, integers and booleans."""
    return {"version": VERSION, "type": _plain(described)}


def type_from_json(document: Any) -> DataType:
    """The reverse of `type_to_json`.

    Raises:
        FlowlogError: NEWER_FORMAT.
        ValueError: the document does not describe a type.
    """
    match document:
        case {"version": int(version)} if version > VERSION:
            raise FlowlogError(
                f"a type is stored in format {version}, and this release reads up to {VERSION}",
                code="NEWER_FORMAT",
                hint="upgrade flowlog",
            )
        case {"version": int(), "type": plain}:
            try:
                # The second conversion drops any `annotation`, `cls` or `hint` of the document.
                described = msgspec.convert(_plain(msgspec.convert(plain, DataType)), DataType)
            except (msgspec.ValidationError, RecursionError) as error:
                raise ValueError(f"the stored type is not valid: {error}") from None
            for part in described.walk():
                lacks_root = part.form == "root" and len(part.fields) != 1
                if lacks_root or len(part.items) != _ITEM_COUNTS.get(part.kind, len(part.items)):
                    raise ValueError(f"the stored type has a {part.kind} with the wrong parts")
            return described
    raise ValueError('a stored type needs "version" and "type"')


def _plain(value: Any) -> Any:
    if isinstance(value, DataType | DataField):
        return {
            field.name: _plain(getattr(value, field.name))
            for field in dataclasses.fields(value)
            if field.compare and getattr(value, field.name) != field.default
        }
    return list(map(_plain, value)) if isinstance(value, tuple) else value
