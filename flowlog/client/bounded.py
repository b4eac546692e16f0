"""Reads offset ranges of partitions to their ends, without a consumer group.

It times out if a read makes no progress, and detects records that were deleted before they were read.

A range ends at its last offset, whether a record, a marker or a hole is there. If it reaches beyond an
open transaction, the read waits for that transaction; `stable_ranges` end before the open ones.
"""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing
from math import inf
from typing import Any, Final, Protocol

from flowlog.base.logs import RARELY

from .errors import TIMED_OUT, UNSUPPORTED, ClientError, is_transient
from .offsets import OffsetRange, Partition
from .polling import PartitionReader, Polled
from .records import ReceivedRecord
from .settings import ClientSettings

log: Final = logging.getLogger("flowlog.client")

RECORDS_DELETED: Final = "RECORDS_DELETED"
NO_END: Final = 2**63 - 1
"""The end of a range that the caller ends, as at a record that it knows to be there."""
POLL_S: Final = 0.02
POLL_RECORDS: Final = 5_000

OnDeleted = Callable[[Partition, OffsetRange], object]


class Clock(Protocol):
    """The interface of a clock: the system's, or a simulation's."""

    def now_ms(self) -> int:
        """Milliseconds since 1970; it may jump."""

    def thread_time_s(self) -> float:
        """The processor time that the calling thread has used."""

    def monotonic_s(self) -> float:
        """Seconds since any moment, for timeouts; it never goes back."""

    def sleep(self, duration_s: float) -> None:
        """Let time pass."""


class LogAccess(Protocol):
    """The interface through which a `BoundedReader` gets a cluster's offsets and records."""

    settings: ClientSettings
    clock: Clock

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        """From the first offset to the high watermark."""

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        """Where a reader of committed records stops."""

    def open_reader(
        self, *, is_strict: bool = False, is_sparse: bool = False, logs_gaps: bool = True
    ) -> PartitionReader:
        """`is_strict`: its `poll` raises errors that may pass, instead of logging them.

        `is_sparse`: it fetches little at a time, as it will seek often.
        `logs_gaps`: false if the caller finds deleted records itself. librdkafka always logs them.
        """


def stable_ranges(logs: LogAccess, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
    """All that can be read now without waiting for a transaction."""
    held = logs.offset_ranges(parts)
    ends = logs.stable_offsets(parts)
    return {part: OffsetRange(held[part].start, ends[part]) for part in parts}


class ReadBounds:
    """The offset ranges that are left to read.

    A caller that fetches by itself, as in whole batches, uses it alone.
    """

    def __init__(
        self,
        ranges: Mapping[Partition, OffsetRange],
        patience_s: float,
        on_deleted: OnDeleted | None,
    ) -> None:
        """`on_deleted` gets the offsets that are gone. Without it, they are an error."""
        self.left = {part: offsets for part, offsets in ranges.items() if offsets.record_count > 0}
        self._patience_s = patience_s
        self._waited_s = 0.0
        self._on_deleted = on_deleted

    def advance(self, part: Partition, next_offset: int) -> None:
        """All records before this offset have been read."""
        if (old := self.left.get(part)) and next_offset > old.start:
            self._waited_s = 0.0
            self.left[part] = OffsetRange(next_offset, old.end)
            if next_offset >= old.end:
                del self.left[part]

    def note_wait(self, duration_s: float, problem: object) -> None:
        """Raises ClientError, TIMED_OUT, once the waits since the last progress exceed the patience."""
        self._waited_s += min(duration_s, 1.0)  # The process may have been stopped.
        if self.left and self._waited_s > self._patience_s:
            part = min(self.left)
            message = f"cannot read {part} at offset {self.left[part].start}: {problem}"
            raise ClientError(message, code=TIMED_OUT)

    def note_loss(self, part: Partition, resumed_offset: int) -> None:
        """The partition lacks the next offset. Raises RECORDS_DELETED unless the read may skip ahead."""
        left = self.left[part]
        if self._on_deleted is None or resumed_offset <= left.start:
            raise ClientError(
                f"{part} lost its records at offset {left.start} before they were read",
                code=RECORDS_DELETED,
                hint="try again; if its retention deletes them, read only later records",
            )
        self._on_deleted(part, OffsetRange(left.start, min(resumed_offset, left.end)))
        self.advance(part, resumed_offset)


class BoundedReader(ReadBounds):
    """A reader of partitions' offset ranges, which reads each to its end.

    Iterate over it for all messages, or `poll` and `close` it. It connects at the first poll.
    """

    def __init__(
        self,
        logs: LogAccess,
        ranges: Mapping[Partition, OffsetRange],
        *,
        patience_s: float | None = None,
        on_deleted: OnDeleted | None = None,
        is_sparse: bool = False,
    ) -> None:
        """`patience_s`: how long it waits without progress; by default the client's timeout."""
        super().__init__(ranges, patience_s or logs.settings.timeout_s, on_deleted)
        self._logs = logs
        self._is_sparse = is_sparse
        self._reader: PartitionReader | None = None
        self._is_assigned = False
        self._may_fall_back = True
        self._problem: object = "no response"

    def __iter__(self) -> Iterator[Any]:
        with closing(self):
            for messages in self.batches():
                yield from messages

    def batches(self) -> Iterator[Sequence[Any]]:
        """The messages in lists, each of one partition. A poll without any gives an empty list."""
        with closing(self):
            while self.left:
                yield from self.poll().batches.values() or [[]]

    def poll(self, timeout_s: float = POLL_S, *, limit: int = POLL_RECORDS) -> Polled:
        """The next messages of the ranges, each partition's in order, and the ends that it has met.

        Raises:
            ClientError: TIMED_OUT, RECORDS_DELETED, or the cluster's refusal.
        """
        clock = self._logs.clock
        before = dict(self.left)
        started_s = clock.monotonic_s()
        try:
            polled = self._fetch(timeout_s, limit) if self.left else Polled()
        except ClientError as error:
            self._is_assigned = False  # The messages of that poll are lost.
            if error.code == "OFFSET_OUT_OF_RANGE":  # The log was truncated.
                raise ClientError(str(error), code=RECORDS_DELETED) from None
            if error.code == UNSUPPORTED and self._may_fall_back:
                self._may_fall_back = False
                self.close()  # The next reader is librdkafka's, which knows older formats.
                return Polled()
            if not is_transient(error):
                raise
            log.warning("%s", error, extra=RARELY)
            polled = Polled()
            self._problem = error
        if self.left and self.left == before and (self._patience_s < inf or not self._is_assigned):
            clock.sleep(max(0.0, started_s + timeout_s - clock.monotonic_s()))
            self.note_wait(clock.monotonic_s() - started_s, self._problem)
        return polled

    def add(self, ranges: Mapping[Partition, OffsetRange]) -> None:
        """Read these ranges too, in place of what is left of their partitions."""
        self.left |= {part: offsets for part, offsets in ranges.items() if offsets.record_count > 0}
        self._is_assigned = False
        self._waited_s = 0.0

    def stop(self, part: Partition) -> None:
        """Read no more of this partition."""
        if self.left.pop(part, None) and self._reader is not None and self._is_assigned:
            self._reader.unassign((part.topic, part.number))

    def close(self) -> None:
        reader = self._reader
        self._reader = None
        self._is_assigned = False
        if reader is not None:
            reader.close()

    def _fetch(self, timeout_s: float, limit: int) -> Polled:
        reader = self._reader = self._reader or self._logs.open_reader(
            is_strict=True, is_sparse=self._is_sparse, logs_gaps=False
        )
        if not self._is_assigned:
            reader.assign({(p.topic, p.number): offsets.start for p, offsets in self.left.items()})
            self._is_assigned = True
        limit = min(limit, sum(offsets.record_count for offsets in self.left.values()))
        polled = reader.poll(timeout_s, limit=limit)
        taken = Polled()
        if self._finds_losses(polled):
            return taken
        for part, left in list(self.left.items()):
            key = part.topic, part.number
            if messages := polled.batches.get(key):
                if count := bisect_left(messages, left.end, key=lambda message: message.offset()):
                    taken.batches[key] = messages[:count]
                self.advance(part, messages[-1].offset() + 1)
            if (end := polled.ends.get(key)) is not None:
                taken.ends[key] = min(end, left.end)
                self.advance(part, end)
            if part not in self.left:
                reader.unassign(key)
            elif end is not None and end < reader.seen_ends([key]).get(key, 0):
                self._problem = f"a transaction is open in {part}; see flowlog txn list"
        return taken

    def _finds_losses(self, polled: Polled) -> bool:
        """Readers pass deleted records as they pass markers, so each hole is checked at the leader."""
        holes = {}
        for part, left in self.left.items():
            key = part.topic, part.number
            hole = _first_hole(left.start, polled.batches.get(key, ()), polled.ends.get(key))
            if hole is not None and hole < left.end:
                holes[part] = hole
        for part, held in (self._logs.offset_ranges(holes) if holes else {}).items():
            if not held.start <= holes[part] <= held.end:
                self._is_assigned = False
                self.note_loss(part, held.start)
        return not self._is_assigned


def skip_deleted(_part: Partition, _offsets: OffsetRange) -> None:
    """An `on_deleted` for a reader of whatever the partitions still have."""


def read_records(
    logs: LogAccess, ranges: Mapping[Partition, OffsetRange]
) -> Iterator[ReceivedRecord]:
    """Whatever the partitions still have in these ranges."""
    return map(ReceivedRecord.of, BoundedReader(logs, ranges, on_deleted=skip_deleted))


def _first_hole(offset: int, messages: Sequence[Any], end: int | None) -> int | None:
    """The first offset from `offset` on that the reader has passed; -1 if it has gone back."""
    if messages and messages[0].offset() < offset:
        return -1
    count = bisect_left(
        range(len(messages)), True, key=lambda n: messages[n].offset() != offset + n
    )
    is_whole = count == len(messages) and end in (None, offset + count)
    return None if is_whole else offset + count
