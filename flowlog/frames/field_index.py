"""SQL and dataframes: an in-memory index that lets a filter such as `time >= X` skip a topic's start.

It finds the offset before which the field is below X in every record.

Records need not be in the order of that field, so only a scan can tell. Each scan leaves checkpoints for
the next one. That starts at a checkpoint's record, and so notices if the log has been replaced.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from operator import attrgetter
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from flowlog.client.offsets import OffsetRange

from .source import ColumnsChangedError

SPACING: Final = 512
"""The records between the checkpoints of a topic, in all partitions together."""
_CHECKPOINTS_MAX: Final = 256
"""For each partition. Beyond that, every other one of the older half is dropped."""
_LEAST: Final = -(2**63)


class _Checkpoint(NamedTuple):
    """A record at which a later scan may start.

    `greatest`: the field's maximum up to the record at `offset`, which `fingerprint` identifies.
    """

    offset: int
    greatest: int
    fingerprint: int


FieldIndex = dict[int, list[_Checkpoint]]
"""By partition. They cover it from its start."""


class IndexedScan:
    """One scan for the records from a value on: where it starts, and what it adds to the index."""

    def __init__(
        self,
        index: FieldIndex,
        ranges: Mapping[int, OffsetRange],
        starts: Mapping[int, int],
        low: int,
    ) -> None:
        """`starts`: the partitions' first offsets."""
        self.ranges = dict(ranges)
        """What is left to read."""
        self._index = index
        self._spacing = max(16, SPACING // max(1, len(ranges)))
        self._new: FieldIndex = {}
        self._greatest: dict[int, int] = {}
        self._unchecked: dict[int, _Checkpoint] = {}
        for number, wanted in ranges.items():
            known = [
                checkpoint for checkpoint in index.get(number, ()) if checkpoint.offset < wanted.end
            ]
            skipped = known[: bisect_left(known, low, key=attrgetter("greatest"))]
            if skipped and skipped[-1].offset >= wanted.start:
                self.ranges[number] = OffsetRange(skipped[-1].offset, wanted.end)
                self._unchecked[number] = skipped[-1]
                self._new[number] = skipped
                self._greatest[number] = skipped[-1].greatest
            elif wanted.start <= starts[number]:
                self._new[number] = []
                self._greatest[number] = _LEAST

    def note(self, raw: Any, values: Any) -> None:
        """Take the next raw batch, and its field as integers. Raises ColumnsChangedError."""
        runs = pc.run_end_encode(raw["partition"])
        begin = 0
        for number, end in zip(runs.values.to_pylist(), runs.run_ends.to_pylist(), strict=True):
            if number in self._new:
                self._note_run(number, raw[begin:end], values[begin:end])
            begin = end

    def _note_run(self, number: int, raw: Any, values: Any) -> None:
        checkpoints = self._new[number]
        greatest = pc.cumulative_max(values.fill_null(_LEAST), start=self._greatest[number])
        self._greatest[number] = greatest[-1].as_py()
        if (first := self._unchecked.pop(number, None)) and _fingerprint(
            raw, 0
        ) != first.fingerprint:
            self._fail()
        due = checkpoints[-1].offset + self._spacing if checkpoints else 0
        for at in range(max(0, due - raw["offset"][0].as_py()), len(raw), self._spacing):
            checkpoint = raw["offset"][at].as_py(), greatest[at].as_py(), _fingerprint(raw, at)
            checkpoints.append(_Checkpoint(*checkpoint))
            if len(checkpoints) > _CHECKPOINTS_MAX:
                del checkpoints[1 : _CHECKPOINTS_MAX // 2 : 2]

    def finish(self) -> None:
        """All ranges are read. Raises ColumnsChangedError."""
        if self._unchecked:
            self._fail()
        self._index.update(self._new)

    def _fail(self) -> None:
        self._index.clear()
        raise ColumnsChangedError("records that an earlier statement read are gone", lambda: None)


def as_integers(column: Any) -> Any:
    """See `FieldRange`."""
    return (column.cast(pa.int32()) if pa.types.is_date32(column.type) else column).cast(pa.int64())


def _fingerprint(raw: Any, at: int) -> int:
    return hash(tuple(raw[name][at].as_py() for name in ("offset", "timestamp_ms", "value")))
