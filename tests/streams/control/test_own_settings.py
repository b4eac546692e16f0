"""An app's own topics on brokers whose defaults would lose or change their records."""

import pytest

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.topology.topology import ANY_TIME
from flowlog.streams.transports.direct.transport import admin_of
from tests.streams.control.bench import Bench, failing
from tests.streams.life.outside import Database
from tests.streams.spying import spy
from tests.streams.test_erasable_aggregates import diary

SAFE = {"cleanup.policy": "delete", "retention.bytes": "-1", "message.timestamp.type": "CreateTime"}
HARMFUL = {
    "cleanup.policy": "compact",
    "retention.bytes": "10000000",
    "message.timestamp.type": "LogAppendTime",
}
REPARTITION = "shop-all-repartition"


class BenchWithDefaults(Bench):
    def __init__(self, defaults, **topics):
        super().__init__(**topics)
        self.defaults = {"retention.ms": "1000", **defaults}

    def topic_settings(self, name):
        return self.defaults | self.cluster.settings[name]

    def has_own_setting(self, name, setting):
        return setting in self.cluster.settings[name]

    def harmful_settings(self, name):
        return set(dict(self.topic_settings(name).items() & HARMFUL.items()))


def shop(**source_options):
    app = fl.App("shop", partitions=1, on_error=fl.dlq())
    orders = app.source("orders", fl.io.files("orders/*.jsonl", value=dict), **source_options)
    counts = orders.by(lambda order: "all", name="all").count(name="counts")
    counts.to(Database(lambda: None), name="copy")
    app.table(app.source("prices", fl.io.files("prices/*.jsonl", value=dict, key="id")))
    return app.topology()


def upgraded(defaults):
    """A cluster whose repartition topic inherits its size limit, as releases up to 0.4.0 left it."""
    admin = BenchWithDefaults(defaults)
    prepare_topics(admin, shop())
    admin.cluster.settings[REPARTITION].pop("retention.bytes", None)
    return admin


def test_new_topics_inherit_no_default_that_loses_or_changes_records():
    admin = BenchWithDefaults(HARMFUL)
    admin.alter_topic = failing("NOT_ALLOWED")
    prepare_topics(admin, shop())
    prepare_topics(admin, diary().app.topology())
    for name in REPARTITION, "orders", "shop-copy-sink", "diary-notes-outcomes":
        assert admin.harmful_settings(name) == set(), name
    for name in "shop-dlq", "diary-notes-commands":
        assert admin.harmful_settings(name) == {"message.timestamp.type"}, name
    assert admin.harmful_settings("prices") == {"cleanup.policy"}
    admin.alter_topic.assert_not_called()


def test_an_existing_topic_is_safe_from_a_size_limit_that_the_brokers_get_later():
    admin = upgraded(SAFE)
    prepare_topics(admin, shop())
    admin.defaults = HARMFUL
    assert admin.harmful_settings(REPARTITION) == set()


def test_a_topic_that_is_no_longer_compacted_keeps_its_old_records():
    admin = BenchWithDefaults(HARMFUL, orders=1)
    prepare_topics(admin, shop())
    assert admin.harmful_settings("orders") == set()
    assert admin.topic_settings("orders")["retention.ms"] == "-1"


def test_what_the_user_has_set_on_a_topic_or_in_the_code_stays():
    admin = BenchWithDefaults(SAFE, **{"shop-dlq": 1})
    admin.alter_topic("shop-dlq", HARMFUL)
    prepare_topics(admin, shop(config=HARMFUL))
    assert admin.harmful_settings("shop-dlq") == admin.harmful_settings("orders") == set(HARMFUL)


@pytest.mark.parametrize(("defaults", "warns"), [(HARMFUL, True), (SAFE, False)])
def test_a_worker_without_the_right_starts_and_warns_only_of_a_real_risk(defaults, warns, caplog):
    admin = upgraded(defaults)
    admin.alter_topic = failing("NOT_ALLOWED")
    prepare_topics(admin, shop())
    assert (f"topics alter {REPARTITION} -s retention.bytes=-1" in caplog.text) is warns


def test_a_broker_that_caps_durations_gets_no_change_at_each_start(caplog):
    admin = BenchWithDefaults(SAFE)
    prepare_topics(admin, shop())
    for name in shop().topics_of_any_time():
        admin.alter_topic(name, dict.fromkeys(ANY_TIME, "9223372036854"))
    alter = spy(admin, "alter_topic")
    prepare_topics(admin, shop())
    assert (alter.call_count, caplog.text) == (0, "")


@pytest.mark.thorough
def test_a_real_broker_tells_inherited_settings_from_chosen_ones():
    with fl.Broker(properties={f"log.{name}": value for name, value in HARMFUL.items()}) as broker:
        admin = admin_of(Cluster(ClientSettings(broker.bootstrap)))
        admin.create_topic(NewTopic("orders", 1))
        admin.create_topic(NewTopic("shop-dlq", 1, settings={"retention.bytes": "5000"}))
        prepare_topics(admin, shop())
        for name in "orders", REPARTITION:
            assert SAFE.items() <= admin.topic_settings(name).items()
        assert admin.topic_settings("shop-dlq")["retention.bytes"] == "5000"
