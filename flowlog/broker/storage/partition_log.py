"""The log of one partition: append, roll, truncate, delete.

`PartitionLog` owns the segments, all offsets, and the policy: when to roll, what to delete. Its parts
do the rest: `log.reader` finds records and verifies them, `log.flusher` brings them to the disk.
It runs on one thread; only `FlushJob.run` leaves it. It knows neither replicas nor clients: the high
watermark and `now_ms` are arguments. `recovery.py` opens a log that has files.
"""

from __future__ import annotations

import enum
import errno
import logging
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.broker.storage.files.environment import (
    DISK_ERRORS,
    NO_SPACE,
    DirectoryHealth,
    LogErrors,
    StorageEnvironment,
)
from flowlog.broker.storage.files.file_system import replace_file
from flowlog.broker.storage.files.names import (
    EPOCH_CHECKPOINT,
    LOG,
    PARTITION_METADATA,
    REMOTE_PART,
    file_name,
)
from flowlog.broker.storage.files.text_formats import (
    PartitionMetadata,
    encode_epochs,
    encode_partition_metadata,
)
from flowlog.broker.storage.segment.extents import SHARED_BYTES_MIN
from flowlog.broker.storage.segment.lookup import find_batch
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment.segment_list import SegmentList
from flowlog.errors import KafkaError, StorageError
from flowlog.records import native, rewriting
from flowlog.records.batch import (
    CONTROL_BIT,
    Buffer,
    Codec,
    CorruptBatchError,
    RecordBatchView,
    iter_batches,
)
from flowlog.records.markers import EndTransactionMarker, build_end_marker, read_end_marker
from flowlog.records.rewriting import recompressed
from flowlog.records.validation import validate_batch

from .append_times import TICK_BITS, AppendTimes
from .epoch_cache import LeaderEpochCache
from .log_config import LogConfig
from .log_flusher import Flushed, LogFlusher
from .log_reader import LogReader
from .lost_segments import ClosedSegment, encode_closed
from .producer_snapshots import SnapshotStore, aborted_of, ensure_snapshot, rebuild_producers
from .producer_state import CachedBatch, ProducerStateTable
from .record_reading import NeedsThreadError, conform_in_thread, conform_inline, in_thread
from .recovery_point import RecoveryPointFile
from .segment_policy import NOT_HELD, Reason, SegmentFacts, deletable, must_roll

BATCH_BYTES_MAX: Final = 2**31 - 1
NEVER_CLEAN: Final = -1

_Markers = dict[int, EndTransactionMarker | None]
"""The markers of control batches, by offset."""

_max_timestamp_ms: Final = attrgetter("max_timestamp_ms")

logger = logging.getLogger(__name__)


class AppendOrigin(enum.Enum):
    """Who wrote a batch: a client's batches are checked in full, the broker's own are trusted."""

    CLIENT = "client"
    COORDINATOR = "coordinator"


CLIENT: Final = AppendOrigin.CLIENT
"""The hot path finds a global name faster than a member of an enum."""
OWN_BATCH_BYTES: Final = 20 * 1024 * 1024
"""Allowed however small the segments are: fencing a broker changes all its partitions in one batch."""


class AppendResult(NamedTuple):
    """The offsets of an appended batch, inclusive; for a duplicate, its original offsets."""

    base_offset: int
    last_offset: int
    log_append_time_ms: int
    """-1 unless the topic uses LogAppendTime."""
    log_start_offset: int
    is_duplicate: bool


class Cut(NamedTuple):
    """The place at which a log is truncated.

    `segment` is an index into the log's segments, and `position` is the first byte to remove from
    that segment. `end_offset` is the log's new end offset.
    """

    segment: int
    position: int
    end_offset: int

    @property
    def takes_all(self) -> bool:
        """Whether all files are removed. Otherwise that segment's file is truncated in place."""
        return self.segment == self.position == 0


class RemotePart(NamedTuple):
    """The leader epochs and producer state of the records in remote storage, below `end_offset`.

    With them, the local log can continue without those records.
    """

    end_offset: int
    epochs: Sequence[tuple[int, int]]
    producers: bytes
    """The snapshot at `end_offset`."""


Keep = Callable[[Cut], None]
"""Called before a truncation changes anything, to save the records. It may raise OSError."""


class PartitionLog:
    """One partition's segments and what is derived from them.

    Invariant: `log_start_offset <= log_end_offset`; offsets are given out in order and once;
    `recovery_point <= log_end_offset`, and what lies below it survives a loss of power.

    Disk operations raise StorageError on failure. Reading a damaged batch raises KafkaError
    CORRUPT_MESSAGE; the batches before and after it stay readable.
    """

    def __init__(
        self,
        directory: str,
        environment: StorageEnvironment,
        config: LogConfig,
        *,
        identity: PartitionMetadata,
        segments: SegmentList,
        epochs: LeaderEpochCache,
        producers: ProducerStateTable,
        snapshots: SnapshotStore,
        log_start_offset: int,
        flushed: Flushed,
        now_ms: int,
        clean_end_offset: int = NEVER_CLEAN,
    ) -> None:
        """`clean_end_offset`: where the files on disk say the log ends after a clean stop."""
        self.directory = directory
        self.config = config
        self.topic = identity.topic
        self.topic_id = identity.topic_id
        self.partition = identity.partition
        self.log_id = identity.log_id
        self.name = f"{identity.topic}-{identity.partition}"
        """For people and log lines."""
        self.segments = segments
        self.epochs = epochs
        self.producers = producers
        self.snapshots = snapshots
        self.log_start_offset = log_start_offset
        """Of both tiers, like `epochs`."""
        self.is_tiered = identity.is_tiered
        """Whether its files say that the first segment is not the log's start."""
        self.log_end_offset = segments.active.next_offset
        self.checkpointed_high_watermark = 0
        """Exclusive: records below it were committed. Replication sets it before a checkpoint."""
        self.cleaned_to = 0
        """Exclusive: what lies below was compacted; kept in `cleaner-offset-checkpoint`."""
        self.before_truncation: Callable[[PartitionLog], None] = _nothing
        """Set by the log directory: makes recovery point and log start durable before a cut."""
        self.before_removal: Callable[[PartitionLog], None] = _nothing
        """Set by the log directory: called before the log's files are removed or truncated."""
        self.before_tiering: Callable[[PartitionLog], None] = _nothing
        """Set by the log directory: makes the log start durable, and raises the directory's version."""
        self.is_closed = False
        """Closed or deleted: further use raises instead of touching the files."""
        self.last_used_ms = now_ms
        """When the last record came, or the log was opened."""
        self.append_times = AppendTimes()
        self.records_in = self.bytes_in = self.bytes_out = 0
        """Clients' traffic. The metrics read and reset these."""
        self.environment = environment
        self.errors = LogErrors(self.name, environment.health)
        self.reader = LogReader(self)
        self.flusher = LogFlusher(self, flushed)
        self.point_file = RecoveryPointFile(environment.files, directory)
        self._health = environment.health
        self._free_space = environment.free_space
        self.was_full = False
        """A client's write was rejected for lack of space. `IsrKeeper` reads and resets this."""
        self._clean_end_offset = clean_end_offset

    def __repr__(self) -> str:
        return f"<PartitionLog {self.name} {self.log_start_offset}..{self.log_end_offset}>"

    @property
    def identity(self) -> PartitionMetadata:
        return PartitionMetadata(
            self.topic_id, self.topic, self.partition, self.log_id, self.is_tiered
        )

    @property
    def local_start_offset(self) -> int:
        """Records from the log start up to here are only in remote storage."""
        return max(self.log_start_offset, self.segments[0].base_offset)

    @property
    def has_remote_part(self) -> bool:
        return self.is_tiered and self.log_start_offset < self.segments[0].base_offset

    @property
    def recovery_point(self) -> int:
        """Exclusive: records below it are on the disk."""
        return self.flusher.recovery_point

    @property
    def first_unstable_offset(self) -> int | None:
        """Where the oldest transaction starts that is open, or whose marker is not committed.

        Never below the log start offset. None if there is no such transaction.
        """
        first = self.producers.transactions.first_unstable_offset
        return None if first is None else max(first, self.log_start_offset)

    def on_high_watermark(self, high_watermark: int) -> None:
        """Records below it are committed, and so are the markers among them."""
        self.producers.transactions.on_high_watermark(high_watermark)

    @property
    def size_bytes(self) -> int:
        return self.segments.size_bytes

    @property
    def has_files(self) -> bool:
        """Whether the log has a folder yet; it is created with the first record."""
        return self.segments.active.log.prepare is None

    @property
    def has_damage(self) -> bool:
        """Whether records are missing between others, as far as that is known."""
        return any(segment.damaged for segment in self.segments)

    @property
    def failure(self) -> OSError | None:
        """Why the log takes no more records until the broker restarts; None if it does."""
        return self._health.failure

    def check_open(self) -> None:
        """Raise KafkaError UNKNOWN_TOPIC_OR_PARTITION if the log was closed or deleted."""
        if self.is_closed:
            raise KafkaError(ErrorCode.unknown_topic_or_partition, f"the log {self.name} is closed")

    def stop_writes_if_replaced(self) -> None:
        """Refuse appends once the active segment is not the file that the next start will read.

        Raises OSError.
        """
        segment = self.segments.active
        file = segment.log.descriptor
        path = segment.log.path
        if file is None or self.is_closed or self._health.failure is not None:
            return
        if file.is_at(path) and file.size_bytes() >= segment.size_bytes:
            return
        what = f"{path} was removed, replaced or truncated while the broker was running"
        logger.error(
            "storage.replaced: %s rejects writes: %s. Stop the broker, put the original back "
            "if you have it, and start again",
            self.name,
            what,
        )
        # Use a separate health object: other logs stay online, and appends need no extra check.
        self._health = DirectoryHealth(self.directory, self.environment.files)
        self._health.failure = OSError(errno.ESTALE, what)

    # Appending

    def append_as_leader(
        self,
        batches: Buffer,
        *,
        leader_epoch: int,
        now_ms: int,
        zstd_allowed: bool = True,
        origin: AppendOrigin = CLIENT,
        is_conformed: bool = False,
    ) -> AppendResult:
        """Check one batch, give it the next offsets and write it.

        Args:
            batches: exactly one record batch, filling the buffer. A writable buffer is patched in
                place and must not be used for anything else afterwards.
            zstd_allowed: whether the client's version of Produce knows zstd (7 and later).
            is_conformed: the batch comes from `conform`.

        Raises:
            KafkaError: the batch is refused; nothing was written.
            NeedsThreadError: its records have to be read by `conform` first.
            StorageError: disk I/O failed or is full; nothing was appended.
        """
        if self.is_closed or self._health.failure is not None:
            self.check_open()
            self._health.check()
        config = self.config
        if origin is CLIENT:
            batch = _client_batch(batches, config, now_ms, zstd_allowed, is_conformed)
        else:
            batch = _own_batch(batches, config)
        marker = None
        if batch.producer_id >= 0:
            if batch.is_control:
                marker = self._check_marker(batch)
            else:
                duplicate = self.producers.check(batch)
                if duplicate is not None:
                    return self._duplicate(duplicate)
        if config.takes_append_time:
            batch = rewriting.with_append_time(batch, now_ms)
        # Followers take a larger batch: the limit may be new.
        if batch.size_bytes > config.segment_bytes and (
            origin is CLIENT or batch.size_bytes > OWN_BATCH_BYTES
        ):
            raise KafkaError(
                ErrorCode.record_list_too_large,
                f"the batch has {batch.size_bytes} bytes, segment.bytes is {config.segment_bytes}",
            )
        if origin is CLIENT:
            self._take_space(batch.size_bytes, now_ms)
        base_offset = self.log_end_offset
        last_offset = base_offset + batch.last_offset_delta
        buffers = rewriting.assign_offset(batch, base_offset=base_offset, leader_epoch=leader_epoch)
        self._write((batch,), buffers, now_ms)
        if origin is CLIENT:
            self.records_in += batch.last_offset_delta + 1
            self.bytes_in += batch.size_bytes
        if batch.size_bytes >= SHARED_BYTES_MIN and isinstance(whole := buffers[0], memoryview):
            self.segments.active.recent.share(whole)
        if batch.producer_id >= 0:
            self._note_producer(batch, marker, base_offset, now_ms)
        append_time_ms = now_ms if config.takes_append_time else -1
        fields = base_offset, last_offset, append_time_ms, self.log_start_offset, False
        return tuple.__new__(AppendResult, fields)  # half the time of `AppendResult(...)`

    def append_together(
        self, batches: Sequence[bytes], *, leader_epoch: int, now_ms: int, zstd_allowed: bool
    ) -> list[int | None]:
        """As `append_as_leader` for several clients' batches, with one write; their base offsets.

        None for a batch that was not written, and is left to `append_as_leader`: it is refused,
        transactional, a duplicate or its producer's second one here, or a new segment is due.
        So is a batch of an unknown producer that does not begin at sequence 0.

        Raises:
            KafkaError: the log is closed.
            StorageError: disk I/O failed or is full; nothing was appended.
        """
        self.check_open()
        self._health.check()
        config = self.config
        end_offset = self.log_end_offset
        base_offsets: list[int | None] = []
        accepted: list[RecordBatchView] = []
        buffers: list[Buffer] = []
        producer_ids: set[int] = set()
        for encoded in batches:
            try:
                batch = _client_batch(encoded, config, now_ms, zstd_allowed, False)
                is_plain = batch.producer_id < 0 or self._is_next_of_producer(batch, producer_ids)
            except KafkaError, NeedsThreadError:
                is_plain = False
            if not is_plain:
                base_offsets.append(None)
                continue
            if config.takes_append_time:
                batch = rewriting.with_append_time(batch, now_ms)
            buffers += rewriting.assign_offset(
                batch, base_offset=end_offset, leader_epoch=leader_epoch
            )
            accepted.append(batch)
            base_offsets.append(end_offset)
            end_offset += batch.last_offset_delta + 1
        joined = b"".join(buffers)
        if not accepted or not self._fit_in_segment(accepted, len(joined), now_ms):
            return [None] * len(batches)
        self._take_space(len(joined), now_ms)
        self._write(accepted, (joined,), now_ms)
        self.records_in += end_offset - accepted[0].base_offset
        self.bytes_in += len(joined)
        if producer_ids:
            for batch in accepted:
                if batch.producer_id >= 0:
                    self._note_producer(batch, None, batch.base_offset, now_ms)
        return base_offsets

    def _is_next_of_producer(self, batch: RecordBatchView, seen_ids: set[int]) -> bool:
        """Whether the batch follows its producer's last one in the log. Raises KafkaError."""
        if batch.producer_id in seen_ids:
            return False
        seen_ids.add(batch.producer_id)
        if batch.base_sequence and self.producers.get(batch.producer_id) is None:
            return False
        return not batch.is_transactional and self.producers.check(batch) is None

    def _take_space(self, size_bytes: int, now_ms: int) -> None:
        """Raises StorageError if the disk is too full for a client's write."""
        if self._free_space is not None:
            try:
                self._free_space.take(size_bytes, now_ms)
            except OSError as error:  # Full, or the whole directory is gone.
                self.was_full = True
                raise self.errors.translate("append to", error) from error

    async def conform(self, batches: Buffer, *, now_ms: int) -> Buffer:
        """Validate and convert a client's batch in a thread; return the bytes to append.

        Raises:
            KafkaError: the batch is refused.
        """
        work = partial(conform_in_thread, batches, self.config, now_ms)
        return await in_thread(work, self.environment)

    def append_marker(
        self,
        marker: EndTransactionMarker,
        *,
        producer_id: int,
        producer_epoch: int,
        transaction_version: int,
        leader_epoch: int,
        now_ms: int,
    ) -> AppendResult:
        """End the producer's transaction in this log, as its coordinator decided.

        Args:
            transaction_version: of the `transaction.version` feature; 2 and later fence markers
                of the epoch that wrote the records (KIP-890).

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH or TRANSACTION_COORDINATOR_FENCED; nothing was
                written.
            StorageError: disk I/O failed; nothing was appended.
        """
        self.producers.check_marker(
            producer_id,
            producer_epoch,
            coordinator_epoch=marker.coordinator_epoch,
            transaction_version=transaction_version,
        )
        batch = build_end_marker(
            marker, producer_id=producer_id, producer_epoch=producer_epoch, timestamp_ms=now_ms
        )
        return self.append_as_leader(
            batch, leader_epoch=leader_epoch, now_ms=now_ms, origin=AppendOrigin.COORDINATOR
        )

    def append_as_follower(
        self, batches: Buffer, *, now_ms: int, leader_epoch: int | None = None
    ) -> AppendResult:
        """Write batches as the leader stored them, offsets and epochs included.

        A batch cut short at the end is left for the next fetch; offsets may have gaps, where the
        leader compacted.

        `leader_epoch`: of the leader that sent them. An Apache Kafka leader can send a batch of a later
        epoch, if it is deposed and rewrites its file while `sendfile` refers to it (KAFKA-18723).

        Raises:
            KafkaError: CORRUPT_MESSAGE for a damaged batch or one that does not continue the log;
                those before it were written.
            StorageError: disk I/O failed, or the disk is nearly full.
        """
        self.check_open()
        self._health.check()
        if self._free_space is not None and not self.topic.startswith("__"):  # Not internal.
            try:
                self._free_space.take_as_follower(len(batches), now_ms)
            except OSError as error:
                raise self.errors.translate("append to", error) from error
        base_offset = self.log_end_offset
        end_offset = base_offset
        checked: list[RecordBatchView] = []
        markers: _Markers = {}
        try:
            try:
                for batch in iter_batches(batches):
                    batch.check_crc()
                    if batch.base_offset < end_offset:
                        raise CorruptBatchError(
                            f"batch at {batch.base_offset} in a log that ends at {end_offset}"
                        )
                    if leader_epoch is not None and batch.leader_epoch > leader_epoch:
                        raise CorruptBatchError(
                            f"batch of epoch {batch.leader_epoch} from the leader of {leader_epoch}"
                        )
                    if batch.attributes & CONTROL_BIT:
                        markers[batch.base_offset] = _read_marker(batch)
                    checked.append(batch)
                    end_offset = batch.base_offset + batch.last_offset_delta + 1
            finally:
                self._write_checked(checked, markers, now_ms)
        except CorruptBatchError as error:
            raise KafkaError(ErrorCode.corrupt_message, str(error)) from None
        return AppendResult(base_offset, self.log_end_offset - 1, -1, self.log_start_offset, False)

    def _write_checked(
        self, checked: Sequence[RecordBatchView], markers: _Markers, now_ms: int
    ) -> None:
        """Write a leader's batches: with one system call if the active segment takes them all."""
        is_written = False
        if len(checked) > 1:
            last = checked[-1]
            joined = memoryview(last.buffer)[: last.position + last.size_bytes]
            if is_written := self._fit_in_segment(checked, len(joined), now_ms):
                self._write(checked, (joined,), now_ms)
        for batch in checked:
            if not is_written:
                self._write((batch,), (batch.encoded,), now_ms)
            if batch.producer_id >= 0:
                marker = markers.get(batch.base_offset)
                self._note_producer(batch, marker, batch.base_offset, now_ms)

    def _fit_in_segment(
        self, batches: Sequence[RecordBatchView], size_bytes: int, now_ms: int
    ) -> bool:
        """Whether the active segment is begun, and takes all the batches without rolling."""
        segment = self.segments.active
        return segment.size_bytes > 0 and not must_roll(
            segment,
            self.config,
            incoming_bytes=size_bytes,
            last_offset=batches[-1].last_offset,
            max_timestamp_ms=max(map(_max_timestamp_ms, batches)),
            now_ms=now_ms,
        )

    def _write(
        self,
        batches: Sequence[RecordBatchView],
        buffers: Sequence[Buffer],
        now_ms: int,
        *,
        must_roll_now: bool = False,
    ) -> None:
        """Put a batch at the end of the log, in a new segment if the old one is full.

        Or several, if they `_fit_in_segment`. `buffers` have the bytes of them all.
        """
        config = self.config
        first = batches[0]
        last_offset = first.base_offset + first.last_offset_delta
        segment = self.segments.active
        file = segment.log.descriptor
        if file is not None and file.size_bytes() < segment.size_bytes:
            self.stop_writes_if_replaced()  # A write would hide the loss behind a hole of zeros.
            self._health.check()
        try:
            if must_roll_now or must_roll(
                segment,
                config,
                incoming_bytes=first.size_bytes,
                last_offset=last_offset,
                max_timestamp_ms=first.max_timestamp_ms,
                now_ms=now_ms,
            ):
                segment = self.roll()
                if not segment.has_room_for(last_offset):
                    raise CorruptBatchError(f"offset {last_offset} is too far ahead of the log")
            if not segment.size_bytes:
                segment.first_written_ms = now_ms
            segment.append(buffers, batches, index_interval_bytes=config.index_interval_bytes)
        except OSError as error:
            with suppress(OSError):  # The next append overwrites what this one left anyway.
                segment.log.truncate(segment.size_bytes)
            if error.errno == errno.EFBIG and segment.size_bytes and not must_roll_now:
                # `ulimit -f` or the file system limits files to less than segment.bytes.
                self._write(batches, buffers, now_ms, must_roll_now=True)
                return
            if self._free_space is not None and error.errno in NO_SPACE:
                self._free_space.ran_out()
            raise self.errors.translate("append to", error) from error
        for batch in batches:
            if batch.leader_epoch > self.epochs.latest_epoch:
                self.epochs.assign(batch.leader_epoch, batch.base_offset)
        if now_ms >> TICK_BITS != self.append_times.tick:
            self.append_times.note(first.base_offset, now_ms)
        self.log_end_offset = segment.next_offset
        self.last_used_ms = segment.modified_ms = now_ms

    def roll(self) -> LogSegment:
        """Seal the active segment and start one at the log's end.

        Always at the very end, also where a follower's next batch has a later offset: recovery
        takes a gap between segments for lost records.

        Source: UnifiedLog.roll in apache/kafka; the producers' state is kept for recovery.
        """
        base_offset = self.log_end_offset
        active = self.segments.active
        segment = LogSegment.create(self.directory, base_offset, self.environment)
        try:
            self.snapshots.write(base_offset, self.producers)
            active.seal()  # Last, so that an earlier failure leaves the old segment active.
        except OSError:
            self._undo_roll(segment)
            raise
        self._clean_end_offset = NEVER_CLEAN
        self.flusher.note_sealed(active, self.snapshots.path(base_offset))
        self.segments.append(segment)
        return segment

    def _undo_roll(self, segment: LogSegment) -> None:
        """Remove the new segment of a failed roll; it would hide later appends to the old one."""
        try:
            segment.remove()
        except OSError as error:
            self._health.take_offline(error)

    def _duplicate(self, batch: CachedBatch) -> AppendResult:
        append_time_ms = batch.timestamp_ms if self.config.takes_append_time else -1
        return AppendResult(
            batch.base_offset, batch.last_offset, append_time_ms, self.log_start_offset, True
        )

    def _check_marker(self, batch: RecordBatchView) -> EndTransactionMarker | None:
        marker = _read_marker(batch)
        if marker is not None:
            self.producers.check_marker(
                batch.producer_id,
                batch.producer_epoch,
                coordinator_epoch=marker.coordinator_epoch,
            )
        return marker

    def _note_producer(
        self,
        batch: RecordBatchView,
        marker: EndTransactionMarker | None,
        base_offset: int,
        now_ms: int,
    ) -> None:
        if not batch.is_control:
            self.producers.record(batch, base_offset=base_offset, now_ms=now_ms)
        elif marker is not None:
            offset = base_offset + batch.last_offset_delta
            ended = self.producers.record_marker(batch, marker, offset=offset, now_ms=now_ms)
            for entry in aborted_of(ended):
                self.segments.active.transactions.add(entry)

    # Truncation

    def truncate_to(self, offset: int, keep: Keep | None = None) -> int:
        """Remove every batch that reaches to `offset` or beyond; return the new log end offset.

        The end is less than `offset` when that lies inside a batch: batches are not split.
        A log that is cut within its remote part becomes empty at its start.
        """
        self.check_open()
        if offset >= self.log_end_offset:
            self.epochs.truncate_from_end(self.log_end_offset)  # Drops an epoch with no records.
            return self.log_end_offset
        if offset < self.segments[0].base_offset and keep is None:
            return self.truncate_fully_and_start_at(min(offset, self.log_start_offset))
        try:
            self._keep_and_cut(self._cut_at(offset), keep)
        except DISK_ERRORS as error:
            raise self.errors.translate("truncate", error) from error
        return self.log_end_offset

    def cut_at_damage(self, keep: Keep | None = None) -> int:
        """Truncate at the first damaged record; return the new log end offset.

        For a replicated partition: this replica fetches the rest from the others.
        """
        self.check_open()
        damages = (
            (i, checked.damaged[0]) for i, checked in enumerate(self.segments) if checked.damaged
        )
        index, damage = next(damages)
        try:
            self._keep_and_cut(Cut(index, damage.position, damage.start_offset), keep)
        except DISK_ERRORS as error:
            raise self.errors.translate("truncate", error) from error
        return self.log_end_offset

    def truncate_fully_and_start_at(self, offset: int) -> int:
        """Drop everything; the log is empty and its next offset is `offset`, which is returned."""
        self.check_open()
        try:
            self.segments.active.log.ensure_created()
            self._announce_cut(0, log_start_offset=offset)
            if not self.is_tiered:  # Otherwise the first one is needed as long as its segment.
                self.snapshots.remove_all()
            for segment in reversed(list(self.segments)):
                segment.remove()
            self.snapshots.remove_all()
            self.segments.replace_all(LogSegment.create(self.directory, offset, self.environment))
            self.epochs.clear()
            self._after_cut(offset)
            self._mark_tiered(False)
        except DISK_ERRORS as error:
            raise self.errors.translate("truncate", error) from error
        self.flusher.restart(offset)
        return offset

    def take_back(self, offset: int) -> None:
        """Remove the batch at `offset`: the last one, of no producer, and never flushed.

        Needs no room on the disk, unlike `truncate_to`: no checkpoint covers the batch yet. Works
        in a directory that went offline, too.

        Raises:
            StorageError: the directory is offline, and the next start may find the batch.
        """
        assert self.recovery_point <= offset, (self, self.recovery_point, offset)
        segment = self.segments.active
        self.flusher.lower(offset)
        self.before_removal(self)
        try:
            batch = find_batch(segment, offset)
            assert batch is not None, (self, offset)
            segment.truncate(batch.position, offset)
            self.log_end_offset = offset
            self.epochs.truncate_from_end(offset)
            segment.log.sync()
        except DISK_ERRORS as error:
            reason = error if isinstance(error, OSError) else OSError(str(error))
            self._health.take_offline(reason)
            raise StorageError(reason.errno, f"cut {self.name} at {offset}: {reason}") from error

    def _cut_at(self, offset: int) -> Cut:
        """The cut that removes the batches that reach to `offset`."""
        if offset < self.segments[0].base_offset:
            return Cut(0, 0, offset)
        index = self.segments.floor_index(offset)
        segment = self.segments[index]
        position = segment.size_bytes
        end_offset = offset
        first_gone = find_batch(segment, offset)
        if first_gone is not None:
            position = first_gone.position
            end_offset = min(offset, first_gone.header.base_offset)
        return Cut(index, position, end_offset)

    def _keep_and_cut(self, cut: Cut, keep: Keep | None) -> None:
        if keep is not None:
            keep(cut)
        if keep is None or not cut.takes_all:
            self._cut(*cut)
        elif not self.has_remote_part:  # The files have second names now.
            self.truncate_fully_and_start_at(cut.end_offset)
        elif cut.end_offset < self.local_start_offset:
            self.truncate_fully_and_start_at(min(cut.end_offset, self.log_start_offset))
        else:
            self._cut(0, 0, self.local_start_offset, is_linked=True)

    def _cut(self, index: int, position: int, end_offset: int, *, is_linked: bool = False) -> None:
        """Truncate the log at a position in one of its segments, in a crash-safe order."""
        segment = self.segments[index]
        segment.log.unshare(position)  # First: it may find the disk full.
        if segment.transactions.has_any:
            self.reader.transaction_index(segment)  # In memory while the segment grows.
        self._announce_cut(end_offset, log_start_offset=min(self.log_start_offset, end_offset))
        self.snapshots.remove_above(end_offset)
        removed = self.segments.remove_last(len(self.segments) - 1 - index)
        for later in reversed(removed):
            later.remove()
        if removed:  # Else a power cut could bring them back behind a gap.
            self.environment.files.sync_dir(self.directory)
        if is_linked:  # It gets a new file, so that its second name keeps the records.
            segment.indexes()
            replace_file(self.environment.files, segment.log.path, b"")
            segment.log.close()
            segment.log = self.environment.pool.file(segment.log.path)
        segment.truncate(position, end_offset)
        self._after_cut(end_offset)

    def _announce_cut(self, end_offset: int, *, log_start_offset: int) -> None:
        """Before truncating, persist the lower recovery point and log start offset.

        Otherwise, after a crash, recovery would trust unflushed bytes or find a log that ends
        before it starts.
        """
        self.point_file.discard_above(end_offset)
        self.flusher.lower(end_offset)
        self.cleaned_to = min(self.cleaned_to, end_offset)
        self.checkpointed_high_watermark = min(self.checkpointed_high_watermark, end_offset)
        self.log_start_offset = log_start_offset
        self.before_removal(self)
        self.before_truncation(self)

    def _after_cut(self, end_offset: int) -> None:
        """Update derived state to the log's new end, and sync it."""
        self.log_end_offset = end_offset
        self._clean_end_offset = NEVER_CLEAN
        self.epochs.truncate_from_end(end_offset)
        self.append_times.truncate(end_offset)
        before = self.producers
        self.producers = rebuild_producers(self.snapshots, self.segments, now_ms=self.last_used_ms)
        self.producers.transactions.adopt_ended(before.transactions, end_offset=end_offset)
        self.segments.active.log.sync()
        self._write_epochs()

    def _write_epochs(self) -> None:
        epochs_path = f"{self.directory}/{EPOCH_CHECKPOINT}"
        replace_file(self.environment.files, epochs_path, encode_epochs(self.epochs.entries))

    # Tiered storage

    def delete_uploaded_segment(self) -> None:
        """Delete the first segment, which is flushed and in remote storage. The log start stays."""
        self.check_open()
        self._health.check()
        end_offset = self.segments[1].base_offset
        assert end_offset <= self.recovery_point, (self, end_offset, self.recovery_point)
        try:
            ensure_snapshot(self.snapshots, self.segments, end_offset)
            self._mark_tiered(True)
            self._remove_first(1)
        except DISK_ERRORS as error:
            raise self.errors.translate("apply local retention to", error) from error

    def restart_after(self, remote: RemotePart, *, log_start_offset: int) -> None:
        """Drop everything, and continue after records that are in remote storage.

        One rename moves the log's end. A crash before it leaves an empty log at its start.
        """
        files = self.environment.files
        offset = remote.end_offset
        self.truncate_fully_and_start_at(log_start_offset)
        try:
            self._mark_tiered(True)
            self.snapshots.write_durably(offset, remote.producers)
            for epoch, start_offset in remote.epochs:
                self.epochs.assign(epoch, start_offset)
            self._write_epochs()
            self.segments.active.release_files()
            files.rename(
                self.segments.active.log.path, f"{self.directory}/{file_name(offset, LOG)}"
            )
            self.segments.replace_all(LogSegment.create(self.directory, offset, self.environment))
            self._after_cut(offset)
        except OSError as error:
            self._health.take_offline(error)  # Only recovery can tell on which side it is.
            raise self.errors.translate("restart", error) from error
        self.flusher.restart(offset)

    def drop_remote_part(self) -> None:
        """Move the log start to the local start, durably."""
        self.check_open()
        self.delete_records_before(self.local_start_offset)
        self.epochs.truncate_from_start(self.segments[0].base_offset)
        try:
            self._mark_tiered(False)
        except OSError as error:
            raise self.errors.translate("apply retention to", error) from error

    def _mark_tiered(self, is_tiered: bool) -> None:
        """Store whether the log is tiered.

        Two files have the mark: without it the log start would jump, and remote records expire.
        """
        if is_tiered == self.is_tiered:
            return
        files = self.environment.files
        mark = f"{self.directory}/{REMOTE_PART}"
        self.is_tiered = is_tiered
        try:
            if is_tiered:
                self.before_tiering(self)
                files.open(mark, create=True).close()
            elif files.exists(mark):
                files.remove(mark)
            metadata = encode_partition_metadata(self.identity)
            replace_file(files, f"{self.directory}/{PARTITION_METADATA}", metadata)
        except OSError:
            self.is_tiered = not is_tiered
            raise

    # Deletion and segment replacement

    def delete_records_before(self, offset: int) -> int:
        """Move the log start up to `offset` (DeleteRecords); return the log start offset.

        The next `apply_retention` deletes whole segments below it, and their leader epochs. Until
        the new start is checkpointed, a crash may restore the old one.

        Raises:
            KafkaError: OFFSET_OUT_OF_RANGE beyond the log's end.
        """
        if offset > self.log_end_offset:
            raise KafkaError(
                ErrorCode.offset_out_of_range, f"{offset} is beyond the end {self.log_end_offset}"
            )
        self.log_start_offset = max(self.log_start_offset, offset)
        return self.log_start_offset

    def apply_retention(
        self, now_ms: int, high_watermark: int, *, held_from: int = NOT_HELD
    ) -> int:
        """Delete the oldest segments that are too old, too many bytes, or below the log start.

        Returns the number deleted. Nothing at or above the high watermark is deleted, and nothing
        from `held_from` on for its age. While the log has a remote part, `tiering` applies its
        retention.
        """
        if self.is_closed or self._health.failure is not None or self.has_remote_part:
            return 0
        try:
            self._mark_tiered(False)
            reasons = deletable(
                map(facts_of, self.segments),
                self.config,
                now_ms=now_ms,
                high_watermark=high_watermark,
                log_start_offset=self.log_start_offset,
                held_from=held_from,
            )
            if reasons:
                start_offset = self.segments[0].base_offset
                self._delete_oldest(len(reasons))
                self._report_deleted(reasons, start_offset)
        except DISK_ERRORS as error:
            raise self.errors.translate("apply retention to", error) from error
        return len(reasons)

    def _report_deleted(self, reasons: Sequence[Reason], start_offset: int) -> None:
        """Log the deletion. It counts offsets, so a compacted log had fewer records."""
        end_offset = self.segments[0].base_offset
        logger.info(
            "retention: %s: deleted %d segment(s) with %d record(s), up to offset %d: %s",
            self.name,
            len(reasons),
            end_offset - start_offset,
            end_offset - 1,
            ", ".join(f"{count} {reason.value}" for reason, count in Counter(reasons).items()),
        )

    def _delete_oldest(self, count: int) -> None:
        if count == len(self.segments):
            self.roll()
        self.delete_records_before(self.segments[count].base_offset)
        self._remove_first(count)

    def _remove_first(self, count: int) -> None:
        self.before_removal(self)
        removed = self.segments.remove_first(count)
        self.flusher.note_removed(removed)
        for segment in removed:
            segment.remove()
        self.snapshots.remove_below(self.segments[0].base_offset)
        self.epochs.truncate_from_start(min(self.log_start_offset, self.segments[0].base_offset))

    def expire_producers(self, now_ms: int) -> int:
        """Expire idle producers; return how many."""
        expiration_ms = self.config.producer_id_expiration_ms
        return self.producers.expire(now_ms=now_ms, expiration_ms=expiration_ms)

    def replace_segments(self, first: int, old: list[LogSegment], new: LogSegment) -> None:
        """Replace the segments `old` with `new`; `first` is the index of `old[0]`."""
        self.segments.replace(first, len(old), new)
        self.flusher.note_removed(old)
        self.snapshots.keep({segment.base_offset for segment in self.segments})

    # Flushing and closing

    def flush(self) -> None:
        """Return when everything appended so far is on the disk."""
        job = self.flusher.begin()
        try:
            job.run()
        except OSError as error:
            raise self.flusher.fail(job, error) from error
        self.flusher.finish(job)

    def prepare_close(self) -> bool:
        """Write the indexes and snapshot for a clean start; return whether a flush must follow."""
        end_offset = self.log_end_offset
        if end_offset == self._clean_end_offset == self.recovery_point:
            return False
        self.environment.health.check()
        try:
            self.segments.active.write_indexes()
            self.snapshots.write(end_offset, self.producers)
        except DISK_ERRORS as error:
            raise self.errors.translate("close", error) from error
        self.flusher.note_closing(self.segments.active, self.snapshots.path(end_offset))
        return True

    def close(self) -> None:
        """Flush and close the files. The log cannot be used afterwards."""
        if not self.is_closed and self.prepare_close():
            self.flush()
        self.drop_files()

    def drop_files(self) -> None:
        """Close the files without flushing. Idempotent."""
        self.is_closed = True
        for segment in self.segments:
            segment.close()

    @property
    def closed_segments(self) -> str:
        """The segments encoded for the clean marker; empty if the log has no files."""
        if not self.has_files:
            return ""
        return encode_closed(
            ClosedSegment(segment.base_offset, segment.size_bytes, segment.transactions.size_bytes)
            for segment in self.segments
        )


def new_log(
    directory: str,
    environment: StorageEnvironment,
    config: LogConfig,
    identity: PartitionMetadata,
    *,
    prepare: Callable[[], None],
    now_ms: int,
) -> PartitionLog:
    """An empty log. Nothing is on the disk before its first record; `prepare` then makes the
    directory: a topic of many partitions is made at once, and idle partitions cost no files.
    """
    return PartitionLog(
        directory,
        environment,
        config,
        identity=identity,
        segments=SegmentList([LogSegment.create_later(directory, environment, prepare)]),
        epochs=LeaderEpochCache(),
        producers=ProducerStateTable(),
        snapshots=SnapshotStore(environment.files, directory),
        flushed=Flushed(recovery_point=0, epochs_version=0, is_new=True),
        log_start_offset=0,
        now_ms=now_ms,
        clean_end_offset=0,
    )


def _own_batch(batches: Buffer, config: LogConfig) -> RecordBatchView:
    """A coordinator's batch, which arrives uncompressed, with the topic's codec."""
    batch = RecordBatchView(batches)
    if config.codec is None or batch.is_control:
        return batch
    assert batch.codec is Codec.NONE, batch.codec
    return recompressed(batch, config.codec, (batch.records_blob,), max_bytes=BATCH_BYTES_MAX)


def _client_batch(
    batches: Buffer, config: LogConfig, now_ms: int, zstd_allowed: bool, is_conformed: bool
) -> RecordBatchView:
    """A client's batch, checked and in the topic's form. Raises KafkaError or NeedsThreadError."""
    try:
        batch = RecordBatchView(batches)
    except CorruptBatchError as error:
        raise KafkaError(ErrorCode.invalid_record, f"incomplete batch: {error}") from None
    has_codec = native.codec is not None
    is_final = validate_batch(
        batch,
        config.batch_limits,
        now_ms=now_ms,
        zstd_allowed=zstd_allowed,
        skips_records=has_codec,
        checks_natively=has_codec and not config.may_read_records,
    )
    reads_records = not is_final or (config.may_read_records and config.reads_records(batch))
    return conform_inline(batch, config, now_ms) if reads_records and not is_conformed else batch


def _read_marker(batch: RecordBatchView) -> EndTransactionMarker | None:
    return read_end_marker(batch) if batch.is_control and batch.has_producer_id else None


def facts_of(segment: LogSegment) -> SegmentFacts:
    largest = None
    with suppress(CorruptBatchError):  # A damaged segment is as old as its file.
        largest = segment.largest_timestamp() if segment.size_bytes else None
    return SegmentFacts(
        segment.next_offset,
        segment.size_bytes + segment.lost_bytes,
        segment.modified_ms if largest is None else max(largest[0], segment.modified_ms),
    )


def _nothing(_: PartitionLog) -> None:
    """The default callback, for a log without a log directory."""
