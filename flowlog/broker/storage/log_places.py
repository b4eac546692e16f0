"""Records each log's directory next to the metadata log, so that missing logs are detected.

A partition without records has no folder. One whose folder is not found may be such a partition, or
its disk is not mounted, somebody removed the folder, or an older copy of the directory took its
place. Where it had records before, it must not be recreated.

`partition-directories` has the logs whose folders survive a loss of power; it is written with the
other checkpoints. `partition-directories.new` has those made since, a line each. The other
directories have a copy of the former: this also detects a stale copy of the first directory.
"""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from flowlog.broker.storage.directory_survey import (
    METADATA_LOG,
    FoundDirectory,
    refusal,
)
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file, write_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id
from flowlog.errors import ConfigError

from . import directory_files as df
from .log_directory import LogDirectory
from .partition_log import PartitionLog

Places = dict[df.LogKey, df.LogPlace]

logger = logging.getLogger(__name__)


class LogPlaces:
    """The record of which data directory has each log; `lost` holds those that were not found."""

    def __init__(self, files: FileSystem, directory: str, *, starts_anew: bool) -> None:
        """`directory` holds the metadata log. With `starts_anew`, nothing counts as missing.

        Raises ConfigError if the recorded files are damaged.
        """
        self._files = files
        self._directory = directory
        self._path = f"{directory}/{df.PLACES}"
        self._boot_id = files.boot_id()
        self._begun: Places = {}
        self._begun_new = 0
        self._known: dict[str, str] = {}
        self._places: Places = {}
        self._new = b""
        self.given_up: Places = {}
        """With `starts_anew`: all logs that were here."""
        if starts_anew:
            with suppress(ConfigError):
                new = _decode_lines(self._read_new())
                self.given_up = {**df.read_places(files, directory), **new}
        else:
            self._known = df.read_directories(files, directory)
            self._places = df.read_places(files, directory)
            self._new = self._read_new()
        self._newest = _decode_lines(self._new)
        """The entries of `partition-directories.new` at startup."""
        self._written = b""
        self._starts_anew = starts_anew
        self.lost: Places = {}
        self.gone: dict[str, str] = {}
        """Path by directory.id: directories that held logs and are not here."""

    def _read_new(self) -> bytes:
        try:
            data = read_file(self._files, f"{self._path}{df.NEW_SUFFIX}")
        except FileNotFoundError:
            return b""
        return data[: data.rfind(b"\n") + 1]  # The next entry overwrites a torn one.

    # Starting

    def id_of(self, path: str) -> str | None:
        """The directory.id last recorded for `path`."""
        return next((name for name, known in self._known.items() if known == path), None)

    def place_of(self, key: df.LogKey) -> df.LogPlace | None:
        """Where a log was served from before this start; None if that is not known."""
        return self._newest.get(key) or self._places.get(key)

    def check_mounted(self, found: FoundDirectory, every: Iterable[FoundDirectory]) -> None:
        """Raise OSError for an empty directory while one with logs is missing. It may be a mount
        point, and mounting the disk later would hide anything written there.
        """
        if found.error is not None:
            raise found.error
        if found.is_empty and (gone := self._holders() - {self._id_in(other) for other in every}):
            paths = ", ".join(sorted(self._known.get(name) or name for name in gone))
            what = f"it is empty, and {paths} is missing; is its disk mounted?"
            raise FileNotFoundError(errno.ENOENT, what)

    def _id_in(self, found: FoundDirectory) -> str | None:
        """The directory.id of a non-empty directory."""
        if found.identity is not None:
            return found.identity.get("directory.id")
        return None if found.is_empty else self.id_of(found.path)

    def _holders(self) -> set[str]:
        places = [*self._places.values(), *_decode_lines(self._new).values()]
        return {place.directory_id for place in places}

    def compare(self, directories: Sequence[LogDirectory]) -> None:
        """Find out what is missing, and remember the directories that are here.

        A log that ends before its recorded recovery point is a stale copy. It goes offline, because
        new records would reuse offsets that consumers have already seen.

        Raises:
            DirectoriesError: the first directory is the older copy.
            OSError: disk I/O failed.
        """
        if self._starts_anew:
            write_file(self._files, f"{self._path}{df.NEW_SUFFIX}", b"")
        here = {directory.directory_id: directory.path for directory in directories}
        if not (self._starts_anew or self._files.exists(self._path)):
            # The list is missing, as when somebody has copied a part of the files.
            self._places = {
                key: df.LogPlace(directory.directory_id, offset)
                for directory in directories
                for key, offset in directory.flushed_logs().items()
            }
            away = [path for name, path in self._known.items() if name not in here]
            if away and self._places and not self._newest:
                raise refusal(
                    f"{away[0]} is missing, and so is {self._path}, which lists its partitions",
                    "mount or specify that directory",
                    here.values(),
                )
        holders = self._holders()
        self.gone = {
            known_id: path
            for known_id, path in self._known.items()
            if known_id in holders - here.keys()
        }
        new = self._newest
        of_this_boot = _decode_lines(self._new, boot_id=self._boot_id)
        for key, place in {**self._places, **new}.items():
            directory = next((folder for folder in directories if folder.has(*key)), None)
            if directory is not None:
                self._check_age(directory, key, place, here.values())
            elif any(
                # Set aside where it was served: its topic was not known. Elsewhere it is a copy.
                key in folder.strays
                and folder.directory_id == place.directory_id
                and place.may_be(folder.strays[key].identity.log_id)
                for folder in directories
            ):
                continue
            elif key not in new or place.directory_id not in here or key in of_this_boot:
                self.lost[key] = place  # Else a loss of power took the new folder with its records.
        # The copies are written last, so a copy that is ahead shows that the original is stale.
        for other in () if self._starts_anew else directories[1:]:
            copy = self._read_copy(other.path)
            for key, place in copy.items():
                if key in new:
                    continue  # Truncated or recreated since the copy was written.
                for directory in directories:
                    if directory.directory_id == place.directory_id:
                        self._check_age(directory, key, place, here.values())
        if self._known != (known := self.gone | here):
            df.write_directories(self._files, self._directory, known)

    def _check_age(
        self, directory: LogDirectory, key: df.LogKey, place: df.LogPlace, paths: Iterable[str]
    ) -> None:
        """Take a stale log offline. Raises DirectoriesError if the metadata directory is stale."""
        log = directory.get(*key)
        if log is None or log.log_end_offset >= place.flushed_to:
            return
        reason = f"ends at {log.log_end_offset}, but was flushed up to {place.flushed_to}"
        own = self._places.get(key)
        if key == METADATA_LOG or own is None or own.flushed_to < place.flushed_to:
            raise refusal(
                f"{self._directory} is an older copy: {log.name} {reason}",
                "restore the newer copy of that directory",
                paths,
            )
        logger.error(
            "storage.older: %s is offline: it %s. %s seems to be an older copy: restore the newer"
            " one and restart; if it is permanently lost, start once with -X %s=true",
            log.name,
            reason,
            directory.path,
            df.START_ANEW,
        )
        directory.take_offline(*key, reason)

    def _read_copy(self, path: str) -> Places:
        try:
            return df.read_places(self._files, path)
        except ConfigError as error:
            logger.warning("storage.checkpoint: a copy is ignored: %s", error)
            return {}

    # Serving

    def add(self, log: PartitionLog, directory_id: str, *, is_durable: bool = False) -> None:
        """Record that a log got its folder, or that flushed data is about to be truncated.

        An entry that replaces another is always synced: the old one would make this log a stray.
        If the disk is full, the next checkpoint records it.
        """
        is_durable = is_durable or self.place_of((log.topic_id, log.partition)) is not None
        words = (
            encode_topic_id(log.topic_id),
            log.partition,
            directory_id,
            self._boot_id,
            log.log_id,
        )
        line = (" ".join(map(str, words)) + "\n").encode()
        with suppress(OSError):
            file = self._files.open(f"{self._path}{df.NEW_SUFFIX}", create=True)
            try:
                file.pwrite(line, len(self._new))
                if is_durable:
                    file.sync()
            finally:
                file.close()
            self._new += line

    def begin_write(self, directories: Sequence[LogDirectory]) -> Callable[[], None]:
        """Capture where the logs are now. Return a function that writes it, on any thread, and
        raises OSError. `finish_write` must follow.
        """
        places: Places = {}
        changed: list[str] = []
        for directory in directories:
            found = {
                (log.topic_id, log.partition): df.LogPlace(
                    directory.directory_id, log.recovery_point, log.log_id
                )
                for log in directory.all()
                if log.has_files
            }
            kept = {key: self._places[key] for key in directory.damaged if key in self._places}
            if directory.health.failure is None and not found.keys() <= self._places.keys():
                changed.append(directory.path)
            places |= kept | found
        self._begun = {**self.lost, **places}
        self._begun_new = len(self._new)
        return lambda: self._write(df.encode_places(self._begun), changed, directories[1:])

    def _write(self, data: bytes, changed: Iterable[str], others: Iterable[LogDirectory]) -> None:
        if data != self._written:
            for directory in changed:
                self._files.sync_dir(directory)
            replace_file(self._files, self._path, data)
            self._written = data
            for other in others:
                other.write_note(df.PLACES, data)

    def finish_write(self) -> None:
        """Drop the `.new` entries that the finished write covers. Raises OSError."""
        self._places = self._begun
        if self._begun_new:
            self._new = self._new[self._begun_new :]
            replace_file(self._files, f"{self._path}{df.NEW_SUFFIX}", self._new)


def report_missing_folder(files: FileSystem, name: str, directory: str, key: df.LogKey) -> None:
    """Log that a partition is offline because its folder is missing from a data directory."""
    path = f"{directory}/{directory_name(*key)}"
    logger.error(
        "storage.missing: %s is offline: its folder %s is %s. Put the folder back there, or into"
        " another of log.dirs, and start again; if it is permanently lost, delete the topic, or"
        " start once with -X %s=true",
        name,
        path,
        "not a folder, and links are not followed" if files.exists(path) else "missing",
        df.START_ANEW,
    )


def report_missing(paths: Iterable[str], lost_count: int) -> None:
    """Log which directories are missing and what to do about it."""
    logger.error(
        "storage.offline: %s is missing; %d partitions with records are offline until it is back."
        " Mount or specify it and start again; if it is permanently lost, start once with -X %s=true",
        ", ".join(paths),
        lost_count,
        df.START_ANEW,
    )


def _decode_lines(data: bytes, *, boot_id: str | None = None) -> Places:
    """Decode the complete lines; with a `boot_id`, only those written during that boot."""
    places: Places = {}
    for line in data.decode("ascii", "replace").split("\n")[:-1]:
        with suppress(ValueError):
            # A power cut leaves zeros in place of lost bytes: what precedes them is torn.
            topic_id, partition, directory_id, *rest = line.rpartition("\0")[2].split(" ")
            if boot_id is not None and (not boot_id or rest[:1] != [boot_id]):
                continue
            decode_topic_id(directory_id)
            place = df.LogPlace(directory_id, log_id="".join(rest[1:]))
            places[decode_topic_id(topic_id), int(partition)] = place
    return places
