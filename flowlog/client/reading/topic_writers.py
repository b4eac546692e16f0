"""Finds the transactional ids that have written some offset ranges, from the batches' headers.

They show which apps write to a topic.
"""

from __future__ import annotations

from collections.abc import Mapping

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.transactions import Filters, TransactionAdmin

from .compaction import fetch_batches


def transactional_ids(
    cluster: Cluster, ranges: Mapping[Partition, OffsetRange], forgotten: str
) -> set[str]:
    """The transactional ids of the records' producers.

    It has "" for a producer that has none, and `forgotten` for one whose id has expired.
    """
    producers = {
        producer_id
        for part, held in ranges.items()
        for producer_id in _producers(cluster, part, held)
    }
    wanted = tuple(producer_id for producer_id in producers if producer_id is not None)
    listed = TransactionAdmin(cluster).list_transactions(Filters((), wanted)) if wanted else ()
    ids: dict[int | None, str] = {
        listing.producer_id: listing.transactional_id for listing in listed
    }
    ids[None] = ""
    return {ids.get(producer_id, forgotten) for producer_id in producers}


def _producers(cluster: Cluster, part: Partition, held: OffsetRange) -> set[int | None]:
    """The ids of the producers that have written this range.

    None stands for records outside of transactions, and for those that the leader does not give.
    """
    found = set[int | None]()
    offset = held.start
    while offset < held.end:
        batches = list(fetch_batches(cluster, part, offset))
        if not batches or batches[-1].next_offset <= offset:
            return {*found, None}
        for batch in batches:
            if batch.record_count and not batch.is_control:
                found.add(batch.producer_id if batch.is_transactional else None)
        offset = batches[-1].next_offset
    return found
