"""The broker's side of `flowlog backup`: reports its logs' offsets and the cluster's metadata.

On request it also suspends writes, compaction and remote retention, or records a completed backup.
The request (`Question`) comes in a tagged field of DescribeLogDirs: see `wire/backup.py`.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.last_backup import last_backup_record
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, encode_snapshot, image_records
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.errors import KafkaError
from flowlog.wire import messages
from flowlog.wire.backup import Answer, CompletedBackup, LogState, Question

from .context import RequestContext, Services

LOG_SETTINGS: Final = ("log.", "offsets.retention.", "message.max.bytes", "durability")
OF_FOLDERS: Final = ("log.dir", "log.stray.")


def answer_backup(encoded: bytes, context: RequestContext) -> Any:
    """The response, or an awaitable of it."""
    response = messages.describe_log_dirs.DescribeLogDirsResponse
    try:
        question = msgspec.msgpack.decode(encoded, type=Question)
    except ValueError, msgspec.DecodeError, RecursionError:
        return response(error_code=ErrorCode.invalid_request)
    if question.completed and question.completed.cluster_id == context.services.cluster_id:
        return _record(question.completed, question, context)
    return _respond(question, context)


async def _record(completed: CompletedBackup, question: Question, context: RequestContext) -> Any:
    # A time in the future, from a client with a wrong clock, would silence the alert.
    record = last_backup_record(min(completed.time_ms, context.services.clock.now_ms()))
    try:
        await context.services.controller.change_for_client(lambda _: [record])
    except KafkaError:  # Every broker is asked, and only the active controller can write.
        return _respond(question, context)
    return _respond(question, context, has_recorded=True)


def _respond(question: Question, context: RequestContext, *, has_recorded: bool = False) -> Any:
    """Set the backup's pause and holds, and answer its question.

    Nothing here waits, so the whole response is of one instant.
    """
    response = messages.describe_log_dirs.DescribeLogDirsResponse
    services = context.services
    services.backups.pause(question.backup_id, question.pause_ms)
    services.backups.hold(question.backup_id, question.hold_ms)
    services.backups.hold_retention(question.backup_id, question.retention_hold_ms)
    answer = Answer(
        cluster_id=services.cluster_id,
        node_id=services.node_id,
        run_id=services.backups.run_id,
        metadata_offset=services.metadata.offset,
        brokers={node: (host, port) for node, host, port, _ in context.broker_addresses()},
        settings={
            name: value
            for name, value in services.config.properties.items()
            if name.startswith(LOG_SETTINGS) and not name.startswith(OF_FOLDERS)
        },
        logs=_logs(services) if question.with_logs else [],
        metadata=_metadata(services) if question.with_metadata else b"",
        has_recorded=has_recorded,
    )
    return response(backup_answer=msgspec.msgpack.encode(answer))


def _logs(services: Services) -> list[LogState]:
    return [
        LogState(
            partition.topic_id,
            partition.index,
            partition.leader_epoch,
            partition.log.log_start_offset,
            partition.log.log_end_offset,
            _size_bytes(partition.log, services),
            partition.log.config.is_compacted,
            services.backups.cleanings.get(partition.log, 0),
        )
        for partition in services.partitions
    ]


def _size_bytes(log: PartitionLog, services: Services) -> int:
    """About the size of both tiers. Uploads hardly change it, so they do not delay a cut."""
    if services.tiering is None or (status := services.tiering.status(log)) is None:
        return log.size_bytes
    later = (
        segment.size_bytes
        for segment in log.segments
        if segment.next_offset > status.remote_end_offset
    )
    return status.remote_bytes + sum(later)


def _metadata(services: Services) -> bytes:
    image = services.metadata
    if image.is_in_transaction:
        return b""
    return encode_snapshot(Snapshot(SnapshotId(image.offset, 0), list(image_records(image)), ()))
