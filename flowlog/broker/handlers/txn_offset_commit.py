"""TxnOffsetCommit (API key 28): commit offsets as part of a transaction.

Versions 0-5. v2 adds leader epochs and COORDINATOR_LOAD_IN_PROGRESS. v3 is flexible and identifies
the member (KIP-447), so that a member that lost its partitions is fenced. v4 adds
TRANSACTION_ABORTABLE. v5 adds the offsets to the transaction without AddOffsetsToTxn (KIP-890).
The transaction's coordinator is asked first, then the group's.
Source: TxnOffsetCommitRequest.json and `KafkaApis.handleTxnOffsetCommitRequest` in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.groups.requests import CommitRequest, CommitResult, CommitRow
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.shard_runtime.machine import RecordProducer
from flowlog.broker.shard_runtime.runtime import result_of
from flowlog.wire import messages

API_KEY: Final = 28
VERSIONS: Final = (0, 5)
LOADING_SINCE: Final = 2
ABORTABLE_SINCE: Final = 4
IMPLICIT_SINCE: Final = 5


async def handle(request: Any, context: RequestContext) -> Any:
    rows = tuple(_rows(request, context))
    committed = CommitResult(ErrorCode.none)
    if rows:
        error = await _admit(request, context)
        committed = (
            await _commit(request, rows, context)
            if error is ErrorCode.none
            else CommitResult(error)
        )
    errors = _by_partition(rows, committed, context.version)
    m = messages.txn_offset_commit
    return m.TxnOffsetCommitResponse(
        topics=tuple(
            m.TxnOffsetCommitResponseTopic(
                name=topic.name,
                partitions=tuple(
                    m.TxnOffsetCommitResponsePartition(
                        partition_index=row.partition_index,
                        error_code=errors.get(
                            (topic.name, row.partition_index), ErrorCode.unknown_topic_or_partition
                        ),
                    )
                    for row in topic.partitions
                ),
            )
            for topic in request.topics
        )
    )


def _rows(request: Any, context: RequestContext) -> Iterator[CommitRow]:
    """The rows whose partitions exist."""
    for topic in request.topics:
        image = context.services.metadata.topic(topic.name)
        for row in topic.partitions:
            if image is not None and 0 <= row.partition_index < len(image.partitions):
                yield CommitRow(
                    topic.name,
                    row.partition_index,
                    row.committed_offset,
                    row.committed_leader_epoch,
                    row.committed_metadata,
                )


async def _admit(request: Any, context: RequestContext) -> ErrorCode:
    """Whether the offsets are part of the producer's transaction, whose coordinator may be remote.

    If a marker overtakes the coordinator's response, verify again: offsets written after the marker
    would stay pending forever.
    """
    if not request.group_id:
        return ErrorCode.invalid_group_id
    services = context.services
    assert services.transaction_gate is not None
    index = services.groups.partition_for(request.group_id)
    while True:
        partition = services.partitions.of_topic(OFFSETS_TOPIC).get(index)
        if partition is None:
            return ErrorCode.not_coordinator
        may_have_ended = partition.watch_markers(request.producer_id)
        errors = await services.transaction_gate.admit(
            request.transactional_id,
            producer_id=request.producer_id,
            producer_epoch=request.producer_epoch,
            partitions=((OFFSETS_TOPIC, index),),
            is_implicit=context.version >= IMPLICIT_SINCE,
        )
        if not may_have_ended():
            break
    error = errors[OFFSETS_TOPIC, index]
    if error is ErrorCode.transaction_abortable and context.version < ABORTABLE_SINCE:
        return ErrorCode.invalid_txn_state
    return error


async def _commit(
    request: Any, rows: tuple[CommitRow, ...], context: RequestContext
) -> CommitResult:
    commit = CommitRequest(
        group_id=request.group_id,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
        generation_id=request.generation_id_or_member_epoch,
        rows=rows,
        supports_group_not_found=False,
        producer=RecordProducer(request.producer_id, request.producer_epoch),
    )
    return await result_of(context.services.groups.commit_offsets(commit))


def _by_partition(
    rows: tuple[CommitRow, ...], committed: CommitResult, version: int
) -> dict[tuple[str, int], ErrorCode]:
    error = committed.error
    if error is ErrorCode.coordinator_load_in_progress and version < LOADING_SINCE:
        error = ErrorCode.coordinator_not_available
    errors = committed.rows or (error,) * len(rows)
    return {(row.topic, row.partition): code for row, code in zip(rows, errors, strict=True)}
