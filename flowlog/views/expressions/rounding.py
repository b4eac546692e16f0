"""`round(x, digits)` of floats in SQL views, which follows the `ViewRounding` of its view.

A worker sets that only when it has seen the stored state. So the generated code asks at each call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from flowlog.streams.topology.graph.nodes.base import ViewRounding

from .tree import Call, Expr, Function

_DECLARED: Final = ContextVar[ViewRounding]("the rounding of the view that is being declared")


@contextmanager
def new_rounding() -> Iterator[ViewRounding]:
    """Make the rounding for all expressions that are bound within the block.

    It is not exact until the block ends, because a constant's value may decide a stored plan.
    """
    rounding = ViewRounding(is_exact=False)
    token = _DECLARED.set(rounding)
    try:
        yield rounding
    finally:
        _DECLARED.reset(token)
        rounding.is_exact = True


def round_function(round_to_digits: Callable[..., float]) -> Function:
    """The function that calls `round_float` or `round_single` with the rounding of the current view."""
    rounding = _DECLARED.get(ViewRounding())
    rounding.is_used = True

    def rounded(value: float, digits: int) -> float:
        return round_to_digits(value, digits, is_exact=rounding.is_exact)

    return Function("round", rounded, bound=rounding)


def depends_on_rounding(expr: Expr) -> bool:
    """Whether it has such a call, and so must not be replaced by its value even if it is constant."""
    return any(
        isinstance(part, Call) and isinstance(part.function.bound, ViewRounding)
        for part in expr.walk()
    )
