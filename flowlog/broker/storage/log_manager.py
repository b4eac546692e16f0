"""All data directories of a broker (`log.dirs`) as one place for partition logs.

A new log goes to the directory with the fewest logs. A failed directory goes offline with its logs
while the others keep serving. One that cannot be opened at startup is skipped, unless it holds the
metadata log. That directory comes first here, whatever the order in `log.dirs`.
"""

from __future__ import annotations

import logging
import os
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

import anyio
from anyio import to_thread

from flowlog.base.clock import PATIENCE_MS, Clock
from flowlog.broker.storage.directory_survey import (
    METADATA_LOG,
    DirectoriesError,
    DirectorySurvey,
    refusal,
)
from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.names import STRAY_SUFFIX
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_checkpoint
from flowlog.broker.storage.log_places import LogPlaces, report_missing, report_missing_folder
from flowlog.errors import ConfigError, StorageError

from . import directory_files as df
from .aside.folder import Aside
from .log_config import LogConfig
from .log_directory import LogDirectory, StrayLog
from .partition_log import Keep, PartitionLog
from .reserve import Reserve
from .shutdown_epoch import take_epoch, write_epoch

METADATA_DIRECTORY: Final = 0

logger = logging.getLogger(__name__)


class DirectoryStatus(NamedTuple):
    """The status of one of `log.dirs`."""

    path: str
    is_offline: bool


class LogManager:
    """All partition logs of a broker, across its data directories (`LogDirectory`)."""

    def __init__(
        self, directories: Sequence[LogDirectory], places: LogPlaces, *, missing: Sequence[str]
    ) -> None:
        """`missing`: unavailable directories that may hold logs."""
        self._directories = list(directories)
        self._places = places
        self._missing = list(missing)
        self._writes_places = anyio.Lock()
        for directory in self._directories:
            directory.on_created = partial(self._note_created, directory)
            directory.on_cut = partial(self._note_cut, directory)
        first = self._directories[METADATA_DIRECTORY]
        self.files = first.files
        self.cluster_id = first.cluster_id
        self.directory_id = first.directory_id
        self.reserved = first.reserved
        self.previous_broker_epoch = take_epoch(self.files, first.path, self.all())
        """The epoch that `close` was given last time; -1 if records may have been lost since."""
        self.deleted_count = 0

    def _note_created(self, directory: LogDirectory, key: df.LogKey) -> None:
        if (log := directory.get(*key)) is not None:
            self._places.add(log, directory.directory_id)

    def _note_cut(self, directory: LogDirectory, key: df.LogKey) -> None:
        if (log := directory.get(*key)) is not None:
            self._places.add(log, directory.directory_id, is_durable=True)

    @classmethod
    def open(
        cls,
        paths: Sequence[str | os.PathLike[str]],
        *,
        node_id: int = 1,
        cluster_id: str | None = None,
        new_cluster_id: str | None = None,
        files: FileSystem | None = None,
        clock: Clock | None = None,
        free_bytes_floor: int = -1,
        starts_anew: bool = False,
        open_files_max: int | None = None,
    ) -> LogManager:
        """Open every directory, as `LogDirectory.open` does.

        `starts_anew`: recreate missing logs and set inconsistent data aside.
        `new_cluster_id` applies if neither `cluster_id` nor any directory has an id.

        Raises:
            ConfigError: one is in use, another broker's, or of a newer format; the metadata log is
                missing; or two of them hold the same log.
            OSError: the one with the metadata log cannot be read or written.
        """
        files = files or OsFiles()
        df.finish_id_change(files, map(os.path.abspath, paths))
        survey = DirectorySurvey(
            files, [os.path.abspath(location) for location in paths], starts_anew=starts_anew
        )
        found = survey.check_consistent()
        if found[0].error is not None:
            raise found[0].error
        places = LogPlaces(files, found[0].path, starts_anew=starts_anew)
        cluster_id = cluster_id or next(
            (folder.identity.get("cluster.id") for folder in found if folder.identity),
            new_cluster_id,
        )
        open_one = partial(
            LogDirectory.open,
            node_id=node_id,
            files=files,
            clock=clock,
            free_bytes_floor=free_bytes_floor,
            open_files_max=open_files_max,
            starts_anew=starts_anew,
        )
        opened: list[LogDirectory] = []
        missing: list[str] = []
        with ExitStack() as stack:
            for surveyed in found:
                others = [
                    other.path for other in found if other is not surveyed and not other.error
                ]
                identity = None
                if surveyed.identity is None and surveyed.logs:
                    identity = df.new_identity(
                        cluster_id=cluster_id,
                        node_id=node_id,
                        directory_id=places.id_of(surveyed.path),
                    )
                try:
                    places.check_mounted(surveyed, found)
                    directory = open_one(
                        surveyed.path,
                        cluster_id=cluster_id,
                        identity=identity,
                        others=others,
                    )
                except OSError as error:
                    if not opened:
                        raise
                    logger.warning("%s: %s", surveyed.path, error.strerror or error)
                    missing.append(surveyed.path)
                    continue
                stack.callback(directory.close, clean=False)
                opened.append(directory)
                cluster_id = directory.cluster_id
            _keep_each_log_once(opened, places)
            try:
                places.compare(opened)
            except DirectoriesError:
                stack.pop_all()
                for directory in opened:  # As they were found: nothing of them was served.
                    directory.close()
                raise
            stack.pop_all()
        if len(opened) > 1:
            for directory in opened:
                others = [other.path for other in opened if other is not directory]
                directory.copy_written_logs_to(others)
        missing += [path or name for name, path in places.gone.items() if path not in missing]
        if missing:
            here = [directory.path for directory in opened]
            names = [
                f"the disk that was at {location}" if location in here else location
                for location in missing
            ]
            report_missing(names, len(places.lost))
        manager = cls(opened, places, missing=missing)
        for directory in opened:
            for log in directory.all():
                key = log.topic_id, log.partition
                if log.log_end_offset < places.given_up.get(key, df.NO_PLACE).flushed_to:
                    directory.accept_log_end(key)
        if starts_anew:  # A crash must not bring back the discarded state.
            for directory in opened:
                directory.write_checkpoints()
            manager._write_places()
        return manager

    def check_anew_finished(self) -> None:
        """Raises ConfigError if an earlier start with `starts_anew` never got to `finish_anew`."""
        if any(
            self.files.exists(f"{directory.path}/{df.ANEW_UNFINISHED}")
            for directory in self._directories
        ):
            raise ConfigError(
                f"the last start with {df.START_ANEW} did not finish, so groups could skip records",
                hint=f"repeat that start, with -X {df.START_ANEW}=true",
            )

    def finish_anew(self) -> None:
        """Record that groups and transactions have been adjusted to the loss. Raises OSError."""
        for directory in self._directories:
            self.files.remove(f"{directory.path}/{df.ANEW_UNFINISHED}")

    def settle_identity(self, cluster_id: str) -> None:
        """Recreate lost `meta.properties` files with the metadata log's cluster id.

        Raises:
            DirectoriesError: a directory says that it is another cluster's.
        """
        for directory in self._directories:
            if directory.has_lost_identity:
                directory.become(cluster_id)
            elif directory.cluster_id != cluster_id:
                raise refusal(
                    f"the metadata log in {self._directories[METADATA_DIRECTORY].path} belongs to "
                    f"another cluster ({cluster_id}) than {directory.path} ({directory.cluster_id})",
                    "restore the right one from a backup",
                    self.paths,
                )
        self.cluster_id = cluster_id

    def change_cluster_id(self, cluster_id: str) -> None:
        """Give all directories another id. After a crash, `open` finishes that. Raises OSError."""
        for directory in self._directories[1:]:
            directory.prepare_to_become(cluster_id)
        for directory in self._directories:
            directory.become(cluster_id)
        self.cluster_id = cluster_id

    def remember_voters(self, voters: str) -> None:
        """Record the metadata quorum's voters in `meta.properties`."""
        self._directories[METADATA_DIRECTORY].remember_voters(voters)

    # The logs

    def create(
        self, topic: str, topic_id: uuid.UUID, partition: int, config: LogConfig | None = None
    ) -> PartitionLog:
        """Make an empty log. Raises StorageError if no directory can take it."""
        return self._place(topic_id).create(topic, topic_id, partition, config)

    def _place(self, topic_id: uuid.UUID) -> LogDirectory:
        first = self._directories[METADATA_DIRECTORY]
        if topic_id in self.reserved:
            return first
        usable = [candidate for candidate in self._directories if candidate.health.failure is None]
        return min(usable, key=len, default=first)

    def get(self, topic_id: uuid.UUID, partition: int) -> PartitionLog | None:
        for directory in self._directories:
            log = directory.get(topic_id, partition)
            if log is not None:
                return log
        return None

    def is_damaged(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether the log is offline because its files are damaged."""
        return any(directory.is_damaged(topic_id, partition) for directory in self._directories)

    def is_lost(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether a log that `get` does not find had records, and so must not be recreated."""
        key = topic_id, partition
        return self.is_damaged(*key) or key in self._places.lost

    def is_given_up(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether a log that had records is recreated empty, as `log.dirs.start.anew` asks."""
        return (topic_id, partition) in self._places.given_up and not self.has(topic_id, partition)

    def report_lost(self, topic: str, topic_id: uuid.UUID, partition: int) -> None:
        """Log why a partition is offline, unless its whole directory was reported."""
        key = topic_id, partition
        place = self._places.lost.get(key)
        for directory in self._directories:
            if place is not None and directory.directory_id == place.directory_id:
                name = f"{topic}-{partition}"
                report_missing_folder(directory.files, name, directory.path, key)

    def lost(self) -> list[df.LogKey]:
        """Logs that were here and are not found."""
        return list(self._places.lost)

    def all(self) -> list[PartitionLog]:
        return [log for directory in self._directories for log in directory.all()]

    def has(self, topic_id: uuid.UUID, partition: int) -> bool:
        """Whether there is such a log, damaged or not."""
        return any(directory.has(topic_id, partition) for directory in self._directories)

    def log_keys(self) -> list[df.LogKey]:
        """The keys of every log, damaged or not."""
        logs = [(log.topic_id, log.partition) for log in self.all()]
        return logs + [key for directory in self._directories for key in directory.damaged]

    def delete(self, topic_id: uuid.UUID, partition: int) -> None:
        """Delete a log if it exists, damaged or not; its files are removed later.

        Raises OSError.
        """
        for directory in self._directories:
            if directory.has(topic_id, partition):
                directory.delete(topic_id, partition)
                self.deleted_count += 1
        self._places.lost.pop((topic_id, partition), None)

    # Records that may be the last copy

    def aside(self) -> list[Aside]:
        """What is held or reported, in the directories that are online."""
        online = (folder for folder in self._directories if folder.health.failure is None)
        return [aside for directory in online for aside in directory.aside.all()]

    def keeper(self, log: PartitionLog, *, is_reported: bool) -> Keep:
        """The callback for a truncation of `log`, which sets aside what that removes."""
        store = self._directory_of(log.directory).aside
        return partial(store.keep_tail, log, is_reported=is_reported)

    def hold(self, topic_id: uuid.UUID, partition: int) -> None:
        """As `delete`, but the records are held in `aside`. Raises StorageError."""
        for directory in self._directories:
            if directory.has(topic_id, partition):
                directory.hold(topic_id, partition)
                self.deleted_count += 1
        self._places.lost.pop((topic_id, partition), None)

    def report_aside(self, held: Aside, start_offset: int) -> None:
        """Keep held records from `start_offset` on for good. Raises OSError."""
        self._directory_of(held.path).aside.report(held, start_offset)

    def discard_aside(self, aside: Aside) -> None:
        """Raises OSError."""
        self._directory_of(aside.path).discard_aside(aside)

    def _directory_of(self, folder: str) -> LogDirectory:
        return next(
            directory
            for directory in self._directories
            if directory.path == folder.rpartition("/")[0]
        )

    # Stray logs

    def strays(self) -> dict[df.LogKey, StrayLog]:
        """Logs that were set aside."""
        return {
            key: stray for directory in self._directories for key, stray in directory.strays.items()
        }

    def set_aside(self, topic_id: uuid.UUID, partition: int) -> str:
        """Rename a log of an unknown topic to a stray name; return the new path.

        Raises StorageError.
        """
        [directory] = [holder for holder in self._directories if holder.has(topic_id, partition)]
        return directory.set_aside(topic_id, partition)

    def restore_stray(self, topic_id: uuid.UUID, partition: int) -> None:
        """Serve a log again that was set aside. Raises StorageError."""
        key = topic_id, partition
        holders = [holder for holder in self._directories if key in holder.strays]
        place = self._places.place_of(key)
        if place is not None:
            holders.sort(key=lambda holder: not place.may_be(holder.strays[key].identity.log_id))
        directory = holders[0]
        directory.restore_stray(*key)
        self._places.lost.pop(key, None)
        self._note_cut(directory, key)  # The recorded state was that of the log it replaces.

    # The directories

    def path_of(self, log: PartitionLog) -> str:
        """The data directory that a log lies in."""
        return log.directory.rpartition("/")[0]

    @property
    def paths(self) -> list[str]:
        """The paths of the open directories, the one with the metadata log first."""
        return [directory.path for directory in self._directories]

    def reserve(self) -> Reserve:
        """The disk space reserve of the directory with the metadata log."""
        first = self._directories[METADATA_DIRECTORY]
        return Reserve(first.files, first.path)

    def trusted_time_ms(self, now_ms: int) -> int:
        """The latest trusted time before this start; 0 if no broker ran here.

        Normally the time of the last checkpoint. If the clock jumped ahead less than an hour ago,
        checkpoints carry untrusted times, and a restart must not make them trusted.
        """
        return self._trusted_ahead_ms(now_ms) or max(
            directory.last_used_ms for directory in self._directories
        )

    def _trusted_ahead_ms(self, now_ms: int) -> int | None:
        first = self._directories[METADATA_DIRECTORY]
        trusted_time_ms, noted_ms = df.read_clock_ahead(first.files, first.path) or (0, 0)
        passed_ms = now_ms - noted_ms
        return trusted_time_ms + passed_ms if 0 <= passed_ms < PATIENCE_MS else None

    def note_clock_ahead(self, *, trusted_time_ms: int, now_ms: int) -> None:
        """Remember for the next start that the clock is not trusted; in any thread."""
        if self._trusted_ahead_ms(now_ms) is not None:
            return  # The one-hour pause began before a restart.
        data = encode_checkpoint([(trusted_time_ms, now_ms)])
        self._directories[METADATA_DIRECTORY].write_note(df.CLOCK_AHEAD, data)

    @property
    def directory_ids(self) -> tuple[uuid.UUID, ...]:
        """The ids of the open directories, sorted."""
        return tuple(
            sorted(decode_topic_id(directory.directory_id) for directory in self._directories)
        )

    def statuses(self) -> list[DirectoryStatus]:
        found = [
            DirectoryStatus(directory.path, directory.health.failure is not None)
            for directory in self._directories
        ]
        return found + [DirectoryStatus(path, is_offline=True) for path in self._missing]

    async def keep_log_start(self, log: PartitionLog) -> None:
        """Return once the log start offset is durable. Raises StorageError."""
        key = log.topic_id, log.partition
        for directory in self._directories:
            if directory.get(*key) is log:
                await directory.keep_log_starts()

    def note_written(self) -> None:
        """Record the log end offsets, for a start after a crash."""
        for directory in self._directories:
            if directory.health.failure is None:
                directory.note_written()

    async def write_checkpoints(self) -> None:
        """Write the checkpoints of every online directory, in a thread: it takes up to eight syncs.
        If one fails, writes the others and then raises StorageError.
        """
        failed: StorageError | None = None
        for directory in self._directories:
            if directory.health.failure is None:
                try:
                    await to_thread.run_sync(directory.begin_checkpoints())
                except StorageError as error:
                    failed = error
        async with self._writes_places:
            if self._directories[METADATA_DIRECTORY].health.failure is None:
                try:
                    await to_thread.run_sync(self._places.begin_write(self._directories))
                    self._places.finish_write()
                except OSError as error:
                    failed = self._checkpoint_error(error)
        if failed is not None:
            raise failed

    def _checkpoint_error(self, error: OSError) -> StorageError:
        health = self._directories[METADATA_DIRECTORY].health
        return health.storage_error("write checkpoints", error)

    def close(self, *, clean: bool = True, broker_epoch: int = -1) -> None:
        """Close every directory as `LogDirectory.close` does; raises the first error at the end."""
        failed: OSError | None = None
        steps: list[Callable[[], None]] = [
            partial(opened.close, clean=clean) for opened in self._directories
        ]
        if clean:  # Flush all first: each directory records the recovery points of all.
            flushes = [directory.flush_to_close for directory in self._directories]
            if broker_epoch >= 0:
                write = partial(write_epoch, self.files, self.paths[0], self.all(), broker_epoch)
                steps.insert(0, write)
            steps = [*flushes, self._write_places, *steps]
        for step in steps:
            try:
                step()
            except OSError as error:
                failed = failed or error
        if failed is not None:
            raise failed

    def _write_places(self) -> None:
        if self._directories[METADATA_DIRECTORY].health.failure is not None:
            return
        try:
            self._places.begin_write(self._directories)()
            self._places.finish_write()
        except OSError as error:
            raise self._checkpoint_error(error) from error


def _keep_each_log_once(directories: Sequence[LogDirectory], places: LogPlaces) -> None:
    """Set a second copy of a log aside where it is known which one was served last.

    Raises ConfigError where it is not.
    """
    for directory in directories:
        for log in directory.all():
            key = log.topic_id, log.partition
            place = places.place_of(key)
            if key != METADATA_LOG and place is not None and not place.may_be(log.log_id):
                logger.warning(
                    "storage.stray: %s was last served from another log; this one is kept as %s",
                    log.name,
                    directory.set_aside(*key),
                )
    holders: dict[df.LogKey, LogDirectory] = {}
    for directory in directories:
        for key in tuple(directory.damaged):
            for other in directories:
                if (copy := other.get(*key)) is not None:
                    is_whole = copy.log_end_offset >= directory.written_to(key)
                    older = directory if is_whole else other
                    logger.warning(
                        "storage.stray: an older copy of %s is kept as %s",
                        copy.name,
                        older.set_aside(*key),
                    )
    for directory in directories:
        for log in directory.all():
            key = log.topic_id, log.partition
            other = holders.setdefault(key, directory)
            if other is directory:
                continue
            place = places.place_of(key)
            served = None if place is None else place.directory_id
            if served not in (other.directory_id, directory.directory_id):
                raise ConfigError(
                    f"log.dirs: {log.name} exists in {other.path} and in {directory.path}",
                    hint="one of the two is a copy; move it aside, and start again",
                    try_command=f"mv {log.directory} {log.directory}.0{STRAY_SUFFIX}",
                )
            older = other if served == directory.directory_id else directory
            holders[key] = directory if older is other else other
            logger.warning(
                "storage.stray: %s is served from %s; another copy is kept as %s",
                log.name,
                holders[key].path,
                older.set_aside(*key),
            )
