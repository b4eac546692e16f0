"""Deep copies of values; faster than `copy.deepcopy` for the types that records usually have.

Encoding and decoding would not do: a value between two steps need not survive that unchanged.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from copy import deepcopy
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import cache
from types import NoneType
from typing import Any, Final
from uuid import UUID

from msgspec import Struct
from msgspec.structs import force_setattr

from flowlog.streams.records import Rec

_ATOMS: Final = frozenset(
    (NoneType, str, bytes, int, float, bool, date, datetime, timedelta, Decimal, UUID, type)
)


def copy_value(value: Any) -> Any:
    """An equal value that shares nothing mutable with this one."""
    kind: type = type(value)
    return value if kind in _ATOMS else _copier_of(kind)(value)


@cache
def _copier_of(kind: type) -> Callable[[Any], Any]:
    if kind is dict:
        return _copy_dict
    if kind in (list, tuple, set):
        return lambda items: kind(
            [element if type(element) in _ATOMS else copy_value(element) for element in items]
        )
    if kind is deque:
        return lambda items: deque(map(copy_value, items), items.maxlen)
    if kind is Rec:
        return lambda rec: Rec(copy_value(rec.value), rec.key, rec.timestamp_ms, rec.headers)
    if issubclass(kind, Struct):
        return _copy_struct
    if hasattr(kind, "__dataclass_fields__") and not hasattr(kind, "__slots__"):
        return _copy_dataclass
    if getattr(getattr(kind, "__deepcopy__", None), "__module__", "") == "pydantic.main":
        return _copy_model
    return deepcopy


def _copy_model(value: Any) -> Any:
    has_only_fields = value.__pydantic_extra__ is None and value.__pydantic_private__ is None
    if not (has_only_fields and _ATOMS.issuperset(map(type, value.__dict__.values()))):
        return deepcopy(value)  # Its parts may refer to each other.
    copied = _copy_dataclass(value)
    object.__setattr__(copied, "__pydantic_fields_set__", set(value.__pydantic_fields_set__))
    object.__setattr__(copied, "__pydantic_extra__", None)
    object.__setattr__(copied, "__pydantic_private__", None)
    return copied


def _copy_dict(value: dict[Any, Any]) -> dict[Any, Any]:
    copied = value.copy()
    for key, item in value.items():
        if type(item) not in _ATOMS:
            copied[key] = copy_value(item)
    return copied


def _copy_struct(value: Any) -> Any:
    copied = value.__copy__()
    for name in value.__struct_fields__:
        if type(field := getattr(value, name)) not in _ATOMS:
            force_setattr(copied, name, copy_value(field))
    return copied


def _copy_dataclass(value: Any) -> Any:
    copied = object.__new__(type(value))
    object.__setattr__(copied, "__dict__", _copy_dict(value.__dict__))
    return copied
