"""Warns of the records that a step has left out as late, and says what would have kept them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from math import ceil, inf
from typing import Final

from flowlog.streams.durations import to_text
from flowlog.streams.losses import note_loss
from flowlog.streams.operators.partial_aggregates import record_count
from flowlog.streams.operators.rows import ROW_STREAM_TIME, ROW_TIMESTAMP, Row
from flowlog.streams.progress.waits import Lateness, Silence
from flowlog.streams.time_units import YEAR_MS
from flowlog.streams.topology.analysis.delays import is_awaited
from flowlog.streams.topology.graph.nodes import Node

log: Final = logging.getLogger("flowlog.streams.tasks")

DROPPED: Final = (
    "%s, partition %d: late records dropped so far: %d. %s; late= would keep them in a topic"
)
PARTLY_LATE: Final = (
    "%s, partition %d: late records missing from some of their windows so far: %d. %s"
)

_PER_KEY: Final = ". If each key is in order by itself, give the window time_per_key=True"


class LateRecords:
    """A counter of a step's late records.

    It warns of the first, and each time their number doubles.
    """

    def __init__(
        self, message: str, step: Node, partition: int, why: Callable[[int], Lateness]
    ) -> None:
        self._message = message
        self._step = step
        self._partition = partition
        self._why = why
        self._count = self._warned_count = self._most_ms = 0
        self._last_ms = -1, -1
        """The timestamp of the last one, and the stream time then."""

    def __call__(self, rows: Sequence[Row]) -> None:
        note_loss("late")
        self._count += record_count(rows)
        self._most_ms = max(
            self._most_ms, max(row[ROW_STREAM_TIME] - row[ROW_TIMESTAMP] for row in rows)
        )
        self._last_ms = rows[-1][ROW_TIMESTAMP], rows[-1][ROW_STREAM_TIME]

    def maybe_warn(self) -> None:
        """Warn if the count has doubled.

        Called at a commit, because the end of a writer's silence is told after its records.
        """
        if self._count and self._count >= 2 * self._warned_count:
            self._warned_count = self._count
            log.warning(
                self._message, self._step.name, self._partition, self._count, self._advice()
            )

    def _advice(self) -> str:
        timestamp_ms, time_ms = self._last_ms
        why = self._why(time_ms)
        grace = f'grace="{_rounded_up(self._most_ms / 1000)}"'
        if self._step.time.is_per_key:
            return (
                f"The last one is {(time_ms - timestamp_ms) / 1000:.1f} s behind the time of its key."
                f" {grace} would have kept them"
            ) + ", or a longer idle_close" * self._step.time.closes_when_idle
        if why == "forced":
            return "The last one came after idle_close had closed its window, so set a longer one"
        per_key = _PER_KEY * _may_keep_time_per_key(self._step)
        if not isinstance(why, Silence) and self._most_ms > YEAR_MS:
            return (
                f"One is over a year behind its partition: check the clock of its producer{per_key}"
            )
        if not isinstance(why, Silence):
            return (
                f"The last one came after a record of its own partition that is at least"
                f" {(time_ms - timestamp_ms) / 1000:.1f} s newer. {grace} would have kept them{per_key}"
            )
        if why.duration_s == inf:
            silence = "since before the task started"
            wait = ""
        else:
            silence = f"for {why.duration_s:.0f} s"
            wait = f'fl.App(wait="{_rounded_up(why.duration_s + 1)}") or '
        return (
            f"The last one came after {why} had been silent {silence}, so that time had moved"
            f" on. {wait}{grace} would have kept them"
        )


def _may_keep_time_per_key(step: Node) -> bool:
    """Whether the step has windows that can take the option; SQL has no word for it."""
    return step.window is not None and step.in_view is None and not is_awaited(step)


def _rounded_up(duration_s: float) -> str:
    unit_s = next(unit for unit in (3_600, 60, 1) if unit == 1 or duration_s > 2 * unit)
    return to_text(max(1, ceil(duration_s / unit_s)) * unit_s * 1000)
