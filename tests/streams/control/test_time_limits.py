"""Apps on brokers that limit how far a record's time may lie from now."""

from contextlib import contextmanager
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.repartition.repartition import prepare_repartition
from flowlog.streams.topology.topology import NO_TIME_LIMIT
from flowlog.streams.transports.direct.transport import admin_of
from tests.conftest import BROKER_PROPERTIES
from tests.e2e.kafka_broker import NEWEST, OLDER, single_node
from tests.e2e.running_worker import producing, read_committed
from tests.streams.control.test_topics import Bench, error
from tests.streams.life.outside import Database
from tests.streams.test_erasable_aggregates import diary

BEFORE, AFTER, DIFFERENCE = (
    f"message.timestamp.{one}.max.ms" for one in ("before", "after", "difference")
)
HOUR_MS = 3_600_000
ON_KAFKA = [pytest.mark.kafka, pytest.mark.slow]


def shop(name, target):
    app = fl.App(name, partitions=1, on_error=fl.dlq())
    orders = app.topic(f"{name}-orders", key=str, value=int)
    orders.by(lambda cents: "all", name="all").count(name="counts").to(target, name="copy")
    orders.count(name="sessions", window=fl.session("1s"))

    @app.stream(orders, on_error="skip")
    def skipped(cents: int) -> int:
        raise ValueError(cents)

    return app


@contextmanager
def limited_broker(version, limits, folder):
    properties = BROKER_PROPERTIES | {f"log.{one}": str(HOUR_MS) for one in limits}
    with (
        single_node(folder, properties, version)
        if version
        else fl.Broker(properties=properties) as broker
    ):
        yield broker.bootstrap


@pytest.mark.parametrize(
    ("version", "limits"),
    [
        pytest.param("", (BEFORE, AFTER), marks=pytest.mark.thorough, id="flowlog"),
        pytest.param(NEWEST, (BEFORE, AFTER), marks=ON_KAFKA, id="kafka"),
        pytest.param(OLDER, (DIFFERENCE,), marks=ON_KAFKA, id="older-kafka"),
    ],
)
def test_new_and_existing_topics_take_records_of_any_time(version, limits, tmp_path):
    with limited_broker(version, limits, tmp_path) as bootstrap:
        admin = admin_of(Cluster(ClientSettings(bootstrap)))
        app = shop(name := f"shop{uuid4().hex[:8]}", target := Database(lambda: None))
        unlimited = dict.fromkeys((BEFORE, AFTER, *limits), NO_TIME_LIMIT)
        admin.create_topic(NewTopic(f"{name}-orders", 1, 1, unlimited))

        def order(count):
            with producing(bootstrap) as producer:
                for value, hours in ("1", -5), ("no number", -5), ("2", 5):
                    time_ms = admin.clock.now_ms() + hours * HOUR_MS
                    producer.produce(f"{name}-orders", value, "a", timestamp=time_ms)
            app.run_once(bootstrap=bootstrap, state_dir=str(tmp_path / "state"))
            assert dict(target.rows) == {"all": 2 * count}
            assert len(read_committed(bootstrap, f"{name}-dlq")) == count

        order(1)
        for topic in app.topology().topics_of_any_time():  # As an earlier release has left them.
            admin.alter_topic(topic, dict.fromkeys(limits, str(HOUR_MS)))
        order(2)
        run_command(prepare_repartition(admin, app.topology(), 2))
        order(3)


def test_a_worker_without_the_right_names_the_command(caplog):
    admin, topology = Bench(), shop("shop", Database(lambda: None)).topology()
    prepare_topics(admin, topology)
    assert admin.topic_settings("shop-copy-sink")[BEFORE] == NO_TIME_LIMIT
    admin.alter_topic("shop-counts-changelog", {BEFORE: "5"})

    def refuse(*_):
        raise error("NOT_ALLOWED")

    admin.alter_topic = refuse
    prepare_topics(admin, topology)
    assert caplog.text.count("flowlog topics alter") == 1
    options = f"-s {AFTER}={NO_TIME_LIMIT} -s {BEFORE}={NO_TIME_LIMIT}"
    assert f"topics alter shop-counts-changelog {options}" in caplog.text


def test_events_and_outcomes_may_be_written_long_after_their_commands():
    prepare_topics(admin := Bench(), diary().app.topology())
    for name in "events", "outcomes":
        assert admin.topic_settings(f"diary-notes-{name}")[BEFORE] == NO_TIME_LIMIT
