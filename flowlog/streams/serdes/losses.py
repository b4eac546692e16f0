"""Finds the parts of a value that JSON does not bring back, such as a date in a bare `dict`."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from operator import attrgetter
from types import NoneType
from typing import Any, Final
from uuid import UUID

import msgspec

from .arrays import is_array_class

_ATOMS: Final = str | int | float | Decimal | list | set | None
_TYPED_ATOMS: Final = bytes | date | time | timedelta | UUID | Enum | frozenset
_SEQUENCES: Final[frozenset[type]] = frozenset((list, tuple))
_COMPARABLE: Final = _ATOMS | _TYPED_ATOMS
SCALARS: Final = frozenset((NoneType, str, int, float, bool, bytes, Decimal, date, timedelta, UUID))
"""Values of exactly these classes have no parts, and `==` compares all of them."""


@cache
def is_written_as_text(kind: type) -> bool:
    """Whether it is a class such as a path, an address or a URL, which can be made from its `str`."""
    package = kind.__module__.partition(".")[0]
    is_url = package in ("pydantic", "pydantic_core") and hasattr(kind, "unicode_string")
    return is_url or package in ("pathlib", "ipaddress", "fractions")


def is_unchanged(before: Any, after: Any) -> bool:
    """A quick test that the decoded `after` lacks nothing. If it fails, `losses` may still find none."""
    kind: type = type(before)
    kind_after: type = type(after)
    if kind is not kind_after:
        return False
    if kind in _SEQUENCES:
        if SCALARS.issuperset(map(type, before)):
            return bool(before == after)
        return len(before) == len(after) and all(map(is_unchanged, before, after))
    read_parts = _parts_reader(kind)
    if read_parts is None:
        if isinstance(before, datetime):
            return _is_same_time(before, after)
        is_comparable = isinstance(after, _COMPARABLE) or is_written_as_text(kind)
        return not is_comparable or bool(before == after)
    if kind is defaultdict and before.default_factory is not after.default_factory:
        return False
    old = read_parts(before)
    new = read_parts(after)
    if SCALARS.issuperset(map(type, old.values())):
        return old == new
    for name, part in old.items():
        if name not in new:
            return False
        if type(part) in SCALARS:
            if part != new[name]:
                return False
        elif not is_unchanged(part, new[name]):
            return False
    return len(old) == len(new)


def _is_same_time(before: datetime, after: datetime) -> bool:
    if before != after:
        return False
    if before.tzinfo is after.tzinfo:
        return before.fold == after.fold
    return before.utcoffset() == after.utcoffset() and zone_name(before) == zone_name(after)


def zone_name(moment: datetime) -> str | None:
    """The name of a time's `ZoneInfo`, if it has one."""
    return getattr(moment.tzinfo, "key", None)


def defaults_of(before: Any, after: Any) -> tuple[Any, Any] | None:
    """What two `defaultdict`s give for a missing key, if they have different factories."""
    if not (isinstance(before, defaultdict) and isinstance(after, defaultdict)):
        return None
    if before.default_factory is None or before.default_factory is after.default_factory:
        return None
    if after.default_factory is None:
        return before.default_factory(), KeyError()
    return before.default_factory(), after.default_factory()


def losses(
    before: Any, after: Any, path: str = "state", *, is_msgspec: bool = False
) -> Iterator[str]:
    """Describe how the decoded `after` differs from `before`.

    A tuple may become a list, except within a state, where it would stay a tuple until a restart.
    `is_msgspec`: nothing may become a deque or an array, and a record's `defaultdict` must keep its
    default too. Released programs rely on a pydantic model converting such fields.
    """
    is_converted = is_msgspec and type(before) is not type(after)
    if is_converted and (type(after) is deque or is_array_class(type(after))):
        yield f"{path} is a {_class_of(before)} and would be read back as a {_class_of(after)}"
    old = parts_of(before)
    new = parts_of(after)
    if old is None or new is None:
        is_state = path.startswith("state")
        is_comparable = isinstance(after, _ATOMS) or (is_state and isinstance(after, _TYPED_ATOMS))
        is_comparable |= is_state and isinstance(before, set) and isinstance(after, tuple)
        is_comparable |= hasattr(before, "ndim") and isinstance(after, dict) and "$array" in after
        if is_comparable and not _is_same(before, after):
            yield f"{path} is {before!r:.60} and would be read back as {after!r:.60}"
        return
    if hasattr(type(before), "get_secret_value") and old != new:
        yield f"{path} is a {_class_of(before)}, and its secret value would not be read back"
        return
    is_strict = path.startswith("state[") and isinstance(after, list)
    is_sequence = isinstance(before, list if is_strict else list | tuple)
    if not is_sequence and _class_of(before) != _class_of(after):
        yield f"{path} is a {_class_of(before)} and would be read back as a {_class_of(after)}"
    defaults = defaults_of(before, after) if is_msgspec or path.startswith("state") else None
    if defaults is not None and not _is_same_default(*defaults):
        yield (
            f"{path} has the default {defaults[0]!r:.60}, and would be read back with"
            f" {defaults[1]!r:.60}, which its annotation gives; use a dict and setdefault"
        )
    for name, part in old.items():
        if name in new:
            yield from losses(part, new[name], f"{path}[{name!r}]", is_msgspec=is_msgspec)
        elif str(name) in new:
            yield f"the key {name!r} of {path} would be read back as text; annotate the key type"
        elif not _is_derived(before, name):
            yield f"{path}[{name!r}] would not be read back"


def additions(before: Any, after: Any, path: str) -> Iterator[str]:
    """Describe the items that only the decoded `after` has, as when a validator adds one."""
    is_same_class = type(before) is type(after)
    if is_same_class and isinstance(after, list | tuple | deque | dict | frozenset):
        is_set = isinstance(after, frozenset) and set(map(type, before)) == set(map(type, after))
        if len(after) > len(before) or (is_set and not _is_same(before, after)):
            yield f"{path} is {before!r:.60} and would be read back as {after!r:.60}"
    new = parts_of(after) or {}
    for name, part in (parts_of(before) or {}).items():
        if type(part) not in SCALARS and name in new:
            yield from additions(part, new[name], f"{path}[{name!r}]")


def _is_same_default(before: Any, after: Any) -> bool:
    if type(before) in SCALARS:
        return _is_same(before, after)
    return type(before) is type(after) and not any(losses(before, after))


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
    """The name of a value's class. Names are compared, as a notebook may define a class again."""
    return type(value).__name__


def parts_of(value: Any) -> dict[Any, Any] | None:
    """The items or fields of a value, by key, index or name; None if it has none."""
    kind: type = type(value)
    read_parts = _parts_reader(kind)
    return None if read_parts is None else read_parts(value)


def stored_name(name: Any) -> int | str:
    """The name of one of `parts_of` a value, in a form that MessagePack holds."""
    return name if type(name) is int and abs(name) < 2**63 else str(name)


@cache
def _parts_reader(kind: type) -> Callable[[Any], dict[Any, Any]] | None:
    if issubclass(kind, dict):
        return lambda value: value
    if issubclass(kind, list | tuple):
        return lambda items: dict(enumerate(items))
    if issubclass(kind, msgspec.Struct):
        return msgspec.structs.asdict
    if issubclass(kind, deque):
        return lambda items: {**dict(enumerate(items)), "maxlen": items.maxlen}
    if hasattr(kind, "get_secret_value"):
        return lambda secret: {"secret": hash(repr(secret.get_secret_value()))}
    if hasattr(kind, "__pydantic_private__"):
        model: Any = kind
        has_more = model.__private_attributes__ or model.model_config.get("extra") == "allow"
        return _parts_of_model if has_more else attrgetter("__dict__")
    declared = fields(kind) if is_dataclass(kind) else getattr(kind, "__attrs_attrs__", None)
    if declared is None:
        return None
    if kind.__dictoffset__:
        return vars
    return lambda value: {field.name: getattr(value, field.name, None) for field in declared}


def _parts_of_model(model: Any) -> dict[str, Any]:
    parts: dict[str, Any] = model.__dict__
    private = model.__pydantic_private__
    extra = model.__pydantic_extra__
    if private or extra:
        return {**parts, **(private or {}), **(extra or {})}
    return parts
