"""Takes a declared type apart, for those who make columns of it."""

from __future__ import annotations

import dataclasses
import types
import typing
from typing import Any, Literal

import msgspec


def fields_of(record_type: Any) -> dict[str, Any]:
    """The types of a class's fields, by their names in Python. Empty for any other type."""
    bare = typing.get_origin(record_type) or record_type
    if not isinstance(bare, type):
        return {}
    if hasattr(bare, "model_fields"):
        return {name: field.annotation for name, field in bare.model_fields.items()}
    if issubclass(bare, msgspec.Struct):
        return {field.name: field.type for field in msgspec.structs.fields(record_type)}
    if dataclasses.is_dataclass(bare):
        hints = typing.get_type_hints(bare)
        return {field.name: hints[field.name] for field in dataclasses.fields(bare)}
    if hasattr(bare, "__required_keys__"):
        hints, required = typing.get_type_hints(bare), bare.__required_keys__
        return {name: one if name in required else one | None for name, one in hints.items()}
    if hasattr(bare, "_fields") or hasattr(bare, "__attrs_attrs__"):
        return typing.get_type_hints(bare)
    return {}


def members_of(declared: Any) -> list[Any]:
    """The members of a union, or the type alone, without `Annotated`, `NewType` and aliases."""
    origin, arguments = typing.get_origin(declared), typing.get_args(declared)
    if origin in (typing.Union, types.UnionType):
        return [member for one in arguments for member in members_of(one)]
    if origin is typing.Annotated:
        return members_of(arguments[0])
    if origin is Literal:
        return list(dict.fromkeys(map(type, arguments)))
    inner = getattr(declared, "__supertype__", None) or getattr(declared, "__value__", None)
    return [declared] if inner is None else members_of(inner)
