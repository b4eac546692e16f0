"""Builds and parses the names of partitions' directories, and of the files in them.

A segment's files have twenty digits of offset and a suffix, as in Kafka. A directory is `<topic
id>-<partition>`, with a suffix once its log is no longer served.
"""

from __future__ import annotations

import re
import uuid
from typing import Final, NamedTuple

LOG: Final = ".log"
OFFSET_INDEX: Final = ".index"
TIME_INDEX: Final = ".timeindex"
TRANSACTION_INDEX: Final = ".txnindex"
PRODUCER_SNAPSHOT: Final = ".snapshot"
LOST: Final = ".lost"
"""Records the size of the segment's `.log` before it lost data; see `lost_segments.py`."""
SEGMENT_SUFFIXES: Final = (LOG, OFFSET_INDEX, TIME_INDEX, TRANSACTION_INDEX, LOST)
EPOCH_CHECKPOINT: Final = "leader-epoch-checkpoint"
PARTITION_METADATA: Final = "partition.metadata"
RECOVERY_POINT: Final = "recovery-point"
"""See `recovery_point.py`."""
REMOTE_PART: Final = "remote-part"
"""An empty file: the log begins in remote storage, before its first segment."""
CLUSTER_ID: Final = "cluster.id"
"""Stored next to the metadata log: the cluster it belongs to."""
QUORUM_STATE: Final = "quorum-state"
COMMITTED_OFFSET: Final = "committed-offset"
FOLDER_STAMP: Final = "folder-stamp"
"""Stored next to the metadata log; see `folder_stamp.py`."""
METADATA_SNAPSHOT: Final = ".checkpoint"
"""Follows an offset and an epoch: metadata records that replace the log up to that offset."""
CLEANED: Final = ".cleaned"
"""Suffix of a file that compaction is writing."""
SWAP: Final = ".swap"
"""Follows `.log`: a finished compaction output that is to replace its source segments."""
CUT: Final = ".cut"
"""Follows a name and a position: bytes that recovery truncated there, which may hold records."""
LEFTOVER_SUFFIXES: Final = (".tmp", ".deleted", CLEANED)
"""Unfinished files left by a stopped process; nothing refers to them."""

_SEGMENT_FILE: Final = re.compile(r"([0-9]{20})(\.[a-z]+)")


def file_name(offset: int, suffix: str) -> str:
    return f"{offset:020d}{suffix}"


class FileName(NamedTuple):
    """The parts of the name of a partition's file."""

    offset: int
    suffix: str


def parse(name: str) -> FileName | None:
    """The parts of a name made by `file_name`, None for any other."""
    match = _SEGMENT_FILE.fullmatch(name)
    if match is None or int(match[1]) >= 1 << 63:
        return None
    return FileName(int(match[1]), match[2])


DELETED_SUFFIX: Final = "-delete"
STRAY_SUFFIX: Final = "-stray"
HELD_SUFFIX: Final = "-held"
ASIDE_SUFFIX: Final = "-aside"
PARTITION_MAX: Final = 2**31 - 1
_CURRENT_NAME: Final = re.compile(
    r"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})-(0|[1-9][0-9]{0,9})"
)
_TOPIC: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")


def directory_name(topic_id: uuid.UUID, partition: int) -> str:
    assert 0 <= partition <= PARTITION_MAX, partition
    return f"{topic_id}-{partition}"


def parse_directory_name(name: str) -> tuple[uuid.UUID, int] | None:
    """The topic id and partition of a name made by `directory_name`, None for any other."""
    match = _CURRENT_NAME.fullmatch(name)
    if match is None or int(match[2]) > PARTITION_MAX:
        return None
    return uuid.UUID(match[1]), int(match[2])


def deleted_name(name: str, attempt: int) -> str:
    """What a directory is called while it waits to be removed."""
    return f"{name}.{attempt}{DELETED_SUFFIX}"


def is_deleted_name(name: str) -> bool:
    return _parse_suffixed(name, DELETED_SUFFIX) is not None


def stray_name(name: str, attempt: int) -> str:
    """The directory name for a log of an unknown topic. Kafka uses the same suffix."""
    return f"{name}.{attempt}{STRAY_SUFFIX}"


def parse_stray_name(name: str) -> tuple[uuid.UUID, int] | None:
    """The topic id and partition of a name made by `stray_name`, None for any other."""
    return _parse_suffixed(name, STRAY_SUFFIX)


def parse_aside_name(name: str) -> tuple[uuid.UUID, int] | None:
    """The topic id and partition of a folder with set-aside records, None for any other."""
    return _parse_suffixed(name, ASIDE_SUFFIX) or _parse_suffixed(name, HELD_SUFFIX)


def _parse_suffixed(name: str, suffix: str) -> tuple[uuid.UUID, int] | None:
    stem, _, attempt = name.removesuffix(suffix).rpartition(".")
    if not name.endswith(suffix) or not attempt.isdecimal():
        return None
    return parse_directory_name(stem)


def is_valid_topic(name: str) -> bool:
    """Kafka's rule; names are checked where they come in, and again before they are stored."""
    return _TOPIC.fullmatch(name) is not None and name not in (".", "..")
