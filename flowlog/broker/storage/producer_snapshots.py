"""Producer snapshots: writing them, and rebuilding state from the newest valid one and the log.

A snapshot holds a partition's producer epochs, sequences and open transactions at one offset, so
that a start need not replay the whole log.

Damage in the log may destroy a transaction marker. A damaged batch whose size differs from a
marker's was not one, so open transactions continue past it. Otherwise the producers' next batches
usually decide. Transactions still in doubt count as aborted, so that no consumer reads possibly
uncommitted records as committed, or waits for a marker that will never come.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Final

from crc32c import crc32c

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file, write_file
from flowlog.broker.storage.files.names import PRODUCER_SNAPSHOT, file_name, parse
from flowlog.broker.storage.segment.aborted_transactions import AbortedTransaction, TransactionIndex
from flowlog.broker.storage.segment.batch_scan import read_batch, walk_headers
from flowlog.broker.storage.segment.damage import DamagedRange
from flowlog.broker.storage.segment.lookup import find_batch, verified_batches
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment.segment_list import SegmentList
from flowlog.errors import FlowlogError
from flowlog.records.batch import (
    NO_SEQUENCE,
    SEQUENCE_MAX,
    CorruptBatchError,
    RecordBatchView,
    add_to_sequence,
)
from flowlog.records.markers import read_end_marker

from .producer_state import CachedBatch, CompletedTransaction, ProducerEntry, ProducerStateTable

VERSION: Final = 1
HEADER: Final = Struct(">hIi")
CRC_END: Final = 6
ENTRY: Final = Struct(">qhiqiqiq")
_NO_BATCH: Final = CachedBatch(NO_SEQUENCE, NO_SEQUENCE, -1, 0, -1)
"""Placeholder batch for a producer known only from a marker."""


class CorruptSnapshotError(FlowlogError):
    """The error raised for a producer snapshot that cannot be trusted.

    An older one and the log stand in for it.
    """

    def __init__(self, message: str) -> None:
        super().__init__(message, code="CORRUPT_SNAPSHOT")


def encode_snapshot(table: ProducerStateTable) -> bytes:
    rows = [
        ENTRY.pack(
            entry.producer_id,
            entry.epoch,
            batch.last_sequence,
            batch.last_offset,
            batch.offset_delta,
            entry.last_timestamp_ms if batch is _NO_BATCH else batch.timestamp_ms,
            entry.coordinator_epoch,
            entry.transaction_first_offset,
        )
        for entry in table
        for batch in entry.batches or (_NO_BATCH,)
    ]
    data = bytearray(HEADER.pack(VERSION, 0, len(rows)) + b"".join(rows))
    data[2:CRC_END] = crc32c(memoryview(data)[CRC_END:]).to_bytes(4, "big")
    return bytes(data)


def decode_snapshot(data: bytes, *, now_ms: int) -> ProducerStateTable:
    """Read a snapshot; its producers count as used at `now_ms`.

    Raises:
        CorruptSnapshotError: version, checksum or length are wrong.
    """
    if len(data) < HEADER.size:
        raise CorruptSnapshotError("a snapshot shorter than its header")
    version, crc, count = HEADER.unpack_from(data)
    if version != VERSION:
        raise CorruptSnapshotError(f"snapshot version {version} is unknown")
    if crc32c(memoryview(data)[CRC_END:]) != crc:
        raise CorruptSnapshotError("snapshot checksum mismatch")
    if count < 0 or len(data) != HEADER.size + count * ENTRY.size:
        raise CorruptSnapshotError(f"{count} entries do not match the size of {len(data)} bytes")
    table = ProducerStateTable()
    for row in ENTRY.iter_unpack(memoryview(data)[HEADER.size :]):
        _add_row(table, *row, now_ms=now_ms)
    return table


def _add_row(
    table: ProducerStateTable,
    producer_id: int,
    epoch: int,
    last_sequence: int,
    last_offset: int,
    offset_delta: int,
    timestamp_ms: int,
    coordinator_epoch: int,
    transaction_first_offset: int,
    *,
    now_ms: int,
) -> None:
    entry = table.get(producer_id)
    if entry is None or entry.epoch != epoch:
        entry = ProducerEntry(producer_id, epoch)
    entry.coordinator_epoch = coordinator_epoch
    entry.transaction_first_offset = transaction_first_offset
    entry.last_timestamp_ms = timestamp_ms
    entry.last_used_ms = now_ms
    if last_offset >= 0:
        is_counted = last_sequence != NO_SEQUENCE
        base_sequence = (last_sequence - offset_delta) & SEQUENCE_MAX if is_counted else NO_SEQUENCE
        entry.batches.append(
            CachedBatch(base_sequence, last_sequence, last_offset, offset_delta, timestamp_ms)
        )
    table.put(entry)


NO_BOUND: Final = 2**63 - 1
MARKER_BYTES: Final = range(78, 88)
"""The size of a marker's batch; its timestamp takes up to 9 bytes more after compaction."""
OnAborted = Callable[[LogSegment, AbortedTransaction], None]

logger = logging.getLogger(__name__)


class SnapshotStore:
    """The `<offset>.snapshot` files of one partition."""

    def __init__(self, files: FileSystem, directory: str, offsets: Iterable[int] = ()) -> None:
        self._files = files
        self._directory = directory
        self.offsets = sorted(offsets)

    @classmethod
    def of(cls, files: FileSystem, directory: str, names: Iterable[str]) -> SnapshotStore:
        parsed = (parse(name) for name in names)
        offsets = (
            parts.offset
            for parts in parsed
            if parts is not None and parts.suffix == PRODUCER_SNAPSHOT
        )
        return cls(files, directory, offsets)

    def path(self, offset: int) -> str:
        return f"{self._directory}/{file_name(offset, PRODUCER_SNAPSHOT)}"

    def write(self, offset: int, table: ProducerStateTable) -> None:
        """Keep the state as of `offset`; not synced."""
        write_file(self._files, self.path(offset), encode_snapshot(table))
        self._add(offset)

    def write_durably(self, offset: int, snapshot: bytes) -> None:
        replace_file(self._files, self.path(offset), snapshot)
        self._add(offset)

    def _add(self, offset: int) -> None:
        if offset not in self.offsets:
            self.offsets.append(offset)
            self.offsets.sort()

    def remove_above(self, offset: int) -> None:
        self._remove([stored for stored in self.offsets if stored > offset])

    def remove_below(self, offset: int) -> None:
        """Remove snapshots below `offset`, except the newest, from which recovery starts."""
        self._remove([stored for stored in self.offsets[:-1] if stored < offset])

    def remove_all(self) -> None:
        self._remove(list(self.offsets))

    def keep(self, wanted: set[int]) -> None:
        """Remove all but those at `wanted` and the newest."""
        self._remove([stored for stored in self.offsets[:-1] if stored not in wanted])

    def newest(self, now_ms: int, *, at_most: int = NO_BOUND) -> tuple[int, ProducerStateTable]:
        """The newest whole snapshot as of `at_most` or before; (-1, empty) if there is none.

        Corrupt snapshots are removed.
        """
        for offset in [stored for stored in reversed(self.offsets) if stored <= at_most]:
            try:
                return offset, decode_snapshot(
                    read_file(self._files, self.path(offset)), now_ms=now_ms
                )
            except CorruptSnapshotError as error:
                logger.warning("storage.snapshot: %s is ignored: %s", self.path(offset), error)
                self._remove([offset])
        return -1, ProducerStateTable()

    def _remove(self, offsets: list[int]) -> None:
        for offset in offsets:
            self._files.remove(self.path(offset))
            self.offsets.remove(offset)


def rebuild_producers(
    store: SnapshotStore,
    segments: SegmentList,
    *,
    now_ms: int,
    on_aborted: OnAborted | None = None,
    known: tuple[int, ProducerStateTable] | None = None,
) -> ProducerStateTable:
    """Rebuild producer state from the newest snapshot by replaying the batches after it.

    Every snapshot in `store` must lie at or below the log's end. `on_aborted` is called with each
    transaction whose abort was replayed, and the segment that holds its marker. `known`: an offset
    and the state there, to start from in place of a snapshot.
    """
    snapshot_offset, table = known or store.newest(now_ms)
    for segment in segments:
        if segment.next_offset > snapshot_offset and segment.size_bytes:
            aborted = replay_segment(
                table, segment, segments, from_offset=snapshot_offset, now_ms=now_ms
            )
            if on_aborted is not None:
                for entry in aborted:
                    on_aborted(segment, entry)
    return table


def ensure_snapshot(store: SnapshotStore, segments: SegmentList, base_offset: int) -> bytes:
    """The snapshot at the start of a segment. It is written again if recovery has dropped it."""
    offset, table = store.newest(0, at_most=base_offset)
    if offset < base_offset:
        for segment in segments:
            if offset < segment.next_offset <= base_offset and segment.size_bytes:
                replay_segment(table, segment, segments, from_offset=offset, now_ms=0)
        store.write_durably(base_offset, encode_snapshot(table))
    return encode_snapshot(table)


def rebuild_transactions(
    store: SnapshotStore, segments: SegmentList, wanted: LogSegment
) -> TransactionIndex:
    """The transaction index of one segment, from the state before it and its own batches."""
    offset, table = store.newest(0, at_most=wanted.base_offset)
    index = TransactionIndex()
    for segment in segments:
        if offset < segment.next_offset and segment.base_offset <= wanted.base_offset:
            aborted = replay_segment(table, segment, segments, from_offset=offset, now_ms=0)
            for entry in aborted if segment is wanted else ():
                index.append(entry)
    return index


def replay_segment(
    table: ProducerStateTable,
    segment: LogSegment,
    segments: SegmentList,
    *,
    from_offset: int,
    now_ms: int,
) -> list[AbortedTransaction]:
    """Replay a segment's batches from `from_offset` on; their producers count as just used.

    `segments` is the whole log: batches after damage show its effect on open transactions.

    Returns the transactions aborted by its markers, or because damage left them without one.
    """
    aborted: list[AbortedTransaction] = []
    first = find_batch(segment, from_offset) if from_offset > segment.base_offset else None
    position = first.position if first is not None else 0
    next_offset = max(segment.base_offset, from_offset)
    for located in verified_batches(segment, position):
        header = located.header
        if segment.damaged:
            aborted += _end_at_damage(table, segment, segments, next_offset, header.base_offset)
        next_offset = max(next_offset, header.next_offset)
        if not header.has_producer_id or header.base_offset < from_offset:
            continue
        if header.is_control:
            marker = read_end_marker(read_batch(segment.log, located))
            if marker is not None:
                ended = table.record_marker(
                    header, marker, offset=header.last_offset, now_ms=now_ms
                )
                aborted += aborted_of(ended)
        else:
            table.record(header, base_offset=header.base_offset, now_ms=now_ms)
    return aborted + _end_at_damage(table, segment, segments, next_offset, segment.next_offset)


def _end_at_damage(
    table: ProducerStateTable,
    segment: LogSegment,
    segments: SegmentList,
    start_offset: int,
    end_offset: int,
) -> list[AbortedTransaction]:
    """Abort transactions whose markers may be lost to damage in `[start_offset, end_offset)`."""
    aborted: list[AbortedTransaction] = []
    for damage in segment.damaged:
        if start_offset <= damage.start_offset < end_offset:
            producer_ids = _ended_in(damage, table, segment, segments)
            for ended in table.end_at_damage(damage, producer_ids):
                aborted += aborted_of(ended)
    if aborted:
        logger.error(
            "storage.damage: %s: transactions that were open at offset %d count as aborted, their "
            "markers may be lost: producer ids %s",
            segment.log.path,
            start_offset,
            ", ".join(str(entry.producer_id) for entry in aborted),
        )
    return aborted


def _ended_in(
    damage: DamagedRange,
    table: ProducerStateTable,
    segment: LogSegment,
    segments: SegmentList,
) -> list[int]:
    """The producers whose open transactions may have been ended by markers that are lost."""
    open_ids = list(table.transactions.open)
    if not open_ids:
        return []
    lost = _lost_batches(segment, damage)
    maybe_markers = [header for header in lost if header.size_bytes in MARKER_BYTES]
    if lost and not maybe_markers:
        return []
    if len(lost) != 1:
        return open_ids
    lost_count = damage.end_offset - damage.start_offset
    return _ended_by(lost[0], lost_count, table, _headers_after(damage, segments))


def _lost_batches(segment: LogSegment, damage: DamagedRange) -> list[RecordBatchView]:
    """The headers in a damaged range; none if they do not tell how many batches there were."""
    try:
        headers = [at.header for at in walk_headers(segment.log, damage.position, damage.end)]
    except CorruptBatchError:
        return []
    may_lack_some = damage.end == segment.size_bytes  # The file may end before its offsets do.
    if may_lack_some and headers and headers[-1].next_offset != damage.end_offset:
        return []
    return headers


def _headers_after(damage: DamagedRange, segments: SegmentList) -> Iterator[RecordBatchView]:
    """The good batches between this damage and the next."""
    for segment in segments:
        if segment.next_offset <= damage.start_offset:
            continue
        starts = (
            other.start_offset
            for other in segment.damaged
            if other.start_offset > damage.start_offset
        )
        end_offset = min(starts, default=NO_BOUND)
        is_same = segment.base_offset <= damage.start_offset
        for located in verified_batches(segment, damage.end if is_same else 0):
            if located.header.base_offset >= end_offset:
                return
            yield located.header
        if end_offset != NO_BOUND:
            return


def _ended_by(
    lost: RecordBatchView,
    lost_count: int,
    table: ProducerStateTable,
    following: Iterator[RecordBatchView],
) -> list[int]:
    """The producer whose transaction ended with a lost batch, if that may have been a marker.

    If its header is inconclusive, each producer's next batch decides. A marker means that the
    transaction was still open; a sequence gap of `lost_count` means that the lost batch held
    records; a new epoch means that a transaction ended in between.
    """
    writer = table.get(lost.producer_id)
    if not lost.has_producer_id or (
        writer is not None
        and writer.batches
        and lost.base_sequence == add_to_sequence(writer.last_sequence, 1)
    ):
        return []  # The header shows a data batch: markers have no sequence.
    in_doubt = set(table.transactions.open)
    unseen = set(in_doubt)
    seen: set[int] = set()
    for header in following:
        entry = table.get(header.producer_id)
        if entry is None or entry.producer_id in seen:
            continue
        seen.add(entry.producer_id)
        unseen.discard(entry.producer_id)
        newest_epoch = entry.epoch + 1 if header.is_control else entry.epoch
        if header.producer_epoch > newest_epoch:
            if entry.producer_id in in_doubt:
                return [entry.producer_id]
        elif header.is_control:
            in_doubt.discard(entry.producer_id)
        elif entry.batches and header.base_sequence == add_to_sequence(
            entry.last_sequence, 1 + lost_count
        ):
            return []
        if not unseen:
            break
    # One marker ends one transaction: that of the producer it names, if its id is not damaged too.
    return sorted(in_doubt, key=lambda other: (other ^ lost.producer_id).bit_count())[:1]


def aborted_of(ended: CompletedTransaction | None) -> tuple[AbortedTransaction, ...]:
    """The transaction index entry for a completed transaction; empty unless it aborted."""
    if ended is None or not ended.is_aborted:
        return ()
    return (
        AbortedTransaction(
            ended.producer_id, ended.first_offset, ended.last_offset, ended.last_stable_offset
        ),
    )
