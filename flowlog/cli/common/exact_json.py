"""Parses and writes JSON without changing its numbers, for `flowlog produce` and `flowlog export`.

1.10 stays 1.10, and 1e400 does not become Infinity.
"""

from __future__ import annotations

import json
from typing import Any, Final

DEPTH_MAX: Final = 500
"""Levels of objects and lists within each other."""


class Number(str):
    """A JSON number as it was written."""

    __slots__ = ()


class TooDeepError(ValueError):
    """The error raised when JSON is nested deeper than `DEPTH_MAX` levels."""

    def __init__(self) -> None:
        super().__init__(f"JSON is nested deeper than the limit of {DEPTH_MAX} levels")


_DECODER: Final = json.JSONDecoder(parse_int=Number, parse_float=Number, parse_constant=Number)
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


def loads(text: str) -> Any:
    """As `json.loads`, with a `Number` for each number. Raises JSONDecodeError or TooDeepError."""
    try:
        return _DECODER.decode(text)
    except RecursionError:
        raise TooDeepError from None


def dumps(value: Any, depth: int = 1) -> str:
    """What `loads` returned, in the layout of `json.dumps`. Raises TooDeepError."""
    if isinstance(value, Number):
        return value
    if not isinstance(value, dict | list):
        return _ENCODER.encode(value)
    if depth > DEPTH_MAX:
        raise TooDeepError
    parts = []  # Loops, because a comprehension takes a second stack frame for each level.
    if isinstance(value, list):
        for item in value:
            parts.append(dumps(item, depth + 1))  # noqa: PERF401  # see above
        return f"[{', '.join(parts)}]"
    for name, item in value.items():
        parts.append(f"{_ENCODER.encode(name)}: {dumps(item, depth + 1)}")
    return f"{{{', '.join(parts)}}}"
