"""`fl.count`."""

from __future__ import annotations

from typing import Final

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
)

_COUNT: Final = Part(
    int,
    0,
    store="s.{p} += 1",
    merge="a.{p} += b.{p}",
    undo_store="s.{p} -= 1",
    group_store="s.{p} += {n}",
    checks_values=False,
)


def count(of: Of | None = None) -> Column:
    """The number of records; with a field, the number of records that have it."""
    return Count(of)


class Count(Column):
    """The number of records, or of values."""

    kind = "count"
    fixed_type = int
    min_values = 0
    can_subtract = True
    needs_input = False

    def check(self, values: Input) -> None:
        """Values of any type can be counted."""

    def compile(self, values: Input, state: StateBuilder) -> str:
        label = "records" if self.of is None else f"count {values.label}"
        return f"s.{state.add(label, _COUNT, values)}"
