"""Infers a key function's return type from its argument type.

`lambda click: click.page` has no annotations. Called with a probe in place of a click, it returns a
sample of the field's type, which is the type of the key. If a function does not work on a probe,
the type must be given explicitly.
"""

from __future__ import annotations

import typing
from collections.abc import Callable
from datetime import UTC, date, datetime
from typing import Any, Final

from flowlog.schema.annotations import describe
from flowlog.schema.type_hints import type_hints, unresolved_in
from flowlog.streams.records import UNSET

_SAMPLES: Final[dict[Any, Any]] = {
    str: "0",
    bytes: b"0",
    int: 1,
    float: 1.0,
    bool: True,
    datetime: datetime(2000, 1, 1, tzinfo=UTC),
    date: date(2000, 1, 1),
}
"""Values that stand for their types, so that what a function computes with them has a type too."""


class Probe:
    """A stand-in for a value of a type, whose fields are probes of the fields' types."""

    __slots__ = ("_type",)

    def __init__(self, value_type: Any) -> None:
        self._type = value_type

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        field_type = _field_type(self._type, name)
        if field_type is UNSET:
            raise AttributeError(name)
        return _placeholder(field_type)

    def __getitem__(self, item: Any) -> Any:
        if typing.is_typeddict(self._type):
            return _placeholder(_hints(self._type)[item])
        arguments = typing.get_args(self._type)
        if typing.get_origin(self._type) is tuple and Ellipsis not in arguments:
            return _placeholder(arguments[item])
        if typing.get_origin(self._type) is dict:
            return _placeholder(arguments[1])
        raise TypeError(item)


def _placeholder(value_type: Any) -> Any:
    return _SAMPLES[value_type] if value_type in _SAMPLES else Probe(value_type)


def key_type_of(function: Callable[..., Any], argument_type: Any) -> Any:
    """The function's return type for this argument type; UNSET if it cannot be inferred."""
    try:
        result = function(_placeholder(argument_type))
    except Exception:  # the user's function does not work on a probe
        return UNSET
    return _type_of(result)


def picked_type(function: Callable[..., Any], row_type: Any) -> Any:
    """For a function whose result is `Any` on a plain dict: the type of the scalar that it picks.

    None if `Serde.row_type` does not say.
    """
    kind = UNSET if row_type is None else key_type_of(function, row_type)
    return None if kind is UNSET or describe(kind).column_kind == "json" else kind


def _type_of(result: Any) -> Any:
    if isinstance(result, Probe):
        return result._type
    if isinstance(result, tuple):
        parts = [_type_of(part) for part in result]
        return UNSET if UNSET in parts else tuple[tuple(parts)]  # type: ignore[misc]  # made at run time
    return type(result) if type(result) in _SAMPLES else UNSET


def _field_type(value_type: Any, name: str) -> Any:
    hints = _hints(value_type)
    if name in hints:
        return hints[name]
    attribute = getattr(value_type, name, None)
    if isinstance(attribute, property) and attribute.fget is not None:
        return _hints(attribute.fget).get("return", UNSET)
    return UNSET


def _hints(described: Any) -> dict[str, Any]:
    try:
        hints = type_hints(described)
    except NameError, TypeError:
        return {}
    return {name: hint for name, hint in hints.items() if not unresolved_in(hint)}
