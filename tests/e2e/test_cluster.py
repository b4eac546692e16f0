"""Three brokers as one cluster: any of them may die, and clients see a pause, never a loss.

The long runs: `python -m tests.e2e.kill --cluster --rounds 50`, `python -m tests.e2e.exactly_once --cluster`.
"""

from __future__ import annotations

import os
import random
import time
from pathlib import Path

import confluent_kafka as ck
import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.load import client_settings
from tests.e2e.kill.rounds import kill_again_and_again
from tests.waiting import Deadline, stretched

pytestmark = pytest.mark.e2e
ROUNDS = int(os.environ.get("FLOWLOG_KILL_ROUNDS", "1"))


@pytest.mark.slow
def test_nothing_acknowledged_is_lost_when_brokers_die_again_and_again(tmp_path: Path) -> None:
    seed = int(os.environ.get("FLOWLOG_KILL_SEED") or random.randrange(10**6))
    print(f"seed {seed}")
    cluster = KillableCluster(tmp_path, seed)
    cluster.start()
    try:
        assert kill_again_and_again(cluster, rounds=ROUNDS, seed=seed, is_shared=True) == []
    finally:
        cluster.stop()


@pytest.mark.thorough
def test_a_rolling_restart_fails_no_call(flowlog_cluster: ClusterProcess) -> None:
    """Each broker hands its partitions over before it stops, and is in sync again before the next."""
    settings = client_settings(flowlog_cluster.bootstrap)
    admin = AdminClient(settings)
    admin.create_topics([NewTopic("t", 6)])["t"].result(30)
    errors: list[ck.KafkaError] = []
    producer = ck.Producer({**settings, "acks": "all", "enable.idempotence": True})

    def produce(count: int) -> None:
        for number in range(count):
            producer.produce("t", str(number), on_delivery=lambda error, _: _note(errors, error))
            producer.poll(0)

    for broker in flowlog_cluster.brokers.values():
        produce(500)
        broker.stop()
        produce(500)
        assert producer.flush(30) == 0
        broker.start()
        _wait_in_sync(admin, copies=3)
    assert not errors


@pytest.mark.thorough
def test_two_of_three_dead_refuse_and_lose_nothing(flowlog_cluster: ClusterProcess) -> None:
    """One copy is not what the producer asked for: it hears so, or waits."""
    settings = client_settings(flowlog_cluster.bootstrap)
    admin = AdminClient(settings)
    admin.create_topics([NewTopic("t", 1)])["t"].result(30)
    producer = ck.Producer({**settings, "acks": "all", "message.timeout.ms": 3_000})
    results: list[ck.KafkaError | None] = []
    producer.produce("t", "kept", on_delivery=lambda error, _: results.append(error))
    assert producer.flush(30) == 0
    for node in (1, 2):
        flowlog_cluster.brokers[node].kill()
    producer.produce("t", "refused", on_delivery=lambda error, _: results.append(error))
    assert producer.flush(30) == 0
    assert results[0] is None
    assert results[1] is not None
    flowlog_cluster.start()
    consumer = ck.Consumer({**settings, "group.id": "g", "auto.offset.reset": "earliest"})
    consumer.assign([ck.TopicPartition("t", 0, 0)])
    [message] = consumer.consume(1, 30)
    consumer.close()
    assert message.value() == b"kept"


def _note(errors: list[ck.KafkaError], error: ck.KafkaError | None) -> None:
    if error is not None:
        errors.append(error)


def _wait_in_sync(admin: AdminClient, *, copies: int) -> None:
    deadline = Deadline(60)
    while True:
        deadline.check("a copy does not catch up")
        topic = admin.list_topics("t", timeout=stretched(10)).topics["t"]
        if all(len(partition.isrs) == copies for partition in topic.partitions.values()):
            return
        time.sleep(0.1)
