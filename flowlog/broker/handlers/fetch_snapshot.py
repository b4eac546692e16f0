"""FetchSnapshot (API key 59): a chunk of the leader's metadata snapshot, for a lagging node.

Versions 0-1; v1 adds directory ids. A Fetch of the metadata log names the snapshot; its file is asked for
from position 0 on until `size` is reached. Between nodes only.
Source: FetchSnapshotRequest.json and `handleFetchSnapshotRequest` in apache/kafka; KIP-630.
"""

from __future__ import annotations

from typing import Any, Final

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.snapshot import SnapshotId
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.raft.machine import Key
from flowlog.wire import messages

API_KEY: Final = 59
VERSIONS: Final = (0, 1)
IS_FOR_NODES: Final = True
PIECE_BYTES: Final = 1024 * 1024


def handle(request: Any, context: RequestContext) -> Any:
    m = messages.fetch_snapshot.response
    cluster = context.services.cluster
    if cluster is None:
        return m.FetchSnapshotResponse(error_code=ErrorCode.cluster_authorization_failed, topics=())
    if request.cluster_id not in (None, cluster.quorum.cluster_id):
        return m.FetchSnapshotResponse(error_code=ErrorCode.inconsistent_cluster_id, topics=())
    max_bytes = min(request.max_bytes, PIECE_BYTES)
    return m.FetchSnapshotResponse(
        topics=tuple(
            m.TopicSnapshot(
                name=topic.name,
                partitions=tuple(
                    _read(row, request.replica_id, max_bytes, context) for row in topic.partitions
                ),
            )
            for topic in request.topics
        )
    )


def _read(row: Any, replica_id: int, max_bytes: int, context: RequestContext) -> Any:
    m = messages.fetch_snapshot.response
    quorum = context.cluster.quorum
    snapshot_id = SnapshotId(row.snapshot_id.end_offset, row.snapshot_id.epoch)
    encoded = b""
    if row.current_leader_epoch < quorum.leader_epoch:
        error = ErrorCode.fenced_leader_epoch
    elif row.current_leader_epoch > quorum.leader_epoch:
        error = ErrorCode.unknown_leader_epoch
    elif not quorum.machine.is_leader:
        error = ErrorCode.not_leader_or_follower
    elif snapshot_id not in quorum.snapshots.ids:
        error = ErrorCode.snapshot_not_found
    else:
        replica = Key(replica_id, row.replica_directory_id)
        quorum.machine.note_alive(replica, context.services.clock.monotonic_ms())
        encoded = quorum.snapshots.read(snapshot_id)
        is_inside = 0 <= row.position < len(encoded)
        error = ErrorCode.none if is_inside else ErrorCode.position_out_of_range
    return m.PartitionSnapshot(
        index=row.partition,
        error_code=error,
        snapshot_id=m.SnapshotId(end_offset=snapshot_id.end_offset, epoch=snapshot_id.epoch),
        current_leader=m.LeaderIdAndEpoch(
            leader_id=quorum.leader_id, leader_epoch=quorum.leader_epoch
        ),
        size=len(encoded),
        position=row.position,
        unaligned_records=encoded[row.position : row.position + max_bytes] if not error else b"",
    )
