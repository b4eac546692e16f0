"""Interval arithmetic for SQL views with `now()`: bounds a function's result by its arguments' ranges.

Bounds that are too wide only make a step visit a row in vain. Bounds that are too narrow give wrong results.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial
from itertools import product
from typing import Any, Final

from flowlog.views.expressions import Call, value_of
from flowlog.views.expressions.clock import reads_clock
from flowlog.views.expressions.sql_types import MOMENTS
from flowlog.views.expressions.times import ZONE_PARTS
from flowlog.views.expressions.tree import IMPLICIT_CAST

Range = tuple[Any, Any]
"""The least and the greatest value. A single value is the same object twice, and only that may be NULL."""
Rule = Callable[[Callable[..., Any], Sequence[Range]], Range | None]
"""From a function and the ranges of its arguments to that of its result; None if it is not known."""

ORDERINGS: Final = ("<", "<=", ">", ">=")
RISING_SLOWLY: Final = ("millennium", "century", "year", "isoyear", "whole days")
"""The functions of `RISING` that count days or longer units."""
RISING: Final = (
    *RISING_SLOWLY,
    *("date_trunc", "time_bucket", "last_day", "epoch", "epoch_ms", "epoch_us", "julian"),
    *("to_timestamp", "floor", "ceil", "trunc", "round"),
)
"""The functions that never fall as their argument rises, and have no limit."""
_MONOTONIC: Final = (*ORDERINGS, "+", "-", "*", "negate", "date_diff", "greatest", "least", "not")
_EQUALITIES: Final = ("=", "<>", "in", "is distinct from", "is not distinct from", "is null")
_PERIODS: Final = {
    **dict.fromkeys(("decade", "quarter", "month", "monthname"), 2),
    **dict.fromkeys(("week", "day", "dayofweek", "isodow", "dayofyear", "dayname", "yearweek"), 3),
    "hour": 4,
    "minute": 5,
}
"""How many fields of a time, from the year on, decide each result."""
_DAY: Final = timedelta(days=1)


def rule_of(call: Call) -> Rule | None:
    """The rule that bounds a call's result; None if the result is known only for single values."""
    name = call.name
    kinds = [arg.type.kind for arg in call.args]
    if call.function.is_python:
        return None
    if name in _EQUALITIES:
        return _if_apart
    if fields := period_fields(call):
        return partial(_within_period, fields)
    if is_fixed_part(call):
        return _at_corners
    if name == "timezone":
        return partial(_shifted, 1)
    if name in ("+", "-") and "months" in kinds:
        index = kinds.index("months")
        return None if reads_clock(call.args[index]) else partial(_shifted, 1 - index)
    if name in ("/", "//", "round"):
        return None if any(map(reads_clock, call.args[1:])) else _at_corners
    return _at_corners if name in (*_MONOTONIC, *RISING) or keeps_order(call) else None


def is_fixed_part(call: Call) -> bool:
    """Whether it takes a part that is the same for all times of a view.

    With two arguments, `timezone` is AT TIME ZONE instead.
    """
    return call.name in ("era", *ZONE_PARTS) and len(call.args) == 1


def keeps_order(call: Call) -> bool:
    """Whether it is a cast between times, or between numbers."""
    if call.name not in ("cast", IMPLICIT_CAST):
        return False
    types = call.type, call.args[0].type
    return all(kind.kind in MOMENTS for kind in types) or all(kind.is_number for kind in types)


def period_fields(call: Call) -> int:
    """How many fields of a time, from the year on, decide the call's result.

    The count is 0 for functions that show seconds, and for those that take no part of a time.
    """
    if call.name != "strftime":
        return _PERIODS.get(call.name, 0)
    letters = set(re.findall(r"%-?(.)", value_of(call.args[1])))
    finest = (size for part, size in (("Sgf", 0), ("M", 5), ("HIp", 4)) if letters & {*part})
    return next(finest, 3)


def single(value: Any) -> Range:
    return value, value


def _at_corners(function: Callable[..., Any], args: Sequence[Range]) -> Range | None:
    """The range of a function that only rises or only falls with each argument."""
    ends = [bounds[:1] if bounds[0] is bounds[1] else bounds for bounds in args]
    results = [function(*corner) for corner in product(*ends)]
    if results.count(results[0]) == len(results) or all(result != result for result in results):
        return single(results[0])
    if any(result is None or result != result for result in results):
        return None
    return min(results), max(results)


def _if_apart(function: Callable[..., Any], args: Sequence[Range]) -> Range | None:
    """The result of an equality test, if the first argument's range meets none of the others."""
    low, high = args[0]
    if low is None or all(
        other_low is None or high < other_low or other_high < low
        for other_low, other_high in args[1:]
    ):
        return single(function(*(bounds[0] for bounds in args)))
    return None


def _within_period(
    fields: int, function: Callable[..., Any], args: Sequence[Range]
) -> Range | None:
    low, high = args[0]
    is_same = low.timetuple()[:fields] == high.timetuple()[:fields]
    return single(function(*(bounds[0] for bounds in args))) if is_same else None


def _shifted(at: int, function: Callable[..., Any], args: Sequence[Range]) -> Range:
    """The range of a function that moves a time by a length which changes at most once a day.

    It may jump back: when summer time ends, and as a month before both March 30 and 31 is February 28.
    """
    fixed = args[1 - at][0]

    def within_a_day(low: Any, high: Any) -> Range:
        first, last = (
            function(fixed, time) if at else function(time, fixed) for time in (low, high)
        )
        jump_back = max(timedelta(), (high - low) - (last - first))
        return first - jump_back, last + jump_back

    low, high = args[at]
    if high - low <= _DAY:
        return within_a_day(low, high)
    return within_a_day(low, low + _DAY)[0], within_a_day(high - _DAY, high)[1]
