"""Rescanning a whole segment to find its valid batches and damaged ranges.

A checksum covers neither the base offset nor the leader epoch of its batch. Offsets that go
backwards reveal a corrupt base offset. The previous batch is the corrupt one if it left a gap and
the current batch would be contiguous without that gap. Gaps alone prove nothing, since compaction
leaves them, but an unflushed gap right before damage counts as damage too. A leader epoch is
accepted once the next batch agrees with it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.files.file_system import Readable
from flowlog.records.batch import CorruptBatchError

from .batch_scan import Located, scan_batches
from .damage import DamagedRange
from .index import RELATIVE_OFFSET_MAX, OffsetIndex, TimeIndex
from .next_batch import NextBatch

if TYPE_CHECKING:
    from .segment import LogSegment


class ScanStart(NamedTuple):
    """The start of a scan, and the indexes of the batches before that."""

    position: int
    next_offset: int
    offset_index: OffsetIndex
    time_index: TimeIndex


class ScannedEpochs:
    """A collector that puts the leader epochs of scanned batches into a log's epoch cache.

    It goes batch by batch, over one segment after the other.
    """

    def __init__(self, cache: LeaderEpochCache) -> None:
        self._cache = cache
        self._latest: tuple[int, int] | None = None
        """The epoch and base offset of the last batch, if that would start a new epoch."""

    def note(self, epoch: int, base_offset: int) -> None:
        if self._latest is not None and epoch >= self._latest[0]:
            self._cache.assign(*self._latest)
        is_new = epoch > self._cache.latest_epoch
        self._latest = (epoch, base_offset) if is_new else None

    def finish(self) -> None:
        """There are no more batches."""
        if self._latest is not None:
            self._cache.assign(*self._latest)


class SegmentScan:
    """A scan of a segment's batches in order, to find the valid ones and the damage; used once.

    A batch is accepted once the next batch, or the segment's end, is consistent with it.
    """

    def __init__(
        self,
        segment: LogSegment,
        file: Readable,
        *,
        end_offset: int | None,
        index_interval_bytes: int,
        flushed_to: int,
        epochs: ScannedEpochs | None = None,
    ) -> None:
        """`end_offset`: where the next segment starts (exclusive); None if there is none.

        `flushed_to` (exclusive): what lies below was on the disk before.
        """
        self.segment = segment
        self._file = file
        self.size_bytes = segment.size_bytes
        self._end_offset = end_offset
        self._flushed_to = flushed_to
        self._index_interval_bytes = index_interval_bytes
        self._epochs = epochs
        self._start_position = 0
        self._held: Located | None = None
        self._damaged_from: int | None = None
        """The start of the current damage, while no valid batch has been accepted after it."""
        self.reason: CorruptBatchError | None = None
        """The first error found."""
        self.may_be_more = False
        """The end of the file is damaged, and something in it looks like a batch."""

    @property
    def is_torn(self) -> bool:
        """Whether the end of the file is damaged: no good batch follows."""
        return self._damaged_from is not None

    def run(self, start: ScanStart | None = None) -> None:
        """Record the segment's valid batches and the damage between them.

        The segment then ends after the last valid batch; `keep_tail` extends it to the end of the
        file. The file is not modified. Batches before `start` are left to be checked by their readers.
        """
        base_offset = self.segment.base_offset
        start = start or ScanStart(0, base_offset, OffsetIndex(base_offset), TimeIndex(base_offset))
        self.segment.start_scan(start)
        self._start_position = start.position
        position: int | None = start.position
        while position is not None:
            position = self._take_from(position)
        self._take_held()
        self.segment.finish_scan()
        self.segment.checked.add(start.position, self.segment.size_bytes, self.segment.next_offset)

    def mark_end(self) -> None:
        """Append an invalid byte to record that the file's last offsets are missing.

        Else the gap would pass for one that compaction left.
        """
        self.segment.log.pwrite(b"\0", self.size_bytes)
        self._damaged_from = self.size_bytes
        self.size_bytes += 1

    def cut_surplus(self, end_offset: int) -> None:
        """Remove invalid bytes from the end, if no offset up to `end_offset` is missing.

        They are the byte of `mark_end`, or what a power cut has brought back to an unflushed file.
        """
        segment = self.segment
        is_surplus = self.size_bytes == segment.size_bytes + 1 or end_offset > self._flushed_to
        if self.is_torn and is_surplus and segment.next_offset == end_offset:
            segment.log.truncate(segment.size_bytes)
            self._damaged_from = None
            self.size_bytes = segment.size_bytes

    def keep_tail(self, end_offset: int) -> None:
        """Extend the segment to `end_offset`, marking the missing offsets as damaged."""
        segment = self.segment
        if segment.next_offset < end_offset:
            segment.damaged.append(
                DamagedRange(segment.size_bytes, self.size_bytes, segment.next_offset, end_offset)
            )
        segment.size_bytes = self.size_bytes
        segment.next_offset = end_offset
        segment.finish_scan()
        segment.checked.add(self._start_position, segment.size_bytes, end_offset)

    def _take_from(self, position: int) -> int | None:
        """Accept valid batches from `position`; return where to resume after damage, or None."""
        try:
            for located in scan_batches(self._file, self.size_bytes, position):
                self._check(located)
                self._take_held()
                self._held = located
                position = located.end
            self._check_end()
        except CorruptBatchError as error:
            self.reason = self.reason or error
            if self._held is not None and self._damaged_from is None:
                self._maybe_drop_held(at_least=self._flushed_to)
            self._take_held()
            if position >= self.size_bytes:
                return None
            if self._damaged_from is None:
                self._damaged_from = position
            following = NextBatch(
                self._file,
                self.size_bytes,
                next_offset=self.segment.next_offset,
                bound_offset=self._bound_offset(),
            ).find(position)
            self.may_be_more = following.may_be_more
            return following.position
        return None

    def _bound_offset(self) -> int:
        bound = self.segment.base_offset + RELATIVE_OFFSET_MAX + 1
        return bound if self._end_offset is None else min(bound, self._end_offset)

    def _check(self, located: Located) -> None:
        header = located.header
        held = self._held
        next_offset = self.segment.next_offset if held is None else held.header.next_offset
        if header.last_offset_delta < 0:
            raise CorruptBatchError(f"offset {header.base_offset} does not ascend")
        if header.base_offset < next_offset:
            error = CorruptBatchError(f"offset {header.base_offset} follows {next_offset - 1}")
            if held is None or self.segment.next_offset > header.base_offset:
                raise error
            self._maybe_drop_held(at_least=0)
            would_be = self.segment.next_offset + held.header.last_offset_delta + 1
            if self._held is not None or header.base_offset != would_be:
                raise error
        if header.last_offset - self.segment.base_offset > RELATIVE_OFFSET_MAX:
            raise CorruptBatchError(f"offset {header.last_offset} does not belong here")

    def _maybe_drop_held(self, *, at_least: int) -> None:
        """Also reject the previous batch if it left a gap and starts at or after `at_least`."""
        if self._held is not None:
            base_offset = self._held.header.base_offset
            if base_offset > self.segment.next_offset and base_offset >= at_least:
                if self._damaged_from is None:
                    self._damaged_from = self._held.position
                self._held = None

    def _check_end(self) -> None:
        held = self._held
        end_offset = self._end_offset
        if held is not None and end_offset is not None and held.header.next_offset > end_offset:
            self._held = None
            if self._damaged_from is None:
                self._damaged_from = held.position
            raise CorruptBatchError(f"offset {held.header.last_offset} precedes {end_offset}")

    def _take_held(self) -> None:
        held = self._held
        segment = self.segment
        if held is None:
            return
        header = held.header
        if self._damaged_from is not None:
            segment.damaged.append(
                DamagedRange(
                    self._damaged_from, held.position, segment.next_offset, header.base_offset
                )
            )
            self._damaged_from = None
        if self._epochs is not None:
            self._epochs.note(header.leader_epoch, header.base_offset)
        segment.note_scanned(held, index_interval_bytes=self._index_interval_bytes)
        self._held = None


class SegmentSurvey:
    """A rescan of a segment whose bytes contradict its indexes or their checksums.

    Made and finished on the loop; `run` touches nothing but the file.
    """

    def __init__(self, segment: LogSegment, *, index_interval_bytes: int = 4096) -> None:
        self._segment = segment
        self._generation = segment.checked.generation
        self._index_interval_bytes = index_interval_bytes
        self._found = segment.unread_copy()

    def run(self, file: Readable) -> None:
        """Scan the file, on any thread. Raises OSError."""
        end_offset = self._found.next_offset
        scan = SegmentScan(
            self._found,
            file,
            end_offset=end_offset,
            index_interval_bytes=self._index_interval_bytes,
            flushed_to=end_offset,
        )
        scan.run()
        if scan.is_torn or self._found.lost_bytes:
            scan.keep_tail(end_offset)
        self._found.next_offset = end_offset  # Compaction may have left a gap at the end.

    def finish(self) -> None:
        """Apply the results to the segment, unless it was truncated or replaced meanwhile."""
        if self._segment.checked.generation == self._generation:
            self._segment.adopt_survey(self._found, index_interval_bytes=self._index_interval_bytes)
