"""The typed expression tree of SQL views, and its canonical text.

Stored plans hold that text, so it must stay compatible.

One part may be an argument of several calls, as when a WITH step reads a column of the step before it
three times. The paths through such a tree multiply with each step, so nothing may follow them all:
use `walk`, `walk_up` or `remembered`, which visit each part once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from functools import wraps
from operator import is_
from typing import Any, Final, Literal, cast

from flowlog.schema.model import DECIMAL_PRECISION

from .sql_types import BIGINT, BOOLEAN, DOUBLE, HUGEINT, INTEGER, NULL, VARCHAR, SqlType, quoted

IMPLICIT_CAST: Final = "implicit cast"
SPELLED_OUT_MAX: Final = 2_000_000
"""The greatest `size` at which a text repeats each part wherever it is read. Stored plans depend on it."""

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
    """The base class of typed expressions: a column, a constant or a call."""

    __slots__ = ()
    type: SqlType

    def text(self) -> str:
        """Readable SQL, which is the same however the expression was formatted."""
        raise NotImplementedError

    def numbered_text(self) -> str:
        """A text that has each call once, as in `($1 = a + b; $2 = $1 * $1; $2)`."""
        return self.text()

    @property
    def size(self) -> int:
        """The number of its parts, if each counts as often as it is read."""
        return 1

    def walk(self) -> Iterator[Expr]:
        """This expression and all within it, each object once, from left to right."""
        seen: set[int] = set()
        waiting: list[Expr] = [self]
        while waiting:
            part = waiting.pop()
            if id(part) not in seen:
                seen.add(id(part))
                yield part
                if isinstance(part, Call):
                    waiting += reversed(part.args)

    def walk_up(self) -> Iterator[Expr]:
        """Like `walk`, but each call comes after its arguments."""
        seen: set[int] = set()
        waiting: list[tuple[Expr, bool]] = [(self, False)]
        while waiting:
            part, are_args_done = waiting.pop()
            if are_args_done:
                yield part
            elif id(part) not in seen:
                seen.add(id(part))
                waiting.append((part, True))
                if isinstance(part, Call):
                    waiting += [(arg, False) for arg in reversed(part.args)]

    def columns(self) -> tuple[Column, ...]:
        """The columns that it reads, each once, from left to right."""
        return _columns_of(self)

    def substitute(self, new: Mapping[Any, Expr]) -> Expr:
        """Replace the outermost parts that are keys of `new`. Types may differ only in having NULL."""
        results: dict[int, Expr] = {}

        def substituted(part: Expr) -> Expr:
            if part in new:
                return new[part]
            if not isinstance(part, Call):
                return part
            if id(part) not in results:
                results[id(part)] = part.with_args(list(map(substituted, part.args)))
            return results[id(part)]

        return substituted(self)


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
    """An expression that is a literal value."""

    value: Any
    type: SqlType

    def text(self) -> str:
        value = self.value
        kind = self.type.kind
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


@dataclass(frozen=True, slots=True, eq=False)
class Call(Expr):
    """An expression that applies an operator or a function to its arguments."""

    function: Function
    args: tuple[Expr, ...]
    type: SqlType
    _answers: dict[object, Any] = field(default_factory=dict, init=False, repr=False)
    """The results of `hash` and of the `remembered` functions."""
    _size: int = field(init=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_size", 1 + sum(arg.size for arg in self.args))

    @property
    def name(self) -> str:
        return self.function.name

    @property
    def size(self) -> int:
        return self._size

    def with_args(self, args: Sequence[Expr]) -> Call:
        """The same function of these arguments. If nothing changes, that is this very call."""
        result = self.function.of(args, self.type)
        is_same = result.type is self.type and all(map(is_, args, self.args))
        return self if is_same else result

    def text(self) -> str:
        if self.size > SPELLED_OUT_MAX:
            return self.numbered_text()
        texts: dict[int, str] = {}
        for part in self.walk_up():
            if not isinstance(part, Call):
                texts[id(part)] = part.text()
            elif part.function.is_operator:
                texts[id(part)] = part._spelled([_operand(arg, texts) for arg in part.args])
            else:
                texts[id(part)] = part._spelled([texts[id(arg)] for arg in part.args])
        return texts[id(self)]

    def numbered_text(self) -> str:
        texts: dict[int, str] = {}
        names: dict[str, str] = {}
        for part in self.walk_up():
            if not isinstance(part, Call):
                texts[id(part)] = part.text()
            elif part.name == IMPLICIT_CAST:
                texts[id(part)] = texts[id(part.args[0])]
            else:
                spelled = part._spelled([texts[id(arg)] for arg in part.args])
                texts[id(part)] = names.setdefault(spelled, f"${len(names) + 1}")
        definitions = "".join(f"{name} = {spelled}; " for spelled, name in names.items())
        return f"({definitions}{texts[id(self)]})"

    def _spelled(self, texts: Sequence[str]) -> str:
        spelling = self.function.spelling
        if callable(spelling):
            return spelling(texts)
        return spelling.format(*texts) if spelling else f"{self.name}({', '.join(texts)})"

    def __eq__(self, other: object) -> bool:
        compared: set[tuple[int, int]] = set()
        waiting: list[tuple[Expr, object]] = [(self, other)]
        while waiting:
            left, right = waiting.pop()
            if left is right or (id(left), id(right)) in compared:
                continue
            compared.add((id(left), id(right)))
            if isinstance(left, Call) and isinstance(right, Call) and left._is_like(right):
                waiting += zip(left.args, right.args, strict=True)
            elif isinstance(left, Call) or left != right:
                return False
        return True

    def _is_like(self, other: Call) -> bool:
        return (
            len(self.args) == len(other.args)
            and self.function == other.function
            and self.type == other.type
        )

    def __hash__(self) -> int:
        if hash not in self._answers:
            self._answers[hash] = hash((self.name, self.args))
        return cast(int, self._answers[hash])

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the answers, because another process has other hashes."""
        return Call, (self.function, self.args, self.type)


def remembered[T](function: Callable[[Expr], T]) -> Callable[[Expr], T]:
    """Make a function of an expression run once for each call. Nobody may change its results."""

    @wraps(function)
    def answer(expr: Expr) -> T:
        if not isinstance(expr, Call):
            return function(expr)
        if function not in expr._answers:
            expr._answers[function] = function(expr)
        return cast(T, expr._answers[function])

    return answer


@remembered
def _columns_of(expr: Expr) -> tuple[Column, ...]:
    return tuple(dict.fromkeys(part for part in expr.walk() if isinstance(part, Column)))


def _operand(expr: Expr, texts: Mapping[int, str]) -> str:
    while isinstance(expr, Call) and expr.name == IMPLICIT_CAST:
        expr = expr.args[0]
    text = texts[id(expr)]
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
