"""The scalar functions of SQL views that have fixed types, and `call`, which chooses an overload."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from functools import partial
from typing import Any, Final

from . import numbers, texts, times
from .casts import implicit, is_text_literal, widens
from .errors import USE_PYTHON, UnsupportedSqlError
from .operators import RULES, Rule, fixed, infix
from .rounding import round_function
from .sql_types import BIGINT, MOMENTS, SqlType
from .time_formats import strptime
from .tree import Call, Expr, Function, constant


@dataclass(frozen=True, slots=True)
class Form:
    """One signature of a function, with its code.

    constants: the places of the arguments that must be constant. If there are any, `code` is called with
        their values at the declaration, and gives the function of the other arguments.
    """

    takes: tuple[SqlType, ...]
    gives: SqlType
    code: Any
    constants: tuple[int, ...]


def _bucket(width: timedelta | int, origin: datetime | None = None) -> Callable[..., Any]:
    if width <= type(width)(0):  # type: ignore[operator]  # both have one type
        raise UnsupportedSqlError("a bucket's width must be positive", hint="interval 5 minutes")
    return partial(times.bucket, width, origin)


def _day_bucket(width: timedelta | int, origin: date | None = None) -> Callable[..., Any]:
    bucket = _bucket(width, times.midnight(origin) if origin else None)
    return lambda day: bucket(times.midnight(day)).date()


def _unit(unit: str) -> str:
    if unit not in times.LENGTHS and unit not in times.MONTHS:
        known = ", ".join([*times.LENGTHS, *times.MONTHS])
        raise UnsupportedSqlError(f"views lack the unit {unit!r}", hint=f"use {known}")
    return unit


def _truncate(unit: str) -> Callable[..., Any]:
    return _bucket(times.MONTHS.get(_unit(unit)) or times.LENGTHS[unit])


def _matcher(method: str) -> Callable[..., Any]:
    def make(pattern: str, flags: str = "") -> Callable[[str], bool]:
        find = getattr(texts.regex(pattern, flags), method)
        return lambda text: find(text) is not None

    return make


_TABLE: Final[list[tuple[str, str, Any]]] = [
    # In a signature, ! marks a constant, ? an argument that may be left out, and T is a timestamp with or
    # without a zone. The first form that takes the arguments counts.
    ("round", "float integer? -> float", numbers.round_single),
    ("floor", "float -> float", numbers.whole(math.floor)),
    ("ceil", "float -> float", numbers.whole(math.ceil)),
    ("trunc", "float -> float", numbers.whole(math.trunc)),
    ("round", "double integer? -> double", numbers.round_float),
    ("floor", "double -> double", numbers.whole(math.floor)),
    ("ceil", "double -> double", numbers.whole(math.ceil)),
    ("trunc", "double -> double", numbers.whole(math.trunc)),
    ("sign", "double -> tinyint", "({0} > 0) - ({0} < 0)"),
    ("power", "double double -> double", numbers.power),
    ("sqrt", "double -> double", numbers.sqrt),
    ("exp", "double -> double", numbers.exp),
    ("ln", "double -> double", numbers.logarithm(math.log)),
    ("log10", "double -> double", numbers.logarithm(math.log10)),
    ("log2", "double -> double", numbers.logarithm(math.log2)),
    *((name, "double -> double", numbers.of_angle(getattr(math, name))) for name in ("sin", "cos", "tan", "asin", "acos", "atan")),
    ("atan2", "double double -> double", math.atan2),
    ("radians", "double -> double", math.radians),
    ("degrees", "double -> double", math.degrees),
    ("isnan", "double -> boolean", math.isnan),
    ("isinf", "double -> boolean", math.isinf),
    ("isfinite", "double -> boolean", math.isfinite),
    ("lower", "varchar -> varchar", texts.lower),
    ("upper", "varchar -> varchar", texts.upper),
    ("length", "varchar -> bigint", "len({0})"),
    ("substring", "varchar bigint bigint? -> varchar", texts.substring),
    ("left", "varchar bigint -> varchar", "{0}[:{1}]"),
    ("right", "varchar bigint -> varchar", texts.right),
    ("trim", "varchar varchar? -> varchar", texts.trimmer(str.strip)),
    ("ltrim", "varchar varchar? -> varchar", texts.trimmer(str.lstrip)),
    ("rtrim", "varchar varchar? -> varchar", texts.trimmer(str.rstrip)),
    ("lpad", "varchar integer varchar -> varchar", "texts.padding({0}, {1}, {2}) + {0}[:max({1}, 0)]"),
    ("rpad", "varchar integer varchar -> varchar", "{0}[:max({1}, 0)] + texts.padding({0}, {1}, {2})"),
    ("replace", "varchar varchar varchar -> varchar", "texts.replaced({0}, {1}, {2}) if {1} else {0}"),
    ("starts_with", "varchar varchar -> boolean", "{0}.startswith({1})"),
    ("ends_with", "varchar varchar -> boolean", "{0}.endswith({1})"),
    ("contains", "varchar varchar -> boolean", "{1} in {0}"),
    ("strpos", "varchar varchar -> bigint", "{0}.find({1}) + 1"),
    ("split_part", "varchar varchar bigint -> varchar", texts.split_part),
    ("repeat", "varchar bigint -> varchar", texts.repeat),
    ("translate", "varchar varchar varchar -> varchar", texts.translate),
    ("ascii", "varchar -> integer", "ord({0}[0]) if {0} else 0"),
    ("strlen", "varchar -> bigint", "len({0}.encode())"),
    ("reverse", "varchar -> varchar", texts.reverse),
    ("regexp_split_to_array", "varchar varchar! -> varchar[]", texts.splitter),
    ("md5", "varchar -> varchar", texts.md5_of),
    ("regexp_matches", "varchar varchar! varchar!? -> boolean", _matcher("search")),
    ("regexp_full_match", "varchar varchar! varchar!? -> boolean", _matcher("fullmatch")),
    ("regexp_extract", "varchar varchar! integer!? varchar!? -> varchar", texts.extractor),
    ("regexp_replace", "varchar varchar! varchar! varchar!? -> varchar", texts.replacer),
    ("+", "date integer -> date", "{0} + timedelta({1})"),
    ("+", "integer date -> date", "{1} + timedelta({0})"),
    ("-", "date integer -> date", "{0} - timedelta({1})"),
    ("-", "date date -> bigint", "({0} - {1}).days"),
    ("+", "date time -> timestamp", "datetime.combine({0}, {1})"),
    ("+", "interval interval -> interval", "{0} + {1}"),
    ("-", "interval interval -> interval", "{0} - {1}"),
    ("+", "T interval -> T", "{0} + {1}"),
    ("+", "interval T -> T", "{0} + {1}"),
    ("-", "T interval -> T", "{0} - {1}"),
    ("+", "T months -> T", times.add_months),
    ("+", "months T -> T", "times.add_months({1}, {0})"),
    ("-", "T months -> T", "times.add_months({0}, -{1})"),
    ("-", "T T -> interval", "{0} - {1}"),
    ("*", "interval bigint -> interval", "{0} * {1}"),
    ("*", "bigint interval -> interval", "{0} * {1}"),
    ("*", "months bigint -> months", "{0} * {1}"),
    ("*", "bigint months -> months", "{0} * {1}"),
    *((part, f"{kind} -> bigint", code) for part, code in times.PARTS.items() for kind in ("date", "T")),
    *((part, f"{kind} -> bigint", code) for part, code in times.CLOCK_PARTS.items() for kind in ("T", "time")),
    *((part, f"{kind} -> bigint", "0") for part in times.ZONE_PARTS for kind in ("T", "time")),
    ("julian", "T -> double", times.julian_day),
    ("epoch", "T -> double", times.epoch),
    ("epoch", "interval -> double", "{0}.total_seconds()"),
    ("epoch", "time -> double", times.seconds_of_day),
    ("epoch_ms", "T -> bigint", times.epoch_ms),
    ("epoch_ms", "bigint -> timestamp", "times.EPOCH + times.MILLISECOND * {0}"),
    ("epoch_us", "T -> bigint", "times.since_epoch({0}) // times.MICROSECOND"),
    ("to_timestamp", "double -> timestamptz", times.from_seconds),
    ("make_date", "bigint bigint bigint -> date", times.make_date),
    ("last_day", "T -> date", times.last_day),
    ("dayname", "T -> varchar", times.formatter("%A")),
    ("monthname", "T -> varchar", times.formatter("%B")),
    ("date_trunc", "varchar! T -> T", _truncate),
    ("date_diff", "varchar! T T -> bigint", lambda unit: partial(times.difference, _unit(unit))),
    ("date_sub", "varchar! T T -> bigint", lambda unit: partial(times.whole_units, _unit(unit))),
    ("time_bucket", "interval! date date!? -> date", _day_bucket),
    ("time_bucket", "months! date -> date", _day_bucket),
    ("time_bucket", "interval! T T!? -> T", _bucket),
    ("time_bucket", "months! T -> T", _bucket),
    ("strftime", "T varchar! -> varchar", times.formatter),
    ("timezone", "varchar! timestamp -> timestamptz", times.from_local),
    ("timezone", "varchar! timestamptz -> timestamp", times.to_local),
]  # fmt: skip

_ALIASES: Final = {
    "prefix": "starts_with",
    "suffix": "ends_with",
    "array_extract": "list_extract",
    "datepart": "date_part",
    "datesub": "date_sub",
    "weekday": "dayofweek",
    "array_length": "length",
}

_DIFFERENCES: Final = "date_diff", "date_sub"


def _forms() -> dict[str, list[Form]]:
    forms: dict[str, list[Form]] = {}
    for name, signature, code in _TABLE:
        for moment in ("timestamp", "timestamptz") if "T" in signature else ("",):
            *words, _, result = signature.replace("T", moment).split()
            takes = tuple(SqlType(word.rstrip("!?")) for word in words)
            gives = SqlType("list", item=SqlType(result[:-2])) if "[" in result else SqlType(result)
            for size in range(sum("?" not in word for word in words), len(words) + 1):
                constants = tuple(index for index in range(size) if "!" in words[index])
                forms.setdefault(name, []).append(Form(takes[:size], gives, code, constants))
    return forms


def _part_of_difference(name: str, args: Sequence[Expr]) -> Expr | None:
    """The rule for `day()` and the other parts of the difference of two times.

    Other intervals are left out: to DuckDB, `interval 36 hours` has no days.
    """
    [length] = args
    if not (isinstance(length, Call) and (length.name, length.type.kind) == ("-", "interval")):
        return None
    if length.args[1].type.kind not in MOMENTS:
        return None
    if name == "day":
        return Function("whole days", times.whole_days, "day({0})").of(args, BIGINT)
    part = Function(f"{name} of a difference", times.DIFFERENCE_PARTS[name], f"{name}({{0}})")
    return part.of(args, BIGINT)


def part_of_age(part: str, end: Expr, start: Expr) -> Expr:
    """`extract(year from age(end, start))`, or its month. Views have no interval that could hold an age."""
    checked = call("date_sub", constant("month"), start, end)
    assert isinstance(checked, Call), checked
    months = Function("age in months", times.age_in_months).of(checked.args[:0:-1], BIGINT)
    return call("//" if part == "year" else "%", months, constant(12))


FORMS: Final = _forms()
_RULES: Final[dict[str, tuple[Rule, Sequence[int]]]] = {
    **RULES,
    **dict.fromkeys(("day", *times.DIFFERENCE_PARTS), (_part_of_difference, [1])),
    **dict.fromkeys(("strptime", "try_strptime"), (strptime, [2])),
}


def is_built_in(name: str) -> bool:
    """Whether `call` knows the name."""
    return name in FORMS or name in _RULES or name in _ALIASES or name == "date_part"


def call(name: str, *args: Expr) -> Expr:
    """An operator or a function, by its name in lower case, with the casts that its arguments need.

    Raises:
        UnsupportedSqlError: views lack it, or its form for these types.
    """
    name = _ALIASES.get(name, name)
    if (
        name in ("date_part", "date_trunc", *_DIFFERENCES)
        and args
        and args[0].type.kind == "varchar"
    ):
        unit = times.unit_named(fixed(args[0], f"the unit of {name}"))
        if name == "date_part" and unit not in times.ALL_PARTS:
            hint = f"use {', '.join(times.ALL_PARTS)}"
            raise UnsupportedSqlError(f"a time has no part {unit!r}", hint=hint)
        if name == "date_part":
            name = unit
            args = args[1:]
        else:
            args = (constant(unit), *args[1:])
    if name == "strftime" and args and args[0].type.kind == "varchar":
        args = args[::-1]
    if not is_built_in(name):
        hint = f"{USE_PYTHON}. If it is an aggregate, use app.table with fl.agg"
        raise UnsupportedSqlError(f"views have no function {name}", hint=hint)
    rule, counts = _RULES.get(name, (None, ()))
    if rule and len(args) in counts and (expr := rule(name, args)):
        return expr
    for form in FORMS.get(name, ()):
        if len(form.takes) == len(args) and _takes(name, form, args):
            return _apply(name, form, args)
    types = ", ".join(arg.type.text() for arg in args)
    raise UnsupportedSqlError(
        f"views have no {name} for ({types})", hint=f"cast the arguments, or {USE_PYTHON}"
    )


def _takes(name: str, form: Form, args: Sequence[Expr]) -> bool:
    """Whether a form accepts these arguments.

    A text literal may stand for a time beside another time, as in date_diff('day', '2025-01-01',
    t).
    """
    if form.gives.kind == "float" and args[0].type.kind != "float":  # NULL is taken for a double.
        return False
    moments = {arg.type.kind.replace("date", "timestamp") for arg in args} & {*MOMENTS}
    return all(
        widens(arg, kind)
        or (name in _DIFFERENCES and is_text_literal(arg) and kind.kind in moments)
        for arg, kind in zip(args, form.takes, strict=True)
    )


def _apply(name: str, form: Form, args: Sequence[Expr]) -> Expr:
    args = [implicit(arg, kind) for arg, kind in zip(args, form.takes, strict=True)]
    if name == "round" and len(args) == 2:
        return round_function(form.code).of(args, form.gives)
    if not form.constants:
        return (Function if name.isidentifier() else infix)(name, form.code).of(args, form.gives)
    bound = form.code(
        *(fixed(args[index], f"argument {index + 1} of {name}") for index in form.constants)
    )
    others = ", ".join(f"{{{index}}}" for index in range(len(args)) if index not in form.constants)
    return Function(name, f"{{k}}({others})", bound=bound).of(args, form.gives)
