"""Syncs a partition log's files to disk: when that is due, which files, and what a failure means.

Each flush advances the *recovery point*, the offset below which records survive a loss of power.

A segment is *sealed* once a newer one takes the appends.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.files.file_pool import PooledFile
from flowlog.broker.storage.files.file_system import NO_DESCRIPTORS, File, FileSystem, replace_file
from flowlog.broker.storage.files.names import (
    EPOCH_CHECKPOINT,
    OFFSET_INDEX,
    PARTITION_METADATA,
    TIME_INDEX,
)
from flowlog.broker.storage.files.text_formats import encode_epochs
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.errors import StorageError

if TYPE_CHECKING:
    from .partition_log import PartitionLog


PINNED_MAX: Final = 64
"""The most sealed segments that a job pins; its thread opens the others by path."""


class FlushPostponedError(StorageError):
    """The error raised when there is no space for a flush's auxiliary files.

    The flush can be retried.
    """


@dataclass(slots=True)
class FlushJob:
    """The files that have to reach the disk before the log below `end_offset` counts as flushed.

    `run` touches nothing but these files, so it may run in a worker thread while the log grows.
    """

    files: FileSystem
    end_offset: int
    generation: int
    """The log's truncation count at job creation; a later truncation invalidates the job."""
    pinned: list[tuple[PooledFile, File]] = field(default_factory=list)
    paths: list[str] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    epochs: tuple[str, bytes, int] | None = None
    """Path, content and version of the leader epoch checkpoint, if it changed."""

    sealed: list[LogSegment] = field(default_factory=list)
    extra_paths: list[str] = field(default_factory=list)

    def pin(self, file: PooledFile) -> None:
        self.pinned.append((file, file.pin()))

    def run(self) -> None:
        """Sync it all. Raises OSError; then nothing is known about any of the files."""
        for _, descriptor in self.pinned:
            descriptor.sync()
        for path in self.paths:
            self._sync_path(path)
        if self.epochs is not None:
            self._write_epochs(self.epochs[0], self.epochs[1])
        for directory in self.directories:
            self.files.sync_dir(directory)

    def _write_epochs(self, path: str, data: bytes) -> None:
        """Write the leader epoch checkpoint. A full disk only postpones the flush: unlike a failed
        sync it casts no doubt on the records, and the next flush rewrites the file.
        """
        try:
            replace_file(self.files, path, data)
        except OSError as error:
            if error.errno in NO_SPACE:
                raise FlushPostponedError(error.errno, f"write {path}: {error.strerror}") from error
            raise

    def _sync_path(self, path: str) -> None:
        try:
            file = self.files.open(path)
        except FileNotFoundError:  # Retention deleted it; nothing to sync.
            return
        try:
            file.sync()
        finally:
            file.close()

    def release(self) -> None:
        """Unpin the descriptors; on the loop's thread."""
        for pooled, _ in self.pinned:
            pooled.unpin()


class Flushed(NamedTuple):
    """A log's flush state when it is opened."""

    recovery_point: int
    epochs_version: int
    """The version of the checkpointed leader epochs; -1 if they must be written."""
    is_new: bool
    """The partition's directory itself may not be durable yet."""


class LogFlusher:
    """The part of a log that flushes it, by `flush.messages` and `flush.ms` or on request.

    Invariant: every batch below `recovery_point` survives a loss of power, with the names of its
    files, the indexes of sealed segments and the leader epochs up to there.
    """

    __slots__ = (
        "_epochs_version",
        "_extra_paths",
        "_is_new",
        "_last_flush_ms",
        "_log",
        "_names_changed",
        "_sealed",
        "generation",
        "recovery_point",
    )

    def __init__(self, log: PartitionLog, flushed: Flushed) -> None:
        self.recovery_point = flushed.recovery_point
        self._log = log
        self._last_flush_ms = 0
        self.generation = 0
        self._sealed: list[LogSegment] = []
        self._extra_paths: list[str] = []
        self._epochs_version = flushed.epochs_version
        self._names_changed = self._is_new = flushed.is_new

    # When a flush is due

    @property
    def must_flush_before_ack(self) -> bool:
        """Whether `flush.messages` requires a flush before the acknowledgement."""
        log = self._log
        return log.log_end_offset - self.recovery_point >= log.config.flush_messages

    def take_turn(self, now_ms: int) -> bool:
        """Whether `flush.messages` or `flush.ms` requires a flush; if so the caller starts it."""
        log = self._log
        if log.log_end_offset <= self.recovery_point or log.is_closed:
            return False
        waited_ms = now_ms - self._last_flush_ms
        if not self.must_flush_before_ack and waited_ms < log.config.flush_ms:
            return False
        self._last_flush_ms = now_ms
        return True

    @property
    def has_sealed(self) -> bool:
        """Whether a sealed segment still waits for its flush, and the log is open and online."""
        log = self._log
        return (
            self.recovery_point < log.segments.active.base_offset
            and not log.is_closed
            and log.environment.health.failure is None
        )

    # What the next flush has to sync

    def note_sealed(self, segment: LogSegment, *paths: str) -> None:
        """Queue a newly sealed segment's files, and `paths`, for the next flush."""
        self._sealed.append(segment)
        self._extra_paths += paths
        self._names_changed = True

    def note_closing(self, active: LogSegment, snapshot_path: str) -> None:
        """The index files of the active segment were written for a clean stop."""
        self._extra_paths += (*_index_paths(active), snapshot_path)
        self._names_changed = True

    def note_removed(self, removed: list[LogSegment]) -> None:
        """Segments were deleted: nothing of them needs to be synced any more."""
        self._sealed = [segment for segment in self._sealed if segment not in removed]
        self._names_changed = True

    def lower(self, offset: int) -> None:
        """Lower the recovery point before a truncation, and invalidate running flushes."""
        self.generation += 1
        self.recovery_point = min(self.recovery_point, offset)
        self._sealed = [segment for segment in self._sealed if segment.next_offset <= offset]

    def restart(self, offset: int) -> None:
        """Reset after the log was durably emptied and now starts at `offset`."""
        self.lower(0)
        self.recovery_point = offset

    # One flush

    def begin(self, *, up_to: int | None = None) -> FlushJob:
        """Prepare a flush; `FlushJob.run` then performs it in another thread.

        Its job is all that has to be synced for everything below `up_to` to count as flushed.
        Sealed segments are always synced; the active one only where `up_to` reaches into it
        (None: up to its end). `finish`, `fail` or `abandon` must follow, on this thread.

        Raises:
            KafkaError: the log was closed or deleted.
            StorageError: disk I/O failed; nothing is changed.
        """
        log = self._log
        log.check_open()
        log.environment.health.check()
        active = log.segments.active
        with_active = up_to is None or up_to > active.base_offset
        end_offset = active.next_offset if with_active else active.base_offset
        job = FlushJob(log.environment.files, end_offset, self.generation)
        try:
            self._collect(job, active, with_active=with_active)
        except OSError as error:
            job.release()
            raise log.errors.translate("flush", error) from error
        job.sealed = self._sealed
        self._sealed = []
        job.extra_paths = self._extra_paths
        self._extra_paths = []
        self._names_changed = self._is_new = False
        return job

    def _collect(self, job: FlushJob, active: LogSegment, *, with_active: bool) -> None:
        directory = self._log.directory
        epochs = self._log.epochs
        for number, segment in enumerate(self._sealed):
            if number < PINNED_MAX:
                job.pin(segment.log)
            else:
                job.paths.append(segment.log.path)
            job.paths += _index_paths(segment)
        job.paths += self._extra_paths
        if with_active and active.next_offset > self.recovery_point and active.size_bytes:
            job.pin(active.log)
        if epochs.version != self._epochs_version:
            path = f"{directory}/{EPOCH_CHECKPOINT}"
            job.epochs = path, encode_epochs(epochs.entries), epochs.version
        if self._names_changed:
            job.directories.append(directory)
        if self._is_new:
            active.log.ensure_created()
            job.paths.append(f"{directory}/{PARTITION_METADATA}")
            job.directories.append(directory.rpartition("/")[0])

    def finish(self, job: FlushJob) -> None:
        """Advance the recovery point after the job succeeded."""
        job.release()
        if job.epochs is not None:
            _, _, version = job.epochs
            self._epochs_version = max(self._epochs_version, version)
        if job.generation == self.generation:
            self.recovery_point = max(self.recovery_point, job.end_offset)

    def abandon(self, job: FlushJob) -> None:
        """The job did not run: the next one has to sync what it would have."""
        job.release()
        self._sealed = [*job.sealed, *self._sealed]
        self._extra_paths = [*job.extra_paths, *self._extra_paths]
        self._names_changed = True
        self._is_new = self._is_new or len(job.directories) > 1

    def fail(self, job: FlushJob, error: OSError) -> StorageError:
        """Handle a failed sync and return the error to raise. The directory goes offline, because
        the kernel may have dropped the bytes and report success next time.

        A file that could not be opened for want of descriptors is synced by the next flush.

        Raises:
            KafkaError: the log was deleted under the job, which proves nothing of the disk.
        """
        log = self._log
        if log.is_closed:
            self.abandon(job)
            log.check_open()
        heals = isinstance(error, FlushPostponedError) or error.errno in NO_DESCRIPTORS
        if heals or log.environment.health.is_external_removal(error):
            self.abandon(job)
        else:
            job.release()
            log.environment.health.take_offline(error)
        return StorageError(error.errno, f"flush {log.name}: {error.strerror}")


def _index_paths(segment: LogSegment) -> list[str]:
    paths = [segment.path(OFFSET_INDEX), segment.path(TIME_INDEX)]
    if segment.transactions.has_any:
        paths.append(segment.transactions.path)
    return paths
