"""Converts typed values to dicts and lists and back, for formats such as Avro.

Scalars (atoms) such as dates, decimals and UUIDs keep their Python types.
"""

from __future__ import annotations

import dataclasses
import types
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.class_fields import writes_aliases
from flowlog.streams.serdes.losses import parts_of
from flowlog.streams.serdes.numbers import plain_number
from flowlog.streams.serdes.typed_json import models_in

_ATOMS: Final = (bytes, bytearray, datetime, date, time, Decimal, UUID)
_SCALARS: Final = frozenset((*_ATOMS, str, int, float, bool, types.NoneType))


def dumper(kind: Any) -> Callable[[Any], Any]:
    """A function from a value to dicts, lists and atoms."""
    to_builtins = partial(
        msgspec.to_builtins, builtin_types=_ATOMS, str_keys=True, enc_hook=plain_number
    )
    if not (models := models_in(kind)):
        return to_builtins
    adapter = _adapter(kind)
    by_alias = writes_aliases(models)
    computed = {name for model in models for name in getattr(model, "model_computed_fields", ())}
    options = {"by_alias": by_alias, "round_trip": bool(computed), "warnings": "error"}
    return lambda value: to_builtins(adapter.dump_python(value, **options))


def with_defaults[T](kind: Any, write: Callable[[Any], T]) -> Callable[[Any], T]:
    """Have a function of msgspec write every field of a dataclass.

    msgspec leaves a default in the class when it reads, and then omits the field when it writes.
    """
    classes = [part.cls for part in describe(kind).walk() if dataclasses.is_dataclass(part.cls)]
    fields = [field for cls in classes for field in dataclasses.fields(cls)]
    if all(field.default is dataclasses.MISSING for field in fields):
        return write
    return lambda value: write(_filled(value))


def _filled(value: Any) -> Any:
    if hasattr(value, "__dataclass_fields__") and hasattr(value, "__dict__"):
        attributes = vars(value)
        if len(attributes) < len(value.__dataclass_fields__):
            attributes.update(
                {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
            )
    for part in (parts_of(value) or {}).values():
        if type(part) not in _SCALARS:
            _filled(part)
    return value


def loader(kind: Any) -> Callable[[Any], Any]:
    """The reverse of `dumper`. Missing fields get their defaults, and unknown ones are left out."""
    if not models_in(kind):
        return partial(msgspec.convert, type=kind, builtin_types=(bytes,), str_keys=True)
    return partial(_adapter(kind).validate_python, strict=False, by_name=True)


def _adapter(kind: Any) -> Any:
    from pydantic import TypeAdapter

    return TypeAdapter(kind)
