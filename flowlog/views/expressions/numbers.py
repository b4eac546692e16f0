"""DuckDB's arithmetic, rounding and numeric casts in Python, for the generated code of SQL views."""

from __future__ import annotations

import math
import re
import struct
from collections.abc import Callable
from decimal import ROUND_HALF_UP, Context, Decimal
from math import copysign, inf, isfinite, nan
from typing import Any, Final, NoReturn

from flowlog.schema.model import DECIMAL_PRECISION

from .errors import SqlValueError
from .sql_types import SqlType

EXACT: Final = Context(prec=120, rounding=ROUND_HALF_UP)
"""The thread's own context rounds to 28 digits, and an app may change it."""

_NUMBER: Final = re.compile(r"[+-]?(\d+(_\d+)*\.?|\.\d)(\d+(_\d+)*)?([eE][+-]?\d+)?", re.ASCII)
_NOT_FINITE: Final = re.compile(r"[+-]?(nan|inf|infinity)", re.IGNORECASE)
_OTHER_BASE: Final = re.compile(r"0[xX][0-9a-fA-F]+|0[bB][01]+")
SPACES: Final = " \t\n\v\f\r"
_SINGLE: Final = struct.Struct("<f")
_EXACT_POWER_MAX: Final = 22
"""The greatest power of ten that a double holds exactly."""


def overflow(value: Any, type_name: str) -> NoReturn:
    raise SqlValueError(f"{value} is out of range for {type_name}", hint="cast to a wider type")


def bad_cast(value: Any, type_name: str) -> NoReturn:
    raise SqlValueError(f"cannot cast {value!r:.80} to {type_name}", hint="try_cast gives NULL")


def _by_zero(value: Any) -> NoReturn:
    raise SqlValueError(f"{value} is divided by zero", hint="nullif(divisor, 0) gives NULL")


def divide_by_zero(a: float, zero: float) -> float:
    return nan if a == 0 or a != a else copysign(inf, a) * copysign(1, zero)


def quotient(a: int, b: int) -> int:
    """Divide integers, rounding towards zero."""
    if not b:
        _by_zero(a)
    return a // b if (a < 0) == (b < 0) else -(-a // b)


def float_quotient(a: float, b: float) -> float:
    return a / b if b else _by_zero(a)


def remainder(a: int, b: int) -> int:
    """The remainder of `a / b`, with the sign of `a`."""
    if not b:
        _by_zero(a)
    return a % abs(b) if a >= 0 else -(-a % abs(b))


def decimal_remainder(a: Decimal, b: Decimal) -> Decimal:
    return EXACT.plus(EXACT.remainder(a, b)) if b else _by_zero(a)


def float_remainder(a: float, b: float) -> float:
    return math.fmod(a, b) if b and isfinite(a) else nan


def wide_remainder(a: float, b: float) -> float:
    """The remainder of decimals that have too many digits for a common type."""
    return math.fmod(a, b) if b else _by_zero(a)


def whole(to_int: Callable[[float], int]) -> Callable[[float], float]:
    """floor, ceil or trunc of a double."""
    return lambda x: copysign(to_int(x), x) if isfinite(x) else x


def _nearest(x: float) -> float:
    """Round to a whole number. Halves go away from zero."""
    if not isfinite(x):
        return x
    fraction, below = math.modf(abs(x))
    return copysign(below + (fraction >= 0.5), x)


def round_float(x: float, digits: int = 0, *, is_exact: bool = True) -> float:
    """Round to so many decimal digits. Halves go away from zero.

    The double 29.415 is a little less than that, although its product with 100 is 2941.5. It becomes
    29.41 if `is_exact`, as in DuckDB, and else 29.42.
    """
    factor = power(10.0, abs(digits))
    if is_exact and 0 < digits <= _EXACT_POWER_MAX and (scaled := abs(x) * factor) % 1 == 0.5:
        numerator, denominator = abs(x).as_integer_ratio()
        if 2 * numerator * 10**digits < int(2 * scaled) * denominator:
            return copysign((scaled - 0.5) / factor, x)
    if digits < 0 and factor == inf and isfinite(x):
        return 0.0
    rounded = _nearest(x / factor) * factor if digits < 0 else _nearest(x * factor) / factor
    return rounded if isfinite(rounded) else x


def round_decimal(x: Decimal, digits: int, rounding: str) -> Decimal:
    rounded = x.quantize(Decimal((0, (1,), -digits)), rounding, EXACT)
    return EXACT.add(rounded, 0)  # No -0, and no 1E+2.


def power(a: float, b: float) -> float:
    try:
        return math.pow(a, b)
    except OverflowError, ValueError:
        if a < 0 and b % 1:
            return nan
        return copysign(inf, a) if b % 2 == 1 else inf


def exp(x: float) -> float:
    try:
        return math.exp(x)
    except OverflowError:
        return inf


def sqrt(x: float) -> float:
    return math.sqrt(x) if x >= 0 else nan


def logarithm(log: Callable[[float], float]) -> Callable[[float], float]:
    return lambda x: log(x) if x > 0 else -inf if x == 0 else nan


def of_angle(function: Callable[[float], float]) -> Callable[[float], float]:
    """A function such as `sin` or `asin`, which is NaN where it is not defined."""

    def compute(value: float) -> float:
        try:
            return function(value)
        except ValueError:
            return nan

    return compute


def to_decimal(target: SqlType) -> Callable[[Any], Decimal]:
    """The function that fits a decimal or an integer to a type."""
    name = target.text()
    scale = target.scale
    whole_digits = (target.precision or DECIMAL_PRECISION) - (scale or 0)
    unit = Decimal((0, (1,), -(scale or 0)))
    plus = EXACT.plus
    quantize = EXACT.quantize

    def fit(value: Any) -> Decimal:
        number = plus(value)
        if not number.is_finite() or (number.adjusted() >= whole_digits and number):
            overflow(value, name)
        if scale is None or number.same_quantum(unit):
            return number
        number = plus(quantize(number, unit))
        return number if number.adjusted() < whole_digits else overflow(value, name)

    return fit


def float_as_decimal(x: float, scale: int | None) -> Decimal:
    if scale is None:
        return Decimal(repr(x))
    return Decimal(_nearest(x * 10.0**scale)).scaleb(-scale, EXACT)


def float_as_integer(x: float) -> int:
    """Round a double to an integer. Halves go to the even number, unlike those of decimals."""
    return round(x) if isfinite(x) else bad_cast(x, "an integer")


def decimal_as_integer(x: Decimal) -> int:
    if x and x.adjusted() > DECIMAL_PRECISION:
        overflow(x, "an integer")
    return int(x.to_integral_value(ROUND_HALF_UP))


def parse_decimal(text: str) -> Decimal:
    if not _NUMBER.fullmatch(bare := text.strip(SPACES)):
        bad_cast(text, "a number")
    try:
        return Decimal(bare)
    except ArithmeticError:
        bad_cast(text, "a number")


def parse_integer(text: str) -> int:
    if len(text) < 40 and text.isascii() and text.isdigit():
        return int(text)
    if _OTHER_BASE.fullmatch(bare := text.lstrip(SPACES)):
        return int(bare, 0)
    return decimal_as_integer(parse_decimal(text))


def parse_float(text: str) -> float:
    bare = text.strip(SPACES)
    is_number = _NUMBER.fullmatch(bare) or _NOT_FINITE.fullmatch(bare)
    return float(bare) if is_number else bad_cast(text, "double")


def single(x: float) -> float:
    """The nearest value of SQL's `float`, which has single precision."""
    try:
        rounded: float = _SINGLE.unpack(_SINGLE.pack(x))[0]
    except OverflowError:
        return copysign(inf, x)
    return rounded


def double_as_single(x: float) -> float:
    rounded = single(x)
    return rounded if isfinite(rounded) or not isfinite(x) else overflow(x, "float")


def exact_as_single(x: int | Decimal) -> float:
    """Round an integer or a decimal to single precision.

    Rounding twice could make a tie. So an inexact double is first made odd, which no tie is.
    """
    near = float(x)
    if near and isfinite(near) and not near / math.ulp(near) % 2:
        exact = Decimal.from_float(near)
        near = near if exact == x else math.nextafter(near, inf if exact < x else -inf)
    return single(near)


def parse_single(text: str) -> float:
    near = parse_float(text)
    return exact_as_single(parse_decimal(text)) if near and isfinite(near) else near


def single_as_text(x: float) -> str:
    """The text of a `float`, with the fewest digits that give `x` back.

    If either rounding is a tie, the text has a double's digits.
    """
    for digits in range(9):
        short = float(f"{x:.{digits}e}")
        below, above = (single(math.nextafter(short, end)) for end in (-inf, inf))
        if x in (below, above):
            dropped = Decimal.from_float(x).normalize(EXACT).as_tuple().digits[digits + 1 :]
            return str(x if dropped == (5,) or below != above else short)
    return str(x)


def round_single(x: float, digits: int = 0, *, is_exact: bool = True) -> float:
    rounded = single(round_float(x, digits, is_exact=is_exact))
    return rounded if isfinite(rounded) else x


def extreme(choose: Callable[..., Any], kind: SqlType) -> Callable[..., Any]:
    """greatest or least, which skip NULL. NaN is the greatest double."""
    key = (lambda x: (x != x, x)) if kind.is_floating else None
    if kind.kind == "float":  # DuckDB drops the sign of a zero, but only in single precision.
        return lambda *xs: choose([x + 0.0 for x in xs if x is not None], key=key, default=None)
    return lambda *values: choose([x for x in values if x is not None], key=key, default=None)
