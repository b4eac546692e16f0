"""Keeps all digits when a JSON number is decoded into a pydantic model's `Decimal`.

pydantic's JSON parser makes a float of each number with a fraction. From Python data, it takes a
float's `str`. So a record with a number that no float holds is validated again in that way. Only the
decimals of that result are used, because pydantic has other rules for Python data than for JSON.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from flowlog.base.logs import RARELY

from .losses import parts_of
from .shapes import with_parts

log: Final = logging.getLogger("flowlog.streams")

_TO_PATTERN: Final = bytes.maketrans(b"123456789.E", b"0000000000e")


class _Spelled(float):
    """A float whose `str` is its text in the JSON, with all digits."""

    text: str
    is_decimal = False
    """Whether pydantic has made a `Decimal` of it."""

    def __str__(self) -> str:
        self.is_decimal = True
        return self.text


def with_exact_decimals(validate_json: Any, validate_python: Any) -> Callable[[bytes], Any]:
    """Like `validate_json`, but it raises ValueError if the model takes a number only when rounded.

    The exception is a float that C or SQL has printed with 17 digits: 19.989999999999998 is 19.99.
    """

    def validate(data: bytes) -> Any:
        value = validate_json(data)
        if not _may_be_rounded(data):
            return value
        try:
            exact = _exact_value(validate_python, data, shortens_floats=False)
        except ValueError as error:
            exact = _exact_value(validate_python, data, shortens_floats=True)
            log.warning("%s; it is read as the float that it spells", error, extra=RARELY)
        return _with_decimals_of(exact, value)

    return validate


def _may_be_rounded(data: bytes) -> bool:
    """Whether the JSON may have a long or a tiny number. A regular expression takes longer than parsing."""
    pattern = data.translate(_TO_PATTERN)
    return pattern.find(b"0" * 16) >= 0 or pattern.find(b"0e-000") >= 0


def _exact_value(validate_python: Any, data: bytes, *, shortens_floats: bool) -> Any:
    """Validate the JSON with all digits of its numbers; None if no decimal was rounded."""
    rounded: list[_Spelled] = []

    def number(text: str) -> float:
        plain = float(text)
        spellings = [repr(plain), f"{plain:.17g}"] if shortens_floats else [repr(plain)]
        if Decimal(text) in map(Decimal, spellings):
            return plain
        rounded.append(spelled := _Spelled(plain))
        spelled.text = text
        return spelled

    try:
        plain = json.loads(data, parse_float=number)
        return validate_python(plain, strict=False) if rounded else None
    except (ValueError, ArithmeticError) as error:
        if texts := [f"{spelling.text:.60}" for spelling in rounded if spelling.is_decimal]:
            numbers = " or ".join(texts[:3])
            raise ValueError(f"the model accepts {numbers} only if it is rounded") from error
        return None


def _with_decimals_of(exact: Any, value: Any) -> Any:
    if type(exact) is not type(value):
        return value
    if isinstance(value, Decimal | set | frozenset):
        return value if exact == value else exact
    is_model = hasattr(value, "__pydantic_private__")
    parts, exact_parts = (
        vars(whole) if is_model else parts_of(whole) or {} for whole in (value, exact)
    )
    changed = {
        name: new
        for name, part in parts.items()
        if (new := _with_decimals_of(exact_parts.get(name), part)) is not part
    }
    return with_parts(value, changed) if changed else value
