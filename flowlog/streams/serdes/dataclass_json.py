"""Faster JSON for plain dataclasses, by the native codec. msgspec remains the definition.

The native code reads and writes objects, short numbers and text without escapes. It hands any other
field to msgspec, and the whole value to a fallback if anything is wrong or unusual. So a part may be
read twice, and classes that run code of their own while they are read are left to msgspec.
"""

from __future__ import annotations

import dataclasses
import inspect
import types
import typing
from collections.abc import Callable
from datetime import datetime, time
from enum import IntFlag
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.records.native import codec
from flowlog.schema.type_hints import type_hints

from .exact import atoms_of, proof_for
from .serde import noted_serde

Decode = Callable[[bytes], Any]
Encode = Callable[[Any], bytes]

FIELDS_MAX: Final = 64
DEPTH_MAX: Final = 4


class Trait(IntFlag):
    """Flags that tell the native codec how it may handle a value without msgspec."""

    TAKES_NONE = 1
    TAKES_BOOL = 2
    TAKES_INT = 4
    TAKES_FLOAT = 8
    TAKES_STR = 16
    IS_UNUSED = 32
    """The value is checked, but not kept."""
    HAS_ONLY_FIELDS = 64
    """The fallback gets an object with further attributes, and JSON with other members than its encoding."""
    IS_STAND_IN = 128
    """The class is called with the JSON, and then the fields that are used."""
    IS_IN_CLASS = 256
    """See `is_in_class`. An object without its own value goes to the fallback."""


_TRAITS: Final[dict[Any, Trait]] = {
    types.NoneType: Trait.TAKES_NONE,
    bool: Trait.TAKES_BOOL,
    int: Trait.TAKES_INT,
    float: Trait.TAKES_FLOAT,
    str: Trait.TAKES_STR,
}
_UNIONS: Final = (typing.Union, types.UnionType)
_CONTAINERS: Final = (list, dict, set, frozenset, tuple)
_HOOKS: Final = ("__post_init__", "__getattr__", "__getattribute__", "__new__", "__del__")


class _Part(NamedTuple):
    """The description of a value or a field, from which the native codec is built."""

    name: str
    traits: int
    convert: Any
    make_default: Any = None
    dataclass: Any = None
    fields: tuple[Any, ...] = ()


def is_native(function: Callable[[Any], Any]) -> bool:
    """Whether a serde's function comes from here. Its type then has no slow code of its own."""
    return bool(codec) and type(getattr(function, "__self__", None)) is codec.DataclassJson


def is_in_class(kind: type, name: str) -> bool:
    """Whether a field has a value in the class, which a subclass may have changed.

    If the JSON lacks such a field, msgspec does not set it in the object, and does not write it again.
    """
    return hasattr(kind, name) and not inspect.ismemberdescriptor(getattr(kind, name))


def fast_decoder(
    value_type: Any, fallback: Decode, stand_in: Any = None, *, only_fields: bool = False
) -> Decode:
    """Make a faster decoder with the results of `fallback`.

    It may give objects of the class `stand_in`; see `StandIn`.

    With `only_fields`, JSON goes to `fallback` unless it has the members that encoding would write.
    """
    if not (codec and _is_plain_class(value_type)):
        return fallback
    whole = _describe(value_type, lambda kind: msgspec.json.Decoder(kind).decode)
    whole = whole._replace(convert=msgspec.json.Decoder(msgspec.Raw).decode)
    if stand_in is not None:
        used = stand_in.__struct_fields__
        fields = (field if field.name in used else _unused(field) for field in whole.fields)
        whole = whole._replace(traits=Trait.IS_STAND_IN, dataclass=stand_in, fields=tuple(fields))
    whole = _with_only_fields(whole) if only_fields else whole
    return typing.cast(Decode, codec.DataclassJson(whole, fallback).decode)


def fast_encoder(value_type: Any, fallback: Encode, *, only_exact: bool = False) -> Encode:
    """Make a faster encoder with the results of `fallback`.

    With `only_exact`, values that may not be read back unchanged go to `fallback`.
    """
    if not (codec and _is_plain_class(value_type)):
        return fallback
    encode = msgspec.json.Encoder().encode

    def encoder_of(kind: Any) -> Callable[[Any], bytes | None]:
        is_exact = proof_for(kind, in_json=True)
        return (lambda value: encode(value) if is_exact(value) else None) if only_exact else encode

    whole = _describe(value_type, encoder_of, only_fields=only_exact)
    return typing.cast(Encode, codec.DataclassJson(whole, fallback).encode)


def _with_only_fields(part: _Part) -> _Part:
    return part._replace(
        traits=part.traits | Trait.HAS_ONLY_FIELDS,
        fields=tuple(map(_with_only_fields, part.fields)),
    )


def _unused(part: _Part) -> _Part:
    return part._replace(
        traits=part.traits | Trait.IS_UNUSED, fields=tuple(map(_unused, part.fields))
    )


def _describe(kind: Any, converter_of: Callable[[Any], Any], *, only_fields: bool = False) -> _Part:
    members = _members(kind)
    traits: int = sum(trait for cls, trait in _TRAITS.items() if cls in members)
    dataclass: Any = next(filter(dataclasses.is_dataclass, members), None)
    if dataclass is None:
        return _Part("", traits, converter_of(kind))
    hints = type_hints(dataclass, include_extras=True)
    fields = tuple(
        _as_field(
            _describe(hints[field.name], converter_of, only_fields=only_fields), dataclass, field
        )
        for field in dataclasses.fields(dataclass)
    )
    if only_fields and dataclass.__dictoffset__:
        traits |= Trait.HAS_ONLY_FIELDS
    return _Part("", traits, None, None, dataclass, fields)


def _as_field(part: _Part, dataclass: type, field: dataclasses.Field[Any]) -> _Part:
    traits = part.traits
    make_default = _default_maker(field)
    if is_in_class(dataclass, field.name):
        traits = traits | Trait.IS_IN_CLASS
        make_default = partial(getattr, dataclass, field.name)
    return part._replace(name=field.name, traits=traits, make_default=make_default)


def _default_maker(field: dataclasses.Field[Any]) -> Any:
    """The function that gives a field's default, if that is a constant or an empty container.

    Any other factory may count its calls, so only the fallback calls it.
    """
    if (default := field.default) is not dataclasses.MISSING:
        return lambda: default
    return field.default_factory if field.default_factory in _CONTAINERS else None


def _members(kind: Any) -> tuple[Any, ...]:
    return typing.get_args(kind) if typing.get_origin(kind) in _UNIONS else (kind,)


def _is_plain_class(kind: Any, *around: Any) -> bool:
    """Whether the native codec can handle a class. `around` holds the enclosing classes."""
    if type(kind) is not type or not dataclasses.is_dataclass(kind) or kind in around:
        return False
    if any(hook in vars(base) for base in kind.__mro__[:-1] for hook in _HOOKS):
        return False
    try:
        hints = type_hints(kind, include_extras=True)
    except NameError:
        return False
    names = [field.name for field in dataclasses.fields(kind)]
    fits = len(around) < DEPTH_MAX and 0 < len(names) <= FIELDS_MAX
    return fits and all(
        _is_plain_attribute(kind, name) and _is_plain_field(hints[name], kind, *around)
        for name in names
    )


def _is_plain_attribute(kind: type, name: str) -> bool:
    attribute_class = type(inspect.getattr_static(kind, name, None))
    is_computed = hasattr(attribute_class, "__get__") or hasattr(attribute_class, "__set__")
    is_stored = attribute_class is types.MemberDescriptorType or not is_computed
    return is_stored and name.isascii() and not name.startswith("_")


def _is_plain_field(kind: Any, *around: Any) -> bool:
    others = [member for member in _members(kind) if member is not types.NoneType]
    return _has_no_objects(kind) or (len(others) == 1 and _is_plain_class(others[0], *around))


def _has_no_objects(kind: Any) -> bool:
    origin = typing.get_origin(kind)
    arguments = typing.get_args(kind)
    if origin is typing.Annotated:
        return noted_serde(kind) is None and _has_no_objects(arguments[0])
    if isinstance(kind, typing.NewType):
        return _has_no_objects(kind.__supertype__)
    if origin in (*_UNIONS, *_CONTAINERS):
        return bool(arguments) and all(
            argument is ... or _has_no_objects(argument) for argument in arguments
        )
    return origin is typing.Literal or kind in (datetime, time) or atoms_of(kind) is not None
