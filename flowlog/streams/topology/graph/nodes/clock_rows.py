"""The graph node for the parts of an SQL view that depend on the current time.

It takes and emits *changing rows*: additions and retractions of rows.
"""

from __future__ import annotations

from dataclasses import dataclass

from flowlog.streams.operators.changing_rows.clock_rows import (
    CLOCK_ROWS_LAYOUT,
    ClockRows,
    ClockRules,
)
from flowlog.streams.operators.changing_rows.row_changes import ranked_identity
from flowlog.streams.state.layout import StoreLayout

from .changes import ChangesNode
from .facts import RowFacts, TimeFacts
from .row_stores import PrivateRowsNode
from .step_context import StepContext


@dataclass(eq=False, kw_only=True)
class ClockRowsNode(PrivateRowsNode):
    """A step that filters and maps rows by the wall clock.

    It stores what it emits, so it repeats no call.
    """

    rules: ClockRules

    kind = "clock"
    only_grows = False

    @property
    def time(self) -> TimeFacts:
        return super().time._replace(shows_present=True)

    @property
    def rows(self) -> RowFacts:
        return super().rows._replace(
            record_sides=self.growing_sides,
            split_identity=lambda identity: [ranked_identity(identity)],
        )

    def declare_rows(self) -> StoreLayout:
        return CLOCK_ROWS_LAYOUT

    def build(self, context: StepContext) -> ClockRows:
        [parent] = self.parents
        assert isinstance(parent, ChangesNode), parent.name
        return ClockRows(
            self.name,
            context.stores[self.name],
            self.rules,
            decode=parent.row_serde.decode,
            encode=self.checked_serde(context, self.row_serde).encode,
            wall_clock=context.wall_clock,
            on_failure=context.on_failure,
            on_retraction=context.on_retraction,
            cache_entries=context.cache_entries,
        )
