"""The file `recovery-point`, which shortens the scan of the active segment after a crash.

It holds the indexes and the producer state up to a flushed batch, and recovery scans only the
batches after that one. Those before it are verified when they are read, like the batches of a
sealed segment. The file is only a shortcut: if it is missing, damaged or does not fit the log, the
whole segment is scanned.

    checksum u32 of all that follows, then a msgpack map of `RecoveryPoint`

It gets its name only after the log is flushed and checkpointed up to it, and is removed before the
batches that it describes change. It also has the header of its last batch, which shows whether
something else has replaced them.

A segment is *sealed* once a newer one takes the appends.
"""

from __future__ import annotations

import logging
import sys
from array import array
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from crc32c import crc32c

from flowlog.broker.storage.files.file_system import FileSystem, read_file
from flowlog.broker.storage.files.names import RECOVERY_POINT
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction
from flowlog.broker.storage.segment.index import OffsetIndex, TimeIndex
from flowlog.broker.storage.segment.lookup import find_batch
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment.survey import ScanStart
from flowlog.records.batch import HEADER_BYTES

from .producer_snapshots import decode_snapshot, encode_snapshot
from .producer_state import CompletedTransaction, ProducerStateTable

if TYPE_CHECKING:
    from .partition_log import PartitionLog

logger = logging.getLogger(__name__)

CHECKSUM_BYTES: Final = 4
DUE_BATCHES: Final = 256
"""The number of new batches after which a new point is due.

A scan costs by the batch, so a log with a few large ones is not flushed for a new point.
"""
DUE_BYTES: Final = 32 * 1024


class RecoveryPoint(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The saved state of a segment up to `end_offset` and `size_bytes`, both exclusive."""

    base_offset: int
    end_offset: int
    size_bytes: int
    last_position: int
    last_header: bytes
    indexes: tuple[bytes, bytes, bytes, bytes]
    """The arrays of both indexes, little-endian. Kafka's formats take a loop in Python to read."""
    aborted: list[AbortedTransaction]
    producers: bytes
    ended: list[CompletedTransaction]
    """Transactions whose markers were above the high watermark. A snapshot leaves them out."""

    def fits(self, segment: LogSegment) -> bool:
        """Whether this segment still begins with the batches of the point. Raises OSError."""
        return (
            segment.base_offset == self.base_offset
            and segment.size_bytes >= self.size_bytes
            and not segment.lost_bytes
            and segment.log.pread(HEADER_BYTES, self.last_position) == self.last_header
        )

    def producer_state(self, now_ms: int) -> ProducerStateTable:
        table = decode_snapshot(self.producers, now_ms=now_ms)
        table.transactions.adopt_ended(self.ended, end_offset=self.end_offset)
        return table

    def scan_start(self) -> ScanStart:
        offsets = OffsetIndex(self.base_offset)
        times = TimeIndex(self.base_offset)
        for values, data in zip(_arrays(offsets, times), self.indexes, strict=True):
            values.frombytes(data)
            if sys.byteorder == "big":
                values.byteswap()
        return ScanStart(self.size_bytes, self.end_offset, offsets, times)


class NextPoint(NamedTuple):
    """The position of a new recovery point that is being saved, and is not published yet."""

    segment: LogSegment
    generation: int
    end_offset: int
    size_bytes: int
    file_bytes: int


class RecoveryPointFile:
    """The `recovery-point` file of one log.

    A new point is saved in five steps: `take`, `write`, a flush, a checkpoint, and `publish`.
    """

    __slots__ = ("_base_offset", "_directory", "_end_offset", "_file_bytes", "_files", "_position")

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._directory = directory
        self._base_offset = self._end_offset = -1
        self._position = self._file_bytes = 0

    @property
    def _path(self) -> str:
        return f"{self._directory}/{RECOVERY_POINT}"

    def read(self) -> RecoveryPoint | None:
        """Read the file, which exists. A damaged one is removed. Raises OSError."""
        data = read_file(self._files, self._path)
        body = memoryview(data)[CHECKSUM_BYTES:]
        if crc32c(body) == int.from_bytes(data[:CHECKSUM_BYTES]):
            with suppress(msgspec.DecodeError):
                point = msgspec.msgpack.decode(body, type=RecoveryPoint)
                self._base_offset = point.base_offset
                self._end_offset = point.end_offset
                self._position = point.size_bytes
                self._file_bytes = len(data)
                return point
        logger.warning("storage.recovery: %s cannot be read, and is ignored", self._path)
        self._remove()
        return None

    def is_due(self, log: PartitionLog) -> bool:
        """Whether a new point would spare a start enough. It never costs more bytes than it covers."""
        segment = log.segments.active
        position = self._position if segment.base_offset == self._base_offset else 0
        if segment.size_bytes - position < max(DUE_BYTES, self._file_bytes if position else 0):
            return False
        if log.is_closed or log.failure is not None or segment.damaged:
            return False
        count = segment.recent.count_from(max(self._end_offset, segment.base_offset))
        return count is None or count >= DUE_BATCHES

    def take(self, log: PartitionLog) -> tuple[NextPoint, bytes] | None:
        """The point at the log's end, and its file's content; None if the segment has damage.

        Raises OSError or CorruptBatchError.
        """
        segment = log.segments.active
        last = find_batch(segment, segment.next_offset - 1)
        if last is None or segment.damaged:
            return None
        offsets, times = segment.complete_indexes()
        last_offsets, positions, timestamps, time_offsets = map(
            _little_endian, _arrays(offsets, times)
        )
        has_aborted = segment.transactions.has_any
        point = RecoveryPoint(
            segment.base_offset,
            segment.next_offset,
            segment.size_bytes,
            last.position,
            segment.log.pread(HEADER_BYTES, last.position),
            (last_offsets, positions, timestamps, time_offsets),
            list(log.reader.transaction_index(segment)) if has_aborted else [],
            encode_snapshot(log.producers),
            list(log.producers.transactions),
        )
        body = msgspec.msgpack.encode(point)
        data = crc32c(body).to_bytes(CHECKSUM_BYTES) + body
        generation = log.flusher.generation
        return NextPoint(segment, generation, point.end_offset, point.size_bytes, len(data)), data

    def write(self, data: bytes) -> None:
        """Write under a name that no start reads; on any thread. Raises OSError."""
        file = self._files.open(f"{self._path}.tmp", create=True)
        try:
            file.truncate(0)
            file.pwrite(data, 0)
            file.sync()
        finally:
            file.close()

    def publish(self, log: PartitionLog, point: NextPoint) -> None:
        """Replace the former point, which stays right if a power cut undoes this. Raises OSError."""
        if point.segment is not log.segments.active or point.generation != log.flusher.generation:
            return
        assert point.end_offset <= log.recovery_point, (log, point)
        self._files.rename(f"{self._path}.tmp", self._path)
        self._base_offset = point.segment.base_offset
        self._end_offset = point.end_offset
        self._position = point.size_bytes
        self._file_bytes = point.file_bytes

    def tidy(self) -> None:
        """Remove what `write` wrote, unless it was published."""
        with suppress(OSError):
            self._files.remove(f"{self._path}.tmp")

    def discard_above(self, offset: int) -> None:
        """Call this before the batches from `offset` on change. Raises OSError."""
        if self._end_offset > offset:
            self._remove()

    def discard_below(self, offset: int) -> None:
        """Call this before the segments below `offset` change. Raises OSError."""
        if 0 <= self._base_offset < offset:
            self._remove()

    def _remove(self) -> None:
        with suppress(FileNotFoundError):
            self._files.remove(self._path)
        self._files.sync_dir(self._directory)
        self._base_offset = self._end_offset = -1


def _arrays(offsets: OffsetIndex, times: TimeIndex) -> tuple[array[int], ...]:
    return offsets.offsets, offsets.positions, times.timestamps, times.offsets


def _little_endian(values: array[int]) -> bytes:
    if sys.byteorder == "big":
        values = values[:]
        values.byteswap()
    return values.tobytes()
