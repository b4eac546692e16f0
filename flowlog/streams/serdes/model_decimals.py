"""All digits of a JSON number in a pydantic model's `Decimal`.

pydantic's JSON parser makes a float of each number with a fraction. From Python data, it takes a
float's `str`. So a record with a number that no float holds is validated again in that way. Only the
decimals of that result are used, because pydantic has other rules for Python data than for JSON.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from .losses import parts_of
from .shapes import with_parts

_MAY_BE_ROUNDED: Final = re.compile(rb"[0-9.]{16}|[0-9][eE]-[0-9]{3}")


class _Spelled(float):
    text: str

    def __str__(self) -> str:
        return self.text


def with_exact_decimals(validate_json: Any, validate_python: Any) -> Callable[[bytes], Any]:
    """Like `validate_json`. It takes and refuses the same records, so stored ones stay readable."""

    def validate(data: bytes) -> Any:
        value = validate_json(data)
        if not _MAY_BE_ROUNDED.search(data):
            return value
        rounded: list[_Spelled] = []

        def number(text: str) -> float:
            if Decimal(repr(plain := float(text))) == Decimal(text):
                return plain
            rounded.append(spelled := _Spelled(plain))
            spelled.text = text
            return spelled

        try:
            plain = json.loads(data, parse_float=number)
            exact = validate_python(plain, strict=False) if rounded else None
        except (ValueError, ArithmeticError):  # as 19.989999999999998 for `decimal_places=2`
            return value
        return _with_decimals_of(exact, value)

    return validate


def _with_decimals_of(exact: Any, value: Any) -> Any:
    if type(exact) is not type(value):
        return value
    if isinstance(value, Decimal | set | frozenset):
        return value if exact == value else exact
    is_model = hasattr(value, "__pydantic_private__")
    own, other = (vars(one) if is_model else parts_of(one) or {} for one in (value, exact))
    changed = {
        name: new
        for name, part in own.items()
        if (new := _with_decimals_of(other.get(name), part)) is not part
    }
    return with_parts(value, changed) if changed else value
