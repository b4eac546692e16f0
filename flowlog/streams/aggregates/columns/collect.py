"""`fl.collect`."""

from __future__ import annotations

from types import GenericAlias
from typing import Any

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input, Of
from flowlog.streams.aggregates.state import (
    Part,
    StateBuilder,
    stored_type,
)


def collect(of: Of) -> Column:
    """All values in an unbounded list; [] if there are none."""
    return Collect(of)


class Collect(Column):
    """All values, in the order of their arrival."""

    kind = "collect"
    min_values = 0
    needs_order = True

    def compile(self, values: Input, state: StateBuilder) -> str:
        part = Part(
            GenericAlias(list, stored_type(values.type)),
            [],
            store="s.{p}.append({x})",
            merge="a.{p} += b.{p}",
            group_store="s.{p} += {x}s",
            is_exact=False,
        )
        field = state.add(f"list {values.label}", part, values)
        return f"list(s.{field})"

    def decoded_type(self, values: Input) -> Any:
        return Any if values.is_plain else GenericAlias(list, stored_type(values.type))

    def declared_type(self, values: Input) -> Any:
        if isinstance(self.of, str) and values.declared_type is not Any:
            return GenericAlias(list, values.declared_type)
        return self.decoded_type(values)
