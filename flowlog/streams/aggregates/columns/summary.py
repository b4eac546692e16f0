"""The column behind those aggregates of views that need all distinct values, such as a median."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from flowlog.streams.aggregates.column import Column
from flowlog.streams.aggregates.inputs import Input
from flowlog.streams.aggregates.state import (
    MERGE_COUNTS,
    Part,
    StateBuilder,
)
from flowlog.streams.operators.changing_rows.group_table import SortedColumn
from flowlog.streams.operators.changing_rows.sorted_rows import Counted

Summarize = Callable[[list[tuple[bytes, int]]], bytes | None]
"""Takes a group's distinct values in their order, each with its count. It must not fail."""

_ALL_ENTRIES: Final = 1 << 40
_TALLY: Final = Part(
    dict[bytes, int],
    {},
    store="s.{p}[{x}] = s.{p}.get({x}, 0) + 1",
    merge=MERGE_COUNTS,
    group_store="for k in {x}s: s.{p}[k] = s.{p}.get(k, 0) + 1",
)


@dataclass(frozen=True, kw_only=True)
class Summary(Column):
    """A function of all distinct values and their counts. The values and the result are bytes.

    split_at: for a quantile; see `SortedColumn`. Without it, each batch that changes a group of rows
        reads the group's whole list.
    """

    kind = "summary"
    can_subtract = True

    summarize: Summarize
    split_at: Callable[[int], int] | None = None

    def compile(self, values: Input, state: StateBuilder) -> str:
        if state.subtracts:
            label = f"summary {values.label}"
            part = Part(bytes | None, None)
            return "s." + state.add_sorted(label, part, partial(self._sorted_column, values))
        tally = state.add(f"tally {values.label}", _TALLY, values)
        state.constants[f"of_{tally}"] = self.summarize
        return f"of_{tally}(sorted(s.{tally}.items()))"

    def _sorted_column(self, values: Input, label: str, field: str) -> SortedColumn:
        read = values.read
        summarize = self.summarize

        def entry_of(row: Any, _identity: bytes) -> tuple[bytes, bytes] | None:
            return None if (value := read(row)) is None else (value, value)

        def value_of(entries: list[Counted]) -> bytes | None:
            return summarize([(entry.row, entry.count) for entry in entries])

        return SortedColumn(label, field, entry_of, value_of, _ALL_ENTRIES, self.split_at)
