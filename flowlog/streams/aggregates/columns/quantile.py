"""`fl.quantile`, whose state counts the values in the bins of a DDSketch."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from math import ceil, inf, log, nan
from typing import Any, Final, NoReturn

from flowlog.errors import ConfigError
from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    MERGE_COUNTS,
    Part,
    StateBuilder,
)

ACCURACY: Final = 0.01
"""The maximum relative error of a quantile."""

_MIDDLE: Final = 1 << 20
_INFINITE_BIN: Final = 2 * _MIDDLE
_NAN_BIN: Final = _INFINITE_BIN + 1

_BINS: Final = Part(
    dict[int, int],
    {},
    compute="try: {p} = ceil(log({x}) * per_log) + MIDDLE if {x} > 0 else bin_of({x})\n"
    "except Exception: refuse_{p}({x})",
    store="s.{p}[{p}] = s.{p}.get({p}, 0) + 1",
    merge=MERGE_COUNTS,
    undo_compute="try: {p} = bin_of({x})\nexcept Exception: refuse_{p}({x})",
    undo_store="s.{p}[{p}] = s.{p}.get({p}, 0) - 1\nif s.{p}[{p}] == 0: del s.{p}[{p}]",
    group_compute="{p} = [ceil(log(k) * per_log) + MIDDLE if k > 0 else bin_of(k) for k in {x}s]",
    group_store="for k in {p}: s.{p}[k] = s.{p}.get(k, 0) + 1",
    checks_values=False,
)
_ROW_BIN: Final = "try: {p} = row_bin_of({x})\nexcept Exception: refuse_{p}({x})"
_ROW_BINS: Final = replace(_BINS, compute=_ROW_BIN, undo_compute=_ROW_BIN, checks_values=True)
"""A table's row cannot be left out as a record can, so NaN and the infinities have bins too."""


def quantile(of: Of, level: float) -> Column:
    """The value below which a share of the values lies: 0.5 for the median, 0.95 for the p95.

    Within 1 % of the right value, in a state that stays small (DDSketch).

    Raises:
        ConfigError: the level is not between 0 and 1.
    """
    if not 0 <= level <= 1:
        raise ConfigError(f"quantile {level} is not between 0 and 1", hint="0.95 for the p95")
    return Quantile(of, level=level)


class Quantile(Column):
    """The value at the rank `level`. All quantiles of a field share their bins."""

    kind = "quantile"
    fixed_type = float | None
    can_subtract = True
    needs_numbers = True

    def compile(self, values: Input, state: StateBuilder) -> str:
        bins = state.add(f"bins {values.label}", _ROW_BINS if state.subtracts else _BINS, values)
        state.constants.update(ceil=ceil, log=log, **_quantile_functions())
        refuse = partial(_refuse_number, values.column, values.label)
        state.constants.setdefault(f"refuse_{bins}", refuse)
        return f"quantile_of(s.{bins}, {self.level!r})"


def _refuse_number(column: str, field: str, value: Any) -> NoReturn:
    problem = f"{column}: {field} is {value!r:.60}, and a quantile needs finite numbers"
    raise ValueError(f"{problem}; filter such records out") from None


def _quantile_functions() -> dict[str, Any]:
    """DDSketch helpers for the generated code: bins whose bounds grow by a constant factor.

    A bin's number is ceil(log(value) / log(factor)), moved up so that all numbers of positive values
    are above 0; a negative value has the negative number of its opposite. So bins sort as values do.

    Counts add up, so the same records give the same state in any order, and a value can be
    subtracted. A t-digest depends on the order, so a replay would give other numbers.
    """
    from ddsketch.mapping import LogarithmicMapping

    mapping = LogarithmicMapping(ACCURACY)
    per_log = 1 / log(mapping.gamma)

    def bin_of(value: float) -> int:
        if value == 0:
            return 0
        number = ceil(log(abs(value)) * per_log) + _MIDDLE
        return number if value > 0 else -number

    def row_bin_of(value: float) -> int:
        if value != value:
            return _NAN_BIN
        if value in (inf, -inf):
            return _INFINITE_BIN if value > 0 else -_INFINITE_BIN
        return bin_of(value)

    def value_of(number: int) -> float:
        if number == 0:
            return 0.0
        value: float = inf if abs(number) == _INFINITE_BIN else mapping.value(abs(number) - _MIDDLE)
        return value if number > 0 else -value

    def quantile_of(bins: Mapping[int, int], level: float) -> float | None:
        if _NAN_BIN in bins:
            return nan
        rank = level * (sum(bins.values()) - 1)
        seen = 0
        for number in sorted(bins):
            seen += bins[number]
            if seen > rank:
                return value_of(number)
        return None

    return {
        "MIDDLE": _MIDDLE,
        "per_log": per_log,
        "bin_of": bin_of,
        "row_bin_of": row_bin_of,
        "quantile_of": quantile_of,
    }
