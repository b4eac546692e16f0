"""flowlog's extension of DescribeLogDirs for consistent backups.

A backup asks each broker for its log end offsets and metadata, and to pause writes and compaction.

Question and answer are MessagePack in a tagged field; see `schema.OWN_FIELDS`. Other brokers ignore
the field, and their response lacks ours. `flowlog/backup/cut.py` explains how they are used.

A backup's *cut* is where every log of the cluster ended at one instant.
"""

from __future__ import annotations

from typing import Annotated, Final
from uuid import UUID

import msgspec

API_KEY: Final = 35
VERSIONS: Final = (3, 4)
"""Version 3 is the first with an error for the whole request."""
PAUSE_MS_MAX: Final = 2_000
HOLD_MS_MAX: Final = 60_000


class CompletedBackup(msgspec.Struct, frozen=True):
    """A backup that is whole in its target, and the time of its cut."""

    cluster_id: str
    time_ms: Annotated[int, msgspec.Meta(gt=0)]


class Question(msgspec.Struct, frozen=True):
    """A backup's request to a broker.

    Each one replaces the same backup's earlier pauses of writes, compaction and retention; 0 ends them.
    """

    backup_id: UUID
    pause_ms: Annotated[int, msgspec.Meta(ge=0, le=PAUSE_MS_MAX)] = 0
    """Clients' writes wait so long."""
    hold_ms: Annotated[int, msgspec.Meta(ge=0, le=HOLD_MS_MAX)] = 0
    """No log is compacted for so long."""
    with_logs: bool = False
    with_metadata: bool = False
    completed: CompletedBackup | None = None
    """The active controller records its time in the metadata."""
    retention_hold_ms: Annotated[int, msgspec.Meta(ge=0, le=HOLD_MS_MAX)] = 0
    """No remote record expires for so long."""


class LogState(msgspec.Struct, frozen=True, array_like=True):
    """A partition that the broker leads. The end is exclusive, and may not be committed yet."""

    topic_id: UUID
    index: int
    leader_epoch: int
    start_offset: int
    end_offset: int
    size_bytes: int
    is_compacted: bool
    cleanings: int
    """How often compaction has replaced segments, in this run of the broker."""


class Answer(msgspec.Struct, frozen=True):
    """A broker's answer to a `Question`: its state at one instant."""

    cluster_id: str
    node_id: int
    run_id: UUID
    """Changes when the broker restarts."""
    metadata_offset: int
    brokers: dict[int, tuple[str, int]]
    """Host and port of each live broker, by node id."""
    settings: dict[str, str]
    """The settings for logs that it was started with, which the metadata lacks."""
    logs: list[LogState] = []
    metadata: bytes = b""
    """A snapshot in Kafka's format; empty while a change of the metadata is half applied."""
    has_recorded: bool = False
    """Whether this broker has recorded `Question.completed`."""
