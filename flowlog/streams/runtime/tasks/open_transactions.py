"""Notices when another producer's open transaction hides the newest records of an input.

A reader of committed records stops at the first open transaction, and the client reports that as the
end of the partition. A task that believed it would let its other inputs, and stream time, run ahead.

A transactional producer nearly always has a transaction open. So a task counts as behind only for those
that it finds at its start, and for those that last longer than `SHORT_S`. Single records wait for every
transaction that could hide a partner; see `Inputs.settle`.
"""

from __future__ import annotations

import logging
from math import inf
from typing import Final

from flowlog.logs import RARELY

log: Final = logging.getLogger("flowlog.streams.tasks")

SHORT_S: Final = 0.25
LONG_S: Final = 30.0
_LONG: Final = (
    "results wait for a transaction that has been open for %d s in %s, at offset %d; see flowlog txn"
    " list"
)


class OpenTransactions:
    """Watches one input partition of a task."""

    def __init__(self, name: str, *, is_only_input: bool = False) -> None:
        """`is_only_input`: the task has no other input that would starve, so it may go on waiting."""
        self._name = name
        self._is_only_input = is_only_input
        self._wanted_offset: int | None = None
        """A high watermark that the task has to reach."""
        self._since_s = self._waits_from_s = -inf
        self._is_waiting = False

    def hide_records(self, *, end_offset: int, high_watermark: int, now_s: float) -> bool:
        """Whether the task has to wait, although the client says that it has read to `end_offset`."""
        if self._wanted_offset is None:
            self._wanted_offset, self._since_s = high_watermark, now_s
        elif end_offset >= min(self._wanted_offset, high_watermark):
            has_waited = now_s - self._since_s > 2 * SHORT_S and self._is_waiting
            self._wanted_offset, self._since_s = high_watermark, now_s
            # What is hidden now may be nearly as old as the transaction that has just ended.
            self._waits_from_s = now_s if has_waited and self._is_only_input else now_s + SHORT_S
        self._is_waiting = end_offset < self._wanted_offset and now_s >= self._waits_from_s
        if self._is_waiting and now_s - self._since_s > LONG_S:
            log.warning(_LONG, now_s - self._since_s, self._name, end_offset, extra=RARELY)
        return self._is_waiting
