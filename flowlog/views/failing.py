"""Finds which expressions of an SQL view can fail for a row, and catches or defers such failures."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from .expressions import Call, Column, Expr, SqlValueError, is_constant, remembered
from .expressions.sql_types import BOOLEAN, VARCHAR
from .expressions.tree import IMPLICIT_CAST, Function
from .terms import is_call

FAILURES: Final = "\0failures"
"""The table of the columns that hold a `failure_of`. No plan's text has them."""

_NEVER_FAIL: Final = frozenset(
    ("case", "coalesce", "nullif", "and", "or", "not", "is null", "=", "<>", "<", "<=", ">", ">=")
)
_NEVER_FAIL_AS_DOUBLE: Final = frozenset(
    ("+", "-", "*", "/", "negate", "abs", "round", IMPLICIT_CAST)
)
_SAFE_TOO: Final = frozenset(
    ("in", "like", "ilike", "lower", "upper", "length", "starts_with", "contains", "struct_extract")
)


def is_plainly_safe(expr: Expr) -> bool:
    """Whether it has only the simplest operators. That decides which stores a view has, so it is a format."""
    return all(map(_is_plain, expr.walk()))


@remembered
def can_fail(expr: Expr) -> bool:
    """Whether it may fail for some rows and not for others. Never true if it `is_plainly_safe`."""
    if not isinstance(expr, Call) or is_constant(expr):
        return False
    is_widened = is_call(expr, IMPLICIT_CAST) and expr.args[0].type.kind != "varchar"
    is_safe = _is_plain(expr) or is_widened or is_call(expr, *_SAFE_TOO)
    return not is_safe or any(map(can_fail, expr.args))


def _is_plain(expr: Expr) -> bool:
    if not isinstance(expr, Call):
        return True
    is_widened = expr.name == IMPLICIT_CAST and not expr.columns()
    is_safe = expr.name in _NEVER_FAIL or (
        expr.name in _NEVER_FAIL_AS_DOUBLE and expr.type.kind == "double"
    )
    return not expr.function.is_python and (is_safe or is_widened)


def catching(name: str, catch: Callable[[Callable[[], Any]], Any], exprs: Sequence[Expr]) -> Expr:
    """A condition that `catch` decides. It gets a function that computes a tuple of the expressions."""
    values = "".join(f"{{{index}}}, " for index in range(len(exprs)))
    code = f"{{k}}(lambda: ({values}))"
    return Function(name, code, bound=catch, nulls="never", takes_nulls=True).of(exprs, BOOLEAN)


def true_or_failing(condition: Expr) -> Expr:
    """A condition that is true where this one is true or fails."""
    return catching("true or failing", _is_true_or_fails, [condition])


def _is_true_or_fails(compute: Callable[[], Any]) -> bool:
    try:
        return bool(compute()[0])
    except Exception:  # The app's functions may raise anything.
        return True


def checked(condition: Expr) -> Expr:
    """The condition itself, for rows that have passed `true_or_failing`."""
    return Function("checked", "{0}").of([condition], BOOLEAN)


def is_check(condition: Expr) -> bool:
    return is_call(condition, "checked")


def failure_of(condition: Expr) -> Expr:
    """NULL if the condition holds, and else its error; "" if it has none."""
    code = "{k}(lambda: {0})"
    function = Function("failure", code, bound=_failure, nulls="maybe", takes_nulls=True)
    return function.of([condition], VARCHAR)


def _failure(compute: Callable[[], Any]) -> str | None:
    try:
        return None if compute() else ""
    except SqlValueError as error:
        return str(error)
    except Exception as error:  # The app's functions may raise anything.
        return f"{type(error).__name__}: {error}"


def without_failure(column: Column) -> Expr:
    """A condition that holds or fails like the one whose `failure_of` the column has."""
    return Function("no failure", _raise, nulls="never", takes_nulls=True).of([column], BOOLEAN)


def _raise(failure: str | None) -> bool:
    if failure:
        raise SqlValueError(failure)
    return failure is None
