"""Brokers of one cluster whose settings differ still look for a group in the same place."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import confluent_kafka as ck
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kill.load import client_settings
from tests.waiting import stretched

GROUPS = 8


@pytest.mark.thorough
def test_the_topic_says_how_many_partitions_groups_have(tmp_path: Path) -> None:
    cluster = ClusterProcess(tmp_path)
    for node, broker in cluster.brokers.items():
        broker.properties["offsets.topic.num.partitions"] = str(3 + node)
    with cluster:
        admin = AdminClient(client_settings(cluster.bootstrap))
        admin.create_topics([NewTopic("unread", 1)])["unread"].result(30)
        for number in range(GROUPS):
            settings = {**client_settings(cluster.bootstrap), "group.id": f"group-{number}"}
            committed = ck.TopicPartition("unread", 0, number)
            with closing(ck.Consumer(settings)) as consumer:
                consumer.commit(offsets=[committed], asynchronous=False)
                (found,) = consumer.committed(
                    [ck.TopicPartition("unread", 0)], timeout=stretched(20)
                )
            assert found.offset == number
