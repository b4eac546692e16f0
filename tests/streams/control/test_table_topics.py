"""The topics that tables read and write keep their rows, and new topics get safe defaults."""

import pytest

import flowlog as fl
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.creating import create
from flowlog.streams.errors import TopologyError
from tests.streams.control.bench import Bench, failing
from tests.streams.spying import spy

WEEK = str(7 * 86_400_000)
KINDS = pytest.mark.parametrize("kind", ["table", "global", "output"])


def cluster(**topics):
    admin = Bench(**topics)
    admin.cluster.defaults = {"cleanup.policy": "delete", "retention.ms": WEEK}
    return admin


def using(kind, config=None):
    """An app whose table reads or writes the topic `rows`."""
    app = fl.App("app")
    rows = app.topic("rows", value=int, config=config)
    if kind == "output":
        app.topic("in", value=int).count(name="seen").to(rows)
    else:
        (app.table if kind == "table" else app.global_table)(rows)
    return app


def kept(admin, topic="rows"):
    settings = admin.topic_settings(topic)
    return settings["cleanup.policy"], settings["retention.ms"]


@KINDS
def test_a_new_topic_of_a_table_is_compacted(kind, caplog):
    prepare_topics(admin := cluster(), using(kind).topology())
    assert (kept(admin), caplog.text) == (("compact", WEEK), "")


def test_the_readers_of_a_new_output_get_each_update_for_a_week():
    prepare_topics(admin := cluster(), using("output").topology())
    settings = admin.topic_settings("rows")
    assert settings["min.compaction.lag.ms"] == settings["delete.retention.ms"] == WEEK


@pytest.mark.parametrize("use", ["read", "written"])
def test_an_output_that_is_a_stream_too_keeps_all_records(use, caplog):
    app = using("output")
    rows = app.topics["rows"]
    rows.to("copies") if use == "read" else app.topic("more", value=int).to(rows)
    prepare_topics(admin := cluster(), app.topology())
    assert (kept(admin), caplog.text) == (("delete", "-1"), "")


@pytest.mark.parametrize(
    ("config", "wanted"),
    [
        ({"cleanup.policy": "delete"}, ("delete", WEEK)),
        ({"retention.ms": "5"}, ("delete", "5")),
        ({"retention.ms": "-1"}, ("delete", "-1")),
    ],
)
def test_an_output_gets_what_its_config_asks_for(config, wanted, caplog):
    prepare_topics(admin := cluster(), using("output", config).topology())
    assert (kept(admin), caplog.text) == (wanted, "")


@KINDS
def test_an_existing_topic_stops_expiring_and_is_never_compacted(kind, caplog):
    admin = cluster(rows=1)
    admin.cluster.defaults["retention.bytes"] = "1000"
    for _ in range(2):
        prepare_topics(admin, using(kind).topology())
    assert (kept(admin), admin.topic_settings("rows")["retention.bytes"]) == (
        ("delete", "-1"),
        "-1",
    )
    [advice] = caplog.messages
    assert advice.endswith("flowlog topics alter rows -s cleanup.policy=compact")


@KINDS
@pytest.mark.parametrize("own", [{"retention.ms": "5"}, {"cleanup.policy": "compact,delete"}])
def test_what_is_set_on_the_topic_stays(kind, own, caplog):
    admin = cluster(rows=1)
    admin.alter_topic("rows", own)
    before = admin.topic_settings("rows")
    prepare_topics(admin, using(kind).topology())
    assert admin.topic_settings("rows") == before
    assert ("table rows would lack rows" in caplog.text) == (kind != "output")


@pytest.mark.parametrize("kind", ["table", "output"])
def test_an_app_that_has_the_rows_in_its_changelog_starts_without_the_right(kind, caplog):
    admin = cluster(rows=1)
    admin.alter_topic = failing("NOT_ALLOWED")
    prepare_topics(admin, using(kind).topology())
    assert "can correct it: flowlog topics alter rows -s retention.ms=-1" in caplog.text


def test_a_global_table_whose_rows_can_expire_is_refused_without_the_right():
    admin = cluster(rows=1)
    admin.alter_topic = failing("NOT_ALLOWED")
    with pytest.raises(TopologyError, match="the global table would lose rows") as refusal:
        prepare_topics(admin, using("global").topology())
    assert refusal.value.try_command == "flowlog topics alter rows -s retention.ms=-1"
    admin.cluster.settings["rows"]["retention.ms"] = "-1"
    prepare_topics(admin, using("global").topology())


@pytest.mark.parametrize("is_kafka", [False, True])
def test_on_apache_kafka_new_outputs_with_event_times_do_not_expire(is_kafka):
    admin, app = cluster(existing=1), fl.App("app")
    admin.cluster.keeps_unread_records = not is_kafka
    timed = app.topic("timed", value=int, ts=lambda number: number)
    late = app.topic("late", value=int)
    timed.by(str, name="keyed").count(name="n", window=fl.tumbling("1h"), late=late).to("hours")
    timed.to("existing")
    timed.to(app.topic("chosen", value=int, config={"retention.ms": "5"}))
    app.topic("plain", value=int).to("copies")
    prepare_topics(admin, app.topology())
    unlimited = "-1" if is_kafka else WEEK
    wanted = {"hours": unlimited, "late": unlimited, "chosen": "5"}
    wanted |= dict.fromkeys(("timed", "existing", "copies"), WEEK)
    assert {name: kept(admin, name)[1] for name in wanted} == wanted


@pytest.mark.parametrize(
    ("brokers", "has_one", "factor", "asked"),
    [(3, True, None, 3), (2, True, None, -1), (3, False, None, -1), (3, True, 1, 1)],
)
def test_three_brokers_give_three_replicas_unless_somebody_chose(brokers, has_one, factor, asked):
    admin = Bench()
    admin.settings = ClientSettings(replication_factor=factor)
    admin.broker_count, admin.has_one_replica_by_default = lambda: brokers, lambda _: has_one
    made = spy(admin, "create_topic")
    create(admin, "t", 1, {})
    assert made.call_args.args[0].replication_factor == asked
