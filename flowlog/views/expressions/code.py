"""Generates one Python function for a filter or a projection of an SQL view.

The source is our own templates. Constants and functions are its globals, and the only input in it is
the names of attributes that are identifiers.
"""

from __future__ import annotations

import keyword
import re
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from itertools import count
from typing import Any, Final, NamedTuple

import msgspec

from flowlog.schema.clock_times import local_in_utc
from flowlog.streams.column_functions import PURE_SOURCE

from . import numbers, texts, times
from .declared import DeclaredColumn, columns_of
from .errors import SqlLimitError, SqlValueError, nested_too_deeply
from .repeats import Repeats
from .rounding import depends_on_rounding
from .sql_types import MOMENTS
from .tree import Call, Column, Constant, Expr, remembered

_HELPERS: Final = {
    "numbers": numbers,
    "texts": texts,
    "times": times,
    "SqlLimitError": SqlLimitError,
    "Decimal": Decimal,
    "datetime": datetime,
    "timedelta": timedelta,
    "UTC": UTC,
    "UNSET": msgspec.UNSET,
}
_REPEATED_CODE_MAX: Final = 500
"""Code of up to so many letters is repeated wherever its value is read, which is faster than a call."""
_HOLE: Final = re.compile(r"\{(\d+)\}")
_compile_once: Final = lru_cache(maxsize=32)(compile)
"""For constants: the many values of a list have the same source, with other globals."""


@dataclass(frozen=True, slots=True)
class TupleInput:
    """The description of a generated function's input rows, if they are tuples of SQL values.

    With `is_bare`, a row is the value of its only column.
    """

    columns: Sequence[Column]
    may_be_none: bool = False
    is_bare: bool = False


@dataclass(frozen=True, slots=True)
class ClassInput:
    """The description of a generated function's input rows, if they have a declared type.

    Their columns are those of `columns_of`, with this `table`.

    local_time: in this timestamptz, a value without a zone is in local time and not in UTC.
    """

    declared: Any
    table: str = ""
    may_be_none: bool = False
    local_time: str = ""

    @property
    def columns(self) -> tuple[Column, ...]:
        return tuple(
            Column(
                field.name, field.type.or_null(field.type.nullable or self.may_be_none), self.table
            )
            for field in columns_of(self.declared)
        )


Input = TupleInput | ClassInput
Inputs = Input | Sequence[Input]


def compile_filter(condition: Expr, inputs: Inputs, *, as_pair: bool = False) -> Callable[..., Any]:
    """A function whose result is True if the condition holds, and else False or None."""
    writer = _Writer(inputs, [condition])
    return writer.finish(writer.truth(condition), as_pair)


def compile_value(expr: Expr, inputs: Inputs, *, as_pair: bool = False) -> Callable[..., Any]:
    """A function that gives the value of one expression."""
    writer = _Writer(inputs, [expr])
    return writer.finish(writer.value(expr).code, as_pair)


def compile_row(
    exprs: Sequence[Expr],
    inputs: Inputs,
    *,
    into: Any = tuple,
    names: Sequence[str] = (),
    where: Expr | None = None,
    as_pair: bool = False,
) -> Callable[..., Any]:
    """A function that gives a row, or None unless `where` holds.

    Args:
        into: `tuple`, `dict`, or a class. It is called with `names` as keywords, or else by position.
    """
    writer = _Writer(inputs, exprs if where is None else [where, *exprs])
    if where is not None:
        condition = writer.truth(where)
        writer.lines.append(f"if not {condition}: return None")
    values = [writer.value(expr).code for expr in exprs]
    writer.calls_the_app |= into not in (tuple, dict)
    if into is tuple or not names:
        row = f"({''.join(f'{value}, ' for value in values)})"
    elif into is not dict and all(map(_is_name, names)):
        row = f"({', '.join(f'{name}={value}' for name, value in zip(names, values, strict=True))})"
    else:
        items = (f"{writer.bind(name)}: {value}" for name, value in zip(names, values, strict=True))
        row = f"({'' if into is dict else '**'}{{{', '.join(items)}}})"
    return writer.finish(row if into in (tuple, dict) else writer.bind(into) + row, as_pair)


@remembered
def is_constant(expr: Expr) -> bool:
    """Whether it reads no column and no clock, and calls no aggregate and none of the app's functions."""
    if isinstance(expr, Call):
        function = expr.function
        varies = function.is_python or function.is_aggregate or function.is_clock
        return not varies and all(map(is_constant, expr.args))
    return isinstance(expr, Constant)


def value_of(expr: Expr) -> Any:
    """The value of an expression that `is_constant`. Raises SqlValueError if it has none."""
    if isinstance(expr, Constant):
        return expr.value
    if isinstance(expr, Call) and expr.function.code == "{0}" and len(expr.args) == 1:
        return value_of(expr.args[0])
    writer = _Writer((), [expr], folds=False)
    return writer.finish(writer.value(expr).code, as_pair=False)()


def _is_name(name: str) -> bool:
    return name.isascii() and name.isidentifier() and not keyword.iskeyword(name)


class _Value(NamedTuple):
    """A Python expression that is a name or has parentheses around it."""

    code: str
    nullable: bool


class _Writer:
    """A code generator that writes and compiles the source of one function.

    Columns are read into variables, by `lines`. All else is expressions, so CASE and AND are lazy.
    A long part that is read in several places is an inner function, which runs at its first use.
    """

    def __init__(self, inputs: Inputs, exprs: Sequence[Expr], *, folds: bool = True) -> None:
        self.lines: list[str] = []
        self.calls_the_app = False
        self._inputs = [inputs] if isinstance(inputs, TupleInput | ClassInput) else list(inputs)
        self._declared = [
            {column.name: column for column in columns_of(source.declared)}
            if isinstance(source, ClassInput)
            else {}
            for source in self._inputs
        ]
        self._folds = folds
        self._repeats = Repeats(exprs)
        self._values: dict[int, _Value] = {}
        self._truths: dict[int, _Value] = {}
        """Both have the code of the parts that are written, by their numbers in `_repeats`."""
        self._globals: dict[str, Any] = dict(_HELPERS)
        self._variables: dict[str, str] = {}
        self._converters: dict[Any, str] = {}
        self._numbers = count()
        self._computes_times = False

    def finish(self, result: str, as_pair: bool) -> Callable[..., Any]:
        rows = ", ".join(f"row{index}" for index in range(len(self._inputs)))
        lines = [*([f"{rows}, = pair"] if as_pair else []), *self.lines, f"return {result}"]
        if self._computes_times:
            lines = ["try:", *(f"    {line}" for line in lines), "except OverflowError as error:"]
            lines.append("    raise SqlLimitError(f'a time is out of range: {error}') from error")
        source = "\n    ".join([f"def view({'pair' if as_pair else rows}):", *lines])
        file_name = "<flowlog view>" if self.calls_the_app else PURE_SOURCE
        compiler: Callable[..., Any] = compile if self._folds else _compile_once
        try:
            exec(compiler(source, file_name, "exec"), self._globals)
        except (SyntaxError, RecursionError, MemoryError) as error:
            raise nested_too_deeply() from error
        function: Callable[..., Any] = self._globals["view"]
        return function

    def bind(self, value: Any) -> str:
        """Make the value a global of the generated code, and return its name."""
        self._globals[name := f"k{next(self._numbers)}"] = value
        return name

    def truth(self, expr: Expr) -> str:
        """Code for a place where NULL counts as false."""
        if not (isinstance(expr, Call) and expr.name in ("and", "or")):
            return self.value(expr).code
        number = self._repeats.number_of(expr)
        if number not in self._truths:
            code = "(" + f" {expr.name} ".join(map(self.truth, expr.args)) + ")"
            self._truths[number] = self._computed_once(expr, _Value(code, True))
        return self._truths[number].code

    def value(self, expr: Expr) -> _Value:
        number = self._repeats.number_of(expr)
        if number not in self._values:
            self._values[number] = self._computed_once(expr, self._new_value(expr))
        return self._values[number]

    def _computed_once(self, expr: Expr, value: _Value) -> _Value:
        """Short code for a long, repeated part. It still fails only for the rows that reach it."""
        if len(value.code) <= _REPEATED_CODE_MAX or not self._repeats.is_repeated(expr):
            return value
        name = f"s{next(self._numbers)}"
        self.lines += [
            f"{name} = UNSET",
            f"def compute_{name}():",
            f"    nonlocal {name}",
            f"    {name} = {value.code}",
            f"    return {name}",
        ]
        return _Value(f"(compute_{name}() if {name} is UNSET else {name})", value.nullable)

    def _new_value(self, expr: Expr) -> _Value:
        can_fold = self._folds and is_constant(expr) and not depends_on_rounding(expr)
        if isinstance(expr, Constant) or can_fold:
            with suppress(SqlValueError):  # It fails only for the rows that reach it.
                value = value_of(expr)
                return _Value(self.bind(value), value is None)
        if place := self._declared_place(expr):
            return self._converted(*place)
        if isinstance(expr, Column):
            return self._tuple_item(expr)
        assert isinstance(expr, Call), expr
        assert not expr.function.is_aggregate, f"{expr.text()} was not replaced by its result"
        assert not expr.function.is_clock, "the clock was not replaced by its time"
        self._computes_times |= expr.type.kind in (*MOMENTS, "time", "interval")
        self.calls_the_app |= expr.function.is_python
        if expr.function.code:
            return self._call(expr)
        if expr.name == "case":
            return self._case(expr.args)
        args = list(map(self.value, expr.args))
        return self._coalesce(args) if expr.name == "coalesce" else self._logic(expr.name, args)

    # Columns

    def _variable(self, code: str) -> str:
        if code not in self._variables:
            self._variables[code] = f"c{next(self._numbers)}"
            self.lines.append(f"{self._variables[code]} = {code}")
        return self._variables[code]

    def _part(self, whole: _Value, code: str, nullable: bool) -> _Value:
        guarded = f"None if {whole.code} is None else {code}" if whole.nullable else code
        return _Value(self._variable(guarded), nullable or whole.nullable)

    def _tuple_item(self, column: Column) -> _Value:
        for input_index, source in enumerate(self._inputs):
            for index, candidate in enumerate(
                source.columns if isinstance(source, TupleInput) else ()
            ):
                if (candidate.table, candidate.name) == (column.table, column.name):
                    row = _Value(f"row{input_index}", source.may_be_none)
                    is_bare = isinstance(source, TupleInput) and source.is_bare
                    code = row.code if is_bare else f"{row.code}[{index}]"
                    return self._part(row, code, candidate.type.nullable or column.type.nullable)
        raise AssertionError(f"no input has the column {column.text()}")

    def _declared_place(self, expr: Expr) -> tuple[_Value, DeclaredColumn] | None:
        """The Python value of a class's column, or of a field within one, whose struct is not built."""
        if isinstance(expr, Column):
            for index, source in enumerate(self._inputs):
                is_own = isinstance(source, ClassInput) and source.table == expr.table
                if is_own and (column := self._declared[index].get(expr.name)):
                    if isinstance(source, ClassInput) and source.local_time == column.name:
                        column = replace(column, convert=local_in_utc)
                    return self._attribute(
                        _Value(f"row{index}", source.may_be_none), column
                    ), column
        elif isinstance(expr, Call) and expr.name == "struct_extract":
            struct = self._declared_place(expr.args[0])
            if struct and struct[1].fields:
                field = next(
                    member for member in struct[1].fields if member.name == expr.function.bound
                )
                return self._attribute(struct[0], field), field
        return None

    def _attribute(self, whole: _Value, column: DeclaredColumn) -> _Value:
        name = column.attribute
        nullable = column.type.nullable
        if not name:
            return _Value(whole.code, whole.nullable or nullable)
        if column.by_key:
            key = self.bind(name)
            code = f"{whole.code}.get({key})" if nullable else f"{whole.code}[{key}]"
        elif _is_name(name):
            code = f"{whole.code}.{name}"
        else:
            code = f"getattr({whole.code}, {self.bind(name)})"
        if column.may_be_unset:
            code = f"(None if {code} is UNSET else {code})"
        return self._part(whole, code, nullable)

    def _converted(self, held: _Value, column: DeclaredColumn) -> _Value:
        if column.convert is None:
            return held
        if column.convert not in self._converters:
            self._converters[column.convert] = self.bind(column.convert)
        code = f"{self._converters[column.convert]}({held.code})"
        if column.convert is times.in_utc:
            code = f"({held.code} if {held.code}.tzinfo is UTC else {code})"
        return self._part(held, code, column.type.nullable)

    # Calls

    def _named(self, value: _Value) -> tuple[str, str]:
        """Code for the first use of a value, and for the later ones."""
        if value.code.isidentifier():
            return value.code, value.code
        name = f"t{next(self._numbers)}"
        return f"({name} := {value.code})", name

    def _call(self, call: Call) -> _Value:
        function = call.function
        args = list(map(self.value, call.args))
        if isinstance(function.code, str):
            template = function.code
        else:
            holes = ", ".join(f"{{{index}}}" for index in range(len(args)))
            template = f"{self.bind(function.code)}({holes})"
        tests = []
        names = []
        use_counts = Counter(map(int, _HOLE.findall(template)))
        for index, arg in enumerate(args):
            name = arg.code
            is_tested = arg.nullable and not function.takes_nulls
            if is_tested or (use_counts[index] > 1 and not name.isidentifier()):
                first, name = self._named(arg)
                tests.append(f"{first} is {'UNSET' if function.takes_nulls else None}")
            names.append(name)
        bound = self.bind(function.bound) if "{k}" in template else ""
        code = template.format(*names, t=f"t{next(self._numbers)}", k=bound)
        nullable = function.nulls == "maybe" or (
            function.nulls != "never" and any(arg.nullable for arg in args)
        )
        return _Value(
            f"(None if {' or '.join(tests)} else {code})" if tests else f"({code})", nullable
        )

    def _case(self, args: Sequence[Expr]) -> _Value:
        results = list(map(self.value, args[1::2]))
        last = self.value(args[-1]) if len(args) % 2 else _Value("None", True)
        branches = []
        for condition, result in zip(args[::2], results, strict=False):
            branches.append(f"{result.code} if {self.truth(condition)} else ")
        nullable = any(result.nullable for result in (*results, last))
        return _Value(f"({''.join(branches)}{last.code})", nullable)

    def _coalesce(self, args: Sequence[_Value]) -> _Value:
        named = map(self._named, args[:-1])
        branches = "".join(f"{name} if {first} is not None else " for first, name in named)
        return _Value(f"({branches}{args[-1].code})", all(arg.nullable for arg in args))

    def _logic(self, name: str, args: Sequence[_Value]) -> _Value:
        if not any(arg.nullable for arg in args):
            return _Value("(" + f" {name} ".join(arg.code for arg in args) + ")", False)
        decides = name == "or"
        named = [self._named(arg) for arg in args]
        decided = " or ".join(f"{first} is {decides}" for first, _ in named)
        unknown = " or ".join(f"{later} is None" for _, later in named)
        return _Value(f"({decides} if {decided} else None if {unknown} else {not decides})", True)
