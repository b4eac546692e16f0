"""Web console API: SQL over topics and tables, in the locked-down mode of `flowlog.sql`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec

from flowlog.sql.locked import Limits, run_locked

from ..context import Context

LIMITS: Final = Limits()

Sql = Annotated[str, msgspec.Meta(min_length=1, max_length=100_000)]


def run(context: Context, is_cancelled: Callable[[], bool], sql: Sql) -> dict[str, Any]:
    """Run a statement. Each cell is text or null, so that the browser rounds no number."""
    answer = run_locked(context.settings, sql, limits=LIMITS, is_cancelled=is_cancelled)
    return {
        "columns": [{"name": name, "type": kind} for name, kind in answer.columns],
        "rows": answer.rows,
        "is_cut": answer.is_cut,
        "read_count": answer.read_count,
        "warnings": answer.warnings,
        "command": context.command("sql", sql),
    }
