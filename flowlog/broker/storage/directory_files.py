"""The files of a data directory that belong to no partition: identity, checkpoints, clean marker.

    meta.properties                      version, cluster.id, node.id, directory.id; and the voters of
                                         the metadata quorum, once this node is one of several
    recovery-point-offset-checkpoint     topic id, partition, offset a line; likewise
    log-start-offset-checkpoint          ... where the log start lies inside a segment
    replication-offset-checkpoint        ... the high watermark
    cleaner-offset-checkpoint            ... up to where compaction has been
    log-directories                      beside the metadata log: directory.id and path of each of
                                         log.dirs
    partition-directories                beside the metadata log: topic id, partition, directory.id,
                                         up to where the log was flushed, and its id or -
    partition-directories.new            ... of logs made since it was written
    clock-ahead                          beside the metadata log: the time that was trusted when the
                                         clock last went far ahead, and the clock's time then
    shutdown-epoch                       beside the metadata log, in a cluster: see shutdown_epoch.py
    .kafka_cleanshutdown                 there after a clean stop, gone while serving: topic id,
                                         partition, and what segments there are (`encode_closed`), or
                                         - for a log that was damaged and could not be closed
    append-times                         when offsets were appended, see append_times_file.py
    written-logs                         each log's end and segments while serving, see written_logs.py

The checkpoints have the topic's id in place of Kafka's name: after a topic was deleted and created
again an old line must not apply to the new log.
"""

from __future__ import annotations

import logging
import os
import threading
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from flowlog.broker.storage.files.environment import DirectoryHealth
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import (
    PARTITION_METADATA,
    directory_name,
    parse_directory_name,
    stray_name,
)
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_checkpoint,
    decode_partition_metadata,
    decode_properties,
    decode_topic_id,
    encode_checkpoint,
    encode_properties,
    encode_topic_id,
)
from flowlog.errors import ConfigError

from .partition_log import PartitionLog

RECOVERY_POINTS: Final = "recovery-point-offset-checkpoint"
LOG_STARTS: Final = "log-start-offset-checkpoint"
HIGH_WATERMARKS: Final = "replication-offset-checkpoint"
CLEANED_TO: Final = "cleaner-offset-checkpoint"
CHECKPOINTS: Final = (RECOVERY_POINTS, LOG_STARTS, HIGH_WATERMARKS, CLEANED_TO)
META_PROPERTIES: Final = "meta.properties"
VOTERS: Final = "controller.quorum.voters"
NEXT_CLUSTER_ID: Final = "next.cluster.id"
PAST_VOTERS: Final = "past.voter.ids"
"""The ids that `VOTERS` once had and no longer has, separated by commas."""
META_VERSION: Final = "1"
TIERED_META_VERSION: Final = "2"
"""The version of a directory in which a log has had a remote part."""
CLEAN_MARKER: Final = ".kafka_cleanshutdown"
NOT_CLOSED: Final = "-"
NOT_KNOWN: Final = "-"

DIRECTORY_IDS: Final = "log-directories"
PLACES: Final = "partition-directories"
NEW_SUFFIX: Final = ".new"
CLOCK_AHEAD: Final = "clock-ahead"
SHUTDOWN_EPOCH: Final = "shutdown-epoch"

ANEW_UNFINISHED: Final = ".start-anew-unfinished"
"""Exists from the first change of a start with `START_ANEW` until groups are rewound."""
START_ANEW: Final = "log.dirs.start.anew"

LogKey = tuple[uuid.UUID, int]


class LogPlace(NamedTuple):
    """The directory that holds a log, and the offset it is known to be flushed to."""

    directory_id: str
    flushed_to: int = 0
    log_id: str = ""
    """The log id from `partition.metadata`; "" if unknown."""

    def may_be(self, log_id: str) -> bool:
        """Whether this entry may describe `log_id` rather than another log of the partition."""
        return not (log_id and self.log_id) or log_id == self.log_id


NO_PLACE: Final = LogPlace("")


logger = logging.getLogger(__name__)


def read_offsets(files: FileSystem, directory: str, name: str) -> dict[LogKey, int] | None:
    """The offsets in a checkpoint; None if it is missing or damaged."""
    return _read_by_log(files, f"{directory}/{name}", int)


def _read_by_log[T](
    files: FileSystem, path: str, parse: Callable[[str], T]
) -> dict[LogKey, T] | None:
    try:
        rows = decode_checkpoint(read_file(files, path), fields=3)
        return {
            (decode_topic_id(topic_id), int(index)): parse(text) for topic_id, index, text in rows
        }
    except FileNotFoundError:
        return None
    except (CorruptCheckpointError, ValueError) as error:
        logger.warning("storage.checkpoint: %s is ignored: %s", path, error)
        return None


def encode_offsets(offsets: Iterable[tuple[LogKey, int]]) -> bytes:
    return encode_checkpoint((encode_topic_id(t), p, offset) for (t, p), offset in offsets)


def new_identity(
    *, cluster_id: str | None, node_id: int, directory_id: str | None = None
) -> dict[str, str]:
    """Properties for a new directory; ids that are not given are generated at random."""
    return {
        "version": META_VERSION,
        "cluster.id": cluster_id or encode_topic_id(uuid.uuid4()),
        "node.id": str(node_id),
        "directory.id": directory_id or encode_topic_id(uuid.uuid4()),
    }


def write_identity(files: FileSystem, directory: str, properties: Mapping[str, str]) -> None:
    replace_file(files, f"{directory}/{META_PROPERTIES}", encode_properties(properties))


def read_identity(files: FileSystem, directory: str) -> dict[str, str] | None:
    """`meta.properties` as it stands; None if there is none. Raises ConfigError if it is damaged."""
    path = f"{directory}/{META_PROPERTIES}"
    try:
        return decode_properties(read_file(files, path))
    except FileNotFoundError:
        return None
    except CorruptCheckpointError as error:
        raise ConfigError(
            f"{path} is damaged: {error}",
            hint="remove it: it is recreated from the metadata log",
        ) from None


def finish_id_change(files: FileSystem, directories: Iterable[str]) -> None:
    """Finish a change of the cluster id that a crash has interrupted. Raises OSError."""
    identities = {}
    for path in directories:
        with suppress(OSError, ConfigError):  # Opening the directory reports that.
            identities[path] = read_identity(files, path) or {}
    ids = {identity.get("cluster.id") for identity in identities.values()}
    for path, identity in identities.items():
        if (next_id := identity.pop(NEXT_CLUSTER_ID, "")) and next_id in ids:
            write_identity(files, path, identity | {"cluster.id": next_id})


def voter_ids(voters: str) -> set[str]:
    """The ids in a list such as `1@a:9092,2@b:9092` or `1,2`."""
    return {voter.partition("@")[0].strip() for voter in voters.split(",")} - {""}


def known_voter_ids(identity: Mapping[str, str]) -> set[str]:
    """The ids of all nodes that this directory has ever had as voters."""
    return voter_ids(identity.get(VOTERS, "")) | voter_ids(identity.get(PAST_VOTERS, ""))


def open_identity(
    files: FileSystem, directory: str, *, cluster_id: str | None, node_id: int
) -> dict[str, str]:
    """Read `meta.properties`, or write it in a directory that has none.

    Raises:
        ConfigError: the directory is another cluster's, another node's, or of a newer format.
    """
    path = f"{directory}/{META_PROPERTIES}"
    properties = read_identity(files, directory)
    if properties is None:
        properties = new_identity(cluster_id=cluster_id, node_id=node_id)
        write_identity(files, directory, properties)
        return properties
    if properties.get("version") != TIERED_META_VERSION:
        _check(path, properties, "version", META_VERSION)
    _check(path, properties, "node.id", str(node_id))
    if cluster_id is not None:
        _check(path, properties, "cluster.id", cluster_id)
    if not properties.get("cluster.id"):
        raise ConfigError(f"{path} has no cluster.id", hint="remove it: it is recreated")
    if not properties.get("directory.id"):
        properties["directory.id"] = encode_topic_id(uuid.uuid4())
        write_identity(files, directory, properties)
    return properties


def _check(path: str, properties: dict[str, str], key: str, wanted: str) -> None:
    found = properties.get(key)
    if found != wanted:
        raise ConfigError(
            f"{path} says {key}={found}, this broker has {key}={wanted}",
            hint=_mismatch_hint(key, found),
        )


def _mismatch_hint(key: str, found: str | None) -> str:
    if key == "node.id":
        return f"start with --node-id {found}, or with the data directory of this broker"
    if key == "cluster.id":
        return f"start with -X cluster.id={found}, or with the data directory of that cluster"
    is_newer = (found or "").isdecimal() and int(found or 0) > int(TIERED_META_VERSION)
    return f"it was written by {'a newer' if is_newer else 'another'} flowlog; start that one"


def read_directories(files: FileSystem, directory: str) -> dict[str, str]:
    """The paths in `log-directories` by directory.id; none if it is missing.

    Raises ConfigError if it is damaged.
    """
    try:
        rows = _read_rows(files, f"{directory}/{DIRECTORY_IDS}", fields=2)
    except CorruptCheckpointError:  # Or there are no paths yet, as in the first versions.
        rows = [(row[0], "") for row in _read_good_rows(files, directory, DIRECTORY_IDS, fields=1)]
    return {directory_id: os.fsdecode(unquote_to_bytes(path)) for directory_id, path in rows}


def write_directories(files: FileSystem, directory: str, paths: Mapping[str, str]) -> None:
    data = encode_checkpoint(
        (name, quote(os.fsencode(path))) for name, path in sorted(paths.items())
    )
    replace_file(files, f"{directory}/{DIRECTORY_IDS}", data)


def read_places(files: FileSystem, directory: str) -> dict[LogKey, LogPlace]:
    """`partition-directories`; none if it is missing. Raises ConfigError if it is damaged."""
    try:
        rows = _read_rows(files, f"{directory}/{PLACES}", fields=5)
    except CorruptCheckpointError:  # Or an earlier version wrote it, without the logs' ids.
        rows = [[*row, NOT_KNOWN] for row in _read_good_rows(files, directory, PLACES, fields=4)]
    return {
        (decode_topic_id(topic_id), int(index)): LogPlace(
            directory_id, int(flushed_to), log_id.removeprefix(NOT_KNOWN)
        )
        for topic_id, index, directory_id, flushed_to, log_id in rows
    }


def encode_places(places: Mapping[LogKey, LogPlace]) -> bytes:
    return encode_checkpoint(
        (encode_topic_id(topic_id), p, *place[:2], place.log_id or NOT_KNOWN)
        for (topic_id, p), place in sorted(places.items())
    )


def _read_good_rows(
    files: FileSystem, directory: str, name: str, *, fields: int
) -> Iterable[Sequence[str]]:
    path = f"{directory}/{name}"
    try:
        return _read_rows(files, path, fields=fields)
    except CorruptCheckpointError as error:
        raise ConfigError(
            f"{path} is damaged: {error}",
            hint="it is used to detect missing data; if all of log.dirs are present, remove it",
        ) from None


def _read_rows(files: FileSystem, path: str, *, fields: int) -> Sequence[Sequence[str]]:
    try:
        return decode_checkpoint(read_file(files, path), fields=fields)
    except FileNotFoundError:
        return []


def rename_to_stray(files: FileSystem, directory: str, key: LogKey) -> str:
    """Rename a partition's folder to a stray name and return the new path. Raises OSError."""
    name = directory_name(*key)
    attempt = 0
    while files.exists(aside := f"{directory}/{stray_name(name, attempt)}"):
        attempt += 1
    files.rename(f"{directory}/{name}", aside)
    files.sync_dir(directory)
    return aside


def last_written_ms(files: FileSystem, directory: str) -> int:
    """The wall-clock time of a broker's last write here; 0 if there was none.

    Taken from the newest checkpoint or clean marker. A broker that was killed in its first minute
    left neither: then it is the newest of the other files and partitions' folders.
    """
    first = {*CHECKPOINTS, CLEAN_MARKER}
    others = {META_PROPERTIES, DIRECTORY_IDS, PLACES}
    entries = files.list_dir(directory)
    return max((entry.modified_ms for entry in entries if entry.name in first), default=0) or max(
        (
            entry.modified_ms
            for entry in entries
            if entry.name in others or parse_directory_name(entry.name)
        ),
        default=0,
    )


def read_clock_ahead(files: FileSystem, directory: str) -> tuple[int, int] | None:
    """The trusted time and the clock's time when the clock jumped ahead; None if unknown."""
    try:
        [row] = decode_checkpoint(read_file(files, f"{directory}/{CLOCK_AHEAD}"), fields=2)
        return int(row[0]), int(row[1])
    except CorruptCheckpointError, ValueError, OSError:
        return None


def topic_of(files: FileSystem, directory: str) -> str | None:
    """The name of the topic whose log lies in a partition's folder; None if it cannot be read."""
    try:
        return decode_partition_metadata(
            read_file(files, f"{directory}/{PARTITION_METADATA}")
        ).topic
    except CorruptCheckpointError, OSError:
        return None


def read_clean_marker(files: FileSystem, directory: str) -> dict[LogKey, str] | None:
    """How each log was closed at the last stop, if that was clean; None if it was not."""
    return _read_by_log(files, f"{directory}/{CLEAN_MARKER}", str)


def remove_clean_marker(files: FileSystem, directory: str) -> None:
    """Durably remove the clean marker, before serving from the directory."""
    path = f"{directory}/{CLEAN_MARKER}"
    if files.exists(path):
        files.remove(path)
        files.sync_dir(directory)


def write_clean_marker(files: FileSystem, directory: str, closed: Mapping[LogKey, str]) -> None:
    """Record a clean shutdown, with each log's segments or NOT_CLOSED."""
    data = encode_checkpoint((encode_topic_id(t), p, how) for (t, p), how in closed.items())
    replace_file(files, f"{directory}/{CLEAN_MARKER}", data)


NOTHING: Final[Mapping[LogKey, int]] = {}


@dataclass(frozen=True, slots=True)
class LogCheckpoint:
    """One log's checkpointed offsets."""

    recovery_point: int = 0
    log_start_offset: int = 0
    high_watermark: int = 0
    cleaned_to: int = 0


class WrittenCheckpoints:
    """Each checkpoint file's content and the job that wrote it; one job writes at a time."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.contents: dict[str, bytes] = {}
        self.numbers: dict[str, int] = {}


@dataclass(frozen=True, slots=True)
class CheckpointJob:
    """A job that writes checkpoint files, whose contents it has by name.

    The later job wins: a truncation writes lower offsets while a thread may still be writing the
    earlier ones.
    """

    files: FileSystem
    path: str
    contents: Mapping[str, bytes]
    number: int
    written: WrittenCheckpoints

    def run(self) -> None:
        """Write the files that changed. Raises OSError."""
        with self.written.lock:
            for name, data in self.contents.items():
                if self.written.numbers.get(name, 0) < self.number:
                    self._write(name, data)

    def _write(self, name: str, data: bytes) -> None:
        if self.written.contents.get(name) != data:
            replace_file(self.files, f"{self.path}/{name}", data)
            self.written.contents[name] = data
        self.written.numbers[name] = self.number


class LogCheckpoints:
    """The checkpoint files of one data directory."""

    def __init__(self, files: FileSystem, path: str, health: DirectoryHealth) -> None:
        self._files = files
        self._path = path
        self._health = health
        self._written = WrittenCheckpoints()
        self._number = 0
        self.damaged: dict[LogKey, LogCheckpoint] = {}
        """Logs that are not served: their rows stay as they were."""
        self._read = {name: read_offsets(files, path, name) for name in CHECKPOINTS}

    @property
    def has_recovery_points(self) -> bool:
        """Whether the recovery points, which also show where logs were closed, could be read."""
        return self._read[RECOVERY_POINTS] is not None

    def flushed_logs(self) -> dict[LogKey, int]:
        """Recovery points as they were read, of logs that had records on the disk."""
        points = self._read[RECOVERY_POINTS] or NOTHING
        return {key: offset for key, offset in points.items() if offset}

    def of(self, key: LogKey) -> LogCheckpoint:
        """A log's checkpoint as loaded, or as kept for a damaged log; missing offsets are 0."""
        if key in self.damaged:
            return self.damaged[key]
        points, starts, watermarks, cleaned = (
            (self._read[name] or NOTHING).get(key, 0) for name in CHECKPOINTS
        )
        return LogCheckpoint(points, starts, watermarks, cleaned)

    def begin(self, logs: Mapping[LogKey, PartitionLog]) -> CheckpointJob:
        """A job that writes all checkpoints from the logs' current state."""
        cleaned = {key: log.cleaned_to for key, log in logs.items() if log.cleaned_to}
        for key, row in self._not_served(logs):
            if row.cleaned_to:
                cleaned[key] = row.cleaned_to
        offsets = self._log_points(logs)
        offsets[CLEANED_TO] = cleaned
        return self._job(offsets)

    def begin_log_starts(self, logs: Mapping[LogKey, PartitionLog]) -> CheckpointJob:
        """A job that writes only the current log start offsets."""
        return self._job({LOG_STARTS: self._log_points(logs)[LOG_STARTS]})

    def write_log_points(self, logs: Mapping[LogKey, PartitionLog]) -> None:
        """Write only the offsets that a truncation lowers, now. Raises StorageError."""
        self.run(self._job(self._log_points(logs)))

    def run(self, job: CheckpointJob) -> None:
        """Run the job, on any thread. Raises StorageError."""
        try:
            job.run()
        except OSError as error:
            raise self._health.storage_error("write checkpoints", error) from error

    def _log_points(self, logs: Mapping[LogKey, PartitionLog]) -> dict[str, dict[LogKey, int]]:
        points = {key: log.recovery_point for key, log in logs.items()}
        # Omit logs that start at their first segment: a missing earlier segment may be restored.
        starts = {
            key: log.log_start_offset
            for key, log in logs.items()
            if log.is_tiered or log.log_start_offset > log.segments[0].base_offset
        }
        watermarks = {key: log.checkpointed_high_watermark for key, log in logs.items()}
        for key, row in self._not_served(logs):
            points[key] = row.recovery_point
            watermarks[key] = row.high_watermark
            if row.log_start_offset:
                starts[key] = row.log_start_offset
        return {RECOVERY_POINTS: points, LOG_STARTS: starts, HIGH_WATERMARKS: watermarks}

    def _not_served(
        self, logs: Mapping[LogKey, PartitionLog]
    ) -> list[tuple[LogKey, LogCheckpoint]]:
        """Rows of damaged logs, except those that were recreated."""
        return [(key, row) for key, row in self.damaged.items() if key not in logs]

    def _job(self, offsets: Mapping[str, Mapping[LogKey, int]]) -> CheckpointJob:
        self._number += 1
        contents = {name: encode_offsets(rows.items()) for name, rows in offsets.items()}
        return CheckpointJob(self._files, self._path, contents, self._number, self._written)
