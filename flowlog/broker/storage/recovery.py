"""Opening a partition log after a clean stop, or recovering it after a crash.

After a clean stop nothing is scanned: names and sizes, the last segment's indexes and the newest
producer snapshot suffice. After a crash everything from the recovery point on is read again, batch
by batch with checksums, and indexes, leader epochs and producer state are rebuilt from the valid
batches. The segment of the recovery point is read from its start, unless `recovery_point.py` has kept
what is known of it.

A torn tail with no valid batch after it is truncated if it was not flushed. All other damage stays
in place: reads of its offsets fail, the batches around it are served, and appends continue after
the old end. Above the recovery point offsets have no gaps, so missing records are detected.
Anything that leaves gaps (compaction) must first flush and checkpoint the recovery point.

Source: LogLoader and LogSegment.recover in apache/kafka.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from itertools import pairwise

from flowlog.broker.storage.compaction.swap import complete_swaps
from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.files.environment import StorageEnvironment
from flowlog.broker.storage.files.file_system import DirEntry, copy_bytes, read_file
from flowlog.broker.storage.files.names import (
    CUT,
    EPOCH_CHECKPOINT,
    LEFTOVER_SUFFIXES,
    LOG,
    LOST,
    OFFSET_INDEX,
    RECOVERY_POINT,
    REMOTE_PART,
    SEGMENT_SUFFIXES,
    TRANSACTION_INDEX,
    file_name,
    parse,
)
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    PartitionMetadata,
    decode_epochs,
)
from flowlog.broker.storage.lost_segments import (
    LostSegments,
    find_foreign,
    find_lost,
    has_grown,
    put_back,
)
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.broker.storage.segment.batch_scan import walk_headers
from flowlog.broker.storage.segment.damage import DamagedLogError, DamagedOffsetsError
from flowlog.broker.storage.segment.index import RELATIVE_OFFSET_MAX, CorruptIndexError
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment.segment_list import SegmentList
from flowlog.broker.storage.segment.survey import ScannedEpochs, SegmentScan
from flowlog.records.batch import CorruptBatchError

from .directory_files import START_ANEW, LogCheckpoint
from .log_config import LogConfig
from .log_flusher import Flushed
from .partition_log import NEVER_CLEAN, PartitionLog
from .producer_snapshots import SnapshotStore, rebuild_producers
from .producer_state import ProducerStateTable
from .recovery_point import RecoveryPoint, RecoveryPointFile
from .written_logs import NOT_KNOWN, WrittenLog

logger = logging.getLogger(__name__)


class LogRecovery:
    """The procedure that opens the log in one directory, and recovers it if need be; used once."""

    def __init__(
        self,
        directory: str,
        environment: StorageEnvironment,
        config: LogConfig,
        checkpointed: LogCheckpoint,
        *,
        is_clean: bool,
        now_ms: int,
        closed: str = "",
        written: WrittenLog = NOT_KNOWN,
        reads_all: bool = False,
    ) -> None:
        """`closed`: the segments as a clean stop left them (`encode_closed`), if that is known.

        `written`: the log's last recorded state, after an unclean stop. `reads_all`: also rescan
        flushed data.
        """
        self._directory = directory
        self._environment = environment
        self._config = config
        self._checkpointed = checkpointed
        self._is_clean = self._was_closed = is_clean
        self._flushed_to = checkpointed.recovery_point
        """Exclusive: offsets below were flushed, so damage there is never truncated."""
        self._closed_at = checkpointed.recovery_point if is_clean else 0
        """A clean stop flushed everything: the log ends there. 0: not known."""
        self._now_ms = now_ms
        self._epochs = LeaderEpochCache()
        self._closed = closed or written.segments
        self._written_to = max(written.end_offset, checkpointed.recovery_point)
        """Exclusive: offsets below were written before the broker stopped, flushed or not."""
        self._reads_all = reads_all
        self._lost = LostSegments()
        self._put_back: int | None = None
        """Base offset of a segment that was missing at the last start; the one before it says so."""
        self._is_new = False
        self._rescanned: list[LogSegment] = []
        """Rescanned segments, whose transaction indexes are rebuilt like their other indexes."""
        self._point_file = RecoveryPointFile(environment.files, directory)
        self._point: RecoveryPoint | None = None
        """Once the segments are loaded: where the scan began, if not at the start of a segment."""

    def open(self, identity: PartitionMetadata) -> PartitionLog:
        """Open the log, truncating any tail that a crash left torn.

        Raises:
            DamagedLogError: there is other damage; the log is left as it is.
            OSError: disk I/O failed.
        """
        names = {entry.name: entry for entry in self._list_files() if not entry.is_directory}
        self._check_foreign(names)
        self._check_closed(names)
        self._lost = self._find_lost(names)
        self._remove_leftovers(names)
        self._epochs = self._read_epochs(names)
        self._point = self._point_file.read() if RECOVERY_POINT in names else None
        segments = self._load_segments(names)
        end_offset = segments.active.next_offset
        first_offset = segments[0].base_offset
        log_start_offset = self._checkpointed.log_start_offset
        if identity.is_tiered or REMOTE_PART in names:
            identity = replace(identity, is_tiered=True)
        else:
            log_start_offset = max(log_start_offset, first_offset)
        self._check_end(end_offset, log_start_offset)
        self._point_file.discard_above(min(end_offset, self._checkpointed.recovery_point))
        if end_offset < log_start_offset:
            segments = self._start_over(segments, log_start_offset)
            end_offset = log_start_offset
        recovery_point = min(self._checkpointed.recovery_point, end_offset)
        if identity.is_tiered:  # The snapshot there is durable, and cannot be rebuilt.
            recovery_point = max(recovery_point, first_offset)
        snapshots = self._open_snapshots(names, end_offset, recovery_point)
        self._epochs.truncate_from_end(end_offset)
        self._epochs.truncate_from_start(min(log_start_offset, segments[0].base_offset))
        snapshots.keep({segment.base_offset for segment in segments})
        log = PartitionLog(
            self._directory,
            self._environment,
            self._config,
            identity=identity,
            segments=segments,
            epochs=self._epochs,
            producers=self._rebuild_producers(snapshots, segments),
            snapshots=snapshots,
            log_start_offset=log_start_offset,
            flushed=Flushed(
                end_offset if self._is_clean else recovery_point,
                epochs_version=self._epochs.version if self._is_clean else -1,
                is_new=not self._is_clean,
            ),
            now_ms=self._now_ms,
            clean_end_offset=end_offset if self._is_clean or self._is_new else NEVER_CLEAN,
        )
        log.point_file = self._point_file
        for segment in segments:
            exists = segment.is_sealed and not segment.lost_bytes
            if exists and segment.next_offset >= recovery_point and not self._is_clean:
                log.flusher.note_sealed(segment)
        self._load_transactions(log)
        for path in self._lost.notes_to_remove:
            self._environment.files.remove(path)
        log.cleaned_to = min(self._checkpointed.cleaned_to, end_offset)
        log.checkpointed_high_watermark = min(self._checkpointed.high_watermark, end_offset)
        return log

    def _check_end(self, end_offset: int, log_start_offset: int) -> None:
        """Raise DamagedLogError if the log's end contradicts what was written or flushed."""
        expected_end = max(self._written_to, self._closed_at)
        if end_offset < expected_end > log_start_offset:
            raise self._damaged(_is_too_short(end_offset, expected_end))
        if self._closed_at and end_offset != self._closed_at:
            raise self._damaged(
                f"the log ends at {end_offset}, but was closed at {self._closed_at}"
            )

    def _list_files(self) -> list[DirEntry]:
        """Complete interrupted compaction swaps, then list the directory."""
        entries = self._environment.files.list_dir(self._directory)
        try:
            if not complete_swaps(self._environment, self._directory, entries):
                return entries
        except CorruptBatchError as error:
            raise self._damaged(error) from error
        return self._environment.files.list_dir(self._directory)

    def _check_foreign(self, names: dict[str, DirEntry]) -> None:
        """Raise DamagedLogError if stale segment copies leave a gap that looks like compaction."""
        try:
            found = list(
                find_foreign(self._environment.files, self._directory, names, self._closed)
            )
        except (CorruptCheckpointError, ValueError) as error:
            raise self._damaged(error) from error
        for foreign, end_offset in found:
            copies = [file_name(segment.base_offset, LOG) for segment in foreign]
            next_offset, size_bytes, _ = foreign[-1]
            file = self._environment.pool.file(f"{self._directory}/{copies[-1]}")
            with closing(file), suppress(CorruptBatchError):
                for located in walk_headers(file, 0, size_bytes):
                    next_offset = located.header.next_offset
            if next_offset < end_offset:
                raise self._damaged(
                    f"older copies of segments lack offsets {next_offset} to {end_offset - 1}. Move "
                    "them away, put back the files that they replaced, and start again; or, to "
                    f"accept their loss, start once with -X {START_ANEW}=true. "
                    f"The copies: {', '.join(copies)}"
                )

    def _check_closed(self, names: dict[str, DirEntry]) -> None:
        """Treat the stop as unclean if the log has grown since the clean marker was written."""
        try:
            if not (self._is_clean and self._closed and has_grown(names, self._closed)):
                return
            self._put_back = put_back(names, self._closed)
        except ValueError as error:
            raise self._damaged(error) from error
        logger.warning("storage.recovery: %s is longer than it was at shutdown", self._directory)
        self._is_clean = self._was_closed = False
        self._closed_at = 0
        self._closed = ""

    def _find_lost(self, names: dict[str, DirEntry]) -> LostSegments:
        try:
            return find_lost(
                self._environment.files, self._directory, names, self._closed, now_ms=self._now_ms
            )
        except (CorruptCheckpointError, ValueError) as error:
            raise self._damaged(error) from error

    def _remove_leftovers(self, names: dict[str, DirEntry]) -> None:
        """Drop half-made files and indexes without a log."""
        bases = {
            parsed.offset for name in names if (parsed := parse(name)) and parsed.suffix == LOG
        }
        for name in list(names):
            parsed = parse(name)
            is_index = parsed and parsed.suffix in SEGMENT_SUFFIXES and parsed.suffix != LOST
            is_orphan = parsed and is_index and parsed.offset not in bases
            if is_orphan or name.endswith(LEFTOVER_SUFFIXES):
                self._environment.files.remove(f"{self._directory}/{name}")
                del names[name]

    def _read_epochs(self, names: dict[str, DirEntry]) -> LeaderEpochCache:
        path = f"{self._directory}/{EPOCH_CHECKPOINT}"
        try:
            return LeaderEpochCache(decode_epochs(read_file(self._environment.files, path)))
        except FileNotFoundError:
            if not self._flushed_to:
                return LeaderEpochCache()
            logger.warning("storage.epochs: %s is missing", path)
        except CorruptCheckpointError as error:
            logger.warning("storage.epochs: %s is ignored: %s", path, error)
        self._is_clean = False  # The epochs have to come from the batches.
        self._checkpointed = replace(self._checkpointed, recovery_point=0)
        return LeaderEpochCache()

    # Segments

    def _load_segments(self, names: dict[str, DirEntry]) -> SegmentList:
        logs = sorted(
            (parsed.offset, entry)
            for name, entry in names.items()
            if (parsed := parse(name)) and parsed.suffix == LOG
        )
        if not logs:
            self._is_new = True
            self._discard_point()
            start = self._checkpointed.log_start_offset
            return SegmentList([LogSegment.create(self._directory, start, self._environment)])
        segments = [self._segment(base, entry, is_last=base == logs[-1][0]) for base, entry in logs]
        for segment in segments[:-1]:
            if segment.size_bytes and file_name(segment.base_offset, OFFSET_INDEX) not in names:
                # Somebody copied a part of the files: the transactions' index may be gone, too.
                self._lost.unindexed.add(segment.base_offset)
        for segment in segments:
            name = file_name(segment.base_offset, TRANSACTION_INDEX)
            segment.transactions.has_any = (
                name in names or segment.base_offset in self._lost.unindexed
            )
        for segment, following in pairwise(segments):
            segment.next_offset = following.base_offset
            segment.finish_scan()
            self._report_lost(segment)
        if self._point is not None and not any(map(self._point.fits, segments)):
            self._discard_point()
        if self._is_clean and self._load_last(segments):
            self._point = None
        else:
            self._is_clean = False
            segments = self._recover(segments)
        return SegmentList(segments)

    def _report_lost(self, segment: LogSegment) -> None:
        """Rescan a segment that lost bytes, mark its missing offsets as damaged, and log it."""
        had_bytes = self._lost.size_bytes.get(segment.base_offset, 0)
        if had_bytes <= segment.size_bytes:
            return
        segment.lost_bytes = had_bytes - segment.size_bytes
        segment.rebuild_indexes()
        logger.error(
            "storage.missing: %s had %d bytes, %d are left: restore it from a backup, and start"
            " again. %s",
            segment.log.path,
            had_bytes,
            segment.size_bytes,
            "; ".join(f"Until then {DamagedOffsetsError(damage)}" for damage in segment.damaged),
        )

    def _segment(self, base_offset: int, entry: DirEntry, *, is_last: bool) -> LogSegment:
        path = f"{self._directory}/{entry.name}"
        return LogSegment(
            self._directory,
            base_offset,
            self._environment,
            self._environment.pool.file(path),
            next_offset=base_offset,
            size_bytes=entry.size_bytes,
            is_sealed=not is_last,
            modified_ms=entry.modified_ms,
        )

    def _load_last(self, segments: Sequence[LogSegment]) -> bool:
        """Take the active segment as a clean stop left it; False if something is not right."""
        segment = segments[-1]
        try:
            segment.next_offset += RELATIVE_OFFSET_MAX  # Not known yet; index entries lie below it.
            offset_index, time_index = segment.load_indexes()
            next_offset = segment.base_offset
            position = offset_index.positions[-1] if len(offset_index) else 0
            for located in walk_headers(segment.log, position, segment.size_bytes):
                if located.header.base_offset < next_offset:
                    return False
                next_offset = located.header.next_offset
        except CorruptIndexError, CorruptBatchError, FileNotFoundError:
            return not segment.size_bytes and self._adopt_empty(segment)
        if self._closed_at not in (0, next_offset):
            if not self._continues_at(self._closed_at, segments):
                return False
            self._closed_at = 0  # The checkpoint is an older one.
        segment.next_offset = next_offset
        segment.adopt_indexes(offset_index, time_index)
        segment.finish_scan()
        return True

    def _continues_at(self, offset: int, segments: Sequence[LogSegment]) -> bool:
        """Whether a batch ends before `offset` and the next one begins there.

        Else a log that seems to be longer has a damaged offset: no checksum covers those.
        """
        segment = next(
            (candidate for candidate in reversed(segments) if candidate.base_offset <= offset),
            segments[0],
        )
        next_offset = segment.base_offset
        with suppress(CorruptBatchError):
            for located in walk_headers(segment.log, 0, segment.size_bytes):
                if located.header.base_offset >= offset:
                    return located.header.base_offset == offset == next_offset
                next_offset = located.header.next_offset
        return False

    def _adopt_empty(self, segment: LogSegment) -> bool:
        segment.next_offset = segment.base_offset
        segment.rebuild_indexes()
        segment.finish_scan()
        return True

    def _recover(self, segments: list[LogSegment]) -> list[LogSegment]:
        """Scan segments that may be unflushed; truncate a torn tail, keep all other damage."""
        # An empty last segment may come from a roll that failed: the one before it may be longer.
        spare = segments.pop() if len(segments) > 1 and not segments[-1].size_bytes else None
        # A segment that ends exactly at the recovery point may have been sealed after the last
        # flush.
        good_to = min(self._checkpointed.recovery_point, self._put_back or 2**63)
        if self._reads_all:
            good_to = 0
        good = [sealed for sealed in segments[:-1] if sealed.next_offset < good_to]
        unverified = segments[len(good) :]
        ends = [segment.base_offset for segment in unverified[1:]]
        self._epochs.truncate_from_end(self._choose_scan_start(unverified[0], good_to))
        epochs = ScannedEpochs(self._epochs)
        scans = [
            self._scan(segment, epochs, end_offset)
            for segment, end_offset in zip(
                unverified, [*ends, self._closed_at or None], strict=True
            )
        ]
        epochs.finish()
        self._rescanned = list(unverified)
        if not good and not any(segment.size_bytes for segment in unverified):
            self._check_flushed(unverified[0].base_offset, scans[0].reason)
        while len(scans) > 1 and self._is_lost(scans[-1]):
            if spare is not None:
                spare.remove()
            spare = scans.pop().segment
        for scan, following in pairwise(scans):
            self._join(scan, following.segment.base_offset)
        return good + [scan.segment for scan in scans[:-1]] + self._end_log(scans[-1], spare)

    def _choose_scan_start(self, first: LogSegment, good_to: int) -> int:
        """The offset at which the scan begins. A log that has changed since a clean stop is suspect."""
        point = self._point
        is_usable = point is not None and point.base_offset == first.base_offset
        if point is not None and is_usable and point.end_offset <= good_to and not self._was_closed:
            return point.end_offset
        self._discard_point()
        return first.base_offset

    def _discard_point(self) -> None:
        self._point_file.discard_above(-1)
        self._point = None

    def _scan(
        self, segment: LogSegment, epochs: ScannedEpochs, end_offset: int | None
    ) -> SegmentScan:
        segment.is_sealed = False
        scan = SegmentScan(
            segment,
            segment.log,
            end_offset=end_offset,
            index_interval_bytes=self._config.index_interval_bytes,
            flushed_to=self._flushed_to,
            epochs=epochs,
        )
        point = self._point
        scan.run(point.scan_start() if point and point.base_offset == segment.base_offset else None)
        return scan

    def _is_lost(self, scan: SegmentScan) -> bool:
        """Whether nothing of a last segment reached the disk: then the one before may be torn too."""
        return (
            not scan.segment.size_bytes
            and not scan.may_be_more
            and scan.segment.base_offset >= self._written_to
        )

    def _join(self, scan: SegmentScan, end_offset: int) -> None:
        """Seal a segment whose successor starts at `end_offset`; a gap before that is a loss.

        A gap may be due to compaction only in flushed data.
        """
        segment = scan.segment
        scan.cut_surplus(end_offset)
        is_lost = segment.next_offset < end_offset > self._flushed_to
        if is_lost and not scan.is_torn and not segment.lost_bytes:
            scan.mark_end()
        if scan.is_torn or segment.lost_bytes:
            scan.keep_tail(end_offset)
        segment.next_offset = end_offset
        self._seal(segment)

    def _end_log(self, scan: SegmentScan, spare: LogSegment | None) -> list[LogSegment]:
        """Return the last segment with records, plus an empty one if it has to be sealed.

        An unflushed torn tail is truncated. If damage remains, new offsets continue after the log's
        previous end. `spare`: an existing empty segment.
        """
        segment = scan.segment
        end_offset = scan.segment.next_offset
        spare_offset = -1 if spare is None else spare.base_offset
        if segment.lost_bytes and end_offset < spare_offset:
            end_offset = spare_offset
            scan.keep_tail(end_offset)
        elif scan.is_torn:
            if end_offset < self._written_to > self._checkpointed.log_start_offset:
                end_offset = max(self._written_to, spare_offset)
                scan.keep_tail(end_offset)
            else:
                self._cut_tail(scan)
        elif end_offset < spare_offset <= self._flushed_to:
            end_offset = segment.next_offset = spare_offset  # Compaction left the gap.
        is_followed = spare_offset == end_offset
        removes_files = segment.transactions.has_any
        if spare is not None and not is_followed:
            spare.remove()
            spare = None
            removes_files = True
        if not segment.damaged and not is_followed:
            segment.transactions.clear()
            if removes_files:
                self._environment.files.sync_dir(self._directory)
            return [segment]
        self._seal(segment)
        if spare is None:
            spare = LogSegment.create(self._directory, end_offset, self._environment)
        spare.log.truncate(0)
        spare.size_bytes = 0
        self._adopt_empty(spare)
        self._environment.files.sync_dir(self._directory)
        return [segment, spare]

    def _seal(self, segment: LogSegment) -> None:
        segment.finish_scan()
        segment.transactions.clear()
        segment.seal()
        for damage in segment.damaged:
            logger.error("storage.damage: %s: %s", segment.log.path, DamagedOffsetsError(damage))

    def _cut_tail(self, scan: SegmentScan) -> None:
        segment = scan.segment
        position = segment.size_bytes
        size_bytes = scan.size_bytes
        logger.warning(
            "storage.recovery: %s is truncated at position %d of %d: %s",
            segment.log.path,
            position,
            size_bytes,
            scan.reason,
        )
        if scan.may_be_more or self._was_closed:  # A clean stop leaves no torn end.
            self._keep_aside(segment, position, size_bytes)
        segment.log.truncate(position)
        segment.log.sync()  # What is cut must not come back with the next crash.

    def _keep_aside(self, segment: LogSegment, position: int, size_bytes: int) -> None:
        """Save the bytes about to be truncated, since they may hold records.

        Raises DamagedLogError if there is no room for it.
        """
        path = f"{segment.log.path}.{position}{CUT}"
        try:
            copy_bytes(self._environment.files, segment.log, path, position, size_bytes)
        except OSError as error:
            raise self._damaged(f"{path} cannot be written: {error.strerror}") from error
        logger.error(
            "storage.recovery: the truncated bytes may hold records and are kept as %s", path
        )

    def _check_flushed(self, end_offset: int, reason: object) -> None:
        """Raise DamagedLogError if the log had undeleted records past `end_offset`."""
        if end_offset < self._written_to > self._checkpointed.log_start_offset:
            raise self._damaged(reason or _is_too_short(end_offset, self._written_to))

    def _start_over(self, segments: SegmentList, log_start_offset: int) -> SegmentList:
        """Reset a log that ends before its start offset; its records were already deleted."""
        self._discard_point()
        for segment in reversed(list(segments)):
            segment.remove()
        self._is_clean = False
        self._rescanned.clear()
        self._epochs.clear()
        segment = LogSegment.create(self._directory, log_start_offset, self._environment)
        self._environment.files.sync_dir(self._directory)
        return SegmentList([segment])

    def _rebuild_producers(
        self, snapshots: SnapshotStore, segments: SegmentList
    ) -> ProducerStateTable:
        """Rebuild producer state. Raises StorageError if flushed records are damaged."""
        known = None
        if (point := self._point) is not None:
            known = point.end_offset, point.producer_state(self._now_ms)
            for entry in point.aborted:
                self._note_aborted(self._rescanned[0], entry)
        try:
            producers = rebuild_producers(
                snapshots, segments, now_ms=self._now_ms, on_aborted=self._note_aborted, known=known
            )
        except CorruptBatchError as error:
            raise self._damaged(error) from error
        for segment in self._rescanned:
            if segment.is_sealed:
                segment.transactions.write()
        return producers

    def _load_transactions(self, log: PartitionLog) -> None:
        try:
            log.reader.load_transactions(self._lost.unindexed)
        except CorruptBatchError as error:
            raise self._damaged(error) from error

    def _damaged(self, reason: object) -> DamagedLogError:
        return DamagedLogError(self._directory, reason)

    def _note_aborted(self, segment: LogSegment, entry: AbortedTransaction) -> None:
        if segment in self._rescanned:
            segment.transactions.add(entry)

    def _open_snapshots(
        self, names: dict[str, DirEntry], end_offset: int, recovery_point: int
    ) -> SnapshotStore:
        """Open the snapshots; after a crash, drop those above the recovery point.

        They may describe lost records. Snapshots inside a rescanned segment are dropped too,
        because its transaction index is rebuilt from the segment's start.
        """
        snapshots = SnapshotStore.of(self._environment.files, self._directory, names)
        if self._rescanned:
            recovery_point = min(recovery_point, self._rescanned[0].base_offset)
        snapshots.remove_above(end_offset if self._is_clean else recovery_point)
        return snapshots


def _is_too_short(end_offset: int, expected_end: int) -> str:
    return (
        f"the log ends at {end_offset}, but once reached {expected_end}. Put the newer files back, and start again;"
        f" or, to accept the loss, start once with -X {START_ANEW}=true"
    )
