"""PostgreSQL dialect: PostgreSQL's arithmetic of numerics, on DuckDB's decimals of 38 digits.

Each result is exact, or an overflow error. Only a quotient or a cast float is cut to `SCALE_MAX`
decimals, where PostgreSQL may keep more. DuckDB would divide decimals as floats, so division works
on their digits as integers.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ..errors import SqlState
from .values import Value, bound, checked, duckdb_type, fill, unsupported

SCALE_MAX: Final = 20
_PRODUCT_SCALE_MAX: Final = 30
_STEP_DIGITS: Final = 7
"""Of a long division. The divisor may have the other 31 digits of a 128-bit integer."""


def decimal(sql: str, scale: int, *, is_varying: bool = False) -> Value:
    return Value(f"{sql}::{duckdb_type('numeric', scale)}", "numeric", scale, is_varying)


def from_units(sql: str, scale: int = 0) -> Value:
    """The numeric whose digits are those of an integer."""
    whole = decimal(sql, 0)
    if scale:
        step = f"'0.{'1':0>{scale}}'::{duckdb_type('numeric', scale)}"
        whole = Value(f"({whole.sql} * {step})", "numeric", scale)
    return replace(whole, units=sql)


def from_float(value: Value) -> Value:
    """PostgreSQL keeps 15 digits."""
    template = checked(
        "printf('%.15g', @0)",
        f"@0 != 0 and abs(@0) < 1e-{SCALE_MAX}",
        SqlState.OUT_OF_RANGE,
        f"a float below 1e-{SCALE_MAX} is too small for a numeric here",
    )
    return decimal(fill(template, value.sql), SCALE_MAX, is_varying=True)


def to_float(value: Value) -> Value:
    """DuckDB's own cast can miss the nearest float."""
    through = "::varchar" if value.scale else ""
    return Value(f"{value.sql}{through}::double", "float8")


def _units(value: Value, scale: int | None = None) -> str:
    own = value.units or (f"replace({value.sql}::varchar, '.', '')" if value.scale else value.sql)
    if scale in (None, value.scale):
        return f"{own}::hugeint"
    return f"({own}::hugeint * {10 ** ((scale or 0) - value.scale)}::hugeint)"


def _wide(value: Value, scale: int) -> str:
    return decimal(value.sql, scale).sql


def add(operator: str, left: Value, right: Value) -> Value:
    scale = max(left.scale, right.scale)
    sql = f"({_wide(left, scale)} {operator} {_wide(right, scale)})"
    return Value(sql, "numeric", scale, left.has_varying_scale or right.has_varying_scale)


def multiply(left: Value, right: Value) -> Value:
    if (scale := left.scale + right.scale) > _PRODUCT_SCALE_MAX:
        hint = "round a factor, or cast it to float8"
        raise unsupported(f"a product of numerics with {scale} decimals", hint)
    sql = f"({_wide(left, left.scale)} * {_wide(right, right.scale)})"
    return Value(sql, "numeric", scale, left.has_varying_scale or right.has_varying_scale)


def remainder(left: Value, right: Value) -> Value:
    scale = max(left.scale, right.scale)
    result = from_units(f"({_units(left, scale)} % {_units(right, scale)})", scale)
    return replace(result, has_varying_scale=left.has_varying_scale or right.has_varying_scale)


def divide(left: Value, right: Value) -> Value:
    """The digits are cut one place after `SCALE_MAX`, and then rounded where PostgreSQL rounds."""
    shift = SCALE_MAX + 1 + right.scale - left.scale
    rest = "abs(@0)" if shift >= 0 else f"(abs(@0) // {10**-shift})"
    digits = f"{rest} // abs(@1)"
    for done in range(0, shift, _STEP_DIGITS):
        factor = 10 ** min(_STEP_DIGITS, shift - done)
        rest = f"({rest} % abs(@1) * {factor})"
        digits = f"({digits}) * {factor} + {rest} // abs(@1)"
    last_place = f"pow(10, {SCALE_MAX} - {_quotient_scale(left, right)})::hugeint"
    parts = f"[sign(@0) * sign(@1), {digits}, {last_place}]"
    rounded = bound(
        "@0[1] * ((@0[2] // @0[3] + 5) // 10) * @0[3]", bound(parts, _units(left), _units(right))
    )
    return replace(from_units(rounded, SCALE_MAX), has_varying_scale=True, ratio=(left, right))


def _quotient_scale(left: Value, right: Value) -> str:
    """PostgreSQL aims at 16 digits, which it estimates from the first digits in base 10,000."""
    weights = []
    firsts = []
    scales = []
    for place, value in ("@0", left), ("@1", right):
        digits = f"abs({place})::varchar"
        magnitude = f"(length({digits}) + {39 - value.scale})"  # 40 keeps it positive.
        weights.append(f"{magnitude} // 4")
        firsts.append(f"rpad({digits}, ({magnitude} % 4 + 1)::int, '0')::int")
        zeros = f" - length({digits}) + length(rtrim({digits}, '0'))"
        scales.append(f"{value.scale}{zeros if value.has_varying_scale else ''}")
    weight = f"({weights[0]} - {weights[1]} - ({firsts[0]} <= {firsts[1]})::int)"
    return f"least(greatest(16 - 4 * {weight}, {', '.join(scales)}, 0), {SCALE_MAX})"


def floor(value: Value) -> Value:
    """Grafana floors a quotient for each record, so this skips the long division."""
    if value.ratio is None:
        return decimal(f"floor({value.sql})", 0)
    scale = max(operand.scale for operand in value.ratio)
    if scale >= SCALE_MAX:  # The scaled operands could overflow.
        return decimal(f"floor({value.sql})", 0)
    operands = (_units(operand, scale) for operand in value.ratio)
    return from_units(fill("@0 // @1 - (sign(@0 % @1) * sign(@1) < 0)::int", *operands))


def to_places(function: str, value: Value, places: Value | None = None) -> Value:
    """`function` is round or trunc."""
    count = 0 if places is None else int(places.text_of_constant("a number of decimals"))
    if abs(count) > SCALE_MAX:
        raise unsupported(f"{function} to over {SCALE_MAX} places")
    return decimal(f"{function}({_wide(value, value.scale)}, {count})", max(count, 0))


def finite(result: str, fails: str = "false") -> str:
    """A template for a float, which is an error where DuckDB would give infinity or NaN."""
    message = "a float is out of range, or an argument is outside the domain of its function"
    return checked(result, f"{fails} or not isfinite({result})", SqlState.OUT_OF_RANGE, message)
