"""Bounded reads on a real cluster give the same records with either client."""

import struct
import zlib
from contextlib import closing

import confluent_kafka
import pytest

from flowlog.client.bounded import BoundedReader, read_records
from flowlog.client.cluster import Cluster
from flowlog.client.cluster_logs import ClusterLogs
from flowlog.client.direct import fetching
from flowlog.client.direct.partition_reader import DirectPartitionReader
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.records.native import codec
from flowlog.testing.broker_process import BrokerProcess

PART = Partition("cluster-logs", 0)
needs_codec = pytest.mark.skipif(codec is None, reason="needs the native codec")
each_client = pytest.mark.parametrize("transport", ["auto", "librdkafka"])


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("data")) as broker:
        create_topic(Cluster(ClientSettings(broker.bootstrap)), NewTopic(PART.topic, 1))
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": broker.bootstrap, "transactional.id": "writer"}
        )
        producer.list_topics(PART.topic)
        producer.init_transactions()
        ends = {"kept": producer.commit_transaction, "aborted": producer.abort_transaction}
        for value in "kept", "aborted", "open":
            producer.begin_transaction()
            producer.produce(PART.topic, value)
            producer.flush()
            if value in ends:
                ends[value]()
        yield broker.bootstrap


def values(logs, end):
    return [record.value for record in read_records(logs, {PART: OffsetRange(0, end)})]


@each_client
def test_aborted_and_open_records_are_read_only_on_request(bootstrap, transport):
    cluster = Cluster(ClientSettings(bootstrap))
    assert values(ClusterLogs(cluster, transport), 4) == [b"kept"]
    everything = ClusterLogs(cluster, transport, committed_only=False)
    assert values(everything, 5) == [b"kept", b"aborted", b"open"]


@each_client
def test_a_reader_that_has_finished_takes_more_ranges(bootstrap, transport):
    logs = ClusterLogs(Cluster(ClientSettings(bootstrap)), transport, committed_only=False)
    found = []
    with closing(BoundedReader(logs, {})) as reader:
        for offset in 4, 0, 2:
            reader.add({PART: OffsetRange(offset, offset + 1)})
            while reader.left:
                found += [m.offset() for batch in reader.poll().batches.values() for m in batch]
            reader.stop(PART)
    assert found == [4, 0, 2]


@needs_codec
@pytest.mark.parametrize(
    ("variable", "properties", "is_direct"),
    [("", {}, True), ("librdkafka", {}, False), ("direct", {"fetch.min.bytes": "2"}, False)],
)
def test_librdkafka_is_only_the_fallback(bootstrap, monkeypatch, variable, properties, is_direct):
    monkeypatch.setenv("FLOWLOG_TRANSPORT", variable)
    logs = ClusterLogs(Cluster(ClientSettings(bootstrap, properties)))
    with closing(logs.open_reader()) as reader:
        assert isinstance(reader, DirectPartitionReader) == is_direct


@needs_codec
def test_librdkafka_takes_over_at_records_of_an_old_format(bootstrap, monkeypatch):
    read = fetching.read_committed

    body = struct.pack(">bbqii", 1, 0, 0, -1, 64) + bytes(64)
    old = struct.pack(">qiI", 0, 4 + len(body), zlib.crc32(body)) + body
    monkeypatch.setattr(fetching, "read_committed", lambda _, *rest: read(old, *rest))
    logs = ClusterLogs(Cluster(ClientSettings(bootstrap)), "auto")
    assert values(logs, 4) == [b"kept"]
    assert not logs.is_direct
