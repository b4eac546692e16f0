"""A broker opens what a released commit has stored, and a cluster is upgraded one broker at a time."""

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from flowlog.base.ports import free_ports
from flowlog.broker.storage.files.names import RECOVERY_POINT
from flowlog.client.bounded import read_records
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.configs import settings_of
from flowlog.client.offsets import OffsetRange, Partition, end_offsets, start_offsets
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records, delete_topic, topic_ids
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.testing.cluster_process import REPLICATED
from tests.upgrade.releases import FIFTH, FIRST, SECOND, TREE, WAIT_S, broker, since, variants
from tests.waiting import wait_until

SETTINGS = {"retention.ms": "-1", "max.message.bytes": "2000000"}
LOG = Partition("log", 0)


def connect(bootstrap):
    return Cluster(ClientSettings(bootstrap=bootstrap, timeout_s=WAIT_S))


def values(cluster):
    offsets = OffsetRange(start_offsets(cluster, [LOG])[LOG], end_offsets(cluster, [LOG])[LOG])
    return [record.value.decode() for record in read_records(admin_of(cluster), {LOG: offsets})]


def transactional(bootstrap, name):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "log_level": 0})
    producer.init_transactions(WAIT_S)
    return producer


def write(producer, value):
    producer.begin_transaction()
    producer.produce("log", value, partition=0)
    assert producer.flush(WAIT_S) == 0


def commit_offset(bootstrap, offset):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "readers", "log_level": 0})
    consumer.commit(offsets=[TopicPartition("log", 0, offset, "note")], asynchronous=False)
    consumer.close()


def offsets(cluster):
    return [(entry.offset, entry.metadata) for entry in committed_entries(cluster, "readers")]


@pytest.mark.parametrize("end", variants("kill", "stop"))
@pytest.mark.parametrize("release", since(FIRST))
def test_topics_settings_offsets_and_transactions_are_kept(release, end, tmp_path):
    with broker(release, tmp_path) as old:
        cluster = connect(old.bootstrap)
        create_topic(cluster, NewTopic("log", 2, -1, SETTINGS))
        create_topic(cluster, NewTopic("gone", 1, -1, {}))
        delete_topic(cluster, "gone")
        producer = transactional(old.bootstrap, "writer")
        for value in ("trimmed", "kept", "aborted"):
            write(producer, value)
            (producer.abort_transaction if value == "aborted" else producer.commit_transaction)()
        write(producer, "left open")
        delete_records(cluster, {LOG: 1})
        commit_offset(old.bootstrap, 3)
        ids = topic_ids(cluster, ["log"])
        getattr(old, end)()
    kept = ["kept", "new"]
    if (release, end) == (FIRST, "kill"):  # It has not stored the new log start yet.
        kept.insert(0, "trimmed")
    with broker(TREE, tmp_path) as new:
        cluster = connect(new.bootstrap)
        producer = transactional(new.bootstrap, "writer")
        write(producer, "new")
        producer.commit_transaction()
        assert values(cluster) == kept
        assert "gone" not in cluster.topic_names()
        assert len(cluster.metadata().topics["log"].partitions) == 2
        assert topic_ids(cluster, ["log"]) == ids
        assert settings_of(cluster, "log").items() >= SETTINGS.items()
        assert offsets(cluster) == [(3, "note")]


@pytest.mark.parametrize("release", since(FIFTH))
def test_a_recovery_point_keeps_records_producers_and_transactions(release, tmp_path):
    kept = [f"{number:0200}" for number in range(300)]
    with broker(release, tmp_path) as old:
        create_topic(connect(old.bootstrap), NewTopic("log", 1, -1, SETTINGS))
        producer = transactional(old.bootstrap, "writer")
        write(producer, "aborted")
        producer.abort_transaction()
        write(producer, "left open")
        plain = Producer({"bootstrap.servers": old.bootstrap, "batch.num.messages": 1})
        for value in kept[:-1]:
            plain.produce("log", value)
        assert plain.flush(WAIT_S) == 0
        points = f"*-0/{RECOVERY_POINT}"
        wait_until(lambda: any(tmp_path.glob(points)), what="a point is written", deadline_s=WAIT_S)
        plain.produce("log", kept[-1])
        assert plain.flush(WAIT_S) == 0
        old.kill()
    with broker(TREE, tmp_path) as new:
        assert any(tmp_path.glob(points))  # A broker removes one that it cannot use.
        producer = transactional(new.bootstrap, "writer")
        write(producer, "new")
        producer.commit_transaction()
        assert values(connect(new.bootstrap)) == [*kept, "new"]


@pytest.mark.parametrize("release", since(SECOND))
def test_a_cluster_of_three_is_upgraded_while_it_takes_records(release, tmp_path):
    ports = dict(enumerate(free_ports(3), 1))
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in ports.items())
    bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports.values())
    with ExitStack() as stack:

        def node_of(release, node):
            own = {**REPLICATED, "node.id": str(node), "controller.quorum.voters": voters}
            process = broker(release, tmp_path / str(node), own, ports[node])
            stack.callback(process.kill)
            return process

        def is_in_sync():
            topics = cluster.metadata().topics.values()
            return all(len(part.isrs) == 3 for one in topics for part in one.partitions.values())

        def send(value):
            producer.produce("log", value, partition=0)
            assert producer.flush(WAIT_S) == 0
            sent.append(value)

        brokers = {node: node_of(release, node) for node in ports}
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(lambda process: process.start(), brokers.values()))
        cluster, sent = connect(bootstrap), []
        create_topic(cluster, NewTopic("log", 3, 3, SETTINGS))
        producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
        send("before")
        commit_offset(bootstrap, 1)
        for node in ports:
            assert brokers[node].stop() == 0
            send(f"without {node}")
            if node == 1:  # It must learn the cluster's id from nodes of the earlier release.
                shutil.rmtree(tmp_path / "1")
            node_of(TREE, node).start()
            wait_until(is_in_sync, what="all replicas are in sync", deadline_s=WAIT_S)
            send(f"with {node}")
        assert values(cluster) == sent
        assert offsets(cluster) == [(1, "note")]
        assert settings_of(cluster, "log").items() >= SETTINGS.items()
