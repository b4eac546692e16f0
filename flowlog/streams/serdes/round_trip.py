"""Finds the parts of a value that JSON does not bring back, such as a date in a bare `dict`.

Such a loss would show only after a restart, or behind a repartition topic.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

import msgspec

from flowlog.streams.errors import StateError

from .serde import Serde

CHECKED_BYTES_MAX: Final = 10_000


def with_round_trips(serde: Serde[Any], what: str, step: str) -> Serde[Any]:
    """A serde that reads a sample of what it writes back, and raises StateError on a change.

    The sample has the first values, and the first of each class. `what`: "state" or "value".
    """
    if not serde.name.startswith(("json:", "agg:")):
        return serde
    encode = (serde.encode_in_flight if what == "value" else None) or serde.encode
    classes, count = set[type](), 0

    def encode_and_check(value: Any) -> bytes:
        nonlocal count
        count += 1
        encoded = encode(value)
        is_sampled = count <= 20 or count % 500 == 0 or type(value) not in classes
        if is_sampled and len(encoded) <= CHECKED_BYTES_MAX:
            for loss in losses(value, serde.decode(encoded), what):
                raise StateError(
                    f"a {what} of {step} cannot be stored: {loss}",
                    code=f"{what.upper()}_INVALID",
                    hint="use a dataclass with a typed field for every value, and no subclasses:"
                    " dict(counter) instead of a Counter. JSON has no inf or nan. Validators run on every read",
                )
            classes.add(type(value))
        return encoded

    return replace(serde, encode=encode_and_check)


def losses(before: Any, after: Any, path: str = "state") -> Iterator[str]:
    """Describe how the decoded `after` differs from `before`.

    A tuple may become a list, except within a state, where it would stay a tuple until a restart.
    """
    old, new = _parts(before), _parts(after)
    if old is None or new is None:
        is_plain = isinstance(after, str | int | float | Decimal | list | set | None)
        if is_plain and before != after and repr(before) != repr(after):  # A NaN is not equal.
            yield f"{path} is {before!r:.60} and would be read back as {after!r:.60}"
        return
    is_strict = path.startswith("state[") and isinstance(after, list)
    is_sequence = isinstance(before, list if is_strict else list | tuple)
    if not is_sequence and _class_of(before) != _class_of(after):
        yield f"{path} is a {_class_of(before)} and would be read back as a {_class_of(after)}"
    for name, part in old.items():
        if name in new:
            yield from losses(part, new[name], f"{path}[{name!r}]")
        elif not _is_derived(before, name):
            yield f"{path}[{name!r}] would not be read back"


def _is_derived(value: Any, name: Any) -> bool:
    """Whether an attribute is not data: a cached property, or the type of a generic class."""
    declared = getattr(type(value), str(name), None)
    return name == "__orig_class__" or isinstance(declared, cached_property)


def _class_of(value: Any) -> str:
    """By name, because a notebook may have defined the class again."""
    return type(value).__name__


def _parts(value: Any) -> dict[Any, Any] | None:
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
