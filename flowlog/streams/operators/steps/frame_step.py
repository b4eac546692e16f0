"""Runs a user's function that takes a batch of records as one Polars or Arrow dataframe."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.logs import RARELY
from flowlog.registry.errors import RegistryError
from flowlog.streams.operators.operator import Operator, Results
from flowlog.streams.operators.rows import LEFT, ROW_STREAM_TIME, ROW_TIMESTAMP, OnFailure, Record

if TYPE_CHECKING:
    from flowlog.streams.frames.steps import InputFrames, ResultFrames

log: Final = logging.getLogger("flowlog.streams.tasks")

FRAME_ROWS_MAX: Final = 16_000
"""A call of Polars costs as much as a thousand rows; many more of them fall out of the cache."""

_ONLY_TOGETHER: Final = "%s failed for a frame of %d records, but not for its halves: %r"


class FrameStep(Operator):
    """One partition of a step that takes frames.

    A frame that fails is halved, until `on_error` can apply to single records.

    The results of a call are emitted together, or not at all.
    """

    def __init__(
        self,
        name: str,
        function: Callable[[Any], Any],
        inputs: InputFrames,
        results: ResultFrames | None,
        on_failure: OnFailure,
    ) -> None:
        """`results` is None if nothing takes them."""
        super().__init__()
        self.inputs = inputs
        self.results = results
        self.writers: Sequence[Callable[[Sequence[Any]], None]] = ()
        """Add encoded rows to its topics, if those are all that takes its results. The task sets it."""
        self._name = name
        self._function = function
        self._on_failure = on_failure

    def process(self, rows: Iterable[Any], side: int = LEFT) -> Results:
        rows = list(rows)
        results = list[Record]()
        for start in range(0, len(rows), FRAME_ROWS_MAX):
            self._process(rows[start : start + FRAME_ROWS_MAX], results)
        return results

    def _process(self, rows: Sequence[Record], results: list[Record]) -> int:
        """Call the function for these rows, or else for their halves; return how many failed."""
        try:
            frame = self.inputs.of_rows(rows)
            latest_ms = _latest_ms(rows)
            # Encoded rows would overtake the results that wait to be encoded.
            results += self.call(
                frame, latest_ms, int(rows[0][ROW_STREAM_TIME]), may_write=not results
            )
            return 0
        except RegistryError:  # No record is to blame.
            raise
        except Exception as error:
            if len(rows) == 1:
                self._on_failure(error, rows[0])
                return 1
            problem = repr(error)
        half = len(rows) // 2
        failed_count = self._process(rows[:half], results) + self._process(rows[half:], results)
        if not failed_count:
            log.warning(_ONLY_TOGETHER, self._name, len(rows), problem, extra=RARELY)
        return failed_count

    def call(
        self, frame: Any, latest_ms: int, stream_time_ms: int, *, may_write: bool = True
    ) -> list[Record]:
        """Call the function, and return the results that did not go to the `writers`.

        If it raises, the writers have got nothing.

        `latest_ms`: the frame's latest time. `stream_time_ms`: as of its first record.
        """
        result = self._function(frame)
        if self.results is None or (table := self.results.table_of(result)) is None:
            return []
        if may_write and self.writers:
            rows = self.results.rows(table, latest_ms)
            for write in self.writers:
                write(rows)
            return []
        # With -1 as the record's time, the next operator chain checks each result's time as a new one.
        records = self.results.records(table, latest_ms)
        return [(None, record, -1, None, stream_time_ms, None) for record in records]


def _latest_ms(rows: Sequence[Record]) -> int:
    """The latest time of these rows, preferring those that stream time has reached.

    A time that is too far ahead has not moved stream time, and must not pass to all results.
    """
    believed = [row[ROW_TIMESTAMP] for row in rows if row[ROW_TIMESTAMP] <= row[ROW_STREAM_TIME]]
    return max(believed or [row[ROW_TIMESTAMP] for row in rows])
