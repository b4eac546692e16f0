"""Lag through the client: from a flowlog broker, and from brokers that do not know its question."""

import time
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from flowlog.client.group_offsets import group_lag, lag_notes
from flowlog.client.groups import alter_offsets
from flowlog.client.offsets import Partition, last_stable_offsets
from flowlog.client.topics import NewTopic, create_topic, delete_records
from flowlog.client.unread import unread_records
from flowlog.ports import free_ports
from flowlog.wire import unread
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.e2e.scraping import cluster_of
from tests.e2e.waiting import wait_until

pytestmark = pytest.mark.e2e


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    port, controller_port = free_ports(2)
    properties = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}",
        "offsets.topic.num.partitions": "1",
        "offsets.topic.replication.factor": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
    }
    node = KafkaNode(tmp_path_factory.mktemp("kafka"), properties, fetched_distribution())
    node.port = port
    with node:
        yield node


@pytest.mark.parametrize("timestamps", ["CreateTime", "LogAppendTime"])
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("flowlog", marks=pytest.mark.thorough),
        pytest.param("silent", marks=pytest.mark.thorough),
        pytest.param("kafka", marks=pytest.mark.kafka),
    ],
)
def test_lag_is_the_wait_of_the_oldest_committed_record(request, monkeypatch, kind, timestamps):
    broker = request.getfixturevalue("kafka" if kind == "kafka" else "flowlog_broker")
    if kind == "silent":
        monkeypatch.setattr(unread, "unread_rows", lambda response: ())
    cluster, name = cluster_of(broker), f"lag-{uuid4().hex[:8]}"
    create_topic(cluster, NewTopic(name, 1, 1, {"message.timestamp.type": timestamps}))
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": name})
    producer.init_transactions(60)
    before_s = time.time()
    for end in producer.commit_transaction, producer.abort_transaction:  # Markers at 2 and 5.
        producer.begin_transaction()
        for _ in range(2):
            producer.produce(name, b"value", partition=0, timestamp=1)
        producer.flush(60)
        end(60)
    one = Partition(name, 0)
    wait_until(lambda: last_stable_offsets(cluster, [one])[one] == 6, what="the markers")

    positions = [(one, offset) for offset in (0, 1, 2, 6, 99)]
    gone = Partition(f"{name}-gone", 0), 0
    now_ms = int(time.time() * 1000) + 1
    found = unread_records(cluster, [*positions, gone], now_ms=now_ms, read_timeout_s=60)
    assert found.keys() == set(positions)
    # Another broker's count leaves out only what comes before the first waiting record.
    counts = [2, 1, 0, 0, 0] if kind == "flowlog" else [6, 5, 0, 0, 0]
    assert [found[position].count for position in positions] == counts
    assert [found[position].waited_s for position in positions[2:]] == [0, 0, 0]

    alter_offsets(cluster, name, {one: 1})
    [lag] = group_lag(cluster, name, now_ms=int(time.time() * 1000) + 1, read_timeout_s=60)
    if kind == "flowlog" or timestamps == "LogAppendTime":
        assert 0 <= lag.lag_seconds <= time.time() - before_s + 0.2
        assert lag_notes([lag]) == []
    else:
        assert lag.lag_seconds is None
        assert "cannot tell" in lag_notes([lag])[0]

    for _ in range(2):
        producer.begin_transaction()
        producer.produce(name, b"value", partition=0)
        producer.commit_transaction(60)
    wait_until(lambda: last_stable_offsets(cluster, [one])[one] == 10, what="the markers")
    delete_records(cluster, {one: 10})
    found = unread_records(cluster, [(one, 1), (one, 9)], now_ms=now_ms)
    assert (found[one, 1].count, found[one, 1].deleted, found[one, 9].deleted) == (0, 9, 0)
