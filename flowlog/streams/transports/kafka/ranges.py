"""Reads the committed records between two offsets, for work that precedes an app's tasks."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.records import ReceivedRecord


def read_ranges(cluster: Cluster, ranges: Mapping[Partition, range]) -> Iterator[ReceivedRecord]:
    """The records at these offsets, each partition's in order.

    Raises:
        ClientError: no record came in time, as behind an open transaction.
    """
    left = {part: offsets for part, offsets in ranges.items() if offsets}
    if not left:
        return
    with RecordReader(cluster, group=None, committed_only=True) as reader:
        reader.assign({part: offsets.start for part, offsets in left.items()})
        deadline_s = time.monotonic() + cluster.timeout_s
        while left:
            if time.monotonic() > deadline_s:
                raise ClientError(f"cannot read {min(left)} to its end", code=TIMED_OUT)
            for item in reader.poll(0.05):
                if isinstance(item, Partition):
                    part, next_offset = item, reader.reached_ends[item]
                else:
                    part, next_offset = Partition(item.topic, item.partition), item.offset + 1
                    if item.offset in left.get(part, ()):
                        yield item
                deadline_s = time.monotonic() + cluster.timeout_s
                if part in left and next_offset >= left[part].stop:
                    del left[part]
                    reader.stop_partition(part)
