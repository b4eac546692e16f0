"""Static analysis of an SQL view's expressions with `now()`, whatever the row.

It finds how often they change, to refuse those that change each second. It also finds whether a
condition ends up false for good, so that old rows need not be kept.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import Final

from flowlog.views.expressions import (
    Call,
    Constant,
    Expr,
    UnsupportedSqlError,
    remembered,
    value_of,
)
from flowlog.views.expressions.clock import NOW, clock_node, reads_clock
from flowlog.views.expressions.times import LENGTHS
from flowlog.views.expressions.tree import IMPLICIT_CAST
from flowlog.views.terms import is_call

from .ranges import (
    ORDERINGS,
    RISING,
    RISING_SLOWLY,
    is_fixed_part,
    keeps_order,
    period_fields,
    rule_of,
)

_SECOND: Final = timedelta(seconds=1)
_MINUTE: Final = timedelta(minutes=1)
_DAY: Final = timedelta(days=1)


def tick_of(exprs: Iterable[Expr]) -> timedelta:
    """The length of time at whose multiples these expressions can change."""
    calls = (part for expr in exprs for part in expr.walk() if isinstance(part, Call))
    return min((_tick_in(call) for call in calls if NOW in call.args), default=_SECOND)


def _tick_in(call: Call) -> timedelta:
    """The tick of a function that gets `now()` itself as an argument."""
    if is_call(call, "date_trunc", "date_diff"):
        return min(max(LENGTHS.get(value_of(call.args[0]), _DAY), _SECOND), _DAY)
    return _DAY if keeps_order(call) and call.type.kind == "date" else _SECOND


def check_pace(expr: Expr) -> None:
    """Raises UnsupportedSqlError if a step would have to visit every row more than once a minute."""
    if _is_restless(expr):
        raise _too_fast(expr)


@remembered
def _is_restless(expr: Expr) -> bool:
    """Whether its value may change each second."""
    if not isinstance(expr, Call) or expr == NOW:
        return expr == NOW
    if not [arg for arg in expr.args if _is_restless(arg)]:
        return False
    if rule_of(expr) is None and not is_call(expr, "case", "coalesce"):
        raise _too_fast(expr)
    if expr.name in ("date_trunc", "date_diff"):
        return "second" in value_of(expr.args[0])
    if expr.name == "time_bucket":
        return isinstance(width := value_of(expr.args[0]), timedelta) and width < _MINUTE
    is_coarse = expr.type.kind in ("boolean", "date") or expr.name in RISING_SLOWLY
    return not (is_coarse or is_fixed_part(expr) or period_fields(expr))


def _too_fast(expr: Expr) -> UnsupportedSqlError:
    return UnsupportedSqlError(
        "with now() here, every row would have to be computed again each second",
        hint="write current_date or date_trunc('minute', now()) in its place, or only compare it, as"
        " in t > now() - interval 1 hour. For the time at which a record came, put that into the"
        " record, in a step before the view",
        node=clock_node(expr),
    )


@remembered
def final_truth(condition: Expr) -> bool | None:
    """The value at which a condition settles as time passes, apart from NULL; None if unknown."""
    if is_call(condition, "and", "or"):
        parts = set(map(final_truth, condition.args))
        decides = condition.name == "or"
        if decides in parts:
            return decides
        return None if None in parts else not decides
    if is_call(condition, "not"):
        return None if (inner := final_truth(condition.args[0])) is None else not inner
    if is_call(condition, "in"):
        return False if _trend(condition.args[0]) else None
    if not is_call(condition, *ORDERINGS, "=", "<>"):
        return None
    if not (trend := _sum(_trend(condition.args[0]), _negated(_trend(condition.args[1])))):
        return None
    return (">" if trend > 0 else "<") in condition.name


@remembered
def _trend(expr: Expr) -> int | None:
    """1 or -1 if it rises or falls without a limit; 0 if it does not read the clock."""
    if expr == NOW or not reads_clock(expr):
        return int(expr == NOW)
    assert isinstance(expr, Call), expr
    if rule_of(expr) is None or is_fixed_part(expr):
        return None
    trends = list(map(_trend, expr.args))
    if expr.name in ("+", "timezone", *RISING) or keeps_order(expr):
        return _sum(*trends)
    if expr.name == "-":
        return _sum(trends[0], _negated(trends[1]))
    if expr.name == "date_diff":
        return _sum(trends[2], _negated(trends[1]))
    if expr.name in ("*", "/", "//") and any(map(_is_positive, expr.args)):
        return _sum(*trends)
    return None


def _is_positive(expr: Expr) -> bool:
    if is_call(expr, IMPLICIT_CAST):
        expr = expr.args[0]
    return isinstance(expr, Constant) and expr.type.is_number and expr.value > 0


def _negated(trend: int | None) -> int | None:
    return trend and -trend


def _sum(*trends: int | None) -> int | None:
    moving = set(trends) - {0}
    return moving.pop() if len(moving) == 1 else None
