"""Finds the parts of a value that JSON does not bring back, such as a date in a bare `dict`."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, Final
from uuid import UUID

import msgspec

_ATOMS: Final = str | int | float | Decimal | list | set | None
_TYPED_ATOMS: Final = bytes | date | time | timedelta | UUID | Enum | frozenset


def losses(before: Any, after: Any, path: str = "state") -> Iterator[str]:
    """Describe how the decoded `after` differs from `before`.

    A tuple may become a list, except within a state, where it would stay a tuple until a restart.
    """
    old, new = parts_of(before), parts_of(after)
    if old is None or new is None:
        is_state = path.startswith("state")
        is_comparable = isinstance(after, _ATOMS) or (is_state and isinstance(after, _TYPED_ATOMS))
        is_comparable |= is_state and isinstance(before, set) and isinstance(after, tuple)
        if is_comparable and not _is_same(before, after):
            yield f"{path} is {before!r:.60} and would be read back as {after!r:.60}"
        return
    is_strict = path.startswith("state[") and isinstance(after, list)
    is_sequence = isinstance(before, list if is_strict else list | tuple)
    if not is_sequence and _class_of(before) != _class_of(after):
        yield f"{path} is a {_class_of(before)} and would be read back as a {_class_of(after)}"
    for name, part in old.items():
        if name in new:
            yield from losses(part, new[name], f"{path}[{name!r}]")
        elif str(name) in new:
            yield f"the key {name!r} of {path} would be read back as text; annotate the key type"
        elif not _is_derived(before, name):
            yield f"{path}[{name!r}] would not be read back"


def _is_same(before: Any, after: Any) -> bool:
    if getattr(before, "ndim", 0):  # A NumPy array is no list.
        return False
    if isinstance(before, datetime) and isinstance(after, datetime):  # `==` knows no repeated hour.
        return before.isoformat() == after.isoformat()
    is_nan = before != before and after != after
    return bool(is_nan or before == after or repr(before) == repr(after))


def _is_derived(value: Any, name: Any) -> bool:
    """Whether an attribute is not data: a cached property, or the type of a generic class."""
    declared = getattr(type(value), str(name), None)
    return name == "__orig_class__" or isinstance(declared, cached_property)


def _class_of(value: Any) -> str:
    """By name, because a notebook may have defined the class again."""
    return type(value).__name__


def parts_of(value: Any) -> dict[Any, Any] | None:
    """The items or fields of a value, by key, index or name; None if it has none."""
    if isinstance(value, dict):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if isinstance(value, deque):
        return {**dict(enumerate(value)), "maxlen": value.maxlen}
    if hasattr(value, "get_secret_value"):
        return {"secret": hash(repr(value.get_secret_value()))}
    if hasattr(value, "__pydantic_private__"):
        return {**vars(value), **(value.__pydantic_private__ or {}), **(value.model_extra or {})}
    declared = fields(value) if is_dataclass(value) else getattr(value, "__attrs_attrs__", None)
    if declared is None:
        return None
    return getattr(
        value, "__dict__", {one.name: getattr(value, one.name, None) for one in declared}
    )
