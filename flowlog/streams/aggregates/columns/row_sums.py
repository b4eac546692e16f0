"""Keeps `fl.sum` and `fl.mean` over a table exact when updated or deleted rows are subtracted.

Plain addition forgets: a large float swallows the small ones, and a NaN or an infinity all of them.
"""

from __future__ import annotations

import logging
import sys
from decimal import Decimal
from fractions import Fraction
from math import fsum, inf, isfinite, nan
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.losses import note_loss

log: Final = logging.getLogger("flowlog.streams.tasks")

NotFinite = tuple[int, int, int, Any]
"""Kept while a sum is not finite: how many values are NaN, inf and -inf, and the sum of the others."""

_INFINITIES: Final = (inf, -inf)
_UNCOUNTED: Final = (
    "a sum or mean stays NaN although its row with %s has changed: the stored state lacks the"
    " sum of the other rows. To recompute the table, raise the app's version="
    " and run flowlog app rebuild APP"
)


def add_row(
    total: Any, rest: list[float], kept: NotFinite | None, value: Any, sign: int
) -> tuple[Any, list[float], NotFinite | None]:
    """Add a value to a sum, or subtract it if the sign is -1; return the first three anew.

    `rest`: the floats that the sum of the finite values lacks to be exact.
    """
    if type(value) is int is type(total) and kept is None and not rest:
        return total + sign * value, rest, None
    *counts, finite = kept or (0, 0, 0, total)
    if _is_finite(value):
        finite, rest = _add_exactly(finite, rest, value if sign > 0 else -value)
    else:
        count_index = 0 if value != value else 1 if value > 0 else 2
        if counts[count_index] + sign < 0:
            finite = type(value)("nan")
        counts[count_index] = max(0, counts[count_index] + sign)
        if sign < 0 and not any(counts) and finite != finite:
            log.error(_UNCOUNTED, value, extra=RARELY)
            note_loss("sums")
    nans, highs, lows = counts
    if nans or highs or lows:
        is_nan = nans or finite != finite or ((highs or finite == inf) and (lows or finite == -inf))
        shown = nan if is_nan else inf if highs else -inf
        is_decimal = isinstance(value, Decimal) or isinstance(total, Decimal)
        return Decimal(shown) if is_decimal else shown, rest, (nans, highs, lows, finite)
    if rest and isfinite(finite) and not isfinite(too_large := finite + rest[0]):
        return too_large, rest, (0, 0, 0, finite)
    return finite, rest, None


def _is_finite(number: Any) -> bool:
    return number == number and number not in _INFINITIES


def _add_exactly(total: Any, rest: list[float], value: Any) -> tuple[Any, list[float]]:
    """The sum of all three as the nearest finite float, and the floats that it lacks to be exact."""
    rounded = total + value
    if not isinstance(rounded, float) or not isfinite(total):
        return rounded, rest
    terms = [total, *rest, value]
    parts = []
    while part := _nearest_float(terms):
        parts.append(part)
        terms.append(-part)
    return parts[0] if parts else 0.0, parts[1:]


def _nearest_float(terms: list[float]) -> float:
    try:
        return fsum(terms)
    except OverflowError:
        largest = Fraction(sys.float_info.max)
        return float(max(-largest, min(largest, sum(map(Fraction, terms), Fraction()))))
