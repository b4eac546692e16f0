"""Dataclasses, Structs and pydantic models as fields, and as dicts whose atoms keep their types."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable, Collection, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar
from uuid import UUID

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.losses import parts_of
from flowlog.streams.serdes.numbers import plain_number
from flowlog.streams.serdes.typed_json import models_in, type_name, types_in, writes_aliases

T = TypeVar("T")

Scale = int | Mapping[str, int]
"""The digits after the point: of all decimals, or by the name of their field."""

_ATOMS: Final = (bytes, bytearray, datetime, date, time, Decimal, UUID)
_SCALARS: Final = frozenset((*_ATOMS, str, int, float, bool, types.NoneType))


class Field(NamedTuple):
    """`name` is as in the data. `default` and `factory` are UNSET where it has none."""

    name: str
    type: Any
    default: Any = UNSET
    factory: Any = UNSET


def fields_of(kind: Any, *, by_alias: bool = True) -> list[Field] | None:
    """None unless it is a class with fields."""
    if not isinstance(kind, type):
        return None
    if declared := getattr(kind, "__pydantic_fields__", None):
        return [
            Field(
                (by_alias and one.serialization_alias) or name,
                one.annotation,
                UNSET if one.is_required() or one.default_factory else one.default,
                one.default_factory or UNSET,
            )
            for name, one in declared.items()
        ]
    if issubclass(kind, msgspec.Struct):
        config = kind.__struct_config__
        tag = [Field(config.tag_field, typing.Literal[config.tag])] if config.tag_field else []
        return tag + [_field(f.encode_name, f.type, f) for f in msgspec.structs.fields(kind)]
    if dataclasses.is_dataclass(kind):
        hints = typing.get_type_hints(kind, include_extras=True)
        return [_field(one.name, hints[one.name], one) for one in dataclasses.fields(kind)]
    if typing.is_typeddict(kind):
        return [Field(name, hint) for name, hint in typing.get_type_hints(kind).items()]
    return None


def columns_of(kind: Any) -> dict[str, Any]:
    """The types of a class's fields, under each name that they are read by."""
    declared = getattr(kind, "__pydantic_fields__", None)
    if not declared:
        return {field.name: field.type for field in fields_of(kind) or ()}
    columns = {name: one.annotation for name, one in declared.items()}
    for one in declared.values():
        for alias in getattr(one.validation_alias, "choices", [one.validation_alias]):
            name, *inner = getattr(alias, "path", [alias])
            if name is not None:
                columns[name] = dict if inner else one.annotation
    return columns


def _field(name: str, hint: Any, declared: Any) -> Field:
    default, factory = (
        UNSET if one is dataclasses.MISSING or one is msgspec.NODEFAULT else one
        for one in (declared.default, declared.default_factory)
    )
    return Field(name, hint, default, factory)


def bare(hint: Any) -> Any:
    """A type without `Annotated` and `NewType`. pydantic's datetimes are `datetime`."""
    while typing.get_origin(hint) is typing.Annotated or hasattr(hint, "__supertype__"):
        hint = getattr(hint, "__supertype__", None) or typing.get_args(hint)[0]
    return datetime if type_name(hint) in ("AwareDatetime", "NaiveDatetime") else hint


def branches_of(hint: Any) -> tuple[Any, ...]:
    """The types of a union, or the type alone."""
    is_union = typing.get_origin(bare(hint)) in (typing.Union, types.UnionType)
    return typing.get_args(bare(hint)) if is_union else (hint,)


def dumper(kind: Any) -> Callable[[Any], Any]:
    """A function from a value to dicts, lists and atoms."""
    to_builtins = partial(
        msgspec.to_builtins, builtin_types=_ATOMS, str_keys=True, enc_hook=plain_number
    )
    if not (models := models_in(kind)):
        return to_builtins
    adapter, by_alias = _adapter(kind), writes_aliases(models)
    computed = {name for model in models for name in getattr(model, "model_computed_fields", ())}
    options = {"by_alias": by_alias, "round_trip": bool(computed), "warnings": "error"}
    return lambda value: to_builtins(adapter.dump_python(value, **options))


def with_defaults(kind: Any, write: Callable[[Any], T]) -> Callable[[Any], T]:
    """Have a function of msgspec write every field of a dataclass.

    msgspec leaves a default in the class when it reads, and then omits the field when it writes.
    """
    classes = [one for one in types_in(kind) if dataclasses.is_dataclass(one)]
    if all(field.default is UNSET for one in classes for field in fields_of(one) or ()):
        return write
    return lambda value: write(_filled(value))


def _filled(value: Any) -> Any:
    if hasattr(value, "__dataclass_fields__") and hasattr(value, "__dict__"):
        own = vars(value)
        if len(own) < len(value.__dataclass_fields__):
            own.update({one.name: getattr(value, one.name) for one in dataclasses.fields(value)})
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


def scale_of(scale: Scale | None, name: str) -> int | None:
    """The scale of one field."""
    return scale.get(name) if isinstance(scale, Mapping) else scale


def check_scale(scale: Scale | None, most: int) -> None:
    """Raises ConfigError for a scale beyond `most`."""
    given = scale.values() if isinstance(scale, Mapping) else [] if scale is None else [scale]
    if not all(type(one) is int and 0 <= one <= most for one in given):
        raise ConfigError(f"scale={scale!r}", hint='as in scale=2, or scale={"total": 2}')


def check_names(kind: Any, names: Collection[str], **options: Any) -> None:
    """Raises ConfigError if an option that is given by field has a name that is not among these."""
    for option, given in options.items():
        if isinstance(given, Mapping) and (unknown := given.keys() - names):
            raise ConfigError(
                f"{option}= names {min(unknown)!r}, and {type_name(kind)} has no such field"
            )
