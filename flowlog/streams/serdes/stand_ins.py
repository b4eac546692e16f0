"""Decodes only the fields of a dataclass that the steps read. All others are still checked.

The steps get a `StandIn`, and only if their bytecode does nothing with it but read those fields.
Whoever finds it another way, as a debugger does, can still read all public attributes.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Set
from functools import partial
from types import NoneType, UnionType
from typing import Any, ClassVar, Final, get_args

import msgspec

from flowlog.schema.type_hints import type_hints

from .dataclass_json import Decode, fast_decoder, is_native
from .serde import Serde
from .typed_json import may_hold_datetimes

_SCALARS: Final = NoneType, bool, int, float, str


class StandIn(msgspec.Struct, gc=False):
    """A substitute for a dataclass of which only some fields are decoded.

    A subclass adds the fields that are read. `_encoded` is the whole value's JSON.
    """

    _encoded: bytes
    _serde: ClassVar[Serde[Any]]

    def __repr__(self) -> str:
        return repr(whole_value(self))


def partial_decoder(serde: Serde[Any], used: Set[str] | None, *, is_stored: bool = False) -> Decode:
    """Like `serde.decode`, but it may give a stand-in with the `used` fields. None means all.

    `is_stored`: a step stores a stand-in's JSON as it is. So that must have the members that encoding
    would write, and no time zones in its padding.
    """
    if (
        used is None
        or not is_native(serde.decode)
        or (is_stored and may_hold_datetimes(serde.type))
    ):
        return serde.decode
    names = [field.name for field in dataclasses.fields(serde.type)]
    if not used < set(names):  # A property may read any field.
        return serde.decode
    others = {name for name in (*names, *dir(serde.type)) if not name.startswith("_")} - used
    members: dict[str, Any] = {name: property(partial(_read, name)) for name in others}
    stand_in = msgspec.defstruct(
        serde.type.__name__,
        [name for name in names if name in used],
        bases=(StandIn,),
        namespace={**members, "_serde": serde},
    )
    return fast_decoder(serde.type, serde.decode, stand_in, only_fields=is_stored)


def are_immutable(serde: Serde[Any], used: Set[str] | None) -> bool:
    """Whether a function that reads only the `used` fields cannot change a value. None means all."""
    if used is None or not is_native(serde.decode):
        return serde.is_immutable
    hints = type_hints(serde.type)
    kinds = [hints.get(name) for name in used]  # A property has none, and may do anything.
    members = (
        member
        for kind in kinds
        for member in (get_args(kind) if isinstance(kind, UnionType) else [kind])
    )
    return all(member in _SCALARS for member in members)


def whole_value(value: Any) -> Any:
    """The value that a stand-in stands for; any other value as it is."""
    if not isinstance(value, StandIn):
        return value
    whole = value._serde.decode(value._encoded)
    for name in value.__struct_fields__[1:]:  # A function may have changed a list in one.
        if (field_value := getattr(value, name)) is not getattr(whole, name):  # See `is_in_class`.
            object.__setattr__(whole, name, field_value)
    return whole


def _read(name: str, value: StandIn) -> Any:
    return getattr(whole_value(value), name)
