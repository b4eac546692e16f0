"""Partitions that move while they are written to: every record is there once, in order."""

from __future__ import annotations

import random
import threading
from contextlib import closing

import confluent_kafka as ck
import pytest

from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.waiting import DEADLINE_S
from tests.waiting import Deadline, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

PARTITIONS = 4
MOVES = 6


class Writer:
    """Counts up in every partition until it is stopped."""

    def __init__(self, bootstrap: str) -> None:
        self.count = 0
        self._producer = ck.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def _write(self) -> None:
        while not self._stop.is_set():
            for partition in range(PARTITIONS):
                self._producer.produce("t", str(self.count).encode(), partition=partition)
            self.count += 1
            self._producer.poll(0.002)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()
        assert self._producer.flush(DEADLINE_S) == 0, "not everything was acknowledged"


def read(bootstrap: str, count: int) -> list[list[int]]:
    """The numbers in each partition, up to `count` and whatever comes with them."""
    consumer = ck.Consumer({"bootstrap.servers": bootstrap, "group.id": "reader"})
    consumer.assign([ck.TopicPartition("t", index, 0) for index in range(PARTITIONS)])
    found: list[list[int]] = [[] for _ in range(PARTITIONS)]
    deadline = Deadline(DEADLINE_S)
    while any(len(one) < count for one in found):
        deadline.check("records are missing")
        for message in consumer.consume(1000, 0.5):
            assert message.error() is None, message.error()
            found[message.partition()].append(int(message.value()))
    consumer.close()
    return found


def test_records_written_while_partitions_move_are_all_there_once_and_in_order(
    flowlog_cluster: ClusterProcess,
) -> None:
    bootstrap, rng = flowlog_cluster.bootstrap, random.Random(3)
    settings = ClientSettings(bootstrap=bootstrap, timeout_s=DEADLINE_S)
    create_topic(Cluster(settings), NewTopic("t", PARTITIONS, 2, {"min.insync.replicas": "1"}))
    writer = Writer(bootstrap)
    try:
        with closing(ClusterAdmin(settings)) as admin:
            for _ in range(MOVES):
                wanted = {
                    ("t", index): tuple(rng.sample([1, 2, 3], rng.randint(1, 3)))
                    for index in range(PARTITIONS)
                }
                admin.reassign(wanted)
                wait_until(lambda: not admin.moves(), what="moved")
                admin.elect_preferred_leaders(wanted)
            now = {(one.topic, one.partition): one for one in admin.describe().partitions}
    finally:
        writer.stop()

    for key, replicas in wanted.items():
        assert (now[key].replicas, now[key].leader) == (replicas, replicas[0])
    assert read(bootstrap, writer.count) == [list(range(writer.count))] * PARTITIONS
