"""Fetches from other nodes: followers replicate partitions, and all nodes read the metadata log.

They read up to the log end offset, including uncommitted records. A follower's fetch offset
confirms that it has all earlier records. A fetch is parked until something is appended, or until
the high watermark passes the one that it reports. Kafka does the latter only for the metadata log
(KIP-1166). Here a follower reports it too while it has consumers, which would otherwise see a quiet
partition half a second late. Answering all followers at once costs far more fetches (KAFKA-9731).
Source: ReplicaManager and Partition in apache/kafka, core.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.acls import CLUSTER_NAME, Operation, Resource
from flowlog.base.logs import RARELY
from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.parked import Parked
from flowlog.broker.replication.fetch_sessions import FINAL_EPOCH, INITIAL_EPOCH
from flowlog.broker.replication.follower_sessions import FollowerSession, Row, SessionPartition
from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError
from flowlog.records.rewriting import with_epochs
from flowlog.wire.fetch import (
    FetchPartition,
    FetchPartitionResult,
    FetchRequest,
    FetchTopicResult,
    NodeEndpoint,
)

if TYPE_CHECKING:
    pass

METADATA_TOPIC_ID: Final = UUID(int=1)
REPLICATION: Final = Operation.CLUSTER_ACTION, Resource.CLUSTER, CLUSTER_NAME
SMALL_BYTES: Final = 16 * 1024
GATHERING_PASSES: Final = 2
"""A small response waits for the requests that are ready, and includes their records: a fetch costs
as much as many small writes. On an idle event loop that takes microseconds."""

logger = logging.getLogger(__name__)


def is_for_metadata(request: FetchRequest) -> bool:
    """Whether this fetches the metadata log, which is never combined with other topics."""
    return len(request.topics) == 1 and request.topics[0].topic_id == METADATA_TOPIC_ID


async def fetch_metadata(request: FetchRequest, context: RequestContext) -> list[FetchTopicResult]:
    """Records of the metadata log. Raises KafkaError; a standalone broker becomes a cluster first."""
    services = context.services
    cluster = context.services.cluster
    [topic] = request.topics
    if len(topic.partitions) != 1:
        raise KafkaError(ErrorCode.invalid_request)
    if request.cluster_id not in (None, services.cluster_id):
        raise KafkaError(ErrorCode.inconsistent_cluster_id)
    if cluster is None:
        # A member always names an epoch. It must not make an old backup of this broker lead.
        is_new = request.cluster_id and topic.partitions[0].current_leader_epoch == -1
        if is_new and services.accept_join():
            raise KafkaError(ErrorCode.not_leader_or_follower)
        raise KafkaError(ErrorCode.invalid_request)
    row = await cluster.quorum.on_fetch(request, topic.partitions[0])
    return [FetchTopicResult(None, topic.topic_id, [row])]


def leader_endpoint(context: RequestContext) -> list[NodeEndpoint]:
    """The endpoint of the quorum leader, if there is one."""
    quorum = context.cluster.quorum
    address = quorum.leader_address_on(context.listener.quorum_name)
    return [] if address is None else [NodeEndpoint(quorum.leader_id, address.host, address.port)]


def fetch_for_follower[R](
    request: FetchRequest,
    context: RequestContext,
    respond: Callable[[list[FetchTopicResult], int], R],
) -> R | Parked[R]:
    """Serve a follower's fetch from the partitions that this broker leads.

    `respond` takes the topics and the session id. Raises KafkaError if the session is unknown.
    """
    session = _session_of(request, context)
    rows, size_bytes = _read_partitions(session, request, context, is_new=True)
    has_enough = size_bytes >= request.min_bytes
    is_small = size_bytes < SMALL_BYTES and _may_gather(rows, request, context)
    if request.max_wait_ms <= 0 or (has_enough and not is_small):
        return respond(session.changes(rows), session.session_id)

    def answer() -> R:
        session.waiter = None
        if context.services.authorizer is not None and not context.rights.may(*REPLICATION):
            return respond([], session.session_id)  # Revoked during the wait.
        rows, _ = _read_partitions(session, request, context, is_new=False)
        return respond(session.changes(rows), session.session_id)

    wait_ms = min(request.max_wait_ms, context.services.fetch_max_wait_ms)
    parked = Parked([], answer, timeout_ms=wait_ms)
    if has_enough:
        parked.end_after_passes(GATHERING_PASSES)
    else:
        session.waiter = parked
    return parked


def _may_gather(rows: list[Row], request: FetchRequest, context: RequestContext) -> bool:
    """Whether these are records of one partition. A throttle would count them twice."""
    if len(rows) != 1:
        return False
    [(tracked, row)] = rows
    partition = tracked.partition
    throttle = context.cluster.leader_throttle
    return (
        partition is not None
        and bool(row.records)
        and not throttle.applies_to(partition.topic, partition.index, request.replica_id)
    )


def _session_of(request: FetchRequest, context: RequestContext) -> FollowerSession:
    session = context.client.follower_session
    if request.session_epoch in (FINAL_EPOCH, INITIAL_EPOCH):
        if session is not None:
            session.close()
        session = context.client.follower_session = FollowerSession(request)
    elif session is None:
        raise KafkaError(ErrorCode.fetch_session_id_not_found)
    else:
        session.update(request, context.services.metadata.names_max)
    return session


def _read_partitions(
    session: FollowerSession, request: FetchRequest, context: RequestContext, *, is_new: bool
) -> tuple[list[Row], int]:
    """Return the rows of the active partitions, and their record bytes.

    `is_new`: the request has just arrived, so its fetch offsets have to be checked and noted.
    """
    now_ms = context.services.clock.monotonic_ms()
    must_note = session.maybe_review(now_ms) or is_new
    rows = []
    size_bytes = 0
    for tracked in tuple(session.active):
        wanted = tracked.wanted
        partition = tracked.partition
        row = FetchPartitionResult(wanted.index)
        try:
            if partition is None or not partition.is_led_here:
                partition = context.services.partitions.find_by_id(tracked.topic_id, wanted.index)
                tracked.attach(partition)
                row.diverging_epoch = note_fetch(partition, wanted, request, context, now_ms)
            elif must_note or partition.leader_epoch != wanted.current_leader_epoch:
                row.diverging_epoch = note_fetch(partition, wanted, request, context, now_ms)
            row.high_watermark = partition.high_watermark
            row.log_start_offset = partition.log.log_start_offset
            if row.diverging_epoch is not None:
                tracked.attach(None)
                size_bytes += request.min_bytes  # Return it without waiting.
            elif wanted.fetch_offset < partition.log.log_end_offset:
                room_bytes = min(wanted.max_bytes, request.max_bytes - size_bytes)
                row.records = records = _read_records(
                    tracked, partition, room_bytes, request, context
                )
                size_bytes += _size_of(records)
            else:
                partition.watch_appends(tracked)
                if wanted.high_watermark < wanted.fetch_offset:  # It waits for a commit.
                    if tracked.is_news(partition.high_watermark):
                        size_bytes += request.min_bytes
                    else:
                        partition.watch(tracked)
        except KafkaError as error:
            row = FetchPartitionResult(wanted.index, error.error_code)
            tracked.attach(None)
            size_bytes += request.min_bytes
        except OSError:  # Storage has logged it.
            row = FetchPartitionResult(wanted.index, ErrorCode.kafka_storage_error)
            tracked.attach(None)
        rows.append((tracked, row))
    return rows, size_bytes


def note_fetch(
    partition: Partition,
    wanted: FetchPartition,
    request: FetchRequest,
    context: RequestContext,
    now_ms: int,
) -> tuple[int, int] | None:
    """Note that the follower has all records below its fetch offset, unless its log diverges.

    In that case, return the last epoch that both logs have and its end offset. Raises KafkaError.
    """
    broker = context.services.metadata.brokers.get(request.replica_id)
    if broker is None or request.replica_epoch not in (-1, broker.epoch):
        raise KafkaError(ErrorCode.not_leader_or_follower)
    partition.check_leader_epoch(wanted.current_leader_epoch)
    if wanted.last_fetched_epoch >= 0:
        epoch, end_offset = partition.end_offset_for(wanted.last_fetched_epoch)
        if end_offset < 0:
            raise KafkaError(ErrorCode.offset_out_of_range)
        if epoch < wanted.last_fetched_epoch or end_offset < wanted.fetch_offset:
            return epoch, end_offset
    if not partition.log.log_start_offset <= wanted.fetch_offset <= partition.log.log_end_offset:
        raise KafkaError(ErrorCode.offset_out_of_range)
    if partition.log.is_tiered and wanted.fetch_offset < partition.log.local_start_offset:
        raise KafkaError(ErrorCode.offset_moved_to_tiered_storage)
    partition.on_replica_fetch(
        request.replica_id,
        wanted.fetch_offset,
        now_ms,
        broker_epoch=request.replica_epoch,
        start_offset=wanted.log_start_offset,
    )
    return None


def _read_records(
    tracked: SessionPartition,
    partition: Partition,
    room_bytes: int,
    request: FetchRequest,
    context: RequestContext,
) -> bytes | list[memoryview]:
    """Read from the fetch offset, as much as the throttle allows. Raises KafkaError."""
    throttle = context.cluster.leader_throttle
    is_throttled = throttle.applies_to(partition.topic, partition.index, request.replica_id)
    if is_throttled:
        room_bytes = min(room_bytes, throttle.available_bytes())
    if room_bytes <= 0:
        return b""  # Nor do more records end the wait.
    partition.watch_appends(tracked)  # These may be fewer than `min_bytes`.
    try:
        records = partition.log.reader.read_tail(tracked.wanted.fetch_offset, room_bytes)
    except OSError as error:
        logger.error("%s: cannot read: %s", partition.log.name, error, extra=RARELY)
        raise KafkaError(ErrorCode.kafka_storage_error) from error
    if isinstance(records, bytes):
        # These come from the disk, and no checksum covers their epochs. The follower builds its
        # epoch cache from them, and `note_fetch` compares that with ours.
        records = with_epochs(records, partition.log.epochs.epoch_for_offset)
    if is_throttled:
        throttle.record(_size_of(records))
    return records


def _size_of(records: bytes | list[memoryview]) -> int:
    return len(records) if isinstance(records, bytes) else sum(map(len, records))
