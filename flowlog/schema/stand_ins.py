"""Annotations that stand in for the classes of a type, for a reader that has only its description."""

from __future__ import annotations

import json
import re
import types
import typing
from base64 import urlsafe_b64decode
from datetime import timedelta
from typing import Any, Final

import msgspec

from .model import SCALAR_CLASSES, DataField, DataType

_YEARS: Final = re.compile(r"P(\d+)Y(?:(\d+)D)?")


class _Utf8(bytes):
    read = staticmethod(str.encode)


class _Hex(bytes):
    read = staticmethod(bytes.fromhex)


class _UrlBase64(bytes):
    read = staticmethod(urlsafe_b64decode)


class _LongDuration(timedelta):
    """pydantic writes 365 days as a year."""


_SPELLED: Final = {"utf8": _Utf8, "hex": _Hex, "base64": _UrlBase64, "iso8601": _LongDuration}


def read_spelled(cls: Any, plain: Any) -> Any:
    """The `dec_hook` that msgspec needs for an `annotation_of`; see `DataType.spelling`."""
    if cls is not _LongDuration:
        return cls(cls.read(plain))
    if isinstance(plain, str):
        plain = _YEARS.sub(lambda found: f"P{int(found[1]) * 365 + int(found[2] or 0)}D", plain)
    span = msgspec.convert(plain, timedelta, strict=False)
    return cls(span.days, span.seconds, span.microseconds)


def _read_default(cls: Any, plain: Any) -> Any:
    """A default has the standard spelling."""
    return read_spelled(cls, plain) if cls is _LongDuration else cls(msgspec.convert(plain, bytes))


def annotation_of(described: DataType) -> Any:
    """An annotation with which msgspec reads the JSON of a type whose classes are not at hand.

    A record becomes a Struct, or a TypedDict if a field's name is no identifier. A reference, and a
    union whose members JSON does not tell apart, is read as plain JSON.
    """
    parts = tuple(map(annotation_of, described.items))
    annotation: Any = _SPELLED.get(described.spelling) or SCALAR_CLASSES.get(
        described.column_kind, Any
    )
    match described.kind:
        case "list" | "set":
            annotation = types.GenericAlias(list, parts)
        case "map" | "tuple":
            annotation = types.GenericAlias(dict if described.kind == "map" else tuple, parts)
        case "record":
            annotation = _class_of(described)
    return annotation | None if described.is_optional and annotation is not Any else annotation


def _class_of(record: DataType) -> Any:
    if record.form == "root":
        return annotation_of(record.fields[0].type)
    if not all(one.name.isidentifier() and one.name[:2] != "__" for one in record.fields):
        hints = {one.stored_name: annotation_of(one.type) for one in record.fields}
        return typing.TypedDict(record.name, hints, total=False)  # type: ignore[operator]  # made at run time
    tag_field, tag = record.tag or (None, None)
    return msgspec.defstruct(
        record.name or "Record",
        list(map(_struct_field, record.fields)),
        kw_only=True,
        array_like=record.form == "array",
        tag_field=tag_field,
        tag=tag,
    )


def _struct_field(field: DataField) -> tuple[str, Any, Any]:
    annotation = annotation_of(field.type)
    if field.is_required:
        return field.name, annotation, msgspec.field(name=field.stored_name)
    plain = json.loads(field.default or "null")

    def default() -> Any:
        return (
            None
            if plain is None
            else msgspec.convert(plain, annotation, str_keys=True, dec_hook=_read_default)
        )

    return field.name, annotation, msgspec.field(name=field.stored_name, default_factory=default)
