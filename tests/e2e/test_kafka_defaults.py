"""On Apache Kafka, which holds nothing, an app stops at a gap and gives its topics safe settings."""

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, default_replica_count
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.transports.direct.transport import admin_of
from tests.e2e.input_gaps import Sums, check_gap_while_running, check_idle_transactional_input
from tests.e2e.kafka_broker import KafkaCluster, single_node
from tests.e2e.transports import on_both_transports
from tests.suite.second_try import first_start

pytestmark = pytest.mark.kafka

WEEK = str(7 * 86_400_000)


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    node = single_node(tmp_path_factory.mktemp("kafka"), {"group.initial.rebalance.delay.ms": "0"})
    with first_start("Apache Kafka"):
        node.start()
    yield node.bootstrap
    node.kill()


def shop():
    app = fl.App("shop", partitions=1)
    orders = app.topic("orders", value=int, ts=lambda number: number)
    orders.to("copies")
    orders.count(name="seen").to("counts")
    app.global_table("rates", value=int)
    return app.topology()


def test_the_topics_of_tables_and_of_old_results_do_not_expire(bootstrap):
    admin = admin_of(Cluster(ClientSettings(bootstrap)))
    admin.create_topic(NewTopic("rates", 1))
    prepare_topics(admin, shop())
    settings = {
        name: admin.topic_settings(name) for name in ("orders", "copies", "counts", "rates")
    }
    assert {name: (x["cleanup.policy"], x["retention.ms"]) for name, x in settings.items()} == {
        "orders": ("delete", WEEK),
        "copies": ("delete", "-1"),
        "counts": ("compact", WEEK),
        "rates": ("delete", "-1"),
    }


@on_both_transports()
def test_a_gap_stops_a_running_worker(bootstrap, tmp_path):
    check_gap_while_running(Sums(bootstrap, tmp_path))


@on_both_transports()
def test_an_idle_input_of_transactions_may_expire(bootstrap, tmp_path):
    check_idle_transactional_input(Sums(bootstrap, tmp_path))


@pytest.mark.slow
def test_three_brokers_give_new_topics_three_replicas(tmp_path):
    brokers = KafkaCluster(tmp_path, {})
    for node in brokers.brokers.values():
        del node.properties["default.replication.factor"]
    with brokers:
        admin = admin_of(cluster := Cluster(ClientSettings(brokers.bootstrap)))
        assert default_replica_count(cluster, "orders") == 1
        prepare_topics(admin, shop())
        counts = admin.describe_cluster().replica_counts
    assert {counts[name] for name in ("orders", "counts", "shop-seen-changelog")} == {3}
