"""The second stage of compiling an SQL view: rewrites its query plan so that it can run incrementally."""

from __future__ import annotations

from dataclasses import replace

from flowlog.views.plan import Query
from flowlog.views.terms import Namer
from flowlog.views.time_plan import Timing

from .clock import has_clock, with_clocks
from .decorrelation import decorrelated
from .filters import with_filters_pushed
from .pruning import pruned
from .range_frames import with_range_frames_joined
from .table_over import with_table_overs
from .timed import with_running_numbers, with_times
from .total_filters import with_total_filters
from .totals import with_lasting_totals
from .values import without_values


def rewritten(query: Query, namer: Namer, timing: Timing) -> Query:
    """Apply the rewrites in their order.

    Raises UnsupportedSqlError for a plan that cannot be made to run.
    """
    plan = without_values(decorrelated(query.plan, namer), namer)
    plan = with_filters_pushed(with_running_numbers(plan, timing))
    reads_clock = has_clock(plan)
    plan = with_clocks(plan, namer) if reads_clock else plan
    plan = with_table_overs(with_times(plan, timing, query.columns))
    plan = with_range_frames_joined(plan, namer)
    if not reads_clock:  # No stored plan with the clock has this form.
        plan = with_lasting_totals(plan, namer)
    return with_total_filters(pruned(replace(query, plan=plan)))
