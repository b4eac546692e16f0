"""From a type to its serde."""

from __future__ import annotations

import types
import typing
from collections.abc import Set
from typing import Any, Final

from flowlog.errors import ConfigError
from flowlog.streams.records import Windowed

from .serde import BYTES, FLOAT, INT, STR, Serde
from .text_keys import text_serde
from .typed_json import field_types, json_serde, type_name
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
    if value_type in _BASIC:
        return _BASIC[value_type]
    if typing.get_origin(value_type) is Windowed:
        (key_type,) = typing.get_args(value_type)
        return windowed_serde(key_serde_for(key_type))
    return json_serde(value_type)


def key_serde_for(key_type: Any) -> Serde[Any]:
    """Like `serde_for`, but see `text_keys`.

    Raises:
        ConfigError: also for a set, whose order differs between processes.
    """
    if _has_set(key_type):
        raise ConfigError(
            f"{type_name(key_type)} cannot be a key: equal sets would give different bytes",
            hint="use tuple(sorted(...))",
        )
    serde = serde_for(key_type)
    is_json = serde is not key_type and serde.name.startswith("json:")
    return (text_serde(serde.type) if is_json else None) or serde


def _has_set(value_type: Any, *around: Any) -> bool:
    if (typing.get_origin(value_type) or value_type) in (set, frozenset, Set):
        return True
    parts = [*typing.get_args(value_type), *field_types(value_type).values()]
    return value_type not in around and any(_has_set(one, value_type, *around) for one in parts)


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
