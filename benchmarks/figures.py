"""The figures in the cells of published tables."""

from __future__ import annotations

import re
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

_FIGURE: Final = re.compile(r"(\d+(?:,\d{3})*(?:\.\d+)?(?:e[+-]\d+)?)( [kM]\b)?")
_EXPONENTS: Final = {None: 0, " k": 3, " M": 6}
_TWO_DIGITS: Final = Context(prec=2, rounding=ROUND_HALF_UP)


def with_two_digits(cell: str) -> str:
    """The cell with each figure rounded: "24.32" becomes "24", and "1.27 k MB" "1,300 MB"."""
    return _FIGURE.sub(_rounded, cell)


def first_figure(cell: str) -> Decimal:
    """The number with which a cell begins. Raises ValueError if it begins with none."""
    figure = _FIGURE.match(cell)
    if figure is None:
        raise ValueError(f"the cell {cell!r} does not begin with a figure")
    return _value_of(figure)


def _value_of(figure: re.Match[str]) -> Decimal:
    digits, suffix = figure.groups()
    return Decimal(digits.replace(",", "")).scaleb(_EXPONENTS[suffix])


def _rounded(figure: re.Match[str]) -> str:
    value = _TWO_DIGITS.create_decimal(_value_of(figure))
    if value >= 1_000_000:
        return f"{value.scaleb(-6):f} M"
    if value >= 10_000:
        return f"{value.scaleb(-3):f} k"
    return f"{value:,f}"
