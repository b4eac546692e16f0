"""Log inspection. Checks on each scanned batch: checksum, offsets, leader epochs, records.

It also compares each segment's abort markers with its index of aborted transactions.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from flowlog.broker.storage.epoch_cache import UNDEFINED_EPOCH, LeaderEpochCache
from flowlog.broker.storage.files.file_system import ReadableFile
from flowlog.broker.storage.inspect.findings import Finding, PartitionContext
from flowlog.broker.storage.inspect.small_files import AbortedEntry, aborted_entries
from flowlog.broker.storage.lenient_scan import ScannedBatch, whole_batch
from flowlog.broker.storage.segment.index import RELATIVE_OFFSET_MAX
from flowlog.records.batch import (
    CODEC_MASK,
    NO_TIMESTAMP,
    Codec,
    CorruptBatchError,
    DecompressedTooLargeError,
    RecordBatchView,
)
from flowlog.records.markers import ControlType, read_end_marker
from flowlog.records.record import iter_records

MAX_DECOMPRESSED_BYTES: Final = 1 << 30


def check_content(file: ReadableFile, batch: ScannedBatch, *, decode_records: bool) -> str:
    """What is wrong with the batch itself; "" if nothing is."""
    header = batch.header
    if not batch.crc_ok:
        return f"checksum mismatch in the batch at offset {header.base_offset}"
    if header.last_offset_delta < 0 or not 0 <= header.record_count <= header.last_offset_delta + 1:
        return f"{header.record_count} records over an offset delta of {header.last_offset_delta}"
    if header.attributes & CODEC_MASK > Codec.ZSTD:
        return f"codec {header.attributes & CODEC_MASK} is unknown"
    if decode_records:
        return _check_records(file, batch)
    return ""


def _check_records(file: ReadableFile, batch: ScannedBatch) -> str:
    last_offset = batch.header.base_offset - 1
    try:
        whole = whole_batch(file, batch)
        for record in iter_records(whole, max_decompressed_bytes=MAX_DECOMPRESSED_BYTES):
            if record.offset <= last_offset:
                return f"record offset {record.offset} follows {last_offset}"
            last_offset = record.offset
    except (CorruptBatchError, DecompressedTooLargeError) as error:
        return f"records cannot be read: {error}"
    return ""


class OffsetCheck:
    """A check that a partition's offsets are contiguous, or just ascending if it is compacted."""

    def __init__(self, *, is_compacted: bool) -> None:
        self.next_offset: int | None = None
        """Exclusive end of the offsets seen so far; None before the first segment."""
        self._alternative: int | None = None
        self._is_unsure = False
        self._is_compacted = is_compacted

    def start_segment(self, base_offset: int) -> str:
        """What is wrong with a segment's base offset; "" if nothing is."""
        expected = self.next_offset
        self.next_offset = base_offset
        is_expected = self._is_unsure or base_offset == self._alternative
        self._alternative = None
        self._is_unsure = False
        if expected is None or base_offset == expected or is_expected:
            return ""
        if base_offset < expected:
            return f"the segment begins at {base_offset}, the one before it ends at {expected}"
        if self._is_compacted:
            return ""
        return f"offsets {expected} to {base_offset - 1} are missing before the segment"

    def forget(self) -> None:
        """A segment disappeared: accept any base offset for the next one."""
        self.next_offset = self._alternative = None

    def on_damage(self, header: RecordBatchView | None) -> None:
        """Corrupt data cannot be trusted, so allow a gap before the next batch."""
        if header is not None:
            assert self.next_offset is not None, "start_segment comes first"
            self.next_offset = max(self.next_offset, header.base_offset)
        self._is_unsure = True

    def on_batch(self, header: RecordBatchView, segment_base: int) -> str:
        """What is wrong with a batch's offsets; "" if nothing is."""
        expected = self.next_offset
        assert expected is not None, "start_segment comes first"
        self.next_offset = header.next_offset
        wrong_base = self._is_wrong(header.base_offset, expected)
        # After a wrong base offset, later batches may continue from the correct one.
        self._alternative = expected + header.last_offset_delta + 1 if wrong_base else None
        self._is_unsure = False
        if wrong_base:
            return f"base offset {header.base_offset} where {expected} was expected"
        if header.last_offset - segment_base > RELATIVE_OFFSET_MAX:
            return f"offset {header.last_offset} is too far from the segment's {segment_base}"
        # A batch without records or timestamp is a placeholder for offsets lost in a salvage.
        was_salvaged = not header.record_count and header.max_timestamp_ms == NO_TIMESTAMP
        is_dense = header.record_count > header.last_offset_delta
        if not (is_dense or was_salvaged or self._is_compacted):
            return (
                f"{header.record_count} records over {header.last_offset_delta + 1} offsets, "
                "and the topic is not compacted"
            )
        return ""

    def _is_wrong(self, base_offset: int, expected: int) -> bool:
        if base_offset in (expected, self._alternative):
            return False
        return base_offset < expected or not (self._is_compacted or self._is_unsure)


class EpochCheck:
    """A check that leader epochs never decrease and match the checkpoint."""

    def __init__(self, checkpoint: list[tuple[int, int]] | None, context: PartitionContext) -> None:
        """`checkpoint`: entries (epoch, start offset); None: there is no readable one."""
        self._entries = checkpoint or []
        self._cache = None if checkpoint is None else LeaderEpochCache(checkpoint)
        self._first = checkpoint[0][0] if checkpoint else UNDEFINED_EPOCH
        self._log_start_offset = context.log_start_offset
        self._is_in_use = context.is_in_use
        self._is_compacted = context.is_compacted
        self._first_offsets: dict[int, int] = {}
        self._latest = UNDEFINED_EPOCH
        self._reported: tuple[int, int] | None = None

    def on_batch(self, header: RecordBatchView) -> str:
        """What is wrong with a batch's leader epoch; "" if nothing, or if just reported."""
        epoch = header.leader_epoch
        latest = self._latest
        self._first_offsets.setdefault(epoch, header.base_offset)
        self._latest = max(epoch, latest)
        if epoch < latest:
            return f"leader epoch {epoch} follows {latest}"
        for offset in (header.base_offset, header.last_offset):
            expected = self._expected(offset, epoch)
            if expected != epoch:
                has_changed = self._reported != (epoch, expected)
                self._reported = epoch, expected
                what = f"leader epoch {epoch}, the checkpoint has {expected} for offset {offset}"
                return what if has_changed else ""
        self._reported = None
        return ""

    def finish(self, log_end_offset: int) -> Iterator[str]:
        """Yield the checkpoint's problems, after all batches were seen."""
        if self._is_in_use:
            return
        for i, (epoch, start_offset) in enumerate(self._entries):
            first = self._first_offsets.get(epoch)
            if start_offset > log_end_offset:
                yield f"epoch {epoch} starts at {start_offset}, the log ends at {log_end_offset}"
            elif self._is_compacted or start_offset == log_end_offset:
                continue
            elif first is None:
                yield f"epoch {epoch} starts at {start_offset}, but no batch has that epoch"
            elif start_offset != first and not (i == 0 and self._may_begin(start_offset, first)):
                yield f"epoch {epoch} starts at {start_offset}, its first batch is at {first}"

    def _may_begin(self, start_offset: int, first: int) -> bool:
        """Whether the oldest epoch was cut to `start_offset` with the records before it."""
        return first < start_offset and self._log_start_offset in (None, start_offset)

    def _expected(self, offset: int, epoch: int) -> int:
        """The epoch that the checkpoint demands at an offset; `epoch` itself where it cannot."""
        if self._cache is None or (self._is_in_use and epoch > self._cache.latest_epoch):
            return epoch
        start = self._log_start_offset
        if start is not None and offset < start:
            return epoch  # Deleted already; the checkpoint has forgotten it.
        expected = self._cache.epoch_for_offset(offset)
        is_before_all = expected == UNDEFINED_EPOCH and 0 <= epoch <= self._first
        return epoch if is_before_all and start is None else expected


class Abort(NamedTuple):
    """An abort marker in the log. Offsets inclusive, except `last_stable_offset`.

    `first_offset` is None where no record of the transaction is there.
    """

    producer_id: int
    first_offset: int | None
    last_offset: int
    last_stable_offset: int


class TransactionCheck:
    """A check of each segment's transaction index, which follows one partition's transactions."""

    def __init__(self, *, is_compacted: bool) -> None:
        self._open: dict[int, int] = {}  # first offset by producer id, ascending
        self._aborts: list[Abort] = []
        self._is_partial = is_compacted
        """There may have been records that are not there any more, or cannot be read."""
        self._segment_is_whole = True
        self._is_first = True

    def start_segment(self, base_offset: int) -> None:
        self._aborts = []
        self._segment_is_whole = True
        self._is_partial = self._is_partial or (self._is_first and base_offset > 0)
        self._is_first = False

    def on_damage(self) -> None:
        """Record that part of the segment is corrupt."""
        self._segment_is_whole = False
        self._is_partial = True

    def on_batch(self, file: ReadableFile, batch: ScannedBatch) -> None:
        """Process a batch with a valid checksum."""
        header = batch.header
        if not header.is_transactional or not header.has_producer_id:
            return
        if not header.is_control:
            self._open.setdefault(header.producer_id, header.base_offset)
            return
        try:
            marker = read_end_marker(whole_batch(file, batch))
        except CorruptBatchError:
            self.on_damage()
            return
        if marker is None:
            return
        first_offset = self._open.pop(header.producer_id, None)
        if marker.type is ControlType.ABORT:
            stable = next(iter(self._open.values()), header.next_offset)
            self._aborts.append(Abort(header.producer_id, first_offset, header.last_offset, stable))

    def finish_segment(self, path: str, data: bytes) -> Iterator[Finding]:
        """Compare the segment's transaction index (b"" if it has none) with its markers."""
        entries = {entry.last_offset: entry for entry in aborted_entries(data)}
        for abort in self._aborts:
            entry = entries.get(abort.last_offset)
            what = ""
            if entry is None and abort.first_offset is not None:
                what = f"producer {abort.producer_id}, marker at {abort.last_offset}: is missing"
            elif entry is not None and self._may_be(entry, abort):
                del entries[abort.last_offset]
                what = self._difference(entry, abort)
            if what:
                at = None if entry is None else entry.at
                yield Finding(path, at, f"aborted transaction: {what}")
        for entry in entries.values() if self._segment_is_whole else ():
            what = f"no marker at {entry.last_offset} aborts a transaction of producer {entry.producer_id}"
            yield Finding(path, entry.at, f"aborted transaction: {what}")

    def _may_be(self, entry: AbortedEntry, abort: Abort) -> bool:
        """Whether the entry can match this marker; not if it is known to have aborted nothing."""
        is_known = abort.first_offset is not None or self._is_partial
        return is_known and entry.producer_id == abort.producer_id

    def _difference(self, entry: AbortedEntry, abort: Abort) -> str:
        first = abort.first_offset
        is_earlier = first is None or entry.first_offset < first
        if entry.first_offset != first and not (self._is_partial and is_earlier):
            return f"starts at {entry.first_offset}, but its first record is {first}"
        if entry.last_stable_offset != abort.last_stable_offset and not self._is_partial:
            return (
                f"stable up to {entry.last_stable_offset}, "
                f"but the log was stable up to {abort.last_stable_offset}"
            )
        return ""
