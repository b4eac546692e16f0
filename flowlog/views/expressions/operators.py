"""The type rules and Python code of SQL views' operators, and of generic functions like `coalesce`.

A rule takes a name and arguments. It gives None if it has no form for their types.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_UP
from typing import Any, Final

from flowlog.schema.model import DECIMAL_PRECISION

from . import numbers, texts
from .casts import checked, common_type, digits_of, implicit, unified
from .code import is_constant, value_of
from .errors import SqlValueError, UnsupportedSqlError
from .rounding import depends_on_rounding
from .sql_types import BIGINT, BOOLEAN, DECIMAL, DOUBLE, VARCHAR, SqlType, quoted
from .tree import Call, Constant, Expr, Function, constant

Args = Sequence[Expr]
Rule = Callable[[str, Args], Expr | None]

_COMPARISONS: Final = {
    "=": ("{0} == {1}", "{0} == {1} or {0} != {0} and {1} != {1}"),
    "<>": ("{0} != {1}", "{0} != {1} and ({0} == {0} or {1} == {1})"),
    "<": ("{0} < {1}", "{0} < {1} or {1} != {1} and {0} == {0}"),
    "<=": ("{0} <= {1}", "{0} <= {1} or {1} != {1}"),
    ">": ("{0} > {1}", "{0} > {1} or {0} != {0} and {1} == {1}"),
    ">=": ("{0} >= {1}", "{0} >= {1} or {0} != {0}"),
}
"""Two templates for each comparison. The second is for doubles: NaN equals itself, and is greatest."""
_ROUNDINGS: Final = {
    "round": ROUND_HALF_UP,
    "floor": ROUND_FLOOR,
    "ceil": ROUND_CEILING,
    "trunc": ROUND_DOWN,
}


def infix(name: str, code: str | Callable[..., Any] = "", **more: Any) -> Function:
    """An operator that stands between its arguments."""
    return Function(name, code, f" {name} ".join, is_operator=True, **more)


def fixed(expr: Expr, what: str) -> Any:
    """The value of an argument that must be the same for all rows."""
    with suppress(SqlValueError):
        if is_constant(expr) and (value := value_of(expr)) is not None:
            return value
    raise UnsupportedSqlError(f"{what} must be a constant that is not NULL")


def condition(expr: Expr) -> Expr:
    """The expression as a boolean."""
    if expr.type.kind not in ("boolean", "null"):
        raise UnsupportedSqlError(
            f"a condition must be a boolean, and this is {expr.type.text()}",
            hint="compare it with something, as in x <> 0",
        )
    return implicit(expr, BOOLEAN)


# Logic and comparisons


def _logic(name: str, args: Args) -> Expr:
    parts = [
        part
        for arg in args
        for part in (arg.args if isinstance(arg, Call) and arg.name == name else [condition(arg)])
    ]
    return infix(name).of(parts, BOOLEAN) if len(parts) > 1 else parts[0]


def _not(name: str, args: Args) -> Expr:
    return Function(name, "not {0}", "not {0}", is_operator=True).of([condition(*args)], BOOLEAN)


def _is(name: str, args: Args) -> Expr:
    code = "{0} is " + {"is null": "None", "is true": "True", "is false": "False"}[name]
    function = Function(
        name, code, f"{{0}} {name}", nulls="never", takes_nulls=True, is_operator=True
    )
    return function.of(args if name == "is null" else [condition(*args)], BOOLEAN)


def _comparable(args: Args) -> list[Expr]:
    """The arguments of an equality, cast to one type.

    Text or a boolean that is equated with whole literals, as in `is_paid = 1`, is cast to their
    type.
    """
    literals = [arg for arg in args if _is_whole_literal(arg)]
    others = [arg for arg in args if not _is_whole_literal(arg)]
    if literals and len(others) == 1 and others[0].type.kind in ("boolean", "varchar"):
        kind = common_type(literals)
        args = [implicit(arg, kind) for arg in args]
    return unified(args, to_compare=True)


def _is_whole_literal(expr: Expr) -> bool:
    return isinstance(expr, Constant) and expr.type.is_integer


def _compare(name: str, args: Args) -> Expr:
    args = _comparable(args) if name in ("=", "<>") else unified(args, to_compare=True)
    is_floating = args[0].type.is_floating
    if name in _COMPARISONS:
        return infix(name, _COMPARISONS[name][is_floating]).of(args, BOOLEAN)
    code = _COMPARISONS["=" if "not" in name else "<>"][is_floating]
    return infix(name, code, nulls="never", takes_nulls=True).of(args, BOOLEAN)


def _in(name: str, args: Args) -> Expr:
    tested, *choices = args = _comparable(args)
    with suppress(SqlValueError):
        values = frozenset(value_of(choice) if is_constant(choice) else None for choice in choices)
        if all(value is not None and value == value for value in values):
            members = "{k}"
            if any(map(depends_on_rounding, choices)):
                members = "[" + ", ".join(f"{{{index}}}" for index in range(1, len(args))) + "]"
            function = Function(name, "{0} in " + members, _in_text, values, is_operator=True)
            return function.of(args, BOOLEAN)
    return _logic("or", [_compare("=", [tested, choice]) for choice in choices])


def _in_text(parts: Sequence[str]) -> str:
    return f"{parts[0]} in ({', '.join(parts[1:])})"


def _case(name: str, args: Args) -> Expr:
    """The rule for CASE.

    The arguments are conditions and results in turn, and then perhaps the result of ELSE.
    """
    places = [index for index in range(len(args)) if index % 2 or index == len(args) - 1]
    results = [args[index] for index in places]
    cast = dict(zip(places, unified(results), strict=True))
    typed = [cast[index] if index in cast else condition(arg) for index, arg in enumerate(args)]
    return Function(name, "", _case_text, nulls="branches").of(typed, common_type(results))


def _case_text(parts: Sequence[str]) -> str:
    branches = "".join(
        f" when {test} then {result}" for test, result in zip(parts[::2], parts[1::2], strict=False)
    )
    return f"case{branches}{f' else {parts[-1]}' if len(parts) % 2 else ''} end"


def _coalesce(name: str, args: Args) -> Expr:
    return Function(name, nulls="all").of(unified(args), common_type(args))


def _nullif(name: str, args: Args) -> Expr:
    return _case("case", [_compare("=", args), constant(None), args[0]])


def _extreme(name: str, args: Args) -> Expr | None:
    kind = common_type(args)
    if kind.kind == "interval":  # DuckDB takes 1 day to be greater than 100 hours here.
        raise UnsupportedSqlError(f"views have no {name} of intervals", hint="use CASE")
    code = numbers.extreme(max if name == "greatest" else min, kind)
    function = Function(name, code, nulls="all", takes_nulls=True)
    return function.of(unified(args), kind) if kind.is_ordered else None


# Numbers


def _arithmetic(name: str, args: Args) -> Expr | None:
    if not all(arg.type.is_number or arg.type.kind == "null" for arg in args):
        return None
    kind = common_type(args)
    kind = BIGINT if kind.kind == "null" else kind
    code = f"{{0}} {name} {{1}}"
    floating = kind if kind.is_floating else DOUBLE
    if name == "/":
        kind = floating
        code = "{0} / {1} if {1} else numbers.divide_by_zero({0}, {1})"
    elif kind.is_integer and name == "%":
        code = "{0} % {1} if {0} >= 0 < {1} else numbers.remainder({0}, {1})"
    elif kind.is_integer:
        code = checked("numbers.quotient({0}, {1})" if name == "//" else code, kind)
    elif name == "//":
        kind = floating
        code = "numbers.float_quotient({0}, {1})"
    elif kind.kind == "decimal":
        return _decimal_arithmetic(
            name, [implicit(arg, kind) if arg.type.kind == "null" else arg for arg in args]
        )
    elif name == "%":
        code = "numbers.float_remainder({0}, {1})"
    if kind.kind == "float":
        code = f"numbers.single({code})"
    return infix(name, code).of([implicit(arg, kind) for arg in args], kind)


def _decimal_arithmetic(name: str, args: Args) -> Expr:
    """Build `+`, `-`, `*` or `%` for decimals, with DuckDB's precision and scale.

    The context's methods take integers too. `fma` adds 0, so that no product is -0.
    """
    kind = DECIMAL
    may_overflow = True
    if all(arg.type.text() != "decimal" for arg in args):
        wholes, scales = zip(*(digits_of(arg.type) for arg in args), strict=True)
        scale = sum(scales) if name == "*" else max(scales)
        needed = scale + (sum(wholes) if name == "*" else max(wholes) + (name != "%"))
        if scale > DECIMAL_PRECISION:
            raise UnsupportedSqlError(
                f"the product has {scale} digits after the point, and a decimal has at most 38",
                hint="cast a factor to double, or to a decimal with a smaller scale",
            )
        if name == "%" and needed > DECIMAL_PRECISION:
            doubles = [implicit(arg, DOUBLE) for arg in args]
            return infix(name, numbers.wide_remainder).of(doubles, DOUBLE)
        is_small = (
            name == "*" and scale < 18 and max(map(sum, zip(wholes, scales, strict=True))) <= 18
        )
        precision = min(needed, 18 if is_small else DECIMAL_PRECISION)
        kind = SqlType("decimal", precision=precision, scale=scale)
        may_overflow = precision < needed
    exact = numbers.EXACT
    method = {"+": exact.add, "-": exact.subtract, "*": exact.fma, "%": numbers.decimal_remainder}
    code = "{k}({0}, {1}, 0)" if name == "*" else "{k}({0}, {1})"
    return infix(name, checked(code, kind) if may_overflow else code, bound=method[name]).of(
        args, kind
    )


def _bits(name: str, args: Args) -> Expr | None:
    kind = common_type(args)
    return infix(name, f"{{0}} {name} {{1}}").of(unified(args), kind) if kind.is_integer else None


def _signed(name: str, args: Args) -> Expr | None:
    """The rule for negation and `abs`."""
    kind = args[0].type
    is_abs = name == "abs"
    code = "abs({0})" if is_abs else "-{0}"
    if kind.is_integer:
        code = checked(code, kind)
    elif kind.kind == "decimal":
        code = "{0}.copy_abs()" if is_abs else "numbers.EXACT.minus({0})"
    elif not kind.is_floating and (is_abs or kind.kind != "interval"):
        return None
    return Function(name, code, "" if is_abs else "-{0}", is_operator=not is_abs).of(args, kind)


def _round(name: str, args: Args) -> Expr | None:
    """The rule for rounding decimals and integers. The table of functions has the forms for doubles."""
    kind = args[0].type
    if not kind.is_exact or (kind.is_integer and name in ("floor", "ceil")):
        return None
    if len(args) > 1 and (name != "round" or not args[1].type.is_integer):
        return None
    digits = fixed(args[1], "the number of digits") if len(args) > 1 else 0
    digits = max(-40, min(digits, DECIMAL_PRECISION if kind.scale is None else kind.scale))
    code = f"numbers.round_decimal(Decimal({{0}}), {digits}, {_ROUNDINGS[name]!r})"
    if kind.is_integer:
        code = checked(f"int({code})", kind) if digits < 0 else "{0}"
    else:
        precision = (kind.precision or DECIMAL_PRECISION) + (digits < 0 and kind.scale == 0)
        kind = SqlType("decimal", precision=min(precision, DECIMAL_PRECISION), scale=max(digits, 0))
        code = checked(code, kind)
    return Function(name, code).of(args, kind)


# Text, structs and lists


def _concat(name: str, args: Args) -> Expr:
    args = [implicit(arg, VARCHAR) for arg in args]
    if name == "||":
        return infix(name, "{0} + {1}").of(args, VARCHAR)
    if name == "concat":
        return Function(name, texts.concat, nulls="never", takes_nulls=True).of(args, VARCHAR)
    return Function(name, texts.concat_ws, takes_nulls=True).of(args, VARCHAR)


def _like(name: str, args: Args) -> Expr | None:
    if any(arg.type.kind not in ("varchar", "null") for arg in args):
        return None
    code: str | Callable[..., Any] = texts.like if name == "like" else texts.ilike
    bound: Any = None
    if name == "like" and len(args) == 2 and isinstance(args[1], Constant) and args[1].value:
        pattern = args[1].value
        bound = pattern.strip("%")
        ends = (pattern[0] == "%", pattern[-1] == "%")
        code = {
            (False, False): "{0} == {k}",
            (False, True): "{0}.startswith({k})",
            (True, False): "{0}.endswith({k})",
            (True, True): "{k} in {0}",
        }[ends]
        if "%" in bound or "_" in bound:
            code = "{k}({0}) is not None"
            bound = texts.like_matcher(pattern, "")
    spelling = f"{{0}} {name} {{1}}" + " escape {2}" * (len(args) == 3)
    return Function(name, code, spelling, bound, is_operator=True).of(args, BOOLEAN)


def _field(name: str, args: Args) -> Expr | None:
    if args[0].type.kind != "struct" or args[1].type.kind != "varchar":
        return None
    wanted = fixed(args[1], "the name of a field")
    fields = dict(args[0].type.fields)
    similar = (field for field in fields if field.lower() == wanted.lower())
    if (own := wanted if wanted in fields else next(similar, None)) is None:
        raise UnsupportedSqlError(
            f"{args[0].text()} has no field {wanted}", hint=f"its fields are {', '.join(fields)}"
        )
    function = Function(
        "struct_extract",
        "{0}[{k}]",
        lambda parts: f"{parts[0]}.{quoted(own)}",
        own,
        nulls="maybe" if fields[own].nullable else "any",
    )
    return function.of([args[0], Constant(own, VARCHAR)], fields[own])


def _element(name: str, args: Args) -> Expr | None:
    if (item := args[0].type.item) is None:
        return _field(name, args)
    function = Function("list_extract", texts.element, "{0}[{1}]", nulls="maybe")
    return function.of(args, item) if args[1].type.is_integer else None


def _list_length(name: str, args: Args) -> Expr | None:
    return Function(name, "len({0})").of(args, BIGINT) if args[0].type.item else None


def _list_contains(name: str, args: Args) -> Expr | None:
    if (item := args[0].type.item) is None or not item.is_ordered:
        return None
    kind = common_type([Call(Function("item"), (), item), args[1]])
    if not (kind.text() == item.text() or (kind.is_exact and item.is_exact)):
        return None
    wanted = args[1] if args[1].type.is_exact and kind.is_exact else implicit(args[1], kind)
    code = "{1} in {0}" + " or {1} != {1} and any(x != x for x in {0})" * kind.is_floating
    code = f"None if {{0}} is None else False if not {{0}} else None if {{1}} is None else {code}"
    return Function("list_contains", code, takes_nulls=True).of([args[0], wanted], BOOLEAN)


def _split(name: str, args: Args) -> Expr | None:
    if any(arg.type.kind not in ("varchar", "null") for arg in args):
        return None
    code = "None if {0} is None else [{0}] if {1} is None else texts.split({0}, {1})"
    return Function(name, code, takes_nulls=True).of(args, SqlType("list", item=VARCHAR))


def _join_items(name: str, args: Args) -> Expr | None:
    if args[0].type.item is None or args[0].type.item.kind != "varchar":
        return None
    separator = fixed(implicit(args[1], VARCHAR), "the separator")
    return Function(name, texts.joined, nulls="maybe").of([args[0], constant(separator)], VARCHAR)


_MANY: Final = range(1, 1 << 31)
RULES: Final[dict[str, tuple[Rule, Sequence[int]]]] = {
    **dict.fromkeys(("and", "or"), (_logic, _MANY)),
    "not": (_not, [1]),
    **dict.fromkeys(("is null", "is true", "is false"), (_is, [1])),
    **dict.fromkeys((*_COMPARISONS, "is distinct from", "is not distinct from"), (_compare, [2])),
    "in": (_in, _MANY[1:]),
    "case": (_case, _MANY[1:]),
    "coalesce": (_coalesce, _MANY),
    "nullif": (_nullif, [2]),
    **dict.fromkeys(("greatest", "least"), (_extreme, _MANY)),
    **dict.fromkeys(("+", "-", "*", "/", "//", "%"), (_arithmetic, [2])),
    **dict.fromkeys(("&", "|"), (_bits, [2])),
    **dict.fromkeys(("negate", "abs"), (_signed, [1])),
    **dict.fromkeys(_ROUNDINGS, (_round, [1, 2])),
    "||": (_concat, [2]),
    "concat": (_concat, _MANY),
    "concat_ws": (_concat, _MANY[1:]),
    **dict.fromkeys(("like", "ilike"), (_like, [2, 3])),
    "string_split": (_split, [2]),
    "array_to_string": (_join_items, [2]),
    "struct_extract": (_field, [2]),
    "list_extract": (_element, [2]),
    "length": (_list_length, [1]),
    **dict.fromkeys(("contains", "list_contains"), (_list_contains, [2])),
}
"""The rules by name, each with the numbers of arguments that it takes."""
