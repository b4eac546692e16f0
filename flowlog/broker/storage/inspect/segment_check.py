"""Log inspection: checks a segment's `.log` file with its indexes, in one pass."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from struct import Struct
from typing import Final, NamedTuple

from flowlog.broker.storage.files.file_system import ReadableFile, ReadableFiles, read_file
from flowlog.broker.storage.files.names import (
    LOG,
    OFFSET_INDEX,
    TIME_INDEX,
    TRANSACTION_INDEX,
    file_name,
)
from flowlog.broker.storage.inspect.findings import Finding, LostOffsets, PartitionContext
from flowlog.broker.storage.lenient_scan import ScannedBatch, Unreadable, scan
from flowlog.broker.storage.segment.next_batch import NextBatch
from flowlog.records.batch import NO_TIMESTAMP, CorruptBatchError

from .batch_check import EpochCheck, OffsetCheck, TransactionCheck, check_content

OFFSET_ENTRY: Final = Struct(">ii")
TIME_ENTRY: Final = Struct(">qi")


class OffsetEntry(NamedTuple):
    """An entry of an `.index` file, and where it stands in it. The offset is absolute."""

    at: int
    last_offset: int
    position: int


class TimeEntry(NamedTuple):
    """An entry of a `.timeindex` file, and where it stands in it. The offset is absolute."""

    at: int
    timestamp_ms: int
    last_offset: int


def offset_entries(data: bytes, base_offset: int) -> list[OffsetEntry]:
    """The whole entries of an `.index` file."""
    whole = memoryview(data)[: len(data) - len(data) % OFFSET_ENTRY.size]
    return [
        OffsetEntry(i * OFFSET_ENTRY.size, base_offset + relative, position)
        for i, (relative, position) in enumerate(OFFSET_ENTRY.iter_unpack(whole))
    ]


def time_entries(data: bytes, base_offset: int) -> list[TimeEntry]:
    """The whole entries of a `.timeindex` file."""
    whole = memoryview(data)[: len(data) - len(data) % TIME_ENTRY.size]
    return [
        TimeEntry(i * TIME_ENTRY.size, timestamp_ms, base_offset + relative)
        for i, (timestamp_ms, relative) in enumerate(TIME_ENTRY.iter_unpack(whole))
    ]


class OffsetIndexCheck:
    """A check of an `.index` file.

    Each entry's position must start a batch that ends with its offset.
    """

    def __init__(self, path: str, data: bytes, base_offset: int) -> None:
        self._path = path
        self._odd_bytes = len(data) % OFFSET_ENTRY.size
        self._size = len(data)
        entries = offset_entries(data, base_offset)
        self._in_order = entries
        self._open = sorted(entries, key=lambda entry: entry.position, reverse=True)

    def on_batch(self, batch: ScannedBatch) -> Iterator[Finding]:
        while self._open and self._open[-1].position <= batch.position:
            entry = self._open.pop()
            if entry.position < batch.position:
                yield self._finding(entry, f"no batch starts at position {entry.position}")
            elif entry.last_offset != batch.header.last_offset:
                yield self._finding(
                    entry,
                    f"offset {entry.last_offset}, but the batch at position {entry.position} "
                    f"ends with {batch.header.last_offset}",
                )

    def finish(self, *, is_whole: bool) -> Iterator[Finding]:
        """Run the final checks. `is_whole`: the log file could be read to its end."""
        for entry in self._open if is_whole else ():
            yield self._finding(entry, f"position {entry.position} is past the log file's end")
        for before, entry in zip(self._in_order, self._in_order[1:], strict=False):
            if entry.last_offset <= before.last_offset or entry.position <= before.position:
                yield self._finding(entry, "does not ascend from the entry before it")
        if self._odd_bytes:
            at = self._size - self._odd_bytes
            yield Finding(self._path, at, f"{self._odd_bytes} bytes are not a whole index entry")

    def _finding(self, entry: OffsetEntry, what: str) -> Finding:
        return Finding(self._path, entry.at, f"index entry: {what}")


class TimeIndexCheck:
    """A check of a `.timeindex` file.

    Each entry must hold the largest timestamp so far and the last offset of the first batch with
    it. The last entry has the segment's largest.
    """

    def __init__(self, path: str, data: bytes, base_offset: int) -> None:
        self._path = path
        self._odd_bytes = len(data) % TIME_ENTRY.size
        self._size = len(data)
        self._in_order = time_entries(data, base_offset)
        self._open = sorted(self._in_order, key=lambda entry: entry.last_offset, reverse=True)
        self._largest_ms = NO_TIMESTAMP

    def on_batch(self, batch: ScannedBatch) -> Iterator[Finding]:
        last_offset = batch.header.last_offset
        max_timestamp_ms = batch.header.max_timestamp_ms
        is_largest = max_timestamp_ms > self._largest_ms
        self._largest_ms = max(self._largest_ms, max_timestamp_ms)
        while self._open and self._open[-1].last_offset <= last_offset:
            entry = self._open.pop()
            if entry.last_offset < last_offset:
                yield self._finding(entry, f"no batch ends with offset {entry.last_offset}")
            elif entry.timestamp_ms != max_timestamp_ms or not is_largest:
                yield self._finding(
                    entry,
                    f"timestamp {entry.timestamp_ms} at offset {last_offset}, but its batch has "
                    f"{max_timestamp_ms} and the largest up to there is {self._largest_ms}",
                )

    def finish(self, *, is_whole: bool) -> Iterator[Finding]:
        """Run the final checks. `is_whole`: the log file could be read to its end."""
        for entry in self._open if is_whole else ():
            yield self._finding(entry, f"offset {entry.last_offset} is past the segment's end")
        for before, entry in zip(self._in_order, self._in_order[1:], strict=False):
            if entry.timestamp_ms <= before.timestamp_ms or entry.last_offset <= before.last_offset:
                yield self._finding(entry, "does not ascend from the entry before it")
        last_ms = self._in_order[-1].timestamp_ms if self._in_order else NO_TIMESTAMP
        if is_whole and last_ms < self._largest_ms:
            yield Finding(
                self._path,
                self._size,
                f"ends before the segment's largest timestamp, {self._largest_ms}",
            )
        if self._odd_bytes:
            at = self._size - self._odd_bytes
            yield Finding(self._path, at, f"{self._odd_bytes} bytes are not a whole index entry")

    def _finding(self, entry: TimeEntry, what: str) -> Finding:
        return Finding(self._path, entry.at, f"time index entry: {what}")


TAIL_ATTEMPTS: Final = 5
"""How often the unreadable end of a growing log is reread before it counts as damage."""
OFFSET_MAX: Final = 2**63 - 1
IN_MOTION: Final = " (the growing end of a log in use)"

IndexCheck = OffsetIndexCheck | TimeIndexCheck


class SegmentCheck:
    """A check of one partition's segments, one after the other."""

    def __init__(
        self,
        files: ReadableFiles,
        directory: str,
        context: PartitionContext,
        *,
        epochs: list[tuple[int, int]] | None,
    ) -> None:
        """`epochs`: the leader epoch checkpoint's entries; None: there is no readable one."""
        self._files = files
        self._directory = directory
        self._known = context
        self.epochs = EpochCheck(epochs, context)
        self.offsets = OffsetCheck(is_compacted=context.is_compacted)
        self._transactions = TransactionCheck(is_compacted=context.is_compacted)
        self.has_unknown = False
        """There were batches whose headers cannot be trusted."""

    def check(self, base_offset: int, *, is_growing: bool) -> Iterator[Finding]:
        """Findings in the segment's files. `is_growing`: the last of a log in use."""
        path = self._path(base_offset, LOG)
        try:
            file = self._files.open(path)
        except FileNotFoundError as error:
            self.offsets.forget()
            if not self._known.is_in_use:  # Else it was deleted since the folder was listed.
                yield Finding(path, None, str(error.strerror))
            return
        except OSError as error:
            yield Finding(path, None, f"cannot be read: {error.strerror or error}")
            return
        try:
            yield from self._check_open(path, file, base_offset, is_growing)
        except OSError as error:
            yield Finding(path, None, f"cannot be read: {error.strerror or error}")
        finally:
            file.close()

    def _check_open(
        self, path: str, file: ReadableFile, base_offset: int, is_growing: bool
    ) -> Iterator[Finding]:
        what = self.offsets.start_segment(base_offset)
        if what:
            yield Finding(path, 0, what)
        size_bytes = file.size_bytes()
        self._known.tally.segment_count += 1
        self._known.tally.size_bytes += size_bytes
        # The active segment's on-disk indexes are stale and never read.
        indexes: list[IndexCheck] = []
        if not is_growing:
            yield from self._open_indexes(indexes, base_offset, is_empty=not size_bytes)
        is_whole = True
        self._transactions.start_segment(base_offset)
        good_to = base_offset
        is_lost = False
        start: int | None = 0
        while start is not None:
            items = self._scan(file, size_bytes, is_growing, start)
            start = None
            for item in items:
                if isinstance(item, Unreadable):
                    is_whole = False
                    is_lost = True
                    self.has_unknown = True
                    self.offsets.on_damage(None)
                    self._transactions.on_damage()
                    what = item.what + (IN_MOTION if is_growing else "")
                    yield Finding(path, item.position, what)
                    start = _next_good(file, size_bytes, item.position, good_to)
                    continue
                if item.crc_ok:
                    if is_lost:
                        lost = LostOffsets(path, good_to, item.header.base_offset)
                        self._known.tally.lost.append(lost)
                    good_to = item.header.next_offset
                is_lost = not item.crc_ok
                yield from self._check_batch(path, file, item, base_offset)
                for index in indexes:
                    yield from index.on_batch(item)
        for index in indexes:
            yield from index.finish(is_whole=is_whole)
        if not is_growing:
            yield from self._check_transactions(base_offset)

    def _check_batch(
        self, path: str, file: ReadableFile, batch: ScannedBatch, base_offset: int
    ) -> Iterator[Finding]:
        self._known.tally.batch_count += 1
        what = check_content(file, batch, decode_records=self._known.decode_records)
        if what:
            yield Finding(path, batch.position, what)
        if not batch.crc_ok:
            self.has_unknown = True
            self.offsets.on_damage(batch.header)
            self._transactions.on_damage()
            return
        self._transactions.on_batch(file, batch)
        what = self.offsets.on_batch(batch.header, base_offset)
        what = what or self.epochs.on_batch(batch.header)  # Only if the offset is valid.
        if what:
            yield Finding(path, batch.position, what)

    def _scan(
        self, file: ReadableFile, size_bytes: int, is_growing: bool, position: int
    ) -> Iterator[ScannedBatch | Unreadable]:
        """Yield batches from `position` on; retry a growing file's partial tail a few times."""
        attempts = TAIL_ATTEMPTS if is_growing else 1
        for attempt in range(attempts):
            for item in scan(file, size_bytes, start=position):
                is_last_attempt = attempt == attempts - 1
                if isinstance(item, Unreadable):
                    if is_last_attempt:
                        yield item
                    break
                if not item.crc_ok and item.end >= size_bytes and not is_last_attempt:
                    break  # May be half written yet.
                yield item
                position = item.end
            else:
                return
            self._known.settle()
            size_bytes = file.size_bytes()

    def _open_indexes(
        self, indexes: list[IndexCheck], base_offset: int, *, is_empty: bool
    ) -> Iterator[Finding]:
        path = self._path(base_offset, OFFSET_INDEX)
        try:
            data = read_file(self._files, path)
            indexes.append(OffsetIndexCheck(path, data, base_offset))
            path = self._path(base_offset, TIME_INDEX)
            data = read_file(self._files, path)
            indexes.append(TimeIndexCheck(path, data, base_offset))
        except FileNotFoundError:
            was_deleted = not self._files.exists(self._path(base_offset, LOG))
            if not is_empty and not was_deleted:
                yield Finding(path, None, "is missing")
        except OSError as error:
            yield Finding(path, None, f"cannot be read: {error.strerror or error}")

    def _check_transactions(self, base_offset: int) -> Iterator[Finding]:
        path = self._path(base_offset, TRANSACTION_INDEX)
        data = b""  # Where nothing was aborted there is no file.
        with suppress(OSError):  # Read errors are reported by the file's own check.
            data = read_file(self._files, path)
        yield from self._transactions.finish_segment(path, data)

    def _path(self, base_offset: int, suffix: str) -> str:
        return f"{self._directory}/{file_name(base_offset, suffix)}"


def _next_good(file: ReadableFile, size_bytes: int, damaged: int, next_offset: int) -> int | None:
    """The position of the next valid batch after the damage; None if there is none."""
    following = NextBatch(file, size_bytes, next_offset=next_offset, bound_offset=OFFSET_MAX)
    try:
        return following.find(damaged).position
    except CorruptBatchError:  # The file got shorter meanwhile.
        return None
