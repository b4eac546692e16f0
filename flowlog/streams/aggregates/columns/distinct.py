"""`fl.count_distinct` and `fl.distinct`."""

from __future__ import annotations

from functools import partial
from types import GenericAlias
from typing import Any, Final

import msgspec

from flowlog.errors import ConfigError
from flowlog.streams.aggregates import sketches
from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
    stored_type,
)
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.serdes.typed_json import type_name
from flowlog.streams.state.index_values import END, encode_value

_REGISTERS: Final = Part(
    sketches.Registers,
    {},
    compute="{p} = sketches.register_of({x})",
    store="s.{p} = sketches.with_rank(s.{p}, *{p})",
    merge="a.{p} = sketches.merge_registers(a.{p}, b.{p})",
    group_compute="{p} = list(map(sketches.register_of, {x}s))",
    group_store="for k in {p}: s.{p} = sketches.with_rank(s.{p}, *k)",
    checks_values=False,
)


def distinct(of: Of) -> Column:
    """The same as `count_distinct(of, exact=True)`."""
    return ExactDistinct(of)


def count_distinct(of: Of, *, exact: bool = False) -> Column:
    """The number of distinct values; 0 if there are none. Over the rows of a table it is always exact.

    Over a stream it is an estimate, in about 4 kB of state at most (HyperLogLog), which needs flowlog's
    extra `sketches`. The standard error is 1.6 %. The same values give the same count, in any order and process.

    Args:
        exact: store all values, and count them exactly.
    """
    return ExactDistinct(of) if exact else EstimatedDistinct(of)


class ExactDistinct(Column):
    """The number of distinct values, from the set of them all."""

    kind = "distinct"
    fixed_type = int
    min_values = 0
    can_subtract = True

    def compile(self, values: Input, state: StateBuilder) -> str:
        label = f"distinct {values.label}"
        if state.subtracts:
            return "s." + state.add_sorted(label, Part(int, 0), partial(_sorted_column, values))
        part = Part(
            GenericAlias(set, stored_type(values.type)),
            set(),
            compute="hash({x})",
            store="s.{p}.add({x})",
            merge="a.{p} |= b.{p}",
            group_compute="hash(tuple({x}s))",
            group_store="s.{p}.update({x}s)",
        )
        return f"len(s.{state.add(label, part, values)})"


class EstimatedDistinct(ExactDistinct):
    """The number of distinct values, from a HyperLogLog. That cannot subtract, so rows are counted exactly."""

    kind = "count_distinct"

    def compile(self, values: Input, state: StateBuilder) -> str:
        if state.subtracts:
            return super().compile(values, state)
        if not values.may_be(*sketches.COUNTABLE):
            raise ConfigError(
                f"{values.column}: fl.count_distinct cannot count {values.label}, a {type_name(values.type)}",
                hint=sketches.COUNTABLE_HINT,
            )
        state.constants.update(sketches=sketches, estimate=sketches.count_estimator())
        field = state.add(f"registers {values.label}", _REGISTERS, values)
        return f"estimate(s.{field})"


def _sorted_column(values: Input, label: str, field: str) -> SortedColumn:
    read = values.read

    def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
        if (value := read(row)) is None:
            return None
        try:
            return encode_value(value), b""
        except TypeError:  # It has no order, which a count does not need.
            return END + msgspec.msgpack.encode(value, order="deterministic"), b""

    return SortedColumn(label, field, entry_of)
