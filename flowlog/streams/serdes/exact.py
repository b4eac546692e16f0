"""A fast check that a value survives serialization unchanged: it has exactly its declared types.

Such a check is called a *proof*. It spares most values the decoding and comparing of `round_trip`.
False means only "not proven". A class that runs code when it is read, as a pydantic model may, is
never proven.
"""

from __future__ import annotations

import dataclasses
import types
import typing
from collections import defaultdict, deque
from collections.abc import Callable
from datetime import MAXYEAR, MINYEAR, UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import EnumType
from functools import lru_cache, partial
from keyword import iskeyword
from typing import Any, Final, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec

from flowlog.schema.type_hints import type_hints

from .arrays import is_array_class
from .further_classes import COLLECTIONS, default_factory_of, plain_type_of
from .serde import noted_serde

Proof = Callable[[Any], bool]

_PLAIN: Final = frozenset((types.NoneType, str, int, float, bool))
_ATOMS: Final = _PLAIN | {bytes, date, timedelta, Decimal, UUID}
_UNIONS: Final = (typing.Union, types.UnionType)
_UNPROVEN: Final = "False"


def proof_for(value_type: Any, *, in_json: bool = False) -> Proof:
    """The proof for values of a type.

    `in_json`: they are stored as msgspec's JSON. That keeps more than other formats do, such as the
    offset of a time.
    """
    return _ProofWriter(in_json=in_json).proof(value_type)


class ShapedProof(NamedTuple):
    """A check that a value survives as JSON if the time zones and `maxlen`s of `fields` are kept.

    See `shapes.shape_of_fields`.
    """

    holds: Proof
    fields: list[str]


def proof_with_shapes(value_type: Any) -> ShapedProof | None:
    """A proof that allows a `ZoneInfo` or a `maxlen` in the value itself, or in its own fields.

    None if the type has no place for them.
    """
    writer = _ProofWriter(in_json=True, shaped_type=value_type)
    holds = writer.proof(value_type)
    return ShapedProof(holds, writer.shaped_fields) if writer.shaped_fields else None


class _ProofWriter:
    """A code generator that writes a proof as Python source, because it runs for each record.

    Its methods take a type and the expression of a value, and return the expression of a test.
    """

    def __init__(self, *, in_json: bool, shaped_type: Any = None) -> None:
        self._in_json = in_json
        self._constants: dict[str, Any] = {}
        self._enclosing: list[Any] = []
        self._shaped_places: dict[str, str] = {}
        """The names of the fields that may have a shape, by their expressions."""
        self.shaped_fields: list[str] = []
        if shaped_type is not None:
            names = _field_types(shaped_type) or ()
            self._shaped_places = {"value": ""} | {f"value.{name}": name for name in names}

    def proof(self, kind: Any) -> Proof:
        proof: Proof = eval(f"lambda value: {self._test(kind, 'value')}", self._constants)
        return proof

    def _name(self, constant: Any) -> str:
        name = f"constant_{len(self._constants)}"
        self._constants[name] = constant
        return name

    def _is_of(self, value: str, *classes: Any) -> str:
        if len(classes) == 1:
            return f"type({value}) is {self._name(classes[0])}"
        return f"type({value}) in {self._name(frozenset(classes))}"

    def _test(self, kind: Any, value: str) -> str:
        origin = typing.get_origin(kind) or kind
        arguments = typing.get_args(kind)
        if (atoms := atoms_of(kind)) is not None:
            return self._is_of(value, *atoms)
        if kind is Any:
            return f"{self._name(_is_plain)}({value})"
        if kind is datetime:
            return self._time(value)
        if origin in _UNIONS:
            return self._union(arguments, value)
        if origin in (list, dict) or (origin in (set, frozenset) and arguments):
            return f"{self._is_of(value, origin)} and {self._contents(kind, value)}"
        if origin is tuple and arguments and Ellipsis not in arguments:
            tests = [f"type({value}) is tuple and len({value}) == {len(arguments)}"]
            tests += [self._test(part, f"{value}[{index}]") for index, part in enumerate(arguments)]
            return " and ".join(tests)
        if (fields := _field_types(kind)) is not None:
            return self._object(kind, fields, value)
        return self._test_for_json(kind, value) if self._in_json else _UNPROVEN

    def _test_for_json(self, kind: Any, value: str) -> str:
        origin = typing.get_origin(kind) or kind
        arguments = typing.get_args(kind)
        if origin is typing.Literal:
            is_listed = f"{value} in {self._name(frozenset(arguments))}"
            classes = {str, int, types.NoneType}.intersection(map(type, arguments))
            has_bools = bool in map(type, arguments)  # 1 == True
            return _UNPROVEN if has_bools else f"{self._is_of(value, *classes)} and {is_listed}"
        if origin is typing.Annotated:
            return self._annotated(kind, value)
        if isinstance(kind, typing.NewType):
            return self._test(kind.__supertype__, value)
        if origin is tuple and arguments:
            return f"type({value}) is tuple and {self._all(arguments[0], value)}"
        if origin in COLLECTIONS:
            return self._collection(kind, value)
        if is_array_class(origin):
            return self._is_of(value, origin)
        return _UNPROVEN

    def _may_have_shape(self, value: str) -> bool:
        name = self._shaped_places.get(value)
        if name is not None and name not in self.shaped_fields:
            self.shaped_fields.append(name)
        return name is not None

    def _time(self, value: str) -> str:
        test = f"{value}.tzinfo is {self._name(UTC)} or {value}.tzinfo is None"
        if self._may_have_shape(value):
            test += f" or {self._name(_has_named_zone)}({value})"
        if self._in_json:
            test += f" or {self._name(_has_fixed_offset)}({value})"
        return f"{self._is_of(value, datetime)} and ({test})"

    def _union(self, members: tuple[Any, ...], value: str) -> str:
        """The test for a union.

        msgspec refuses a union whose members it could confuse, except if one of them is `Any`.
        """
        others = [member for member in members if member is not types.NoneType]
        if len(others) > 1 and not (self._in_json and all(map(_is_distinct, others))):
            members = (types.NoneType,) if types.NoneType in members else ()
        return f"({' or '.join(self._test(member, value) for member in members) or _UNPROVEN})"

    def _annotated(self, kind: Any, value: str) -> str:
        inner_type, *notes = typing.get_args(kind)
        if noted_serde(kind) is not None:
            return _UNPROVEN
        test = self._test(inner_type, value)
        if not any(isinstance(note, msgspec.Meta) for note in notes):
            return test
        is_accepted = partial(_is_accepted, msgspec.json.Decoder(kind).decode)
        return f"{test} and {self._name(is_accepted)}({value})"

    def _collection(self, kind: Any, value: str) -> str:
        origin = typing.get_origin(kind) or kind
        plain_type = plain_type_of(kind)
        try:
            msgspec.json.Decoder(plain_type)  # It has not looked into a class that it lacks.
        except TypeError:
            return _UNPROVEN
        tests = [self._is_of(value, origin)]
        if origin is deque and not self._may_have_shape(value):
            tests.append(f"{value}.maxlen is None")
        if origin is defaultdict:
            tests.append(f"{value}.default_factory is {self._name(default_factory_of(kind))}")
        return " and ".join([*tests, self._contents(plain_type, value)])

    def _contents(self, kind: Any, value: str) -> str:
        arguments = typing.get_args(kind)
        if (typing.get_origin(kind) or kind) is not dict:
            return self._all(arguments[0] if arguments else Any, value)
        key_type, item_type = arguments or (Any, Any)
        if key_type not in (int, str, Any):
            return _UNPROVEN
        keys = self._all(int if key_type is int else str, value)
        return f"{keys} and {self._all(item_type, f'{value}.values()')}"

    def _all(self, kind: Any, items: str) -> str:
        if (atoms := atoms_of(kind)) is not None:
            return f"{self._name(atoms.issuperset)}(map(type, {items}))"
        lines = [
            "def test_all(items):",
            "    for item in items:",
            f"        if not ({self._test(kind, 'item')}):",
            "            return False",
            "    return True",
        ]
        defined: dict[str, Any] = {}
        exec("\n".join(lines), self._constants, defined)
        return f"{self._name(defined['test_all'])}({items})"

    def _object(self, kind: Any, fields: dict[str, Any], value: str) -> str:
        if kind in self._enclosing:
            return _UNPROVEN
        tests = [self._is_of(value, kind)]
        if kind.__dictoffset__:
            tests.append(f"len({value}.__dict__) <= {len(fields)}")
        self._enclosing.append(kind)
        for name, field_type in fields.items():
            is_plain_name = name.isascii() and name.isidentifier() and not iskeyword(name)
            field = f"{value}.{name}" if is_plain_name else f"getattr({value}, {name!r})"
            tests.append(self._test(field_type, field))
        self._enclosing.pop()
        return " and ".join(tests)


def _field_types(kind: Any) -> dict[str, Any] | None:
    """The fields of a Struct or a dataclass that runs no code when it is read; else None."""
    if not isinstance(kind, type) or hasattr(kind, "__post_init__"):
        return None
    if issubclass(kind, msgspec.Struct) and not kind.__struct_config__.dict:
        return {field.name: field.type for field in msgspec.structs.fields(kind)}
    if not dataclasses.is_dataclass(kind) or hasattr(kind, "__pydantic_validator__"):
        return None
    hints = type_hints(kind, include_extras=True)
    return {field.name: hints[field.name] for field in dataclasses.fields(kind)}


def _is_distinct(member: Any) -> bool:
    """Whether a member of a union surely takes only its own kind of JSON."""
    origin = typing.get_origin(member) or member
    return origin in (*_PLAIN, list, dict) or _field_types(member) is not None


def _is_accepted(decode: Callable[[bytes], Any], value: Any) -> bool:
    """Whether a value is within the limits of its `msgspec.Meta`."""
    try:
        decode(msgspec.json.encode(value))
    except msgspec.MsgspecError, TypeError, ValueError:
        return False
    return True


def _has_fixed_offset(time: Any) -> bool:
    """Whether a time's zone is only an offset of whole minutes, as in JSON. `TzInfo` is pydantic's."""
    zone = time.tzinfo
    if type(zone) is not timezone and type(zone).__name__ != "TzInfo":
        return False
    return MINYEAR < time.year < MAXYEAR and not zone.utcoffset(time).total_seconds() % 60


def _has_named_zone(time: Any) -> bool:
    """Whether a time is found again from its JSON and its zone's name.

    In the first and the last year, the way through UTC may be out of range.
    """
    zone = time.tzinfo
    if type(zone) is not ZoneInfo or not MINYEAR < time.year < MAXYEAR:
        return False
    offset = zone.utcoffset(time)
    return offset is not None and offset.seconds % 60 == 0 and _is_found_by_name(zone)


@lru_cache(1024)
def _is_found_by_name(zone: ZoneInfo) -> bool:
    try:
        return bool(zone.key) and ZoneInfo(zone.key) is zone
    except ZoneInfoNotFoundError, ValueError:
        return False


def atoms_of(kind: Any) -> frozenset[type] | None:
    """The classes that a type allows, if none of them has parts."""
    is_union = typing.get_origin(kind) in (typing.Union, types.UnionType)
    kinds = typing.get_args(kind) if is_union else (kind,)
    is_atomic = all(
        isinstance(member, type) and (member in _ATOMS or type(member) is EnumType)
        for member in kinds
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
