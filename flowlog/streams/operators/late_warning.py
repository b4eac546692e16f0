"""Warns of records that are processed after a later timer has fired, or a `ttl` may have run out."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

from .rows import Row

log: Final = logging.getLogger("flowlog.streams.tasks")

AFTER_TIMER: Final = (
    "%s, partition %d: records that came after a later timer of their key had fired: %d, the last"
    " one %.1f s before that timer; the step's input is out of order or behind its task's time"
)
AFTER_EXPIRY: Final = (
    "%s, partition %d: records far behind stream time that found no state: %d, the last one %.1f s"
    " behind; the ttl counts in stream time, so their keys may have expired that much too early"
)


class LateWarning:
    """A counter of a step's late records, which warns of the first, and each time they double."""

    def __init__(self, step: str, partition: int, message: str) -> None:
        self._message = message
        self._step = step
        self._partition = partition
        self._count = self._warned_count = 0

    def __call__(self, rows: Sequence[Row]) -> None:
        self._count += len(rows)
        if self._count >= 2 * self._warned_count:
            self._warned_count = self._count
            _, _, timestamp_ms, _, stream_time_ms = rows[-1]
            behind_s = (stream_time_ms - timestamp_ms) / 1000
            log.warning(self._message, self._step, self._partition, self._count, behind_s)
