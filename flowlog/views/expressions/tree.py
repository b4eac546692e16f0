"""The typed expression tree of SQL views, and its canonical text.

Stored plans hold that text, so it must stay compatible.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final, Literal

from flowlog.schema.model import DECIMAL_PRECISION

from .sql_types import BIGINT, BOOLEAN, DOUBLE, HUGEINT, INTEGER, NULL, VARCHAR, SqlType, quoted

IMPLICIT_CAST: Final = "implicit cast"

Nulls = Literal["any", "all", "branches", "maybe", "never"]


@dataclass(frozen=True, slots=True)
class Function:
    """An operator or a function, for arguments of known types.

    code: a Python function, or a Python expression in which {0} is the first argument, {t} a free
        variable and {k} `bound`. Without code, `code.py` knows it by its name.
    spelling: its SQL, as a template or a function of the arguments' texts, if that is not `name(...)`.
    nulls: the result may be NULL if any argument may, if all may, if a branch of CASE may, always or never.
    takes_nulls: the code is also run for NULL. If not, a NULL argument gives NULL.
    is_operator: it and its operands that are operators need parentheses between them.
    """

    name: str
    code: str | Callable[..., Any] = field(default="", compare=False)
    spelling: str | Callable[[Sequence[str]], str] = field(default="", compare=False)
    bound: Any = field(default=None, compare=False)
    nulls: Nulls = "any"
    takes_nulls: bool = False
    is_operator: bool = False
    is_aggregate: bool = False
    is_python: bool = False
    is_clock: bool = False

    def of(self, args: Sequence[Expr], result: SqlType) -> Call:
        """A call, whose type has NULL if the arguments allow it."""
        nullable = [arg.type.nullable for arg in args]
        if self.nulls == "branches":
            nullable = [*nullable[1::2], len(args) % 2 == 0 or nullable[-1]]
        fixed = {"all": all(nullable), "maybe": True, "never": False}
        return Call(self, tuple(args), result.or_null(fixed.get(self.nulls, any(nullable))))


class Expr:
    """A column, a constant or a call."""

    __slots__ = ()
    type: SqlType

    def text(self) -> str:
        """Readable SQL, which is the same however the expression was formatted."""
        raise NotImplementedError

    def walk(self) -> Iterator[Expr]:
        """This expression, and all within it."""
        yield self
        if isinstance(self, Call):
            for arg in self.args:
                yield from arg.walk()

    def columns(self) -> tuple[Column, ...]:
        """The columns that it reads, each once, from left to right."""
        return tuple(dict.fromkeys(part for part in self.walk() if isinstance(part, Column)))

    def substitute(self, new: Mapping[Any, Expr]) -> Expr:
        """Replace the outermost parts that are keys of `new`. Types may differ only in having NULL."""
        if self in new:
            return new[self]
        if isinstance(self, Call):
            return self.function.of([arg.substitute(new) for arg in self.args], self.type)
        return self


@dataclass(frozen=True, slots=True)
class Column(Expr):
    """A column of an input. `table` tells columns of the same name apart.

    title: what the user would call a column that the planner has named. It is no part of a plan.
    """

    name: str
    type: SqlType
    table: str = ""
    title: str = field(default="", compare=False, repr=False)

    def text(self) -> str:
        return f"{quoted(self.table)}.{quoted(self.name)}" if self.table else quoted(self.name)


@dataclass(frozen=True, slots=True)
class Constant(Expr):
    """A literal."""

    value: Any
    type: SqlType

    def text(self) -> str:
        value, kind = self.value, self.type.kind
        if value is None or kind == "boolean":
            return "null" if value is None else str(value).lower()
        if kind == "varchar":
            return "'" + str(value).replace("'", "''") + "'"
        if self.type.is_floating:
            return repr(value) if "e" in repr(value) else f"{value!r}e0"
        if self.type.is_exact:
            return f"{Decimal(value):f}"
        if kind == "months":
            return f"interval '{value} months'"
        if kind == "interval":
            count = value // timedelta(microseconds=1)
            unit, size = next(candidate for candidate in _UNITS if count % candidate[1] == 0)
            return f"interval '{count // size} {unit}'"
        return f"{self.type.text()} '{value}'"


_UNITS: Final = (
    ("days", 86_400_000_000),
    ("hours", 3_600_000_000),
    ("minutes", 60_000_000),
    ("seconds", 1_000_000),
    ("milliseconds", 1000),
    ("microseconds", 1),
)


@dataclass(frozen=True, slots=True)
class Call(Expr):
    """An operator or a function with its arguments."""

    function: Function
    args: tuple[Expr, ...]
    type: SqlType

    @property
    def name(self) -> str:
        return self.function.name

    def text(self) -> str:
        spelling = self.function.spelling
        texts = [_operand(arg) if self.function.is_operator else arg.text() for arg in self.args]
        if callable(spelling):
            return spelling(texts)
        return spelling.format(*texts) if spelling else f"{self.name}({', '.join(texts)})"


def _operand(expr: Expr) -> str:
    while isinstance(expr, Call) and expr.name == IMPLICIT_CAST:
        expr = expr.args[0]
    text = expr.text()
    is_compound = expr.function.is_operator if isinstance(expr, Call) else text.startswith("-")
    return f"({text})" if is_compound else text


def constant(value: bool | int | float | Decimal | str | timedelta | None) -> Constant:
    """A literal, with the type that DuckDB gives it."""
    if type(value) is int:
        fitting = (
            candidate
            for candidate in (INTEGER, BIGINT, HUGEINT)
            if abs(value) in candidate.integers
        )
        kind = next(fitting, None)
        return Constant(value, kind) if kind else Constant(float(value), DOUBLE)
    if isinstance(value, Decimal):
        whole, _, fraction = f"{value.copy_abs():f}".partition(".")
        if (precision := len(whole + fraction)) > DECIMAL_PRECISION:
            return Constant(float(value), DOUBLE)
        return Constant(value, SqlType("decimal", precision=precision, scale=len(fraction)))
    kinds = {bool: BOOLEAN, float: DOUBLE, str: VARCHAR, timedelta: SqlType("interval")}
    return Constant(value, NULL if value is None else kinds[type(value)])
