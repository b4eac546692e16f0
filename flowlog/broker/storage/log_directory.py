"""A data directory: its lock and identity, the partition logs in it, and their checkpoints."""

from __future__ import annotations

import errno
import logging
import os
import shlex
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import anyio
from anyio import to_thread

from flowlog.base.clock import Clock, SystemClock
from flowlog.broker.storage.files.environment import FreeSpace, StorageEnvironment
from flowlog.broker.storage.files.file_system import (
    FileSystem,
    Lock,
    read_file,
    replace_file,
    write_file,
)
from flowlog.broker.storage.files.names import (
    PARTITION_METADATA,
    deleted_name,
    directory_name,
    is_deleted_name,
    is_valid_topic,
    parse_aside_name,
    parse_directory_name,
    parse_stray_name,
)
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    PartitionMetadata,
    decode_partition_metadata,
    encode_partition_metadata,
)
from flowlog.broker.storage.recovery import LogRecovery
from flowlog.broker.storage.segment.damage import DamagedLogError
from flowlog.errors import ConfigError, StorageError

from . import directory_files as df
from .append_times_file import AppendTimesFile
from .aside.folder import Aside
from .aside.store import AsideStore
from .directory_files import LogCheckpoint, LogCheckpoints
from .group_commit import flush_all
from .log_config import LogConfig
from .partition_log import PartitionLog, new_log
from .written_logs import NOT_KNOWN, WRITTEN_LOGS, WrittenLogs

logger = logging.getLogger(__name__)


class DeletedLogs:
    """Deleted logs awaiting removal; any left at shutdown are removed at the next start."""

    def __init__(self, files: FileSystem, clock: Clock) -> None:
        self._files = files
        self._clock = clock
        self._to_remove: list[tuple[int, str]] = []

    def add(self, directory: str, *, delay_ms: int) -> None:
        """Rename a log's directory, if it was ever made, and note when to remove it."""
        if not self._files.exists(directory):
            return
        root, _, name = directory.rpartition("/")
        attempt = 0
        while self._files.exists(deleted := f"{root}/{deleted_name(name, attempt)}"):
            attempt += 1
        try:
            self._files.rename(directory, deleted)
        except OSError as error:
            _log_kept(directory, error)
            return
        self.add_renamed(deleted, delay_ms=delay_ms)

    def add_renamed(self, path: str, *, delay_ms: int) -> None:
        """Note when to remove a directory that has a deleted name."""
        self._to_remove.append((self._clock.monotonic_ms() + delay_ms, path))

    def remove_due(self) -> int:
        """Remove the directories whose delay has passed; return how many."""
        now_ms = self._clock.monotonic_ms()
        due = [path for due_ms, path in self._to_remove if due_ms <= now_ms]
        self._to_remove = [(due_ms, path) for due_ms, path in self._to_remove if due_ms > now_ms]
        for path in due:
            self.remove(path)
        return len(due)

    def remove(self, path: str) -> None:
        """Remove one directory now."""
        try:
            self._files.remove_dir(path)
        except OSError as error:
            _log_kept(path, error)


@contextmanager
def _links_named(directory: str) -> Iterator[None]:
    """Turn a symbolic link error into DamagedLogError, so that it affects only this log."""
    try:
        yield
    except OSError as error:
        if error.errno != errno.ELOOP:
            raise
        raise DamagedLogError(
            directory, f"{error.filename} is a link, and links are not followed"
        ) from error


def _unnamed(key: df.LogKey) -> PartitionMetadata:
    """An identity taken from the folder's name, with the topic id as the topic name."""
    return PartitionMetadata(key[0], str(key[0]), key[1])


def _log_kept(path: str, error: OSError) -> None:
    logger.warning("storage.delete: %s stays until the next start: %s", path, error)


PROGRESS_INTERVAL_MS: Final = 5_000
LOCK: Final = ".lock"
METADATA_TOPIC_ID: Final = uuid.UUID(int=1)


class DamagedLog(NamedTuple):
    """A log that could not be opened with all its flushed data."""

    directory: str
    identity: PartitionMetadata
    reason: str


class StrayLog(NamedTuple):
    """A log that was renamed and is not served, because its topic is unknown or a newer log of the
    same partition exists.
    """

    directory: str
    identity: PartitionMetadata


def take_lock(files: FileSystem, directory: str) -> Lock:
    """Keep other processes out of a data directory. Raises ConfigError if one is in it."""
    try:
        return files.lock(f"{directory}/{LOCK}")
    except BlockingIOError:
        raise ConfigError(
            f"the data directory {directory} is in use by another process",
            hint="one broker owns a data directory; stop the other one or choose another path",
        ) from None


class LogDirectory:
    """Every partition log of one data directory.

    Raises OSError from whatever touches the disk; `health.failure` says whether it went offline.
    """

    def __init__(
        self,
        path: str,
        environment: StorageEnvironment,
        lock: Lock,
        *,
        defaults: LogConfig,
        clock: Clock,
        identity: dict[str, str],
        written: WrittenLogs,
        starts_anew: bool,
    ) -> None:
        """Use `open`."""
        self.path = path
        self.health = environment.health
        self.cluster_id = identity["cluster.id"]
        self.directory_id = identity["directory.id"]
        self.has_lost_identity = False
        self._identity = identity
        self.reserved: set[uuid.UUID] = {METADATA_TOPIC_ID}
        """Topic ids of the broker's own logs, which need no topic in the metadata."""
        self._environment = environment
        self.files = environment.files
        self._lock = lock
        self._defaults = defaults
        self._clock = clock
        self._logs: dict[df.LogKey, PartitionLog] = {}
        self.damaged: dict[df.LogKey, DamagedLog] = {}
        """Offline logs, which are neither served nor modified."""
        self.strays: dict[df.LogKey, StrayLog] = {}
        """The newest stray log of each partition."""
        self.aside = AsideStore(environment.files, path)
        self.on_created: Callable[[df.LogKey], None] = _nothing
        """Called when a log gets its first files."""
        self.on_cut: Callable[[df.LogKey], None] = _nothing
        """Called before a log is truncated, and when it is recreated."""
        self._gone: set[df.LogKey] = set()
        """Deleted since the start, or set aside: checkpoints may still have their rows."""
        self.last_used_ms = 0
        """When a broker last wrote to the directory's own files before this start; 0: never."""
        self._checkpoints = LogCheckpoints(environment.files, path, environment.health)
        self._append_times = AppendTimesFile(environment.files, path)
        self._written = written
        self._starts_anew = starts_anew
        self._deleted = DeletedLogs(environment.files, clock)
        self._is_flushed = False
        self._starts_lock = anyio.Lock()
        self._starts_requested = self._starts_kept = 0
        """The number of requests to persist log start offsets, and the last one fulfilled."""

    @classmethod
    def open(
        cls,
        path: str | os.PathLike[str],
        *,
        node_id: int = 1,
        cluster_id: str | None = None,
        defaults: LogConfig | None = None,
        files: FileSystem | None = None,
        clock: Clock | None = None,
        open_files_max: int | None = None,
        free_bytes_floor: int = -1,
        identity: dict[str, str] | None = None,
        others: Sequence[str] = (),
        starts_anew: bool = False,
    ) -> LogDirectory:
        """Lock a directory and open its logs, recovering them after a crash.

        `free_bytes_floor` is the space that clients may not fill; see `FreeSpace`. `identity`
        replaces a lost `meta.properties`; `become` writes it. `others`: data directories that may
        hold a copy of this one's `written-logs`. `starts_anew`: accept the loss of missing data.

        Raises:
            ConfigError: it is in use, or another broker's, or of a newer format.
            OSError: it cannot be read or written.
        """
        files = files or OsFiles()
        root = os.path.abspath(path)
        files.make_dirs(root)
        if files.is_open_to_others(root):
            logger.warning(
                "storage.permissions: every user of this machine can read %s; to prevent that:"
                " chmod -R o= %s",
                root,
                shlex.quote(root),
            )
        lock = take_lock(files, root)
        try:
            last_used_ms = df.last_written_ms(files, root)  # Before this start writes anything.
            is_lost = identity is not None
            if identity is None:
                identity = df.open_identity(files, root, cluster_id=cluster_id, node_id=node_id)
            environment = StorageEnvironment(
                files,
                open_files_max=open_files_max,
                free_space=FreeSpace(files, root, floor_bytes=free_bytes_floor),
                directory=root,
            )
            written = WrittenLogs(
                files,
                f"{root}/{WRITTEN_LOGS}",
                copies=[_copy_of_written(path, identity["directory.id"]) for path in others],
                is_trusted=not starts_anew,
            )
            directory = cls(
                root,
                environment,
                lock,
                defaults=defaults or LogConfig(),
                clock=clock or SystemClock(),
                identity=identity,
                written=written,
                starts_anew=starts_anew,
            )
            directory.has_lost_identity = is_lost
            directory.last_used_ms = last_used_ms
            directory._load()
        except BaseException:
            lock.release()
            raise
        return directory

    def become(self, cluster_id: str) -> None:
        """Write `meta.properties` with this cluster id, also if the file was lost."""
        self._identity.pop(df.NEXT_CLUSTER_ID, None)
        self._identity["cluster.id"] = self.cluster_id = cluster_id
        df.write_identity(self.files, self.path, self._identity)
        self.has_lost_identity = False

    def prepare_to_become(self, cluster_id: str) -> None:
        """Record that this directory takes the id as soon as another directory has it."""
        self._identity[df.NEXT_CLUSTER_ID] = cluster_id
        df.write_identity(self.files, self.path, self._identity)

    def remember_voters(self, voters: str) -> None:
        """Record the metadata quorum's voters in `meta.properties`, and those that have left."""
        if self._identity.get(df.VOTERS) != voters:
            if past := df.known_voter_ids(self._identity) - df.voter_ids(voters):
                self._identity[df.PAST_VOTERS] = ",".join(sorted(past))
            else:
                self._identity.pop(df.PAST_VOTERS, None)
            self._identity[df.VOTERS] = voters
            df.write_identity(self.files, self.path, self._identity)

    # The logs

    def create(
        self, topic: str, topic_id: uuid.UUID, partition: int, config: LogConfig | None = None
    ) -> PartitionLog:
        """Make an empty log. Its files are made with its first record, durable with a flush."""
        assert is_valid_topic(topic), topic
        assert (topic_id, partition) not in self._logs, (topic, partition)
        assert (topic_id, partition) not in self.damaged, (topic, partition)
        self.health.check()
        path = f"{self.path}/{directory_name(topic_id, partition)}"
        identity = PartitionMetadata(topic_id, topic, partition, log_id=_new_log_id())
        log = new_log(
            path,
            self._environment,
            config or self._defaults,
            identity,
            prepare=lambda: self._make_directory(path, identity),
            now_ms=self._clock.now_ms(),
        )
        return self._adopt(log)

    def _make_directory(self, path: str, identity: PartitionMetadata) -> None:
        with suppress(FileExistsError):
            self.files.make_dir(path)
        write_file(self.files, f"{path}/{PARTITION_METADATA}", encode_partition_metadata(identity))
        key = identity.topic_id, identity.partition
        if key in self._gone:  # Recreated: checkpoints may still describe the old log.
            self._note_cut(key)
            self._gone.remove(key)
        else:
            self.on_created(key)

    def _adopt(self, log: PartitionLog) -> PartitionLog:
        key = log.topic_id, log.partition
        log.before_truncation = self._before_truncation
        log.before_removal = self._written.forget
        log.before_tiering = self._before_tiering
        self._logs[key] = log
        return log

    def _before_truncation(self, log: PartitionLog) -> None:
        self._note_cut((log.topic_id, log.partition))

    def _before_tiering(self, _: PartitionLog) -> None:
        self._set_version(df.TIERED_META_VERSION)
        self._checkpoints.run(self._checkpoints.begin_log_starts(self._logs))

    def _set_version(self, version: str) -> None:
        if self._identity.get("version") != version:
            df.write_identity(self.files, self.path, {**self._identity, "version": version})
            self._identity["version"] = version

    def _note_cut(self, key: df.LogKey) -> None:
        """Rewrite checkpoints whose offsets for this log are too high. Raises StorageError."""
        self.on_cut(key)
        self._checkpoints.write_log_points(self._logs)

    def __len__(self) -> int:
        """How many logs there are."""
        return len(self._logs)

    def has(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether there is such a log, damaged or not."""
        return (topic_id, partition) in self._logs or (topic_id, partition) in self.damaged

    def is_damaged(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether the log is offline because its files are damaged."""
        return (topic_id, partition) in self.damaged

    def get(self, topic_id: uuid.UUID, partition: int) -> PartitionLog | None:
        return self._logs.get((topic_id, partition))

    def all(self) -> list[PartitionLog]:
        return list(self._logs.values())

    def delete(self, topic_id: uuid.UUID, partition: int) -> None:
        """Delete a log now, and its files after `file.delete.delay.ms` or at the next start."""
        key = topic_id, partition
        damaged = self.damaged.pop(key, None)
        if damaged is not None:
            del self._checkpoints.damaged[key]
            self._deleted.add(damaged.directory, delay_ms=self._defaults.file_delete_delay_ms)
            return
        log = self._logs.pop(key)
        self._gone.add(key)
        self._written.forget(log)
        log.drop_files()
        self._deleted.add(log.directory, delay_ms=log.config.file_delete_delay_ms)

    def hold(self, topic_id: uuid.UUID, partition: int) -> None:
        """As `delete`, but the files stay in `aside` if there are records. Raises StorageError."""
        key = topic_id, partition
        log = self._logs.get(key)
        if log is None and self.damaged[key].identity == _unnamed(key):
            # It may be another partition's folder, of which this one's leader knows nothing.
            logger.warning("storage.stray: %s is kept", self.set_aside(*key))
            return
        if log is None or log.local_start_offset < log.log_end_offset:
            if log is not None:
                self._written.forget(log)
            try:
                self.aside.hold_log(f"{self.path}/{directory_name(*key)}", key, log)
            except OSError as error:
                failure = self.health.storage_error(f"rename {directory_name(*key)}", error)
                raise failure from error
        self.delete(*key)

    def discard_aside(self, aside: Aside) -> None:
        """Delete set-aside records; their files go with the next checkpoint. Raises OSError."""
        self.aside.discard(aside, partial(self._deleted.add_renamed, delay_ms=0))

    def set_aside(self, topic_id: uuid.UUID, partition: int) -> str:
        """Stop serving a log and keep its files under another name, which is returned.

        Raises StorageError: the log is as it was.
        """
        key = topic_id, partition
        log = self._logs.get(key)
        damaged = self.damaged.get(key)
        assert log is not None or damaged is not None, key
        try:
            aside = df.rename_to_stray(self.files, self.path, key)
        except OSError as error:
            raise self.health.storage_error(f"rename {directory_name(*key)}", error) from error
        if log is not None:
            self._written.forget(log)
            log.drop_files()
            self._checkpoints.damaged[key] = _checkpointed(log)
        identity = self.damaged.pop(key).identity if log is None else log.identity
        self._logs.pop(key, None)
        self._note_stray(key, StrayLog(aside, identity))
        return aside

    def flushed_logs(self) -> dict[df.LogKey, int]:
        """Each log's recovery point, from the checkpoint read at startup."""
        return self._checkpoints.flushed_logs()

    def accept_log_end(self, key: df.LogKey) -> None:
        """Accept a log's current end. It gets a new log id, so longer copies no longer match."""
        log = self._logs[key]
        logger.warning(
            "storage.anew: %s ends at offset %d now; later records are discarded",
            log.name,
            log.log_end_offset,
        )
        log.log_id = _new_log_id()
        data = encode_partition_metadata(log.identity)
        replace_file(self.files, f"{log.directory}/{PARTITION_METADATA}", data)

    def written_to(self, key: df.LogKey) -> int:
        """The last known end offset of a damaged log."""
        return self._checkpoints.of(key).recovery_point

    def take_offline(self, topic_id: uuid.UUID, partition: int, reason: str) -> None:
        """Stop serving a log, leaving its files untouched."""
        log = self._logs.pop((topic_id, partition))
        log.drop_files()
        self.damaged[topic_id, partition] = DamagedLog(log.directory, log.identity, reason)
        self._checkpoints.damaged[topic_id, partition] = _checkpointed(log)

    def restore_stray(self, topic_id: uuid.UUID, partition: int) -> None:
        """Serve a log again that was set aside. Raises StorageError."""
        key = topic_id, partition
        path = f"{self.path}/{directory_name(*key)}"
        try:
            self.files.rename(self.strays[key].directory, path)
            self.files.sync_dir(self.path)
        except OSError as error:
            raise self.health.storage_error(
                f"rename {self.strays[key].directory}", error
            ) from error
        del self.strays[key]
        self._open_log(path, key)
        if key not in self.damaged:
            del self._checkpoints.damaged[key]
            self._append_times.restore([self._logs[key]])

    def _note_stray(self, key: df.LogKey, stray: StrayLog) -> None:
        self.strays[key] = stray
        self._gone.add(key)
        self._checkpoints.damaged.setdefault(key, self._checkpoints.of(key))

    def remove_deleted(self) -> int:
        """Remove the files of deleted logs whose delay is over; return how many logs."""
        return self._deleted.remove_due()

    # Opening

    def _load(self) -> None:
        if self._starts_anew:
            write_file(self.files, f"{self.path}/{df.ANEW_UNFINISHED}", b"")
            self.files.sync_dir(self.path)
        started_ms = self._clock.monotonic_ms()
        closed = df.read_clean_marker(self.files, self.path)
        if self._written.is_older_copy:
            logger.error("storage.older: %s is an older copy of the data last served", self.path)
        if self._written.is_older_copy or not self._checkpoints.has_recovery_points:
            closed = None
        reported_ms = started_ms
        for entry in sorted(self.files.list_dir(self.path), key=lambda entry: entry.name):
            if not entry.is_directory:
                continue
            if self._clock.monotonic_ms() - reported_ms > PROGRESS_INTERVAL_MS:
                reported_ms = self._clock.monotonic_ms()
                logger.info("storage.open: %d logs so far in %s", len(self._logs), self.path)
            path = f"{self.path}/{entry.name}"
            key = parse_directory_name(entry.name)
            if key is not None:
                if not self.files.is_writable(
                    path
                ):  # Else the next segment would fail, much later.
                    raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
                # A log not in the marker was added later or from elsewhere: do not truncate it.
                how = df.NOT_CLOSED if closed is None else closed.get(key, "")
                self._open_log(path, key, closed=how)
            elif is_deleted_name(entry.name):
                self._deleted.remove(path)
            elif parse_aside_name(entry.name):
                self.aside.load(path)
            elif (stray_key := parse_stray_name(entry.name)) is not None:
                identity = self._read_identity(path) or _unnamed(stray_key)
                self._note_stray(stray_key, StrayLog(path, identity))
            else:
                logger.warning("storage.directory: %s is not a known log and is ignored", path)
        self._append_times.restore(self._logs.values())
        if self.damaged:
            self._checkpoint_losses()
        # Only now: a start that fails midway must not lose the previous state.
        self._written.begin(self._logs.values(), missed_in=self.damaged)
        df.remove_clean_marker(self.files, self.path)
        if self._logs:
            logger.info(
                "storage.open: %d logs after %s stop in %d ms",
                len(self._logs),
                "an unclean" if closed is None else "a clean",
                self._clock.monotonic_ms() - started_ms,
            )

    def _checkpoint_losses(self) -> None:
        """Checkpoint damaged logs' end offsets, since `written-logs` is ignored after a reboot."""
        try:
            self.write_checkpoints()
        except StorageError as error:
            logger.warning("storage.checkpoint: %s", error)

    def _open_log(self, path: str, key: df.LogKey, *, closed: str = df.NOT_CLOSED) -> None:
        identity = self._read_identity(path)
        checkpointed = self._checkpoints.of(key)
        written = NOT_KNOWN
        if closed == df.NOT_CLOSED:
            written = self._written.found.get(key, NOT_KNOWN)
        if identity is None:
            logger.warning("storage.directory: %s has no valid %s", path, PARTITION_METADATA)
            identity = _unnamed(key)
        recover = partial(
            LogRecovery,
            path,
            self._environment,
            self._defaults,
            checkpointed=checkpointed,
            is_clean=closed != df.NOT_CLOSED,
            now_ms=self._clock.now_ms(),
            closed=closed.removeprefix(df.NOT_CLOSED),
            written=written,
        )
        try:
            if (identity.topic_id, identity.partition) != key:
                owner = identity
                identity = _unnamed(key)
                what = f"it is the folder of partition {owner.partition} of {owner.topic}"
                raise DamagedLogError(path, f"{what}, under another name")
            with _links_named(path):
                try:
                    log = recover().open(identity)
                except DamagedLogError:
                    if self._starts_anew:
                        given_up = replace(checkpointed, recovery_point=0)
                        recover = partial(
                            recover,
                            checkpointed=given_up,
                            is_clean=False,
                            closed="",
                            written=NOT_KNOWN,
                        )
                    elif closed != df.NOT_CLOSED:
                        raise
                    # Crash recovery skips flushed data; a full scan may recover more of it.
                    log = recover(reads_all=True).open(identity)
            self._adopt(log)
            expected_end = max(
                checkpointed.recovery_point, self._written.given_up.get(key, NOT_KNOWN).end_offset
            )
            if self._starts_anew and log.log_end_offset < expected_end:
                self.accept_log_end(key)
        except DamagedLogError as error:
            logger.error(
                "storage.damage: %s-%d is offline: %s",
                identity.topic,
                identity.partition,
                error.strerror,
            )
            self.damaged[key] = DamagedLog(path, identity, str(error.strerror))
            expected_end = max(checkpointed.recovery_point, written.end_offset)
            self._checkpoints.damaged[key] = replace(checkpointed, recovery_point=expected_end)

    def _read_identity(self, path: str) -> PartitionMetadata | None:
        """Read the folder's `partition.metadata`; None if it is missing or invalid."""
        try:
            data = read_file(self.files, f"{path}/{PARTITION_METADATA}")
            identity = decode_partition_metadata(data)
        except CorruptCheckpointError, FileNotFoundError:
            return None
        return identity if is_valid_topic(identity.topic) else None

    # Checkpoints

    def copy_written_logs_to(self, others: Iterable[str]) -> None:
        """Keep copies of this directory's `written-logs` in the other data directories."""
        for other in others:
            self._written.copy_to(_copy_of_written(other, self.directory_id))
        self._written.begin(self._logs.values(), missed_in=self.damaged)

    def note_written(self) -> None:
        """Record the log end offsets, for a start after a crash."""
        self._written.note(self._logs.values())

    def begin_checkpoints(self) -> Callable[[], None]:
        """Capture recovery points, log start offsets and high watermarks. Return a function that
        writes the changed checkpoints, on any thread. Both raise StorageError.
        """
        self.health.check()
        self.remove_deleted()
        job = self._checkpoints.begin(self._logs)
        write_append_times = self._append_times.begin_write(self._logs.values())

        def write() -> None:
            self._checkpoints.run(job)
            write_append_times()

        return write

    def write_checkpoints(self) -> None:
        """Write the checkpoints synchronously. Raises StorageError."""
        self.begin_checkpoints()()

    def write_note(self, name: str, data: bytes) -> None:
        """Write a file in the directory, on any thread. Errors are logged and may set `health`."""
        if self.health.failure is None:
            try:
                replace_file(self.files, f"{self.path}/{name}", data)
            except OSError as error:
                logger.warning(
                    "storage.checkpoint: %s", self.health.storage_error(f"write {name}", error)
                )

    async def keep_log_starts(self) -> None:
        """Return once the current log start offsets are durable.

        Callers that arrive during a write share the next one. Raises StorageError.
        """
        self._starts_requested += 1
        requested = self._starts_requested
        async with self._starts_lock:
            if self._starts_kept < requested:
                self.health.check()
                kept = self._starts_requested
                job = self._checkpoints.begin_log_starts(self._logs)
                await to_thread.run_sync(self._checkpoints.run, job)
                self._starts_kept = kept

    # Closing

    def flush_to_close(self) -> None:
        """Flush every log before closing. Raises StorageError."""
        if not self._is_flushed and self.health.failure is None:
            flush_all(self._logs.values())
            self._is_flushed = True

    def close(self, *, clean: bool = True) -> None:
        """Release the directory; if `clean`, first flush every log and write the clean marker."""
        try:
            if clean and self.health.failure is None:
                self.flush_to_close()
                self.write_checkpoints()
                how = {key: log.closed_segments for key, log in self._logs.items() if log.has_files}
                how |= dict.fromkeys((*self.damaged, *self.strays), df.NOT_CLOSED)
                df.write_clean_marker(self.files, self.path, how)
                if any(log.is_tiered for log in self._logs.values()):
                    self._set_version(df.TIERED_META_VERSION)
        finally:
            for log in self._logs.values():
                log.drop_files()
            self._lock.release()


def _new_log_id() -> str:
    return uuid.uuid4().hex[:16]


def _copy_of_written(directory: str, directory_id: str) -> str:
    return f"{directory}/{WRITTEN_LOGS}.{directory_id}"


def _checkpointed(log: PartitionLog) -> LogCheckpoint:
    return LogCheckpoint(
        log.recovery_point,
        log.log_start_offset,
        log.checkpointed_high_watermark,
        log.cleaned_to,
    )


def _nothing(key: df.LogKey) -> None:
    """The default callback."""
