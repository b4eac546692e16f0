"""`fl.stddev`, from the count, the sum and the sum of squares of the values.

In floats, that formula loses a small spread among large values. Welford's method does not, but it
drifts when rows are subtracted, and depends on the order of merges. So the sums are exact: every float
is a decimal with finitely many digits, and only the result is rounded.
"""

from __future__ import annotations

from collections.abc import Iterable
from decimal import MAX_PREC, Context, Decimal
from math import nan
from typing import Any, Final, NamedTuple

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import Part, StateBuilder
from flowlog.streams.serdes.numbers import plain_number

_VALUES: Final = Context(prec=1000, Emin=-999, Emax=999, traps=[])
"""The decimal context of the input values, which holds every float exactly.

Its limits keep a value such as 1e999999999 from filling the memory.
"""
_EXACT: Final = Context(prec=MAX_PREC, traps=[])
_RESULT: Final = Context(prec=25, traps=[])


def stddev(of: Of) -> Column:
    """The sample standard deviation, as in SQL and pandas; None for fewer than two values.

    It is a float, also of decimals, and NaN if a value is NaN or infinite. Only the result is rounded,
    so large values with a small spread, such as timestamps, lose no digits.
    """
    return Stddev(of)


class Stddev(Column):
    """The sample standard deviation. Its state is `Moments`."""

    kind = "stddev"
    fixed_type = float | None
    min_values = 2
    can_subtract = True
    needs_numbers = True

    def compile(self, values: Input, state: StateBuilder) -> str:
        part = Part(
            Moments,
            Moments(0, 0, Decimal(0), Decimal(0)),
            compute="{p} = s.{p}.add(({x},))",
            store="s.{p} = {p}",
            merge="a.{p} = a.{p}.merge(b.{p})",
            undo_compute="{p} = s.{p}.subtract({x})",
            undo_store="s.{p} = {p}",
            group_compute="{p} = s.{p}.add({x}s)",
            checks_values=False,
        )
        field = state.add(f"stddev {values.label}", part, values)
        return f"s.{field}.stddev()"


class Moments(NamedTuple):
    """The exact sums of some values. A stored format.

    size: the number of values.
    not_finite: how many of them are NaN or infinite. The sums leave those out.
    """

    size: int
    not_finite: int
    total: Decimal
    squares: Decimal

    def add(self, values: Iterable[Any]) -> Moments:
        size, not_finite, total, squares = self
        for value in map(_as_decimal, values):
            size += 1
            if value.is_finite():
                total = _EXACT.add(total, value)
                squares = _EXACT.fma(value, value, squares)
            else:
                not_finite += 1
        return Moments(size, not_finite, total, squares)

    def subtract(self, value: Any) -> Moments:
        number = _as_decimal(value)
        if not number.is_finite():
            return Moments(self.size - 1, self.not_finite - 1, self.total, self.squares)
        total = _EXACT.subtract(self.total, number)
        squares = _EXACT.subtract(self.squares, _EXACT.multiply(number, number))
        # A value with many digits would otherwise leave as many zeros behind.
        return Moments(
            self.size - 1, self.not_finite, _EXACT.normalize(total), _EXACT.normalize(squares)
        )

    def merge(self, other: Moments) -> Moments:
        return Moments(
            self.size + other.size,
            self.not_finite + other.not_finite,
            _EXACT.add(self.total, other.total),
            _EXACT.add(self.squares, other.squares),
        )

    def stddev(self) -> float | None:
        if self.size < 2:
            return None
        if self.not_finite > 0:
            return nan
        spread = _EXACT.subtract(
            _EXACT.multiply(self.size, self.squares), _EXACT.multiply(self.total, self.total)
        )
        if spread <= 0:  # It is negative only after subtracting a row that was never added.
            return 0.0
        return float(_RESULT.sqrt(_RESULT.divide(spread, self.size * (self.size - 1))))


def _as_decimal(value: Any) -> Decimal:
    if isinstance(value, float):
        return _VALUES.create_decimal_from_float(value)
    if isinstance(value, int | Decimal):
        return _VALUES.plus(value)
    if hasattr(value, "__array_interface__"):  # one of NumPy's scalars
        return _as_decimal(plain_number(value))
    raise TypeError(f"fl.stddev needs numbers, not a {type(value).__name__}")
