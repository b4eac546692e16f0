"""Tells the gaps that compaction leaves in a partition's offsets from those of transactions.

Workers use it to learn whether compaction has removed records that they need. It fetches raw
batches, because a consumer sees both kinds of gap alike.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.direct.brokers import LeaderOf
from flowlog.client.offsets import Partition
from flowlog.records.batch import RecordBatchView, iter_batches
from flowlog.wire import messages

BY_NAME: Final = (4, 12)
"""The versions of Fetch that name their topics."""
FETCH_BYTES: Final = 1 << 20


def is_compacted(cluster: Cluster, part: Partition, start_offset: int, end_offset: int) -> bool:
    """Whether the leader lacks records between these offsets, as far as one fetch shows.

    Raises:
        ClientError: the leader does not respond.
        ConfigError: see `WireClient`.
    """
    offset = start_offset
    for batch in fetch_batches(cluster, part, start_offset):
        if offset >= end_offset:
            break
        if batch.base_offset > offset or batch.record_count <= batch.last_offset_delta:
            return True
        offset = batch.next_offset
    return False


def fetch_batches(cluster: Cluster, part: Partition, offset: int) -> Iterator[RecordBatchView]:
    """The batches of one fetch, as the leader stores them: with markers and aborted records."""
    m = messages.fetch.request
    row = m.FetchPartition(
        partition=part.number, fetch_offset=offset, partition_max_bytes=FETCH_BYTES
    )
    topics = (m.FetchTopic(topic=part.topic, partitions=(row,)),)
    request = m.FetchRequest(max_wait_ms=0, min_bytes=0, topics=topics, forgotten_topics_data=())
    leader = LeaderOf(part.topic, part.number)
    found = cluster.wire.ask(leader, request, BY_NAME, f"read {part}").responses[0].partitions[0]
    return iter_batches(found.records or b"")
