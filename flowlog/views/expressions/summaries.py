"""The aggregates of SQL views that need all values of a group.

These are quantiles, `mode`, `string_agg`, `list`, and sums of distinct values.

A fold keeps each distinct value with its count, and computes the result from all of them when one changes.
A quantile of changing rows reads only the values beside it.

*Changing rows* are the additions and retractions of rows that steps exchange, as in SQL views.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from functools import partial, reduce
from itertools import accumulate
from math import ceil, floor, isfinite
from operator import add
from typing import Any, Final

from . import numbers
from .errors import UnsupportedSqlError
from .operators import fixed
from .rows import SortKey
from .sql_types import DOUBLE, MOMENTS, VARCHAR, SqlType
from .tree import Call, Expr, Function, constant

Compute = Callable[[Sequence[Any], Sequence[int]], Any]

_TIMES: Final = (*MOMENTS, "time", "interval")


@dataclass(frozen=True, slots=True)
class Summary:
    """The description of an aggregate that is computed from all values of a group.

    This is the `bound` of the aggregate's `Function`, whose name has all its constants.

    compute: from the sorted values, of which there is at least one, and their counts. It must not fail.
    ways: for each argument after the first, whether it sorts `descending`, and `nulls_first`.
    split_at: if `compute` reads only one value and the next, the place of the first among so many, from 1 on.
    """

    compute: Compute
    ways: tuple[tuple[bool, bool], ...] = ()
    split_at: Callable[[int], int] | None = None

    def order(self, args: Sequence[Expr]) -> list[SortKey]:
        keys = [SortKey(arg, *way) for arg, way in zip(args[1:], self.ways, strict=True)]
        return keys or [SortKey(args[0])]


@dataclass(frozen=True, slots=True)
class First:
    """The description of the aggregate `first`, which needs only the least of the values.

    See `Summary` for the `ways`.
    """

    ways: tuple[tuple[bool, bool], ...]


def mode(value: Expr, nulls: Any) -> Call:
    """Build the call of `mode`. Of equally frequent values, the least wins."""
    summary = Summary(lambda values, counts: values[counts.index(max(counts))])
    return Function("mode", "", "", summary, nulls, is_aggregate=True).of([value], value.type)


def distinct_total(name: str, value: Expr, kind: SqlType, nulls: Any) -> Call:
    """Build the call of `sum(distinct ...)` or `avg(distinct ...)`, with a result of type `kind`."""
    plus: Any = numbers.EXACT.add if value.type.kind == "decimal" else add

    def compute(values: Sequence[Any], _counts: Sequence[int]) -> Any:
        total = reduce(plus, values, 0)
        if name == "sum":
            return total
        return float((total if value.type.is_floating else Fraction(total)) / len(values))

    spelling = f"{name}(distinct {{0}})"
    summary = Summary(compute)
    return Function(f"{name} distinct", "", spelling, summary, nulls, is_aggregate=True).of(
        [value], kind
    )


def quantile(name: str, value: Expr, level: Expr | None, nulls: Any) -> Call:
    """Build the call of `quantile_cont`, `quantile_disc`, or `median`, which has no level."""
    kind = value.type
    share = 0.5 if level is None else fixed(level, "the level of a quantile")
    if level is not None and not (level.type.is_number and 0 <= share <= 1):
        raise UnsupportedSqlError("the level of a quantile is from 0 to 1", hint="0.95 for the p95")
    is_between = name == "quantile_cont" or (
        name == "median" and (kind.is_number or kind.kind in _TIMES)
    )
    if not (kind.is_number if is_between else kind.is_ordered):
        raise UnsupportedSqlError(
            f"views have no {name} for ({kind.text()})",
            hint="use quantile_disc(), or take epoch() of a time or an interval, which gives seconds",
        )
    exact = share if type(share) is float else Fraction(share)
    summary = Summary(partial(_one_of, exact), split_at=partial(_place_of, exact))
    if is_between:
        kind = DOUBLE if kind.is_integer else kind
        part = float(share)
        summary = Summary(partial(_between, part, kind), (), lambda n: floor((n - 1) * part) + 1)
    text = "" if level is None else constant(share).text()
    spelling = f"{name}({{0}}, {text})" if text else ""
    function = Function(f"{name} {text}".strip(), "", spelling, summary, nulls, is_aggregate=True)
    return function.of([value], kind)


def _place_of(share: float | Fraction, count: int) -> int:
    return max(1, count - floor(count - count * share))


def _one_of(share: float | Fraction, values: Sequence[Any], counts: Sequence[int]) -> Any:
    ends = list(accumulate(counts))
    return values[bisect_right(ends, _place_of(share, ends[-1]) - 1)]


def _between(share: float, kind: SqlType, values: Sequence[Any], counts: Sequence[int]) -> Any:
    """A continuous quantile, interpolated between the two values beside it.

    DuckDB's roundings differ by type, and go through doubles even for decimals.
    """
    ends = list(accumulate(counts))
    place = (ends[-1] - 1) * share
    low, high = (values[bisect_right(ends, index)] for index in (floor(place), ceil(place)))
    part = place % 1
    exact = numbers.EXACT
    if not part:
        return float(low) if kind.is_floating else low
    if kind.kind == "double":
        return _fused(float(low), 1 - part, high * part)
    if kind.kind == "float":
        return numbers.single(_fused(high - low, part, low))
    if kind.scale is None or kind.precision is None:
        return exact.fma(exact.subtract(high, low), Decimal(f"{part:.15g}"), low)
    low, high = (int(exact.scaleb(bound, kind.scale)) for bound in (low, high))
    if kind.precision > 18:
        units = low + int((high - low) * part)
    else:
        units = int(_fused(float(high) - float(low), part, float(low)))
    return exact.scaleb(min(max(units, low), high), -kind.scale)


def _fused(a: float, b: float, c: float) -> float:
    """`a * b + c`, rounded once. A decimal is cut off afterwards, so the last bit can change a digit."""
    plain = a * b + c
    with suppress(OverflowError):
        return float(Fraction(a) * Fraction(b) + Fraction(c)) if isfinite(plain) else plain
    return plain


def joined_text(
    value: Expr, separator: str, order: Sequence[SortKey], *, is_distinct: bool, nulls: Any
) -> Call:
    """Build the call of `string_agg`."""

    def compute(values: Sequence[str], counts: Sequence[int]) -> str:
        copies = (text for text, count in zip(values, counts, strict=True) for _ in range(count))
        return separator.join(values if is_distinct else copies)

    start = "string_agg(" + "distinct " * is_distinct, f", {constant(separator).text()}"
    return _ordered(start, value, order, partial(Summary, compute), nulls, VARCHAR)


def listed(value: Expr, order: Sequence[SortKey], *, is_distinct: bool, nulls: Any) -> Call:
    """Build the call of `list`. Each value comes in a list of its own, so that a NULL is kept."""

    def compute(values: Sequence[list[Any]], counts: Sequence[int]) -> list[Any]:
        pairs = zip(values, counts, strict=True)
        return [element for [element], count in pairs for _ in range(1 if is_distinct else count)]

    start = "list(" + "distinct " * is_distinct, ""
    return _ordered(start, value, order, partial(Summary, compute), nulls, value.type)


def first(value: Expr, order: Sequence[SortKey], nulls: Any) -> Call:
    """Build the call of `first`. Each value comes in a list of its own, so that a NULL is kept."""
    assert value.type.item is not None, value
    nulls = "maybe" if value.type.item.nullable else nulls
    return _ordered(("first(", ""), value, order, First, nulls, value.type.item)


def _ordered(
    around: tuple[str, str],
    value: Expr,
    order: Sequence[SortKey],
    bound: Callable[[Any], Any],
    nulls: Any,
    kind: SqlType,
) -> Call:
    """An aggregate with ORDER BY. `around`: its text before and after the value. `bound` takes the ways."""

    def spelling(texts: Sequence[str]) -> str:
        keys = (
            text + key.text().removeprefix(key.expr.text())
            for text, key in zip(texts[1:], order, strict=True)
        )
        return f"{texts[0].join(around)} order by {', '.join(keys)})"

    ways = tuple((key.descending, key.nulls_first) for key in order)
    name = spelling(["_"] * (1 + len(order)))
    function = Function(name, "", spelling, bound(ways), nulls, is_aggregate=True)
    return function.of([value, *(key.expr for key in order)], kind)
