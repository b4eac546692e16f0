"""Fetches from other nodes: followers replicate partitions, and all nodes read the metadata log.

They read up to the log end offset, including uncommitted records. A follower's fetch offset
confirms that it has all earlier records. A fetch is parked until something is appended.
Source: ReplicaManager and Partition in apache/kafka, core.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.handlers.common.context import RequestContext
from flowlog.broker.handlers.common.parked import Parked
from flowlog.broker.replication.partition import Partition
from flowlog.errors import KafkaError
from flowlog.logs import RARELY
from flowlog.wire.fetch import (
    FetchPartition,
    FetchPartitionResult,
    FetchRequest,
    FetchTopicResult,
    NodeEndpoint,
)

if TYPE_CHECKING:
    from flowlog.broker.cluster.cluster import Cluster

METADATA_TOPIC_ID: Final = UUID(int=1)

R = TypeVar("R")
logger = logging.getLogger(__name__)


def is_for_metadata(request: FetchRequest) -> bool:
    """Whether this fetches the metadata log, which is never combined with other topics."""
    return len(request.topics) == 1 and request.topics[0].topic_id == METADATA_TOPIC_ID


async def fetch_metadata(request: FetchRequest, context: RequestContext) -> list[FetchTopicResult]:
    """Records of the metadata log. Raises KafkaError on a standalone broker."""
    cluster, [topic] = context.services.cluster, request.topics
    if cluster is None or len(topic.partitions) != 1:
        raise KafkaError(ErrorCode.invalid_request)
    if request.cluster_id not in (None, cluster.quorum.cluster_id):
        raise KafkaError(ErrorCode.inconsistent_cluster_id)
    row = await cluster.quorum.on_fetch(request, topic.partitions[0])
    return [FetchTopicResult(None, topic.topic_id, [row])]


def leader_endpoint(cluster: Cluster) -> list[NodeEndpoint]:
    """The endpoint of the quorum leader, if there is one."""
    quorum = cluster.quorum
    address = quorum.leader_address
    return [] if address is None else [NodeEndpoint(quorum.leader_id, address.host, address.port)]


def fetch_for_follower(
    request: FetchRequest, context: RequestContext, respond: Callable[[list[FetchTopicResult]], R]
) -> R | Parked[R]:
    """Serve a follower's fetch from the partitions that this broker leads."""
    topics, size_bytes, partitions = _read_partitions(request, context)
    if size_bytes >= request.min_bytes or request.max_wait_ms <= 0:
        return respond(topics)
    wait_ms = min(request.max_wait_ms, context.services.fetch_max_wait_ms)
    parked = Parked(
        partitions, lambda: respond(_read_partitions(request, context)[0]), timeout_ms=wait_ms
    )
    for partition in partitions:
        partition.watch_appends(parked)
    return parked


def _read_partitions(
    request: FetchRequest, context: RequestContext
) -> tuple[list[FetchTopicResult], int, list[Partition]]:
    """Return the current results, their record bytes, and the partitions to watch for more."""
    topics, partitions, size_bytes = [], [], 0
    throttle = context.cluster.leader_throttle
    for topic in request.topics:
        rows = []
        for wanted in topic.partitions:
            room_bytes = min(wanted.max_bytes, request.max_bytes - size_bytes)
            try:
                partition = context.services.partitions.find_by_id(topic.topic_id, wanted.index)
                has_more = wanted.fetch_offset < partition.log.log_end_offset
                is_throttled = has_more and throttle.applies_to(
                    partition.topic, wanted.index, request.replica_id
                )
                if is_throttled:
                    room_bytes = min(room_bytes, throttle.available_bytes())
                row = read_for_follower(partition, wanted, request, context, room_bytes)
            except KafkaError as error:
                row = FetchPartitionResult(wanted.index, error.error_code)
                size_bytes += request.min_bytes  # Return errors without waiting.
            except OSError:  # Storage has logged it.
                row = FetchPartitionResult(wanted.index, ErrorCode.kafka_storage_error)
            else:
                if room_bytes > 0:
                    partitions.append(partition)
                read_bytes = len(row.records or b"")
                size_bytes += read_bytes
                if is_throttled:
                    throttle.record(read_bytes)
                if row.diverging_epoch is not None:
                    size_bytes += request.min_bytes
            rows.append(row)
        topics.append(FetchTopicResult(topic.name, topic.topic_id, rows))
    return topics, size_bytes, partitions


def read_for_follower(
    partition: Partition,
    wanted: FetchPartition,
    request: FetchRequest,
    context: RequestContext,
    room_bytes: int,
) -> FetchPartitionResult:
    broker = context.services.metadata.brokers.get(request.replica_id)
    if broker is None or request.replica_epoch not in (-1, broker.epoch):
        raise KafkaError(ErrorCode.not_leader_or_follower)
    partition.check_leader_epoch(wanted.current_leader_epoch)
    log, row = partition.log, FetchPartitionResult(wanted.index)
    row.high_watermark = partition.high_watermark
    row.last_stable_offset = -1
    row.log_start_offset = log.log_start_offset
    if wanted.last_fetched_epoch >= 0:
        epoch, end_offset = partition.end_offset_for(wanted.last_fetched_epoch)
        if end_offset < 0:
            raise KafkaError(ErrorCode.offset_out_of_range)
        if epoch < wanted.last_fetched_epoch or end_offset < wanted.fetch_offset:
            row.diverging_epoch = epoch, end_offset
            return row
    if not log.log_start_offset <= wanted.fetch_offset <= log.log_end_offset:
        raise KafkaError(ErrorCode.offset_out_of_range)
    now_ms = context.services.clock.monotonic_ms()
    partition.on_replica_fetch(
        request.replica_id,
        wanted.fetch_offset,
        now_ms,
        broker_epoch=request.replica_epoch,
        start_offset=wanted.log_start_offset,
    )
    row.high_watermark = partition.high_watermark
    if wanted.fetch_offset < log.log_end_offset and room_bytes > 0:
        try:
            row.records = log.reader.read(wanted.fetch_offset, max_bytes=room_bytes)
        except OSError as error:
            logger.error("%s: cannot read: %s", log.name, error, extra=RARELY)
            raise KafkaError(ErrorCode.kafka_storage_error) from error
    return row
