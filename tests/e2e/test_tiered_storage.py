"""Three brokers keep topics on a real S3 server, while they and the server are killed."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.clients.java import JavaClient
from tests.e2e.running_worker import read_committed
from tests.e2e.test_event_bank import Bank
from tests.servers.s3 import BUCKET, S3Server
from tests.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.servers]

TOPIC = "events"
PARTITIONS = 3
RECORDS = 60
"""In each transaction; a record has 1,000 bytes."""
WAIT_S = 120
BROKER = {
    "remote.log.storage.url": f"s3://{BUCKET}/cluster",
    "remote.log.manager.task.interval.ms": "200",
    "log.retention.check.interval.ms": "200",
    "log.segment.delete.delay.ms": "0",
    "broker.heartbeat.interval.ms": "300",
    "broker.session.timeout.ms": "3000",
    "group.min.session.timeout.ms": "500",
}


@pytest.fixture
def s3(monkeypatch):
    with S3Server() as server:
        for name, text in server.environment.items():
            monkeypatch.setenv(name, text)
        yield server


@pytest.fixture
def cluster(s3, tmp_path):
    with ClusterProcess(tmp_path / "brokers", BROKER) as running:
        yield running


def tiered(local_bytes):
    return {
        "remote.storage.enable": "true",
        "retention.ms": "-1",
        "segment.bytes": str(local_bytes // 2),
        "local.retention.bytes": str(local_bytes),
    }


def admin_of(cluster):
    return AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})


def wait_in_sync(cluster):
    admin = admin_of(cluster)

    def is_in_sync():
        topics = admin.list_topics(timeout=WAIT_S).topics.values()
        return all(len(one.isrs) == 3 for topic in topics for one in topic.partitions.values())

    wait_until(is_in_sync, what="all replicas in sync", deadline_s=WAIT_S)


def wait_for_local_size(cluster, s3, max_bytes):
    """Wait until no replica of a partition in the store has more on its disk."""

    def is_small():
        names = {key.split("/")[2] for key in s3.keys("cluster/topics/")}
        folders = [one.data_dir / name for one in cluster.brokers.values() for name in names]
        try:
            sizes = [
                sum(file.stat().st_size for file in one.iterdir() if file.suffix == ".log")
                for one in folders
            ]
        except FileNotFoundError:
            return False
        return bool(sizes) and max(sizes) <= max_bytes

    wait_until(is_small, what="old segments deleted", deadline_s=WAIT_S)


class Writer:
    """Writes transactions, and aborts every fourth."""

    def __init__(self, bootstrap):
        self.committed = {partition: [] for partition in range(PARTITIONS)}
        self.count = 0
        # Later than all markers, which a look-up by time finds too.
        self._start_ms = int(time.time() + 1800) * 1000
        settings = {"bootstrap.servers": bootstrap, "transactional.id": "writer", "log_level": 0}
        self._producer = Producer(settings | {"batch.size": 8000, "reconnect.backoff.max.ms": 200})
        self._producer.init_transactions(WAIT_S)
        self._producer.list_topics(TOPIC, WAIT_S)

    def write(self, count):
        for _ in range(count):
            numbers = range(self.count * RECORDS, (self.count + 1) * RECORDS)
            self._producer.begin_transaction()
            for n in numbers:
                self._producer.produce(
                    TOPIC, b"%1000d" % n, partition=n % PARTITIONS, timestamp=self._start_ms + n
                )
            self._producer.flush(WAIT_S)
            if self.count % 4 != 1 and self._commits():
                for n in numbers:
                    self.committed[n % PARTITIONS].append(n)
            else:
                self._producer.abort_transaction(WAIT_S)
            self.count += 1

    def _commits(self):
        try:
            self._producer.commit_transaction(WAIT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            return False
        return True


def fill(cluster, s3, *, local_bytes, faults):
    """Write over 20 times the local retention; librdkafka must read what was committed."""
    admin = admin_of(cluster)
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, 3, config=tiered(local_bytes))])[
        TOPIC
    ].result()
    writer = Writer(cluster.bootstrap)
    each = 24 * local_bytes * PARTITIONS // (RECORDS * 1000 * len(faults)) + 1
    with ThreadPoolExecutor(1) as pool:
        for turn, fault in enumerate(faults):
            writing = pool.submit(writer.write, each)
            wait_until(
                lambda n=turn: writer.count > (n + 0.3) * each, what="writes", deadline_s=WAIT_S
            )
            victim = s3 if fault == "store" else cluster.brokers[turn % 3 + 1]
            victim.kill()
            writing.result()
            if fault == "disk":
                shutil.rmtree(victim.data_dir)
            victim.start()
            wait_in_sync(cluster)
    wait_for_local_size(cluster, s3, 2 * local_bytes)
    assert sum(key.endswith(".log") for key in s3.keys("cluster/")) >= 2 * 20 * PARTITIONS
    found = read_committed(cluster.bootstrap, TOPIC)
    for partition, numbers in writer.committed.items():
        assert [int(one.value()) for one in found if one.partition() == partition] == numbers
    return writer.committed


def test_a_topic_of_twenty_times_its_local_retention_survives_a_kill(cluster, s3):
    fill(cluster, s3, local_bytes=20_000, faults=["broker"])


@pytest.mark.slow
def test_java_and_librdkafka_read_each_committed_record_once_through_kills(cluster, s3):
    faults = ["broker", "broker", "broker", "store", "disk"]
    committed = fill(cluster, s3, local_bytes=120_000, faults=faults)
    cluster.kill()
    cluster.start()
    wait_in_sync(cluster)
    with closing(JavaClient(cluster.bootstrap)) as java:
        assert java.beginning_offsets(TOPIC) == dict.fromkeys(committed, 0)
        for partition, numbers in committed.items():
            found = java.read(TOPIC, partition, offset=0, count=len(numbers), committed_only=True)
            assert [int(one.value) for one in found] == numbers
            old = found[len(found) // 3]
            assert java.offsets_for_time(TOPIC, old.timestamp_ms)[partition] == old.offset
        java.delete_topic(TOPIC)
    wait_until(lambda: not s3.keys("cluster/topics/"), what="objects deleted", deadline_s=WAIT_S)


@pytest.mark.slow
def test_the_bank_is_rebuilt_from_remote_events(cluster, s3, tmp_path):
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        bank, admin = Bank(cluster, tmp_path, stack), admin_of(cluster)
        first = bank.worker("first")
        bank.send(range(20))
        entries = [
            ConfigEntry(name, text, incremental_operation=AlterConfigOpType.SET)
            for name, text in (tiered(4000) | {"segment.bytes": "8000"}).items()
        ]
        topic = ConfigResource("topic", "bank-accounts-events", incremental_configs=entries)
        admin.incremental_alter_configs([topic])[topic].result()
        for node, broker in cluster.brokers.items():
            sending = pool.submit(bank.send, range(len(bank.outcomes), node * 1000))
            wait_until(
                lambda n=node: len(bank.outcomes) > n * 1000 - 500,
                what="outcomes",
                deadline_s=WAIT_S,
            )
            broker.kill()
            broker.start()
            sending.result()
            wait_in_sync(cluster)
        wait_for_local_size(cluster, s3, 12_000)
        assert sum(key.endswith(".log") for key in s3.keys("cluster/")) >= 20
        rebuild = pool.submit(bank.flowlog, "app", "rebuild", bank.code(2), "--yes")
        wait_until(
            lambda: rebuild.done() or "APP_REPLACED" in first.log(),
            what="the switch",
            deadline_s=WAIT_S,
        )
        bank.worker("rebuilt", version=2)
        rebuild.result()
        bank.check(version=2)
