"""Warns if a key's records reach a step out of event-time order, which may change its results.

It looks at a sample: some of the keys and, after the first records, the start of each batch. Records
that are out of order in a sample are so in the whole stream, so it raises no false alarm.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final

from flowlog.streams.operators.rows import ROW_KEY, ROW_MESSAGE, ROW_TIMESTAMP, ROW_VALUE

log: Final = logging.getLogger("flowlog.streams.order")

KEYS_MAX: Final = 500
FULLY_WATCHED: Final = 20_000
"""So many records are all looked at. After as many more, other keys get their turn."""
SAMPLED_SHARE: Final = 32


class OrderWatch:
    """A check on one partition of a step, which warns once if its records are out of order."""

    def __init__(self, step: str, remedy: str, findings: dict[str, str]) -> None:
        """`findings`: by step, what the worker has said. All of its tasks share them."""
        self._step = step
        self._remedy = remedy
        self._findings = findings
        self._latest_ms: dict[bytes | None, int] = {}
        self._left = FULLY_WATCHED
        self._share = 1

    def see(self, rows: Iterable[Sequence[Any]], count: int) -> None:
        """Take a batch of so many rows; each begins with key, value, time and message."""
        if self._step in self._findings:
            return
        latest = self._latest_ms
        count = min(count, count // self._share + SAMPLED_SHARE)
        for row in islice(rows, count):
            key = row[ROW_KEY]
            timestamp_ms = row[ROW_TIMESTAMP]
            before_ms = latest.get(key)
            if row[ROW_VALUE] is None or key is None:  # A delete may have stream time as its time.
                continue
            if before_ms is None:
                if len(latest) < KEYS_MAX:
                    latest[key] = timestamp_ms
            elif timestamp_ms >= before_ms:
                latest[key] = timestamp_ms
            elif not hasattr(row[ROW_MESSAGE], "letter"):  # A replay is known to be old.
                self._report(before_ms - timestamp_ms)
                return
        self._left -= count
        if self._left <= 0:
            self._left = FULLY_WATCHED
            self._share = SAMPLED_SHARE
            latest.clear()

    def _report(self, behind_ms: int) -> None:
        self._latest_ms.clear()
        remedy = self._remedy.replace("{grace}", f"{behind_ms // 60_000 + 1}m")
        self._findings[self._step] = text = (
            f"{self._step} got a record after one of the same key that is {behind_ms / 1000:g} s"
            f" later. If its results depend on the order of event time, {remedy}"
        )
        log.warning("%s", text)
