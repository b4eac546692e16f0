"""Keeps an app running when a step fails on the row that an SQL total has before its first input.

A *total* is an aggregate without GROUP BY.

A step that divides the total's sum by its count fails on that row. No input is to blame, and the app
would stop before its first record. So the step goes on as if the total had no row yet. The steps
within views have their own rule, in `views/rewrites/empty_totals.py`.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from flowlog.base.logs import RARELY

from .base import Node

log: Final = logging.getLogger("flowlog.streams.tasks")

_FIRST_TIMES_MS: Final = (0, 1)
"""Such a row has the time 0, which becomes 1 in a topic."""


def excuses_failure(step: Node, origin: Node, value: Any, time_ms: int) -> bool:
    """Whether a row of `origin`, for which `step` has failed, comes from a total without input.

    A warning is logged if it does.
    """
    if time_ms not in _FIRST_TIMES_MS or step.in_view or not follows_total(origin):
        return False
    if origin.in_view:
        for name, empty in origin.in_view.empty_row:
            actual = value.get(name) if isinstance(value, dict) else getattr(value, name, empty)
            if actual != empty:
                return False
    log.warning(
        "%s fails on a row of %s, and leaves it out until a total has input",
        step.public_name,
        origin.public_name,
        extra=RARELY,
    )
    return True


def follows_total(node: Node) -> bool:
    """Whether a step is a total, or gets rows that come from one."""
    waiting = [node]
    seen = set()
    while waiting:
        node = waiting.pop()
        if node.store and node.store.first_key:
            return True
        if node not in seen:
            seen.add(node)
            waiting += node.parents
    return False
