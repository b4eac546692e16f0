"""The fetcher on real brokers, beside librdkafka. `FLOWLOG_TEST_BOOTSTRAP` may name Apache Kafka."""

from __future__ import annotations

import random
from collections import defaultdict
from contextlib import closing
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from flowlog.client.cluster import Cluster
from flowlog.client.direct.fetcher import BEGINNING, Fetcher, Jump
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_topic
from flowlog.records.native import codec
from tests.client.direct.scripted import DEADLINE_S
from tests.client.direct.test_fetcher import Reading, record_of
from tests.waiting import Deadline

pytestmark = [pytest.mark.e2e, pytest.mark.skipif(codec is None, reason="needs the native codec")]


def read_with_librdkafka(bootstrap, parts):
    config = {"bootstrap.servers": bootstrap, "group.id": "none", "enable.partition.eof": True}
    records, ends = defaultdict(list), {}
    with closing(Consumer({**config, "enable.auto.commit": False, "fetch.wait.max.ms": 10})) as one:
        one.assign([TopicPartition(*part, BEGINNING) for part in parts])
        while len(ends) < len(parts):
            message = one.poll(DEADLINE_S)
            part = message.topic(), message.partition()
            if message.error():
                assert message.error().name() == "_PARTITION_EOF"
                ends[part] = message.offset()
            else:
                records[part].append(record_of(message))
    return records, ends


def write_transactions(bootstrap, topic, draw):
    """One producer for each compression, whose transactions overlap."""
    producers, is_open = [], {}
    for name in "none", "gzip", "snappy", "lz4", "zstd":
        config = {"transactional.id": f"{topic}-{name}", "compression.type": name}
        producers.append(Producer({"bootstrap.servers": bootstrap, **config}))
        producers[-1].list_topics(topic, DEADLINE_S)
    for producer in producers:
        producer.init_transactions(DEADLINE_S)
    for producer in [*draw.choices(producers, k=40), *producers]:
        if not is_open.get(producer):
            producer.begin_transaction()
        for _ in range(draw.randint(1, 30)):
            key, value = b"%d" % draw.randrange(200), draw.randbytes(3) * draw.randrange(40)
            headers = draw.choice([None, [("h", None), ("h", b"v")]])
            producer.produce(topic, value or None, key, headers=headers)
        assert not producer.flush(DEADLINE_S)
        is_open[producer] = draw.random() < 0.5
        if not is_open[producer]:
            draw.choice([producer.commit_transaction, producer.abort_transaction])(DEADLINE_S)
    for producer in producers:
        if is_open[producer]:
            producer.commit_transaction(DEADLINE_S)


def write(bootstrap, topic, values):
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})
    failures = []
    for value in values:
        producer.produce(topic, value, on_delivery=lambda error, _: failures.append(error))
    assert not producer.flush(DEADLINE_S)
    assert not any(failures)


def read_directly(bootstrap, parts, size_bytes):
    settings = ClientSettings(bootstrap, {"max.partition.fetch.bytes": size_bytes})
    with closing(Fetcher(settings)) as fetcher:
        fetcher.assign(dict.fromkeys(parts, BEGINNING))
        reading = Reading(fetcher)
        reading.until(lambda: len(reading.ends) == len(parts))
    assert not reading.jumps + reading.errors
    return reading.records, reading.ends


def compare_readers(bootstrap, parts):
    """Return the records of the first partition. A late marker or the cleaner may change the log."""
    deadline = Deadline(DEADLINE_S)
    while True:
        expected = read_with_librdkafka(bootstrap, parts)
        found = [read_directly(bootstrap, parts, size_bytes) for size_bytes in (1, 2000, 2**20)]
        if read_with_librdkafka(bootstrap, parts) == expected:
            assert found == [expected] * 3
            return expected[0][parts[0]]
        deadline.check()


@pytest.mark.thorough
def test_it_reads_what_librdkafka_reads(flowlog_broker, flowlog_topic):
    bootstrap, topic = flowlog_broker.bootstrap, flowlog_topic(partitions=2)
    write_transactions(bootstrap, topic, random.Random(1))
    records = compare_readers(bootstrap, [(topic, 0), (topic, 1)])
    assert 100 < len(records) < records[-1].offset - 100


@pytest.mark.slow
def test_it_also_does_after_compaction(flowlog_broker, flowlog_topic):
    config = {"cleanup.policy": "compact", "segment.ms": "50", "min.cleanable.dirty.ratio": "0"}
    bootstrap, topic = flowlog_broker.bootstrap, flowlog_topic(**config)
    write_transactions(bootstrap, topic, random.Random(1))
    deadline = Deadline(2 * DEADLINE_S)
    producer = Producer({"bootstrap.servers": bootstrap})
    while len(records := compare_readers(bootstrap, [(topic, 0)])) > 250:  # of 200 keys
        deadline.check()
        producer.produce(
            topic, b"v", b"0"
        )  # The last segment is compacted only once it has rolled.
        assert not producer.flush(DEADLINE_S)
    assert len(records) > 100


@pytest.mark.thorough
def test_a_recreated_topic_is_noticed(flowlog_broker, flowlog_topic):
    bootstrap, part = flowlog_broker.bootstrap, (flowlog_topic(), 0)
    settings = ClientSettings(bootstrap)
    write(bootstrap, part[0], [b"old"])
    with closing(Fetcher(settings)) as fetcher:
        fetcher.assign({part: BEGINNING})
        reading = Reading(fetcher)
        assert reading.values_to(1, part) == [b"old"]
        delete_topic(Cluster(settings), part[0])
        create_topic(Cluster(settings), NewTopic(part[0], 1, -1, {}))
        write(bootstrap, part[0], [b"a", b"b"])
        assert reading.values_to(2, part) == [b"a", b"b"]
        assert reading.jumps == [Jump(part, 1, 0, "recreated")]


@pytest.mark.slow
def test_every_record_arrives_once_while_leaders_are_killed(flowlog_cluster):
    bootstrap, part = flowlog_cluster.bootstrap, (f"failover-{uuid4().hex[:8]}", 0)
    settings = ClientSettings(bootstrap, {"max.partition.fetch.bytes": 1})
    create_topic(Cluster(settings), NewTopic(part[0], 1, 3, {}))
    written = []
    with closing(Fetcher(settings)) as fetcher:
        fetcher.assign({part: BEGINNING})
        reading = Reading(fetcher)
        for number in range(3):
            for _ in range(3):
                values = [b"%d" % n for n in range(len(written), len(written) + 500)]
                write(bootstrap, part[0], values)
                written += values
            reading.until(lambda n=number: len(reading.records[part]) > 1500 * n, limit=10)
            flowlog_cluster.start()
            _wait_in_sync(bootstrap, part[0])
            flowlog_cluster.brokers[fetcher.brokers.leader(part).node_id].kill()
        assert reading.values_to(len(written), part) == written
        assert not reading.jumps + reading.errors


def _wait_in_sync(bootstrap, topic):
    client = Producer({"bootstrap.servers": bootstrap})
    deadline = Deadline(DEADLINE_S)
    while len(client.list_topics(topic, DEADLINE_S).topics[topic].partitions[0].isrs) < 3:
        deadline.check()
        client.poll(0.1)
