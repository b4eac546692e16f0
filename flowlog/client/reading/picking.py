"""Reads the records at given offsets, without the long stretches between them.

Queries use it to fetch the events of one key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from flowlog.client.bounded import POLL_S, RECORDS_DELETED, BoundedReader, LogAccess
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition

GAP_RECORDS: Final = 1_000
"""To read through so many records costs about as much as to seek."""
SHORT_POLL_S: Final = 0.001
"""A range may have fewer records than offsets, and a poll waits for the rest."""


class RecordPicker:
    """A reader of chosen ranges and single records of partitions.

    It keeps its connections until it is closed. Finish or drop one iterator before the next.
    """

    def __init__(self, logs: LogAccess, patience_s: float, check: Callable[[], None]) -> None:
        """`check` is called before each poll. What it raises ends the read."""
        self._sparse = BoundedReader(logs, {}, patience_s=patience_s, is_sparse=True)
        self._dense = BoundedReader(logs, {}, patience_s=patience_s)
        self._check = check

    def read(self, part: Partition, offsets: OffsetRange) -> Iterator[Any]:
        """All committed messages of a range. Raises as `BoundedReader.poll`."""
        reader = self._sparse if offsets.record_count <= 10 * GAP_RECORDS else self._dense
        reader.left.clear()
        reader.add({part: offsets})
        wait_s = SHORT_POLL_S
        while reader.left:
            self._check()
            batches = reader.poll(wait_s).batches
            wait_s = SHORT_POLL_S if batches else min(2 * wait_s, POLL_S)
            for messages in batches.values():
                yield from messages

    def pick(self, part: Partition, offsets: Sequence[int]) -> Iterator[Any | None]:
        """The message at each offset, or None if there is none. All are below the stable offset."""
        for run in _runs(offsets):
            messages = self._kept(part, OffsetRange(run[0], run[-1] + 1))
            message = next(messages, None)
            for offset in run:
                while message is not None and message.offset() < offset:
                    message = next(messages, None)
                yield message if message is not None and message.offset() == offset else None

    def close(self) -> None:
        self._sparse.close()
        self._dense.close()

    def _kept(self, part: Partition, offsets: OffsetRange) -> Iterator[Any]:
        """Like `read`, but deleted records end it."""
        try:
            yield from self.read(part, offsets)
        except ClientError as error:
            if error.code != RECORDS_DELETED:
                raise


def _runs(offsets: Sequence[int]) -> list[list[int]]:
    """Groups of rising offsets that are close enough for one read."""
    runs: list[list[int]] = []
    for offset in offsets:
        if not (runs and 0 < offset - runs[-1][-1] <= GAP_RECORDS):
            runs.append([])
        runs[-1].append(offset)
    return runs
