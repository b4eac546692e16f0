"""Bounds for the result of a function whose arguments lie in ranges.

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
from flowlog.views.expressions.tree import IMPLICIT_CAST

Range = tuple[Any, Any]
"""The least and the greatest value. A single value is the same object twice, and only that may be NULL."""
Rule = Callable[[Callable[..., Any], Sequence[Range]], Range | None]
"""From a function and the ranges of its arguments to that of its result; None if it is not known."""

ORDERINGS: Final = ("<", "<=", ">", ">=")
RISING: Final = (
    *("date_trunc", "time_bucket", "year", "isoyear", "last_day", "epoch", "epoch_ms", "epoch_us"),
    *("to_timestamp", "floor", "ceil", "trunc", "round", "whole days"),
)
"""They never fall as their value rises, and have no limit."""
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
    """None if the result is only known for single values."""
    name, kinds = call.name, [one.type.kind for one in call.args]
    if call.function.is_python:
        return None
    if name in _EQUALITIES:
        return _if_apart
    if fields := period_fields(call):
        return partial(_within_period, fields)
    if name == "timezone":
        return partial(_shifted, 1)
    if name in ("+", "-") and "months" in kinds:
        at = kinds.index("months")
        return None if reads_clock(call.args[at]) else partial(_shifted, 1 - at)
    if name in ("/", "//", "round"):
        return None if any(map(reads_clock, call.args[1:])) else _at_corners
    return _at_corners if name in (*_MONOTONIC, *RISING) or keeps_order(call) else None


def keeps_order(call: Call) -> bool:
    """Whether it is a cast between times, or between numbers."""
    if call.name not in ("cast", IMPLICIT_CAST):
        return False
    types = call.type, call.args[0].type
    return all(x.kind in MOMENTS for x in types) or all(x.is_number for x in types)


def period_fields(call: Call) -> int:
    """See `_PERIODS`; 0 for other functions, and for those that show seconds."""
    if call.name != "strftime":
        return _PERIODS.get(call.name, 0)
    letters = set(re.findall(r"%-?(.)", value_of(call.args[1])))
    finest = (size for part, size in (("Sgf", 0), ("M", 5), ("HIp", 4)) if letters & {*part})
    return next(finest, 3)


def single(value: Any) -> Range:
    return value, value


def _at_corners(function: Callable[..., Any], args: Sequence[Range]) -> Range | None:
    """For a function that only rises or only falls with each argument."""
    ends = [one[:1] if one[0] is one[1] else one for one in args]
    results = [function(*corner) for corner in product(*ends)]
    if results.count(results[0]) == len(results) or all(one != one for one in results):
        return single(results[0])
    if any(one is None or one != one for one in results):
        return None
    return min(results), max(results)


def _if_apart(function: Callable[..., Any], args: Sequence[Range]) -> Range | None:
    """For a test of whether the first argument equals another."""
    low, high = args[0]
    if low is None or all(x is None or high < x or y < low for x, y in args[1:]):
        return single(function(*(one[0] for one in args)))
    return None


def _within_period(
    fields: int, function: Callable[..., Any], args: Sequence[Range]
) -> Range | None:
    low, high = args[0]
    is_same = low.timetuple()[:fields] == high.timetuple()[:fields]
    return single(function(*(one[0] for one in args))) if is_same else None


def _shifted(at: int, function: Callable[..., Any], args: Sequence[Range]) -> Range:
    """For a function that moves a time by a length which changes at most once a day.

    It may jump back: when summer time ends, and as a month before both March 30 and 31 is February 28.
    """
    fixed = args[1 - at][0]

    def within_a_day(low: Any, high: Any) -> Range:
        first, last = (function(fixed, x) if at else function(x, fixed) for x in (low, high))
        jump_back = max(timedelta(), (high - low) - (last - first))
        return first - jump_back, last + jump_back

    low, high = args[at]
    if high - low <= _DAY:
        return within_a_day(low, high)
    return within_a_day(low, low + _DAY)[0], within_a_day(high - _DAY, high)[1]
