"""User-defined functions in SQL views: calls the app's Python functions, typed by their annotations."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec

from flowlog.schema.annotations import describe
from flowlog.schema.type_hints import import_hint, type_hints, unresolved_in
from flowlog.streams.functions.signatures import signature_of

from .casts import implicit, is_text_literal, widens
from .declared import DeclaredColumn, copy_of, python_type, whole_value
from .errors import SqlValueError, UnsupportedSqlError
from .sql_types import SqlType
from .tree import Expr, Function

_ANNOTATE: Final = "annotate its parameters and result, as in def f(text: str) -> int | None"
_BY_POSITION: Final = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_NOT_FROM_TEXT: Final = (bytes, date, datetime, time, timedelta, Decimal, UUID)


def call_python(name: str, function: Callable[..., Any], args: Sequence[Expr]) -> Expr:
    """Build the call of one of the app's functions.

    NULL for a parameter that is not optional gives NULL, and the function is not called.
    """
    *hints, result_hint = _hints(name, function, len(args))
    wanted = [whole_value(hint).type for hint in hints]
    result = whole_value(result_hint)
    args = [_argument(name, arg, kind) for arg, kind in zip(args, wanted, strict=True)]
    required = [index for index, kind in enumerate(wanted) if not kind.nullable]
    builders = [(index, hint) for index, hint in enumerate(hints) if _needs_building(hint)]
    check = _checker(name, result, result_hint)

    def run(*values: Any) -> Any:
        for index in required:
            if values[index] is None:
                return None
        given = list(values)
        for index, hint in builders:
            given[index] = _built(name, given[index], hint)
        return check(function(*given))

    nulls: Any = "maybe" if result.type.nullable else "any" if required else "never"
    return Function(name, run, nulls=nulls, takes_nulls=True, is_python=True).of(args, result.type)


def _hints(name: str, function: Callable[..., Any], count: int) -> list[Any]:
    """The annotations of the first parameters, and that of the result."""
    if inspect.iscoroutinefunction(function):
        raise UnsupportedSqlError(f"{name} is async", hint="call it in a step before the view")
    try:
        signature = signature_of(function)
        signature.bind(*range(count))
        hints = type_hints(function, include_extras=True)
    except (NameError, TypeError, ValueError) as error:
        raise UnsupportedSqlError(f"cannot call {name}: {error}", hint=_ANNOTATE) from None
    names = [
        parameter.name
        for parameter in signature.parameters.values()
        if parameter.kind in _BY_POSITION
    ][:count]
    if len(names) < count or not hints.keys() >= {*names, "return"}:
        raise UnsupportedSqlError(f"{name} does not declare its types", hint=_ANNOTATE)
    needed = [hints[annotated] for annotated in (*names, "return")]
    if missing := next(filter(None, map(unresolved_in, needed)), None):
        raise UnsupportedSqlError(
            f"cannot call {name}: it needs the class {missing!r}, and {missing.reason}",
            hint=import_hint(repr(missing)),
        )
    return needed


def _argument(name: str, expr: Expr, wanted: SqlType) -> Expr:
    given = expr.type
    if wanted.kind == "json" or (given.kind == wanted.kind and not wanted.is_ordered):
        return expr
    is_exact = given.is_integer or given.kind == wanted.kind
    if widens(expr, wanted) or is_text_literal(expr) or (is_exact and wanted.is_exact):
        return implicit(expr, wanted)
    raise UnsupportedSqlError(
        f"{name} takes {wanted.text()}, and {expr.text()} is {given.text()}", hint="cast it"
    )


def _needs_building(hint: Any) -> bool:
    """Whether an argument must be converted to its annotated type.

    Lists and dicts are copied too, so that a function cannot change a row.
    """
    described = describe(hint)
    return bool(described.symbols) or not whole_value(described).type.is_ordered


def _built(name: str, value: Any, hint: Any) -> Any:
    try:
        return msgspec.convert(copy_of(value), hint, dec_hook=lambda cls, v: cls.model_validate(v))
    except msgspec.ValidationError as error:
        raise SqlValueError(f"{name} does not take {value!r:.80}: {error}") from None


def _checker(name: str, result: DeclaredColumn, hint: Any) -> Callable[[Any], Any]:
    kind = python_type(result.type)
    plain = describe(kind).cls if result.convert is None else None

    def check(value: Any) -> Any:
        if type(value) is plain:
            return value
        try:
            return msgspec.convert(result.read(value), kind, builtin_types=_NOT_FROM_TEXT)
        except AttributeError, TypeError, ValueError, msgspec.ValidationError:
            declared = getattr(hint, "__name__", hint)
            raise SqlValueError(f"{name} returned {value!r:.80}, and declares {declared}") from None

    return check
