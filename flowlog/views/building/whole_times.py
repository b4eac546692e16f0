"""Fails records whose times have microseconds, where those would change an SQL view's result.

Event time has only milliseconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from flowlog.views.expressions import Expr, SqlValueError
from flowlog.views.expressions.sql_types import BOOLEAN
from flowlog.views.expressions.tree import Function
from flowlog.views.time_terms import is_fine, sum_of

from .builder import Rows


def with_whole_times(rows: Rows, times: Iterable[Expr]) -> Rows:
    """These rows, with a check of each time that may have microseconds."""
    check = Function("whole milliseconds", _check)
    return rows.where(
        check.of([time], BOOLEAN) for time in times if any(map(is_fine, sum_of(time) or ()))
    )


def _check(time: datetime) -> bool:
    if time.microsecond % 1000:
        raise SqlValueError(
            f"{time} has microseconds, and event time has only milliseconds: in ON and ORDER BY,"
            " write date_trunc('millisecond', ...) around the time"
        )
    return True
