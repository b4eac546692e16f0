"""The offsets of one shard's groups, and the rules for accepting, expiring and deleting them.

`OffsetStore` holds the committed offsets, and those that are pending in open transactions.
Only the `replay` methods and `end_transaction` change them, each for a record of the log.

A *shard* is a coordinator's state for one partition of its internal topic.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import (
    UNKNOWN_MS,
    CommittedOffset,
    GroupsRecord,
    OffsetRecord,
    TransactionalOffset,
)
from flowlog.broker.shard_runtime.machine import CoordinatorMarker

from .context import GroupConfig
from .group import Group
from .requests import NO_RETENTION, CommitRequest, CommitRow

type Row = tuple[str, int]  # topic and partition
type Key = tuple[str, str, int]  # group, topic and partition
NO_PRODUCERS: Final[frozenset[int]] = frozenset()


class Pending(NamedTuple):
    """A pending offset and its serial number in log order."""

    serial: int
    offset: OffsetRecord


class PendingOffsets:
    """Offsets committed in open transactions, by producer id.

    A pending offset defers requests for stable offsets, even if a later commit has superseded it:
    `is_open` holds until the transaction ends.
    """

    def __init__(self) -> None:
        self._by_producer: dict[int, dict[Key, Pending | None]] = {}  # None: superseded
        self._open: dict[str, dict[Row, set[int]]] = {}
        self._serial = 0

    def put(self, producer_id: int, offset: OffsetRecord) -> None:
        """Apply a transactional record that is in the log."""
        self._serial += 1
        key = (offset.group_id, offset.topic, offset.partition)
        self._by_producer.setdefault(producer_id, {})[key] = Pending(self._serial, offset)
        rows = self._open.setdefault(offset.group_id, {})
        rows.setdefault((offset.topic, offset.partition), set()).add(producer_id)

    def supersede(self, offset: OffsetRecord, before: int | None = None) -> None:
        """Invalidate pending offsets after a newer commit; with `before`, only lower serials."""
        key = (offset.group_id, offset.topic, offset.partition)
        for producer_id in self._producers(*key):
            offsets = self._by_producer[producer_id]
            pending = offsets.get(key)
            if pending is not None and (before is None or pending.serial < before):
                offsets[key] = None

    def forget(self, offset: OffsetRecord) -> None:
        """Drop the pending commits of a deleted offset."""
        key = (offset.group_id, offset.topic, offset.partition)
        for producer_id in tuple(self._producers(*key)):
            offsets = self._by_producer[producer_id]
            del offsets[key]
            if not offsets:
                del self._by_producer[producer_id]
            self._close(key, producer_id)

    def end(self, producer_id: int) -> list[Pending]:
        """Remove and return the pending offsets of an ended transaction, oldest first."""
        offsets = self._by_producer.pop(producer_id, {})
        for key in offsets:
            self._close(key, producer_id)
        return sorted(pending for pending in offsets.values() if pending is not None)

    def is_open(self, group_id: str, topic: str, partition: int) -> bool:
        """Whether an undecided transaction has committed an offset there."""
        return (topic, partition) in self._open.get(group_id, ())

    def rows(self, group_id: str) -> Iterable[Row]:
        """The group's partitions with undecided offsets."""
        return tuple(self._open.get(group_id, ()))

    def group_ids(self) -> Iterator[str]:
        return iter(self._open)

    def of_topic(self, topic: str) -> Iterator[tuple[str, int, CommittedOffset]]:
        """Every offset that is pending in that topic, with its group and partition."""
        for offsets in self._by_producer.values():
            for pending in offsets.values():
                if pending is None or pending.offset.topic != topic:
                    continue
                group_id, _, partition, committed = pending.offset
                if committed is not None:
                    yield group_id, partition, committed

    def _producers(self, group_id: str, topic: str, partition: int) -> Iterable[int]:
        return self._open.get(group_id, {}).get((topic, partition), NO_PRODUCERS)

    def _close(self, key: Key, producer_id: int) -> None:
        group_id, topic, partition = key
        rows = self._open[group_id]
        producer_ids = rows[topic, partition]
        producer_ids.discard(producer_id)
        if not producer_ids:
            del rows[topic, partition]
        if not rows:
            del self._open[group_id]


NOTHING: Final[Mapping[str, Mapping[int, CommittedOffset]]] = {}


class OffsetStore:
    """The committed and pending offsets of one shard's groups, by group, topic and partition."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[str, dict[int, CommittedOffset]]] = {}
        self.pending = PendingOffsets()

    def replay(self, record: OffsetRecord) -> None:
        """Apply a record that is in the log."""
        if record.committed is None:
            self._forget(record)
            self.pending.forget(record)
            return
        self._put(record, record.committed)
        self.pending.supersede(record)

    def replay_pending(self, record: TransactionalOffset) -> None:
        """Apply a record that is in the log, and that waits for the end of its transaction."""
        self.pending.put(record.producer.producer_id, record.offset)

    def end_transaction(self, marker: CoordinatorMarker) -> None:
        """Apply a marker from the log; pending offsets do not overwrite newer commits."""
        for pending in self.pending.end(marker.producer.producer_id):
            if marker.is_commit and pending.offset.committed is not None:
                self._put(pending.offset, pending.offset.committed)
                self.pending.supersede(pending.offset, before=pending.serial)

    def _put(self, record: OffsetRecord, committed: CommittedOffset) -> None:
        topics = self._groups.setdefault(record.group_id, {})
        topics.setdefault(record.topic, {})[record.partition] = committed

    def _forget(self, record: OffsetRecord) -> None:
        topics = self._groups.get(record.group_id, {})
        partitions = topics.get(record.topic, {})
        partitions.pop(record.partition, None)
        if not partitions:
            topics.pop(record.topic, None)
        if not topics:
            self._groups.pop(record.group_id, None)

    def get(self, group_id: str, topic: str, partition: int) -> CommittedOffset | None:
        return self._groups.get(group_id, NOTHING).get(topic, {}).get(partition)

    def of_group(self, group_id: str) -> Mapping[str, Mapping[int, CommittedOffset]]:
        """A group's offsets by topic and partition; empty when it has none."""
        return self._groups.get(group_id, NOTHING)

    def rows(self, group_id: str) -> Iterator[tuple[str, int, CommittedOffset]]:
        """A group's offsets one by one. The store must not change meanwhile."""
        for topic, partitions in self.of_group(group_id).items():
            for partition, committed in partitions.items():
                yield topic, partition, committed

    def group_ids(self) -> Iterator[str]:
        """Every group with a committed or pending offset; ids may repeat."""
        return chain(self._groups, self.pending.group_ids())

    def has_any(self, group_id: str, topic: str, partition: int) -> bool:
        """Whether there is a committed or pending offset to delete."""
        return self.get(group_id, topic, partition) is not None or self.pending.is_open(
            group_id, topic, partition
        )

    def pending_only(self, group_id: str) -> list[tuple[str, int]]:
        """The group's partitions in which nothing is committed yet, but something is pending."""
        rows = self.pending.rows(group_id)
        return [row for row in rows if self.get(group_id, *row) is None]

    def of_topic(self, topic: str) -> Iterator[tuple[str, int, CommittedOffset]]:
        """Every offset in that topic, with its group and partition; pending ones too."""
        yield from self.pending.of_topic(topic)
        for group_id, topics in self._groups.items():
            for partition, committed in topics.get(topic, {}).items():
                yield group_id, partition, committed


LATEST_MS: Final = 2**63 - 1


def missing_group_error(commit: CommitRequest) -> ErrorCode:
    """Whether a commit may create its group: only if it has no generation id."""
    if commit.generation_id < 0:
        return ErrorCode.none
    if commit.supports_group_not_found:
        return ErrorCode.group_id_not_found
    return ErrorCode.illegal_generation


def row_error(row: CommitRow, config: GroupConfig) -> ErrorCode:
    """Whether a row's metadata is short enough to be kept; Kafka counts characters."""
    if row.metadata is not None and len(row.metadata) > config.offset_metadata_max_bytes:
        return ErrorCode.offset_metadata_too_large
    return ErrorCode.none


def to_record(commit: CommitRequest, row: CommitRow, now_ms: int) -> OffsetRecord:
    """The record of a row that is committed now (since 1970)."""
    expires_ms = UNKNOWN_MS
    if commit.retention_ms != NO_RETENTION:
        expires_ms = min(now_ms + commit.retention_ms, LATEST_MS)
    committed = CommittedOffset(
        row.offset, row.leader_epoch, row.metadata or "", now_ms, expires_ms, row.topic_id
    )
    return OffsetRecord(commit.group_id, row.topic, row.partition, committed)


def is_expired(
    group: Group, topic: str, committed: CommittedOffset, now_ms: int, retention_ms: int
) -> bool:
    """Whether an offset has been unused for longer than the retention time."""
    if group.is_subscribed_to(topic):
        return False
    since_ms = group.unused_since_ms(committed)
    if since_ms is None:
        return False
    if committed.expire_timestamp_ms != UNKNOWN_MS:
        return now_ms >= committed.expire_timestamp_ms
    return now_ms - since_ms >= retention_ms


Records = tuple[GroupsRecord, ...]


def tombstones(group: Group, offsets: OffsetStore) -> Records:
    """Tombstones for a group and all its offsets."""
    group_id = group.group_id
    rows = [
        OffsetRecord(group_id, topic, index, None) for topic, index, _ in offsets.rows(group_id)
    ]
    rows += [OffsetRecord(group_id, *row, None) for row in offsets.pending_only(group_id)]
    return (*rows, *group.tombstones())


def expired(group: Group, offsets: OffsetStore, *, now_ms: int, retention_ms: int) -> Records:
    """Tombstones for expired offsets, and for the group if it has no members or offsets left.

    An offset with a pending transactional commit is kept.

    Args:
        now_ms: since 1970.
    """
    rows = list(offsets.rows(group.group_id))
    gone = [
        OffsetRecord(group.group_id, topic, partition, None)
        for topic, partition, committed in rows
        if is_expired(group, topic, committed, now_ms, retention_ms)
        and not offsets.pending.is_open(group.group_id, topic, partition)
    ]
    is_empty = len(gone) == len(rows) and not offsets.pending.rows(group.group_id)
    if is_empty and group.is_disposable:
        return (*gone, *group.tombstones())
    return tuple(gone)


def delete_error(group: Group | None) -> ErrorCode:
    """Whether a group may be deleted."""
    return ErrorCode.group_id_not_found if group is None else group.delete_error()


def offset_delete_error(group: Group | None) -> ErrorCode:
    """Whether single offsets of a group may be deleted."""
    return ErrorCode.group_id_not_found if group is None else group.offset_delete_error()
