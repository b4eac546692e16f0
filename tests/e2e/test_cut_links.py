"""Brokers that clients reach, while other brokers do not: clients move on, and commands say why."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.direct.brokers import GROUP
from flowlog.client.settings import ClientSettings
from flowlog.client.wire_client import WireClient
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kill.network import Network, has_namespaces
from tests.e2e.running_worker import RunningWorker, producing
from tests.e2e.transports import on_both_transports
from tests.waiting import wait_until

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.thorough,
    pytest.mark.skipif(not has_namespaces(), reason="needs root on Linux"),
]

NODES = (1, 2, 3)


class Site:
    def __init__(self, network: Network, cluster: ClusterProcess) -> None:
        self.network, self.cluster = network, cluster
        self.settings = ClientSettings(cluster.bootstrap)

    def address(self, node: int) -> str:
        return self.cluster.brokers[node].bootstrap

    def cut(self, node: int, *others: int) -> None:
        for other in others or set(NODES) - {node}:
            self.network.cut(node, other)
            self.network.cut(other, node)

    def coordinator(self, group: str) -> int:
        def find() -> int | None:
            address = str(wire.coordinators(GROUP, [group])[group])
            return next((node for node in NODES if self.address(node) == address), None)

        with closing(WireClient(self.settings)) as wire:
            wait_until(find, what="coordinated")
            return find() or 0

    def create_topic(self, name: str, *, leader: int) -> None:
        admin = AdminClient({"bootstrap.servers": self.cluster.bootstrap})
        replicas = [[leader, *(set(NODES) - {leader})]]
        admin.create_topics([NewTopic(name, 1, replica_assignment=replicas)])[name].result(60)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        network = stack.enter_context(closing(Network(NODES)))
        network.open()
        yield Site(network, stack.enter_context(ClusterProcess(tmp_path, network=network)))


def test_librdkafka_leaves_the_only_broker_that_it_has_used(site: Site) -> None:
    node = site.coordinator("readers")
    site.create_topic("in", leader=node)
    only = {"bootstrap.servers": site.address(node)}
    producer, values = Producer(only), []
    settings = {**only, "group.id": "readers", "auto.offset.reset": "earliest"}
    with closing(Consumer(settings)) as consumer:

        def pass_on(value: bytes) -> None:
            def has_arrived() -> bool:
                values.extend(record.value() for record in consumer.consume(timeout=0.1))
                return value in values

            producer.produce("in", value)
            wait_until(has_arrived, what="read")

        def commits() -> bool:
            with suppress(KafkaException):  # It does not wait for a coordinator twice.
                offsets = [TopicPartition("in", 0, 2)]
                return consumer.commit(offsets=offsets, asynchronous=False)[0].error is None
            return False

        consumer.subscribe(["in"])
        pass_on(b"before")
        site.cut(node)
        pass_on(b"after")
        wait_until(commits, what="committed")
    assert producer.flush(60) == 0


@on_both_transports()
def test_a_worker_goes_on_when_its_coordinator_is_cut_off(
    site: Site, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("shop", partitions=3)
    app.topic("orders", key=str, value=str).count(name="counts")
    keys = [f"key-{number}" for number in range(10)]
    with RunningWorker(app, site.cluster.bootstrap, tmp_path / "state") as running:

        def order_once_more(count: int) -> None:
            with producing(site.cluster.bootstrap) as producer:
                for key in keys:
                    producer.produce("orders", "order", key)
            wanted = dict.fromkeys(keys, count)
            running.wait_until(lambda: running.table("counts") == wanted, "counted")

        order_once_more(1)
        site.cut(site.coordinator("shop"))
        order_once_more(2)
        site.network.heal()
        order_once_more(3)
    assert "lost the last commits" not in caplog.text


def test_doctor_names_the_cut_links(site: Site, capsys: pytest.CaptureFixture[str]) -> None:
    def failures(node: int) -> dict[str, Any]:
        main(["doctor", "-b", site.address(node), "-o", "json"])
        rows = json.loads(capsys.readouterr().out)
        return {row["check"]: row for row in rows if row["status"] == "failed"}

    def check(node: int, *links: set[int]) -> None:
        named = ["brokers {} and {}".format(*sorted(link)) for link in links]
        found: dict[str, Any] = {}

        def is_settled() -> bool:
            found.clear()
            found.update(failures(node))
            is_exact = found.keys() == {"link-cut", "under-replicated"}
            return is_exact and f": {', '.join(sorted(named))} (" in found["link-cut"]["message"]

        wait_until(is_settled, what="named")
        assert not any("start " in row["hint"].lower() for row in found.values())

    with closing(ClusterAdmin(site.settings)) as admin:
        controller = admin.quorum().leader
    one, other = set(NODES) - {controller}
    site.create_topic("in", leader=one)
    with producing(site.cluster.bootstrap) as producer:
        producer.produce("in", b"before")
        producer.flush(60)
        wait_until(lambda: not failures(one), what="healthy")
        site.cut(one, other)
        producer.produce("in", b"leaves a follower behind")
    check(controller, {one, other})
    site.cut(one, controller)
    check(one, {one, other}, {one, controller})
    site.network.heal()
    wait_until(lambda: not failures(one), what="healthy again")
