"""`now()` in SQL views. Its other names are casts of it, so `current_date` is the day in UTC.

No code computes it: `rewrites.clock` moves each expression that has it into a step that knows the time.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from .casts import cast
from .code import is_constant
from .sql_types import SqlType
from .tree import Call, Constant, Expr, Function

NOW: Final = Function("now", is_clock=True).of([], SqlType("timestamptz"))

CLOCK_KINDS: Final = {
    **dict.fromkeys(
        ("now", "currenttimestamp", "get_current_timestamp", "transaction_timestamp"), "timestamptz"
    ),
    **dict.fromkeys(("localtimestamp", "current_localtimestamp"), "timestamp"),
    **dict.fromkeys(("currentdate", "today"), "date"),
}
"""The type of each clock function, by its name or that of SQLGlot's class."""


def clock_value(kind: str, node: Any) -> Expr:
    """The current time as a value of this kind. A refusal points at `node`."""
    now = replace(NOW, function=replace(NOW.function, bound=node))
    return now if kind == NOW.type.kind else cast(now, SqlType(kind))


def reads_clock(expr: Expr) -> bool:
    return any(part == NOW for part in expr.walk())


def is_same_for_all(expr: Expr) -> bool:
    """Whether it is a constant, but for the clock."""
    return is_constant(expr.substitute({NOW: Constant(None, NOW.type)}))


def clock_node(expr: Expr) -> Any:
    """Where the SQL of this expression first reads the clock."""
    return next(
        part.function.bound for part in expr.walk() if isinstance(part, Call) and part == NOW
    )
