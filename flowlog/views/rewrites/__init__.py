"""The second stage: from the plan that the SQL says to one that the algebra can run."""

from __future__ import annotations

from dataclasses import replace

from flowlog.views.plan import Query
from flowlog.views.terms import Namer
from flowlog.views.time_plan import Timing

from .clock import has_clock, with_clocks
from .decorrelation import decorrelated
from .filters import with_filters_pushed
from .pruning import pruned
from .timed import with_running_numbers, with_times
from .totals import with_lasting_totals
from .values import without_values


def rewritten(query: Query, namer: Namer, timing: Timing) -> Query:
    """Raises UnsupportedSqlError for a plan that cannot be made to run."""
    plan = without_values(decorrelated(query.plan, namer), namer)
    plan = with_filters_pushed(with_running_numbers(plan, timing))
    if has_clock(plan):  # No stored plan of such a view needs `with_lasting_totals`.
        plan = with_times(with_clocks(plan, namer), timing, query.columns)
        return pruned(replace(query, plan=plan))
    plan = with_times(plan, timing, query.columns)
    plan = with_lasting_totals(plan, namer)
    return pruned(replace(query, plan=plan))
