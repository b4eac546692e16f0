"""The order of `export` and `consume`."""

import heapq
import random

from flowlog.client.bounded import BoundedReader, stable_ranges
from flowlog.client.reading import time_order
from flowlog.streams.transports.direct.transport import admin_of
from tests.frames.logs import START_MS, cluster_of, producer_of, send


def test_partitions_are_merged_by_time_also_when_they_must_pause(
    flowlog_broker, flowlog_topic, monkeypatch
):
    topic, rng = flowlog_topic(partitions=4), random.Random(1)
    parts = [
        [(START_MS + at * (n + 1) // 50 + rng.randrange(9), n, at) for at in range(4000)]
        for n in range(3)
    ]
    records = [{"value": b"", "partition": n, "timestamp": ms} for one in parts for ms, n, _ in one]
    send(producer_of(flowlog_broker), topic, records)
    admin, poll = admin_of(cluster_of(flowlog_broker)), BoundedReader.poll
    monkeypatch.setattr(BoundedReader, "poll", lambda self: poll(self, limit=500))
    monkeypatch.setattr(time_order, "BATCH_BYTES", 100_000)
    for budget_bytes in 1, 10**9:
        monkeypatch.setattr(time_order, "BUDGET_BYTES", budget_bytes)
        batches = list(
            time_order.read_by_time(admin, stable_ranges(admin, admin.partitions([topic])))
        )
        found = [
            (one.timestamp()[1], one.partition(), one.offset()) for some in batches for one in some
        ]
        assert found == list(heapq.merge(*parts))
        assert max(map(len, batches)) <= 1000
