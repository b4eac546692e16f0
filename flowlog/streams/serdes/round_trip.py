"""Finds the parts of a state that JSON does not bring back, such as a date in a bare `dict`.

States stay in memory between records, so such a loss would show only after a restart.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import is_dataclass
from typing import Any

import msgspec


def losses(before: Any, after: Any, path: str = "state") -> Iterator[str]:
    """Describe how the decoded `after` differs from `before`. A tuple may become a list."""
    old, new = _parts(before), _parts(after)
    if old is None or new is None:
        if isinstance(after, str | int | float | list | set | None) and before != after:
            yield f"{path} is {before!r:.60} and would be read back as {after!r:.60}"
        return
    for name, part in old.items():
        if name in new:
            yield from losses(part, new[name], f"{path}[{name!r}]")
        elif not (is_dataclass(before) and hasattr(type(before), name)):  # a cached property
            yield f"{path}[{name!r}] would not be read back"


def _parts(value: Any) -> dict[Any, Any] | None:
    if isinstance(value, dict):
        return value
    if isinstance(value, list | tuple):
        return dict(enumerate(value))
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    return getattr(value, "__dict__", None) if is_dataclass(value) else None
