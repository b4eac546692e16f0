"""Tells the gaps that compaction leaves in a partition's offsets from those of transactions."""

from __future__ import annotations

from contextlib import closing
from typing import Final

from flowlog.records.batch import iter_batches
from flowlog.wire import messages

from .cluster import Cluster
from .errors import ClientError
from .offsets import Partition
from .settings import Address
from .wire_client import WireClient, check

FETCH: Final = 1
BY_NAME: Final = (4, 12)
"""The versions of Fetch that name their topics."""
FETCH_BYTES: Final = 1 << 20


def is_compacted(cluster: Cluster, part: Partition, start_offset: int, end_offset: int) -> bool:
    """Whether the leader lacks records between these offsets, as far as one fetch shows.

    Raises:
        ClientError: the leader does not respond.
        ConfigError: see `WireClient`.
    """
    metadata = cluster.metadata()
    try:
        leader = metadata.brokers[metadata.topics[part.topic].partitions[part.number].leader]
    except KeyError:
        raise ClientError(f"{part} has no leader", code="LEADER_NOT_AVAILABLE") from None
    m = messages.fetch.request
    row = m.FetchPartition(
        partition=part.number, fetch_offset=start_offset, partition_max_bytes=FETCH_BYTES
    )
    topics = (m.FetchTopic(topic=part.topic, partitions=(row,)),)
    request = m.FetchRequest(max_wait_ms=0, min_bytes=0, topics=topics, forgotten_topics_data=())
    with closing(WireClient(cluster.settings)) as wire:
        response = wire.call(Address(leader.host, leader.port), FETCH, BY_NAME, request)
    check(response.error_code, f"read {part}")
    found = response.responses[0].partitions[0]
    check(found.error_code, f"read {part}")
    offset = start_offset
    for batch in iter_batches(found.records or b""):
        if offset >= end_offset:
            break
        if batch.base_offset > offset or batch.record_count <= batch.last_offset_delta:
            return True
        offset = batch.next_offset
    return False
