"""Answers the question of `flowlog backup`, which comes in DescribeLogDirs: see `wire/backup.py`."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from kio.schema.errors import ErrorCode

from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, encode_snapshot, image_records
from flowlog.wire import messages
from flowlog.wire.backup import Answer, LogState, Question

from .context import RequestContext, Services

LOG_SETTINGS: Final = ("log.", "offsets.retention.", "message.max.bytes", "durability")
OF_FOLDERS: Final = ("log.dir", "log.stray.")


def answer_backup(encoded: bytes, context: RequestContext) -> Any:
    """The response. Nothing here waits, so all of it is of one instant."""
    response, services = messages.describe_log_dirs.DescribeLogDirsResponse, context.services
    try:
        question = msgspec.msgpack.decode(encoded, type=Question)
    except (ValueError, msgspec.DecodeError, RecursionError):
        return response(error_code=ErrorCode.invalid_request)
    services.backups.pause(question.backup_id, question.pause_ms)
    services.backups.hold(question.backup_id, question.hold_ms)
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
    )
    return response(backup_answer=msgspec.msgpack.encode(answer))


def _logs(services: Services) -> list[LogState]:
    return [
        LogState(
            one.topic_id,
            one.index,
            one.leader_epoch,
            one.log.log_start_offset,
            one.log.log_end_offset,
            one.log.size_bytes,
            one.log.config.is_compacted,
            services.backups.cleanings.get(one.log, 0),
        )
        for one in services.partitions
    ]


def _metadata(services: Services) -> bytes:
    image = services.metadata
    if image.is_in_transaction:
        return b""
    return encode_snapshot(Snapshot(SnapshotId(image.offset, 0), list(image_records(image)), ()))
