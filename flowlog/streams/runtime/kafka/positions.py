"""A task's position, stored in its offset commit metadata: the one place all workers can read.

It holds stream time, the app's tables, and the committing worker. The worker's identity is used to
route queries, place standbys, and end its open transaction if it dies. The format is JSON, because
tools display it.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final
from zlib import crc32

import msgspec
from msgspec import structs

from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.offsets import Partition
from flowlog.client.topics import ids_differ, topic_ids
from flowlog.logs import RARELY
from flowlog.streams.errors import StateError
from flowlog.streams.formats import FORMAT, UNNUMBERED, check_format

from .first_format import decode_first_commit

log: Final = logging.getLogger(__name__)

METADATA_BYTES_MAX: Final = 4096
"""The brokers' default for `offset.metadata.max.bytes`."""


NOTHING_READ: Final = "flowlog: nothing read yet"
"""Metadata for an offset set by a flowlog command when no table holds records of the topic."""


class TaskPosition(msgspec.Struct, frozen=True, omit_defaults=True):
    """A task's position besides its offsets.

    stream_time_ms: -1 before any record.
    writers: the times of the tasks that write its repartition topics; see `stream_time`.
    progress: which of these tasks have sent everything; see `Progress`.
    done: repartition records processed beyond the committed offset; see `merged_input`.
    sent: the highest timestamps that it has sent to repartition topics.
    first_times: of streams that have had only one record, far in the future; see `Horizon`.
    stores: the names of its tables.
    forms: the state form of each table; see `state_form`.
    wiring: the facts that each state depends on; see `topology.wiring`.
    code: see `code_checksums`.
    own_inputs: the topics that it writes and that the app also reads as streams.
    loading: the tables that have not been read to their end since the app's first start.
    commit_number: increases with each of the task's commits, and jumps when the task starts.
    jumps: the last of these jumps. The numbers in between were never committed, or the broker lost them.
    offset: the one that was committed with it; tools may change that and keep the metadata.
    fingerprints: of its changelogs and the topics that its records come from; see `fingerprint`.
    at_ms: when it was committed, by the wall clock.
    owner: HOST:PORT of the worker's HTTP server; "" without one.
    producer: the worker's transactional id; "" once it has released the task.
    member: the worker's member id; "" once it has released the task.
    topic_id: the id of the topic whose offset is committed; changes if the topic is recreated.
    finished: the version log entry that asked the task to finish its in-flight work, once it has;
        see `versions`.
    is_idle: it has had no input for a while, so downstream tasks do not wait for it.
    format: the one that it was read in. No task may start from format 1; see `runtime/upgrading`.
    """

    stream_time_ms: int = msgspec.field(default=-1, name="t")
    writers: dict[str, str] = msgspec.field(default_factory=dict, name="w")
    progress: dict[str, str] = msgspec.field(default_factory=dict, name="g")
    done: dict[str, str] = msgspec.field(default_factory=dict, name="d")
    sent: dict[str, int] = msgspec.field(default_factory=dict, name="r")
    first_times: dict[str, int] = msgspec.field(default_factory=dict, name="ft")
    stores: tuple[str, ...] = msgspec.field(default=(), name="s")
    forms: tuple[str, ...] = msgspec.field(default=(), name="f")
    wiring: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict, name="c")
    code: dict[str, str] = msgspec.field(default_factory=dict, name="k")
    own_inputs: tuple[str, ...] = msgspec.field(default=(), name="o")
    loading: tuple[str, ...] = msgspec.field(default=(), name="l")
    commit_number: int = msgspec.field(default=0, name="n")
    jumps: tuple[tuple[int, int], ...] = msgspec.field(default=(), name="j")
    offset: int = msgspec.field(default=-1, name="x")
    fingerprints: tuple[str, ...] = msgspec.field(default=(), name="y")
    at_ms: int = msgspec.field(default=0, name="a")
    owner: str = msgspec.field(default="", name="h")
    producer: str = msgspec.field(default="", name="p")
    member: str = msgspec.field(default="", name="m")
    topic_id: str = msgspec.field(default="", name="i")
    finished: int = msgspec.field(default=0, name="e")
    is_idle: bool = msgspec.field(default=False, name="z")
    format: int = msgspec.field(default=UNNUMBERED, name="flowlog")

    def lacks(self, commit_number: int) -> bool:
        """Whether this position does not follow from that commit, as after a broker's power cut."""
        is_skipped = any(last < commit_number < first for last, first in self.jumps)
        return is_skipped or commit_number > self.commit_number


class _Numbered(msgspec.Struct):
    """The one field that every later format keeps."""

    format: int = msgspec.field(default=UNNUMBERED, name="flowlog")


def fingerprint(topic: str, topic_id: str) -> str:
    """A short form of a topic's name and, after the first eight characters, of its id."""
    return f"{crc32(topic.encode()):08x}{topic_id[:8]}"


def encode_position(position: TaskPosition, bytes_max: int = METADATA_BYTES_MAX) -> str:
    """The metadata of a commit. If it is too long, what only detects changes of the app is left out."""
    encoded = _encode(position)
    if len(encoded) > bytes_max:
        log.warning(
            "a task has too many tables to record their definitions in %d bytes: incompatible"
            " changes to them will not be detected",
            bytes_max,
            extra=RARELY,
        )
        forms = tuple(" ".join(form.split()[:3]) for form in position.forms)
        encoded = _encode(structs.replace(position, forms=forms, wiring={}, code={}))
    if len(encoded) > bytes_max:
        encoded = _encode(structs.replace(position, forms=(), wiring={}, code={}, fingerprints=()))
    return encoded.decode()


def _encode(position: TaskPosition) -> bytes:
    """The format comes first, and is written although it is the default."""
    rest = msgspec.json.encode(structs.replace(position, format=UNNUMBERED))[1:]
    return b'{"flowlog":%d%s%s' % (FORMAT, b"" if rest == b"}" else b",", rest)


class PositionEncoder:
    """Fits a worker's positions into the cluster's `offset.metadata.max.bytes`.

    Not every cluster lets a client read that setting, so the limit is found by its refusals.
    """

    def __init__(self) -> None:
        self._bytes_max = METADATA_BYTES_MAX
        self._longest = 0
        """Since the last refusal."""

    def encode(self, position: TaskPosition) -> str:
        """See `encode_position`."""
        metadata = encode_position(position, self._bytes_max)
        self._longest = max(self._longest, len(metadata))
        return metadata

    def note_refusal(self) -> None:
        """The cluster found a commit too large: try the next lower power of two.

        Raises:
            StateError: METADATA_TOO_LARGE, nothing more can be left out.
        """
        longest, self._longest = self._longest, 0
        if longest > self._bytes_max:
            raise StateError(
                f"a task needs {longest} bytes of commit metadata, which the cluster refuses",
                code="METADATA_TOO_LARGE",
                hint="raise the brokers' offset.metadata.max.bytes, or give the app's tables and"
                " steps shorter names",
            )
        while 0 < longest <= self._bytes_max:
            self._bytes_max //= 2


def decode_position(metadata: str | None, offset: int | None = None) -> TaskPosition | None:
    """What `encode_position` wrote; None if somebody else committed that offset (a tool, a reset).

    Raises:
        NewerFormatError: a later release has committed it.
    """
    if not metadata or metadata == NOTHING_READ:
        return None
    if first := decode_first_commit(metadata):
        stores = tuple(first.changelog_ends)
        return TaskPosition(first.stream_time_ms, stores=stores, owner=first.owner, format=1)
    try:
        check_format(msgspec.json.decode(metadata, type=_Numbered).format, "the app's last commit")
        position = msgspec.json.decode(metadata, type=TaskPosition)
    except msgspec.DecodeError:
        log.warning("commit metadata of another program ignored: %.80r", metadata)
        return None
    return position if offset is None or position.offset in (-1, offset) else None


@dataclass(frozen=True, slots=True)
class Commits:
    """What a group has committed.

    positions: of the app's tasks, by topic and partition.
    fresh: partitions with `NOTHING_READ`.
    foreign: the other offsets: another program has set them.
    """

    positions: dict[tuple[str, int], TaskPosition] = field(default_factory=dict)
    fresh: set[Partition] = field(default_factory=set)
    foreign: dict[Partition, int] = field(default_factory=dict)


def read_commits(cluster: Cluster, group: str) -> Commits:
    """Fetch a group's commits from the cluster.

    Raises:
        ClientError: the cluster does not respond.
    """
    commits = Commits()
    for entry in committed_entries(cluster, group):
        part = Partition(entry.topic, entry.partition)
        position = decode_position(entry.metadata, entry.offset)
        if position is not None:
            commits.positions[entry.topic, entry.partition] = position
        elif entry.metadata == NOTHING_READ:
            commits.fresh.add(part)
        else:
            commits.foreign[part] = entry.offset
    return commits


def committed_positions(cluster: Cluster, group: str) -> dict[tuple[str, int], TaskPosition]:
    """Positions by topic and partition.

    Raises:
        ClientError: the cluster does not respond.
    """
    return read_commits(cluster, group).positions


def unread_partitions(
    cluster: Cluster, group: str, partitions: Collection[Partition]
) -> set[Partition]:
    """The partitions with no records in the app's tables: topic recreated, or app reset.

    Brokers drop a deleted topic's offsets, so these may have none. The result is empty for a group
    that does not belong to an app.
    """
    commits = read_commits(cluster, group)
    if not commits.positions:
        return commits.fresh
    ids = topic_ids(cluster, {topic for topic, _ in commits.positions})
    read = {
        Partition(*part)
        for part, position in commits.positions.items()
        if not ids_differ(position.topic_id, ids[part[0]])
    }
    return set(partitions) - read - commits.foreign.keys()
