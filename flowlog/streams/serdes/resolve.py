"""Chooses the serde (serializer and deserializer) for a Python type."""

from __future__ import annotations

import types
import typing
from collections.abc import Set
from dataclasses import replace
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.schema.annotations import is_message
from flowlog.streams.records import Windowed

from .first_keys import with_first_spelling
from .further_classes import is_further_class
from .key_fields import with_field_check
from .messages import message_serde
from .round_trip import checked_keys
from .serde import BYTES, FLOAT, INT, STR, Serde, noted_serde
from .text_keys import text_serde
from .typed_json import json_serde, type_name, types_in
from .windowed import windowed_serde

_BASIC: Final[dict[Any, Serde[Any]]] = {str: STR, bytes: BYTES, int: INT, float: FLOAT}


def serde_for(value_type: Any) -> Serde[Any]:
    """The serde of a type, or the serde itself if one is given.

    Raises:
        ConfigError: the type has none.
    """
    if isinstance(value_type, Serde):
        return value_type
    value_type = without_none(value_type)
    if (noted := noted_serde(value_type)) is not None:
        return noted
    if value_type in _BASIC:
        return _BASIC[value_type]
    if typing.get_origin(value_type) is Windowed:
        (key_type,) = typing.get_args(value_type)
        return windowed_serde(key_serde_for(key_type))
    return message_serde(value_type) if is_message(value_type) else json_serde(value_type)


def key_serde_for(key_type: Any) -> Serde[Any]:
    """The serde of a key type. It differs from `serde_for` as `text_keys` describes.

    Raises:
        ConfigError: also for a set, whose order differs between processes.
    """
    if isinstance(key_type, str):
        raise ConfigError(
            f"key={key_type!r}: key= takes the type of the keys here, and no field",
            hint=f"write key=str. To group by that field, use by={key_type!r}",
        )
    if any(
        (typing.get_origin(part) or part) in (set, frozenset, Set) for part in types_in(key_type)
    ):
        raise ConfigError(
            f"{type_name(key_type)} cannot be a key: equal sets would give different bytes",
            hint="use tuple(sorted(...))",
        )
    if isinstance(key_type, Serde):
        return key_type
    if is_further_class(key_type):
        raise ConfigError(f"{type_name(key_type)} cannot be a key", hint="use a tuple")
    return with_first_spelling(without_none(key_type), _key_serde)


def _key_serde(key_type: Any) -> Serde[Any]:
    serde = serde_for(key_type)
    if serde.format == "json":
        serde = replace(serde, encode=with_field_check(key_type, serde.encode))
    serde = checked_keys(serde)
    if float in types_in(key_type):  # 5 is read back as 5.0.
        encode = serde.encode
        decode = serde.decode
        return replace(serde, encode=lambda key: encode(_with_one_zero(decode(encode(key)))))
    return (text_serde(serde.type) if serde.format == "json" else None) or serde


def _with_one_zero(key: Any) -> Any:
    """-0.0 is equal to 0.0, so it must have the same bytes."""
    if type(key) is tuple:
        return tuple(map(_with_one_zero, key))
    return key + 0.0 if type(key) is float else key


def without_none(value_type: Any) -> Any:
    """`X | None` as `X`: a null value is a tombstone, not a value of the type."""
    if typing.get_origin(value_type) not in (typing.Union, types.UnionType):
        return value_type
    arguments = typing.get_args(value_type)
    rest = [argument for argument in arguments if argument is not type(None)]
    if len(rest) == len(arguments):
        return value_type
    union = rest[0]
    for argument in rest[1:]:
        union = union | argument
    return union
