"""A broker's snapshots, taken on its own event loop."""

import asyncio

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.metrics import collector, group_lag, slices
from flowlog.broker.metrics.catalogue import METRICS, OTHER
from flowlog.broker.metrics.collector import Collector
from flowlog.broker.server import BrokerServer
from flowlog.client.configs import ResourceKind, alter_settings
from flowlog.client.groups import alter_offsets
from flowlog.client.offsets import Partition, end_offsets
from flowlog.client.topics import NewTopic, create_topic, delete_records, delete_topic
from flowlog.security.authority import Authority
from flowlog.security.stores import Store
from flowlog.security.tls import Tls, TlsSettings
from flowlog.wire import unread
from tests.broker.tiering.operating import TIERED, wait_offloaded
from tests.e2e.scraping import cluster_of

pytestmark = [pytest.mark.anyio, pytest.mark.e2e]


def use(server):
    """Seven records in the first of a's two partitions, of which one group has read three."""
    cluster = cluster_of(server)
    for name in "abc":
        create_topic(cluster, NewTopic(name, 2))
    producer = Producer({"bootstrap.servers": server.bootstrap, "linger.ms": 0})
    for size in 10, 10, 10, 10, 100_000, 10, 10:  # Small requests take a path of their own.
        producer.produce("a", bytes(size), partition=0)
        assert producer.flush(60) == 0
    consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "none"})
    consumer.assign([TopicPartition("a", 0, 0)])
    assert len(consumer.consume(7, 60)) == 7
    consumer.close()
    alter_offsets(cluster, "readers", {Partition("a", 0): 3, Partition("b", 0): 0})
    return cluster


@pytest.fixture
async def server(tmp_path, tmp_path_factory):
    properties = {
        "log.dirs": str(tmp_path),
        "remote.log.storage.url": str(tmp_path_factory.mktemp("remote")),
        "remote.log.manager.task.interval.ms": "50",
        "listeners": "PLAINTEXT://127.0.0.1:0",
        "offsets.topic.num.partitions": "1",
    }
    async with BrokerServer(BrokerConfig.from_properties(properties)) as server:
        server.metrics = Collector(server)
        server.client = await asyncio.to_thread(use, server)
        yield server
        server.metrics.close()


async def test_records_that_were_deleted_unread_are_counted(server, monkeypatch):
    monkeypatch.setattr(unread, "MARKERS_MAX", 1)
    name = "flowlog_group_deleted_unread_records"
    assert dict((await server.metrics.snapshot())[name])["readers", "a"] == 0
    ends = await asyncio.to_thread(end_offsets, server.client, [Partition("a", 0)])
    await asyncio.to_thread(delete_records, server.client, ends)
    assert dict((await server.metrics.snapshot())[name])["readers", "a"] == 4


async def test_records_that_are_set_aside_are_counted_until_their_folder_is_removed(server):
    directory, log = server.node.directory, server.node.partitions.find("a", 0).log
    log.truncate_to(5, directory.keeper(log, is_reported=False))
    log.truncate_to(2, directory.keeper(log, is_reported=True))
    assert (await server.metrics.snapshot())["flowlog_set_aside_records"] == [((), 3)]
    directory.files.remove_dir(directory.aside()[1].path)
    assert (await server.metrics.snapshot())["flowlog_set_aside_records"] == [((), 0)]


async def test_a_snapshot_has_the_whole_catalogue_and_counts_once(server):
    _in_use = Tls(TlsSettings(trust_store=Store(text=Authority.create().pem)), is_server=False)
    await asyncio.to_thread(
        alter_settings, server.client, ResourceKind.TOPIC, "c", to_set=TIERED, to_reset=()
    )
    await asyncio.to_thread(wait_offloaded, server.bootstrap, 0, "c")
    server.node.holds.release_counts["readers", "b"] += 1
    for _ in range(2):
        snapshot = await server.metrics.snapshot()
        assert snapshot.keys() == {metric.name for metric in METRICS}
        for metric in METRICS:
            assert {len(labels) for labels, _ in snapshot[metric.name]} == {len(metric.labels)}
        values = {name.removeprefix("flowlog_"): dict(rows) for name, rows in snapshot.items()}
        assert values["records_in_total"]["a",] == 7
        size_bytes = values["log_size_bytes"]["a",]
        assert values["bytes_in_total"]["a",] == values["bytes_out_total"]["a",] == size_bytes
        assert sum(values["request_duration_seconds"]["produce",][:-1]) == 7
        assert values["group_lag_records"]["readers", "a"] == 4
        assert values["group_lag_seconds"]["readers", "b"] == 0
        assert values["holds_released_total"] == {("readers", "b"): 1}
        assert values["partitions_led"][()] == 7
    await asyncio.to_thread(delete_topic, server.client, "a")
    assert all(
        "a" not in row[0] for rows in (await server.metrics.snapshot()).values() for row in rows
    )


async def test_series_are_bounded_and_the_loop_gets_turns(server, monkeypatch):
    monkeypatch.setattr(collector, "SERIES_MAX", 1)
    monkeypatch.setattr(group_lag, "SERIES_MAX", 1)
    monkeypatch.setattr(slices, "SLICE_S", -1)
    snapshot = await server.metrics.snapshot()
    records = dict(snapshot["flowlog_records_in_total"])
    assert (len(records), sum(records.values()), (OTHER,) in records) == (2, 7, True)
    assert [labels for labels, _ in snapshot["flowlog_group_lag_seconds"]] == [("readers", "a")]
    assert snapshot["flowlog_group_lag_unknown"][0][1] >= 1

    order = []
    async for number in slices.Slices().of(range(2)):
        order.append(number)
        asyncio.get_running_loop().call_soon(order.append, "request")
    assert order == [0, "request", 1]
