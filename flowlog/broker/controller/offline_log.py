"""Replaces a stopped broker's metadata log with a snapshot, for restores and cluster recovery."""

from __future__ import annotations

from typing import Final

from flowlog.broker.storage.files.file_system import FileSystem, replace_file
from flowlog.broker.storage.files.names import CLUSTER_ID, COMMITTED_OFFSET, QUORUM_STATE
from flowlog.broker.storage.folder_stamp import FolderStamp
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import ConfigError

from .metadata_log import TOPIC, TOPIC_ID
from .snapshot import Snapshot, SnapshotFolder, encode_snapshot

RECOVERY_UNFINISHED: Final = ".recovery-unfinished"
"""In a data directory while `flowlog cluster recover` rewrites it."""


def check_recovery_finished(files: FileSystem, path: str) -> None:
    """Raise ConfigError if this data directory is half recovered."""
    if files.exists(f"{path}/{RECOVERY_UNFINISHED}"):
        raise ConfigError(
            f"the recovery of {path} did not finish",
            hint="repeat flowlog cluster recover with --apply",
        )


def write_metadata_log(directory: LogManager, snapshot: Snapshot) -> None:
    """Make `snapshot` all of the metadata log, durably. Earlier records and votes are discarded.

    The snapshot must end after an existing log and its snapshots, at offset 1 or later. If this
    node is its only voter, it leads at its next start. After a crash, call this again.

    Raises OSError.
    """
    files = directory.files
    end_offset = snapshot.id.end_offset
    kept = LogConfig(retention_ms=-1, retention_bytes=-1)
    log = directory.get(TOPIC_ID, 0) or directory.create(TOPIC, TOPIC_ID, 0, kept)
    assert end_offset >= max(1, log.log_end_offset), (end_offset, log.log_end_offset)
    log.segments.active.log.ensure_created()
    log.flush()
    snapshots = SnapshotFolder(files, log.directory)
    snapshots.write(snapshot.id, encode_snapshot(snapshot))
    assert snapshots.newest == snapshot.id, snapshots.ids
    log.truncate_fully_and_start_at(end_offset)
    log.segments.active.log.ensure_created()
    log.flush()
    snapshots.keep_newest(1)
    for name in (QUORUM_STATE, COMMITTED_OFFSET):
        if files.exists(path := f"{log.directory}/{name}"):
            files.remove(path)
    replace_file(files, f"{log.directory}/{CLUSTER_ID}", f"{directory.cluster_id}\n".encode())
    FolderStamp(files, log.directory).renew()
