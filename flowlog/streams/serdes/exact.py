"""A quick proof that a value will be read back unchanged: it has exactly its declared types.

It spares most values the decoding and comparing of `round_trip`. False means only "not proven".
"""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import EnumType
from operator import attrgetter
from typing import Any, Final
from uuid import UUID

import msgspec

Proof = Callable[[Any], bool]

_PLAIN: Final = frozenset((types.NoneType, str, int, float, bool))
_ATOMS: Final = _PLAIN | {bytes, date, timedelta, Decimal, UUID}


def proof_for(value_type: Any, *around: Any) -> Proof:
    """The proof for values of a type; `around` holds the enclosing types."""
    if (atoms := atoms_of(value_type)) is not None:
        return lambda value: type(value) in atoms
    origin, arguments = typing.get_origin(value_type) or value_type, typing.get_args(value_type)
    if value_type is Any:
        return _is_plain
    if value_type is datetime:
        return lambda value: type(value) is datetime and value.tzinfo in (None, UTC)
    if origin in (typing.Union, types.UnionType):
        others = [one for one in arguments if one is not types.NoneType]
        inner = proof_for(others[0], *around) if len(others) == 1 else _unproven
        return lambda value: value is None or inner(value)
    if origin is list or (origin in (set, frozenset) and arguments):
        items = _proof_for_all(arguments[0] if arguments else Any, around)
        return lambda value: type(value) is origin and items(value)
    if origin is dict:
        key_type, item_type = arguments or (Any, Any)
        keys = _proof_for_all(key_type if key_type is int else str, around)
        items = _proof_for_all(item_type, around) if key_type in (int, str, Any) else _unproven
        return lambda value: type(value) is dict and keys(value) and items(value.values())
    if origin is tuple and arguments and Ellipsis not in arguments:
        parts = _proof_for_each(arguments, around)
        return lambda value: type(value) is tuple and len(value) == len(arguments) and parts(value)
    return _unproven if value_type in around else _proof_for_class(value_type, around)


def _proof_for_class(kind: Any, around: tuple[Any, ...]) -> Proof:
    if not isinstance(kind, type) or hasattr(kind, "__post_init__"):
        return _unproven
    if issubclass(kind, msgspec.Struct) and not kind.__struct_config__.dict:
        kinds = [one.type for one in msgspec.structs.fields(kind)]
        scope: dict[str, Any] = {"kind": kind, "astuple": msgspec.structs.astuple}
        test = _test_of_each("v", kinds, scope, (kind, *around))
        proof: Proof = eval(
            f"lambda s: type(s) is kind and (v := astuple(s)) is not None and {test}", scope
        )
        return proof
    if not dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_validator__"):
        return _unproven
    hints, names = typing.get_type_hints(kind, include_extras=True), _field_names(kind)
    fields = _proof_for_each([hints[name] for name in names], (kind, *around))
    read, count = attrgetter(*names, "__class__", "__class__"), len(names)
    return lambda value: (
        type(value) is kind and len(getattr(value, "__dict__", ())) <= count and fields(read(value))
    )


def _field_names(kind: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(kind)]


def _proof_for_each(kinds: typing.Sequence[Any], around: tuple[Any, ...]) -> Proof:
    """For a sequence that begins with values of these types. One expression, as it runs per record."""
    names: dict[str, Any] = {}
    proof: Proof = eval(f"lambda v: {_test_of_each('v', kinds, names, around)}", names)
    return proof


def _test_of_each(
    items: str, kinds: typing.Sequence[Any], names: dict[str, Any], around: tuple[Any, ...]
) -> str:
    """The expression that tests `items`. What it refers to is added to `names`."""
    tests = ["True"]
    for at, kind in enumerate(kinds):
        item, name, parts = f"{items}[{at}]", f"c{len(names)}", typing.get_args(kind)
        if typing.get_origin(kind) is tuple and parts and Ellipsis not in parts:
            tests.append(f"type({item}) is tuple and len({item}) == {len(parts)}")
            tests.append(_test_of_each(item, parts, names, around))
            continue
        atoms = atoms_of(kind)
        names[name] = atoms or proof_for(kind, *around)
        tests.append(f"type({item}) in {name}" if atoms else f"{name}({item})")
    return " and ".join(tests)


def _proof_for_all(kind: Any, around: tuple[Any, ...]) -> Proof:
    if (atoms := atoms_of(kind)) is not None:
        return lambda items: atoms.issuperset(map(type, items))
    proof = proof_for(kind, *around)
    return lambda items: all(map(proof, items))


def atoms_of(kind: Any) -> frozenset[type] | None:
    """The classes that a type allows, if none of them has parts."""
    is_union = typing.get_origin(kind) in (typing.Union, types.UnionType)
    kinds = typing.get_args(kind) if is_union else (kind,)
    is_atomic = all(
        isinstance(one, type) and (one in _ATOMS or type(one) is EnumType) for one in kinds
    )
    return frozenset(kinds) if is_atomic else None


def _is_plain(value: Any) -> bool:
    """Whether JSON brings a value back without knowing its type."""
    kind = type(value)
    if kind is list:
        return all(map(_is_plain, value))
    if kind is dict:
        return all(type(key) is str for key in value) and all(map(_is_plain, value.values()))
    return kind in _PLAIN


def _unproven(_: Any) -> bool:
    return False
