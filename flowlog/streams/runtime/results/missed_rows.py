"""Notices that an inner join has dropped a record whose row existed, but had not arrived yet.

Two sources are not in step, so an order may come before its customer. A join that is used as a filter
drops records too, but their rows never come, or have later times.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.losses import note_loss
from flowlog.streams.topology.graph.nodes import MapNode, Node

log: Final = logging.getLogger("flowlog.streams.tasks")

KEYS_MAX: Final = 32

Lookup = Callable[[bytes], tuple[Any, int]]
"""Gives a key's row or None, and the row's time."""


class MissedRows:
    """The last keys that the joins of one task have not found, with the times of their records."""

    def __init__(self) -> None:
        self._joins: dict[MapNode, tuple[Lookup, dict[bytes, int]]] = {}

    def note(self, join: MapNode, lookup: Lookup, key: bytes, time_ms: int) -> None:
        """Generated code calls this for the first record of a batch that a join drops."""
        _, times_ms = self._joins.setdefault(join, (lookup, {}))
        times_ms[key] = time_ms
        if len(times_ms) > KEYS_MAX:
            del times_ms[next(iter(times_ms))]

    def check(self, table: Node) -> None:
        """Look for the keys again, in a table that has changed."""
        for join, (lookup, times_ms) in self._joins.items():
            if join.table is table and _take_older_rows(lookup, times_ms):
                note_loss("joined_rows")
                log.warning(
                    "%s has dropped a record whose row of %s is older, but came later. To wait for"
                    ' such rows, join two tables; to keep such records, pass how="left"',
                    join.name,
                    table.name,
                    extra=RARELY,
                )


def _take_older_rows(lookup: Lookup, times_ms: dict[bytes, int]) -> bool:
    """Remove the keys that have rows now. Return whether a row is older than its record."""
    has_older_row = False
    for key, record_ms in list(times_ms.items()):
        try:
            row, row_ms = lookup(key)
        except Exception:  # A row that cannot be decoded fails the step that needs it.
            continue
        if row is not None:
            del times_ms[key]
            has_older_row |= 0 < row_ms < record_ms  # The rows of a lookup file have the time 0.
    return has_older_row
