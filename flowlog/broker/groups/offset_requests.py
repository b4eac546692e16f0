"""The group coordinator's logic for committing, fetching and deleting the offsets in a shard.

It serves OffsetCommit, TxnOffsetCommit, OffsetFetch, OffsetDelete and DeleteGroups. It also drops
the offsets of deleted topics, and rewinds those of partitions that lost records. A `Decision` is a
response with the records to write.

A *shard* is a coordinator's state for one partition of its internal topic.

Source: `OffsetMetadataManager` in apache/kafka, group-coordinator.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.groups.records.types import (
    CommittedOffset,
    GroupsRecord,
    OffsetRecord,
    TransactionalOffset,
    TransactionEnd,
)
from flowlog.broker.shard_runtime.machine import CoordinatorMarker, Decision, Now

from . import offsets
from .offsets import missing_group_error, row_error, to_record
from .requests import CommitRequest, CommitResult, FetchedOffsets, WantedOffsets
from .shard import GroupShard

type CommitDecision = Decision[CommitResult, GroupsRecord]

NO_OFFSETS: Final[Mapping[int, CommittedOffset]] = {}
NO_EPOCH: Final = -1


def commit(shard: GroupShard, commit: CommitRequest, now: Now) -> CommitDecision:
    """Decide an OffsetCommit or TxnOffsetCommit.

    An OffsetCommit may count as a heartbeat, depending on the group's state. TxnOffsetCommit has no
    member epochs, so a stale member gets ILLEGAL_GENERATION.
    """
    group = shard.groups.get(commit.group_id)
    error = missing_group_error(commit) if group is None else group.commit_error(commit)
    if commit.is_transactional and error is ErrorCode.stale_member_epoch:
        error = ErrorCode.illegal_generation
    if error is not ErrorCode.none:
        return Decision(CommitResult(error))
    if group is not None and not commit.is_transactional:
        group.on_commit(commit, now.monotonic_ms)
    errors = tuple(row_error(row, shard.config) for row in commit.rows)
    accepted: tuple[GroupsRecord, ...] = tuple(
        to_record(commit, row, now.wall_ms)
        for row, error in zip(commit.rows, errors, strict=True)
        if error is ErrorCode.none
    )
    if commit.producer is not None:
        accepted = tuple(TransactionalOffset(commit.producer, record) for record in accepted)
    return Decision(CommitResult(ErrorCode.none, errors), accepted)


def end_transaction(marker: CoordinatorMarker) -> Decision[ErrorCode, GroupsRecord]:
    """Commit or abort a producer's pending offsets in this shard."""
    return Decision(ErrorCode.none, (TransactionEnd(marker),))


def fetch(
    shard: GroupShard,
    group_id: str,
    wanted: Iterable[WantedOffsets] | None,
    member_id: str | None = None,
    member_epoch: int = NO_EPOCH,
) -> FetchedOffsets:
    """The group's offsets in the requested partitions, by topic; None requests all.

    A request without a member id and epoch comes from a non-member. As in Kafka, an unknown group
    is reported as having no offsets.
    """
    group = shard.groups.get(group_id)
    if group is not None:
        error = group.fetch_error(member_id, member_epoch)
        if error is not ErrorCode.none:
            return FetchedOffsets(error)
    found = shard.offsets.of_group(group_id)
    unstable = frozenset(shard.offsets.pending.rows(group_id))
    if wanted is None:
        topics = {topic: dict(rows) for topic, rows in found.items()}
        return FetchedOffsets(ErrorCode.none, topics, unstable)
    return FetchedOffsets(
        ErrorCode.none,
        {
            requested.topic: _of_topic(requested, found.get(requested.topic, NO_OFFSETS))
            for requested in wanted
        },
        unstable,
    )


def delete_offsets(
    shard: GroupShard, group_id: str, partitions: Sequence[tuple[str, int]]
) -> CommitDecision:
    """Decide an OffsetDelete, one outcome for each (topic, partition)."""
    group = shard.groups.get(group_id)
    error = offsets.offset_delete_error(group)
    if group is None or error is not ErrorCode.none:
        return Decision(CommitResult(error))
    subscribed = [group.is_subscribed_to(topic) for topic, _ in partitions]
    gone = tuple(
        OffsetRecord(group_id, topic, partition, None)
        for (topic, partition), kept in zip(partitions, subscribed, strict=True)
        if not kept and shard.offsets.has_any(group_id, topic, partition)
    )
    errors = tuple(
        ErrorCode.group_subscribed_to_topic if kept else ErrorCode.none for kept in subscribed
    )
    return Decision(CommitResult(ErrorCode.none, errors), gone)


def delete_group(shard: GroupShard, group_id: str) -> Decision[ErrorCode, GroupsRecord]:
    """Decide the deletion of a group with all its offsets."""
    group = shard.groups.get(group_id)
    error = offsets.delete_error(group)
    if group is None or error is not ErrorCode.none:
        return Decision(error)
    return Decision(error, offsets.tombstones(group, shard.offsets))


def forget_topic(
    shard: GroupShard, topic: str, topic_id: UUID | None
) -> Decision[None, GroupsRecord]:
    """Delete every group's offsets in a deleted topic."""
    gone = dict.fromkeys(
        OffsetRecord(group_id, topic, partition, None)
        for group_id, partition, committed in shard.offsets.of_topic(topic)
        if not committed.is_of_another_topic(topic_id)
    )
    return Decision(None, tuple(gone))


def rewind_to_ends(
    shard: GroupShard, ends: Mapping[tuple[str, int], int]
) -> Decision[None, GroupsRecord]:
    """Rewind committed offsets to the log end in partitions that lost records."""
    return Decision(
        None,
        tuple(
            OffsetRecord(
                group_id,
                topic,
                index,
                committed._replace(offset=ends[topic, index], leader_epoch=-1),
            )
            for group_id in dict.fromkeys(shard.offsets.group_ids())
            for topic, index, committed in shard.offsets.rows(group_id)
            if committed.offset > ends.get((topic, index), committed.offset)
        ),
    )


def _of_topic(
    wanted: WantedOffsets, rows: Mapping[int, CommittedOffset]
) -> dict[int, CommittedOffset | None]:
    """Committed offsets of the requested partitions, ignoring earlier topics of the same name."""
    found = {partition: rows.get(partition) for partition in wanted.partitions}
    for partition, committed in found.items():
        if committed is not None and committed.is_of_another_topic(wanted.topic_id):
            found[partition] = None
    return found
