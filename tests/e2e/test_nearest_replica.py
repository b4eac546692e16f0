"""Consumers read from the copy in their own rack (KIP-392), and get all of it, in order."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import confluent_kafka as ck
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.broker.config.broker_keys import RACK_AWARE
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kill.load import client_settings
from tests.waiting import Deadline, wait_until

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcess]:
    cluster = ClusterProcess(
        tmp_path_factory.mktemp("racks"), {"replica.selector.class": RACK_AWARE}
    )
    for node, broker in cluster.brokers.items():
        broker.properties["broker.rack"] = f"rack-{node}"
    with cluster:
        yield cluster


@pytest.mark.parametrize("isolation", ["read_committed", "read_uncommitted"])
@pytest.mark.thorough
def test_a_consumer_reads_from_its_own_rack(cluster: ClusterProcess, isolation: str) -> None:
    topic = isolation
    settings = client_settings(cluster.bootstrap)
    admin = AdminClient(settings)
    admin.create_topics([NewTopic(topic, 1)])[topic].result(30)
    known: dict[int, Any] = {}

    def is_known() -> bool:  # The broker that answers may not have heard of it yet.
        known.update(admin.list_topics(topic).topics[topic].partitions)
        return bool(known)

    wait_until(is_known, what="the new topic")
    leader = known[0].leader
    follower = next(node for node in cluster.brokers if node != leader)
    sources: set[int] = set()

    def note_source(text: str) -> None:
        partition: Any = json.loads(text)["topics"].get(topic, {}).get("partitions", {}).get("0")
        if partition is not None:
            sources.add(partition["broker"])

    consumer = ck.Consumer(
        {
            **settings,
            "group.id": "g",
            "client.rack": f"rack-{follower}",
            "isolation.level": isolation,
            "statistics.interval.ms": 100,
            "stats_cb": note_source,
        }
    )
    producer = ck.Producer({**settings, "transactional.id": topic})
    producer.init_transactions(30)
    consumer.assign([ck.TopicPartition(topic, 0, 0)])
    values: list[bytes] = []
    sent = 0
    deadline = Deadline(60)
    while follower not in sources or len(values) < sent or sent < 300:
        deadline.check((sources, leader, follower, len(values), sent))
        producer.begin_transaction()
        for _ in range(10):
            producer.produce(topic, b"%d" % sent, partition=0)
            sent += 1
        producer.commit_transaction(30)
        while len(values) < sent:
            deadline.check("records are missing")
            message = consumer.poll(1)
            if message is not None:
                assert message.error() is None, message.error()
                values.append(message.value())
    consumer.close()

    assert values == [b"%d" % n for n in range(sent)]
