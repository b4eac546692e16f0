"""Reports equal keys that get different bytes because they have other fields, or another order.

A dict is written in the order of its entries. A Struct with `omit_defaults` leaves out a field only
if its value is the very object that is its default.

If the JSON lacks a field with a default, msgspec omits that field when it writes the dataclass. It
writes an attrs object in the order in which its fields were read. Classes with slots do neither.
The bytes stay as they are, because they choose a key's partition and name its row. If all fields
were written, stored rows would get a second row, and other producers' shorter keys would no longer
join. Refusing such keys would stop apps whose results are right.
"""

from __future__ import annotations

import dataclasses
import inspect
import logging
from collections.abc import Callable, Hashable, Iterator
from datetime import datetime
from decimal import Decimal
from functools import cache
from types import NoneType
from typing import Any, Final

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType
from flowlog.streams.losses import note_loss

from .copying import copy_value
from .dataclass_json import is_in_class
from .losses import parts_of
from .typed_json import models_in, type_name

KEYS_MAX: Final = 10_000
_SCALARS: Final = frozenset((bytes, str, int, float, bool, NoneType))
_REMEDY: Final = (
    "declare each class in the key with slots=True, and rebuild the tables that have such keys"
)
_FORM_REMEDY: Final = (
    "build each dict in the key with its entries in one order, declare no Struct in it with"
    " omit_defaults, and rebuild the tables that have such keys"
)

log: Final = logging.getLogger("flowlog.streams.keys")

Encode = Callable[[Any], bytes]


def with_field_check(key_type: Any, encode: Encode) -> Encode:
    """Add a check to `encode` if equal keys of this type can have different bytes."""
    if _may_vary(key_type):
        encode = _FieldCheck(key_type, encode).encode
    if any(map(_has_free_form, describe(key_type).walk())):
        encode = _FormCheck(key_type, encode).encode
    return encode


class _Spellings:
    """A cache of the bytes that each recent key had first."""

    def __init__(self, name: str, remedy: str) -> None:
        self.has_reported = False
        self._name = name
        self._remedy = remedy
        self._first: dict[Hashable, bytes] = {}

    def add(self, identity: Hashable, data: bytes) -> None:
        """Remember a key's bytes, and report if it had others before.

        Equal keys have the same `identity`.
        """
        if len(self._first) >= KEYS_MAX:
            self._first.clear()
        if self._first.setdefault(identity, data) != data:
            self.has_reported = True
            note_loss("keys")
            log.error(
                "two equal keys of type %s have different bytes, so tables and joins treat them as"
                " different keys; %s",
                self._name,
                self._remedy,
            )


class _FormCheck:
    """A key encoder that watches keys which hold a dict, or a Struct with `omit_defaults`.

    No order of a dict is the usual one, so it reports only a key that it meets in two forms.
    """

    def __init__(self, key_type: Any, encode: Encode) -> None:
        self._encode = encode
        self._spellings = _Spellings(type_name(key_type), _FORM_REMEDY)
        self._seen: set[bytes] = set()

    def encode(self, key: Any) -> bytes:
        data = self._encode(key)
        if data not in self._seen and not self._spellings.has_reported:
            if len(self._seen) >= KEYS_MAX:
                self._seen.clear()
            self._seen.add(data)
            self._spellings.add(key_identity(key), data)
        return data


def _has_free_form(part: DataType) -> bool:
    if part.kind in ("map", "json") or (isinstance(part.cls, type) and issubclass(part.cls, dict)):
        return True
    return bool(getattr(getattr(part.cls, "__struct_config__", None), "omit_defaults", False))


def key_identity(value: Any, *, by_value: bool = False) -> Hashable:
    """What equal keys have in common, in any order of fields and entries. 1 and 1.0 stay different.

    `by_value`: the scale of a decimal and the zone of a datetime do not count either.
    """
    if by_value and isinstance(value, Decimal | datetime):
        return value
    if type(value) in _SCALARS or (parts := parts_of(value)) is None:
        return repr(value)
    named = frozenset(
        (repr(name), key_identity(part, by_value=by_value)) for name, part in parts.items()
    )
    return type(value).__name__, named


class _FieldCheck:
    """A key encoder that warns at the first key whose bytes differ from a newly constructed equal key's.

    From then on it watches for a key that comes in both forms.
    """

    def __init__(self, key_type: Any, encode: Encode) -> None:
        self._name = type_name(key_type)
        self._encode = encode
        self._spellings: _Spellings | None = None
        """None before the warning."""

    def encode(self, key: Any) -> bytes:
        data = self._encode(key)
        if self._spellings is not None and self._spellings.has_reported:
            return data
        constructed = _as_constructed(key)
        usual = data if constructed is key else self._encode(constructed)
        if usual != data or self._spellings is not None:
            self._compare(usual, data)
        return data

    def _compare(self, usual: bytes, data: bytes) -> None:
        if self._spellings is None:
            self._spellings = _Spellings(self._name, _REMEDY)
            log.warning(
                "a key of type %s is written as it was read, not with all its fields in their order."
                " A query or a join with an equal key that your code creates will not find it; %s",
                self._name,
                _REMEDY,
            )
        self._spellings.add(usual, data)


def _may_vary(key_type: Any) -> bool:
    """Whether equal keys of this type may be written with different fields.

    pydantic writes all fields, in their order.
    """
    classes = [part.cls for part in describe(key_type).walk() if part.kind == "record"]
    return any(_fields_of(cls) for cls in classes) and not models_in(key_type)


@cache
def _fields_of(kind: Any) -> dict[str, bool]:
    """For each field, whether the constructor sets it. Empty if all objects have the same fields."""
    if not getattr(kind, "__dictoffset__", 0):
        return {}
    if hasattr(kind, "__attrs_attrs__"):
        return {
            field.name: True for field in kind.__attrs_attrs__ if not _is_slot(kind, field.name)
        }
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    in_class = {field.name for field in fields if is_in_class(kind, field.name)}
    may_set_all = hasattr(kind, "__post_init__")
    return {
        field.name: field.init or may_set_all or field.name not in in_class
        for field in fields
        if in_class and not _is_slot(kind, field.name)
    }


def _is_slot(kind: type, name: str) -> bool:
    return inspect.ismemberdescriptor(getattr(kind, name, None))


@cache
def _names_of(kind: Any) -> tuple[str, ...]:
    declared = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else kind.__attrs_attrs__
    return tuple(field.name for field in declared)


@cache
def _usual_names(kind: Any) -> tuple[str, ...]:
    """The attributes of every constructed object; empty unless they are all its fields."""
    names = tuple(name for name, is_set in _fields_of(kind).items() if is_set)
    return names if names and names == _names_of(kind) else ()


def _as_constructed(key: Any) -> Any:
    """The key itself, or an equal copy whose objects have the attributes that a constructor sets."""
    kind: type = type(key)
    names = _usual_names(kind)
    if names and tuple(vars(key)) == names and _SCALARS.issuperset(map(type, vars(key).values())):
        return key
    if all(list(vars(instance)) == _attribute_names(instance) for instance in _objects_in(key)):
        return key
    key = copy_value(key)
    for instance in _objects_in(key):
        attributes = {name: getattr(instance, name) for name in _attribute_names(instance)}
        object.__setattr__(instance, "__dict__", attributes)
    return key


def _attribute_names(value: Any) -> list[str]:
    kind: type = type(value)
    if not (fields := _fields_of(kind)):
        return list(vars(value))
    names = [
        name
        for name, is_set in fields.items()
        if is_set or getattr(value, name) != getattr(kind, name)
    ]
    return names + [name for name in vars(value) if name not in fields]


def _objects_in(value: Any) -> Iterator[Any]:
    """The dataclasses and attrs objects with a `__dict__`. The caller may change each one."""
    has_fields = hasattr(value, "__dataclass_fields__") or hasattr(value, "__attrs_attrs__")
    if has_fields and hasattr(value, "__dict__"):
        yield value
        kind: type = type(value)
        parts = [getattr(value, name, None) for name in _names_of(kind)]
    else:
        parts = list((parts_of(value) or {}).values())
    for part in parts:
        if type(part) not in _SCALARS:
            yield from _objects_in(part)
