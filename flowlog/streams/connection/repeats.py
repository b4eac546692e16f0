"""Lets a `table.changes` subscription (feed) skip changelog rows that were rewritten unchanged.

Compaction may remove a change before a slow feed reads it, because the row was written again. Then the
repeated row is the only news of it. Such a removal leaves a gap in the offsets, and the repeated row is in
the log by the time that the feed meets the gap. So after a gap, the feed keeps all repeated rows that are in
the log already. The marker after a commit's last record is no gap; an aborted transaction is.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.restore_start import REPEAT_HEADER

from .following import Batch, Offsets


class Repeats:
    """A detector of the rows that were written to one changelog again, unchanged.

    It must see every batch, beginning with the empty one that has the start offsets.
    """

    def __init__(self, topic: str, end_offsets: Callable[[Collection[Partition]], Offsets]) -> None:
        self._topic = topic
        self._end_offsets = end_offsets
        self._expected: dict[int, int] = {}
        self._after_gap: set[int] = set()
        """Partitions whose end has not been looked up since a gap."""
        self._kept_below: dict[int, int] = {}

    def note(self, batch: Batch) -> None:
        expected = self._expected
        for record in batch.records:
            if record.offset > expected.get(record.partition, 0):
                self._after_gap.add(record.partition)
            expected[record.partition] = record.offset + (2 if record.key == INPUTS_KEY else 1)
        for part, offset in batch.offsets.items():
            expected.setdefault(part.number, offset)

    def look_up_ends(self) -> None:
        """Fetch the end offsets of the partitions that have had a gap.

        Call it before `is_repeat`. It blocks if there was a gap.
        """
        if self._after_gap:
            with suppress(ClientError):  # Repeated rows are kept until the cluster answers.
                ends = self._end_offsets(
                    [Partition(self._topic, number) for number in self._after_gap]
                )
                self._kept_below |= {part.number: end for part, end in ends.items()}
                self._after_gap.clear()

    def is_repeat(self, record: ReceivedRecord) -> bool:
        return (
            bool(record.headers)
            and REPEAT_HEADER in dict(record.headers)
            and record.partition not in self._after_gap
            and record.offset >= self._kept_below.get(record.partition, 0)
        )
