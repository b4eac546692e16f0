"""A key's class must keep every field of the writer's key. Without one, different keys would be equal."""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import cycle
from typing import Any

from flowlog.streams.serdes.typed_json import field_types, types_in

from .classes import bare, branches_of, columns_of, fields_of


def whole_keys(
    kind: Any, decode: Callable[[Any], Any], parse: Callable[[Any], Any] = lambda parts: parts
) -> Callable[[Any], Any]:
    """`decode`, raising ValueError if it leaves a field out. `parse` gives its input as dicts and lists."""
    if all(fields_of(_class_of(one)) is None for one in types_in(kind)):
        return decode

    def decode_whole(data: Any) -> Any:
        key = decode(data)
        for name in _left_out(kind, parse(data)):
            raise lacking(name)
        return key

    return decode_whole


def lacking(name: object) -> ValueError:
    """The error for a key with this field."""
    return ValueError(
        f"the key has the field {name!r}, which its type lacks, so different keys would be merged;"
        " add the field"
    )


def _left_out(hint: Any, datum: Any) -> list[Any]:
    """The fields of the datum that the type drops. Of a union, the branch that keeps the most counts."""
    if not isinstance(datum, dict | list):
        return []
    found = (_left_out_by(bare(one), datum) for one in branches_of(hint))
    return min((one for one in found if one is not None), key=len, default=[])


def _left_out_by(kind: Any, datum: Any) -> list[Any] | None:
    """For one branch. None if the datum is of another."""
    own, is_array = _class_of(kind), isinstance(datum, list)
    parts, types = dict(enumerate(datum)) if is_array else datum, _columns(own)
    if types is None:
        if not (isinstance(own, type) and issubclass(own, Sequence if is_array else Mapping)):
            return None
        items = [one for one in typing.get_args(kind) if one is not ...] or [Any]
        types = dict(zip(parts, cycle(items if is_array else items[-1:])))
    elif getattr(own, "__pydantic_root_model__", False):
        return _left_out(types["root"], datum)
    elif is_array:
        if not (hasattr(own, "_fields") or hasattr(own, "__struct_config__")):
            return None
        types = dict(enumerate(types.values()))
    elif getattr(own, "model_config", {}).get("extra") == "allow":
        types = dict.fromkeys(parts, Any) | types
    found: list[Any] = []
    for name, part in parts.items():
        if typing.get_origin(types.get(name)) is typing.Literal and part not in _values(
            types[name]
        ):
            return None
        found += _left_out(types[name], part) if name in types else [name]
    return found


def _values(literal: Any) -> list[Any]:
    return [getattr(one, "value", one) for one in typing.get_args(literal)]


def _class_of(kind: Any) -> Any:
    return typing.get_origin(kind) or kind


@cache
def _columns(kind: Any) -> dict[Any, Any] | None:
    """None unless it is a class with fields. Computed ones are written, but tell no keys apart."""
    if fields_of(kind) is None:
        return field_types(kind) if hasattr(kind, "_fields") else None  # a NamedTuple
    computed = getattr(kind, "model_computed_fields", {})
    return columns_of(kind) | {one.alias or name: Any for name, one in computed.items()}
