"""`printf` and `format` in SQL views, for the placeholders that Python fills in as DuckDB does."""

from __future__ import annotations

import re
from collections.abc import Sequence
from math import inf
from typing import Any, Final

from .casts import implicit
from .errors import SqlLimitError, UnsupportedSqlError
from .operators import fixed
from .sql_types import DOUBLE, VARCHAR
from .tree import Expr, Function

_PLACEHOLDERS: Final = {
    "printf": re.compile(r"(%%|%[^a-zA-Z]*[a-zA-Z]?)"),
    "format": re.compile(r"(\{\{|\}\}|\{[^}]*\}?|\})"),
}
_WHOLE = r",|0?[1-9]\d?|"
_FRACTION = r",?\.\d"
_SPECS: Final = {
    "printf": {"text": r"%()s", "whole": rf"%({_WHOLE})d", "fraction": rf"%({_FRACTION}f|f)"},
    "format": {
        "text": r"\{()\}",
        "whole": rf"\{{(?::({_WHOLE})d?)?\}}",
        "fraction": rf"\{{:({_FRACTION}f)\}}",
    },
}
"""By the kind of value. The group is the format in Python."""
_EXACT_BELOW: Final = 1e18
"""DuckDB shows other digits than Python for huge doubles."""
_HINTS: Final = {
    "printf": "use %s for text, %d, %05d or %,d for integers, and %.2f for other numbers",
    "format": "use {} for text, {}, {:05d} or {:,} for integers, and {:.2f} for other numbers",
}


def formatted(name: str, args: Sequence[Expr]) -> Expr:
    pattern, *values = args
    pieces = _PLACEHOLDERS[name].split(fixed(implicit(pattern, VARCHAR), f"the format of {name}"))
    places = [
        index for index in range(1, len(pieces), 2) if pieces[index] not in ("%%", "{{", "}}")
    ]
    if len(places) != len(values):
        raise UnsupportedSqlError(f"{name} needs one value for each placeholder", hint=_HINTS[name])
    values = [
        implicit(value, DOUBLE) if value.type.kind in ("decimal", "float") else value
        for value in values
    ]
    specs = [_spec(name, pieces[index], value) for index, value in zip(places, values, strict=True)]
    pieces[1::2] = (placeholder[0] for placeholder in pieces[1::2])

    def fill(_pattern: str, *given: Any) -> str:
        if any(type(value) is float and _EXACT_BELOW <= abs(value) < inf for value in given):
            raise SqlLimitError(f"{name} in a view takes fractions below {_EXACT_BELOW}")
        filled = dict(zip(places, map(format, given, specs), strict=True))
        return "".join(filled.get(index, piece) for index, piece in enumerate(pieces))

    return Function(name, fill).of([pattern, *values], VARCHAR)


def _spec(name: str, placeholder: str, value: Expr) -> str:
    kinds = {"varchar": "text", "double": "fraction"}
    kind = "whole" if value.type.is_integer else kinds.get(value.type.kind)
    if not (kind and (match := re.fullmatch(_SPECS[name][kind], placeholder, re.ASCII))):
        raise UnsupportedSqlError(
            f"views cannot show a {value.type.text()} as {placeholder}",
            hint=f"{_HINTS[name]}; cast anything else to varchar",
        )
    return match[1] or ""
