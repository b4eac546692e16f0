"""`fl.min`, `fl.max`, `fl.first` and `fl.last`, which each keep one of the values."""

from __future__ import annotations

from functools import partial
from typing import Any, ClassVar

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
    stored_type,
)
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.changing_rows.sorted_rows import Counted
from flowlog.streams.state.index_values import descending, encode_value

from .sorted_values import value_codec


def min(of: Of) -> Column:
    """The least value."""
    return Min(of)


def max(of: Of) -> Column:
    """The greatest value."""
    return Max(of)


def first(of: Of) -> Column:
    """The value that came first: in its partition, and by time among partitions."""
    return First(of)


def last(of: Of) -> Column:
    """The value that came last."""
    return Last(of)


class _SingleValue(Column):
    """An aggregate whose state is one value, which a later one may replace."""

    replaces: ClassVar[str]
    """The condition under which the value {new} replaces {old}."""
    of_group: ClassVar[str]
    """The expression that picks the value from a group."""
    may_start: ClassVar[str] = "True"
    """The condition under which {x} is kept if there is no value yet."""

    def compile(self, values: Input, state: StateBuilder) -> str:
        is_better = self.replaces.format(new="{x}", old="s.{p}")
        is_later_better = self.replaces.format(new="b.{p}", old="a.{p}")
        is_kept = self.may_start + " if s.{p} is None else " + is_better
        compute = "{p} = {x} if (" + is_kept + ") else s.{p}"
        part = Part(
            _field_type(values),
            None,
            compute=compute,
            store="s.{p} = {p}",
            merge="if b.{p} is not None and (a.{p} is None or "
            + is_later_better
            + "): a.{p} = b.{p}",
            group_compute="{x} = " + self.of_group + "\n" + compute,
            compares=not self.needs_order,
            is_exact=not self.needs_order,
        )
        return "s." + state.add(f"{self.kind} {values.label}", part, values)


class First(_SingleValue):
    """The value that arrived first."""

    kind = "first"
    needs_order = True
    replaces = "False"
    of_group = "{x}s[0]"


class Last(_SingleValue):
    """The value that arrived last."""

    kind = "last"
    needs_order = True
    replaces = "True"
    of_group = "{x}s[-1]"


class _Extreme(_SingleValue):
    """The least or the greatest value. NaN does not count, because nothing would replace it."""

    can_subtract = True
    may_start = "{x} == {x}"
    is_descending: ClassVar[bool]

    def compile(self, values: Input, state: StateBuilder) -> str:
        if not state.subtracts:
            return super().compile(values, state)
        label = f"{self.kind} {values.label}"
        part = Part(_field_type(values), None)
        return "s." + state.add_sorted(label, part, partial(self._sorted_column, values))

    def _sorted_column(self, values: Input, label: str, field: str) -> SortedColumn:
        encode, decode = value_codec(stored_type(values.type))
        read = values.read
        is_descending = self.is_descending

        def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
            if (value := read(row)) is None or value != value:
                return None
            order = encode_value(value)
            return descending(order) if is_descending else order, encode(value)

        def value_of(entries: list[Counted]) -> Any:
            return decode(entries[0].row) if entries else None

        return SortedColumn(label, field, entry_of, value_of)


class Min(_Extreme):
    """The least value."""

    kind = "min"
    replaces = "{new} < {old}"
    of_group = "min({x}s)"
    is_descending = False


class Max(_Extreme):
    """The greatest value."""

    kind = "max"
    replaces = "{new} > {old}"
    of_group = "max({x}s)"
    is_descending = True


def _field_type(values: Input) -> Any:
    return Any if values.type is Any else stored_type(values.type) | None
