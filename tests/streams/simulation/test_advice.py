"""Changes that follow other changes: the plan says what the command does, and its hints work."""

from dataclasses import dataclass, replace

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.control.commands.repartition.repartition import survey_repartition
from flowlog.streams.control.commands.repartition.repartition_plan import (
    order_warnings,
    plan_repartition,
)
from flowlog.streams.topology.graph.names import application_id, changelog_topic
from tests.io.test_connectors import ListSink
from tests.streams.simulation.test_changes import actions, plan_of, shop
from tests.streams.simulation.test_letters_across_versions import bank

thorough = pytest.mark.thorough


def windowed(version, shape):
    app = fl.App("shop", version=version)
    rides = app.topic("in", key=str, value=int, partitions=2 if shape == "two inputs" else 1)
    keyed = rides.by(str, name="by") if shape == "by" else rides
    counts = keyed.count(name="counts", window=fl.tumbling("1s", retention="1d"), emit="close")
    counts.to(app.topic("out", value=int))
    if shape == "chain":
        counts.by(str, name="by").count(name="sizes", window=fl.tumbling("2s"), emit="close").to(
            app.topic("sizes", value=int)
        )
    return app


@pytest.mark.parametrize(
    "shape", ["plain", *(pytest.param(x, marks=thorough) for x in ("by", "two inputs", "chain"))]
)
def test_windows_close_once_in_a_rebuild_after_a_repartitioning(shape):
    app = windowed(1, shape)
    with app.test() as t:
        for n in range(4):
            t.send("in", n, key=f"r{n}", timestamp=10_000 * (n + 1))
        t.deploy(app, partitions=4)
        t.deploy(windowed(2, shape))
        for time_ms in 100_000, 200_000:
            for n in range(4):
                t.send("in", n, key=f"r{n}", timestamp=time_ms)
        assert len(t.read("out")) == 8
        if shape == "chain":
            assert [one.value for one in t.read("sizes")][:4] == [1] * 4


def filtered(version, *, limit=None, partitions=1, ts=None):
    app = fl.App("shop", version=version)
    rides = app.topic("in", key=str, value=int, partitions=partitions, ts=ts)
    kept = rides if limit is None else rides.filter(lambda n: n < limit, name="small")
    window = fl.tumbling("1s", retention="1d")
    counts = kept.by(lambda n: "all", name="by").count(name="counts", window=window, emit="close")
    counts.to(app.topic("out", value=int))
    return app


@pytest.mark.parametrize("partitions", [1, pytest.param(2, marks=thorough)])
def test_a_rebuild_switches_although_a_new_filter_drops_the_latest_record(partitions):
    with filtered(1, partitions=partitions).test() as t:
        for n, time_ms in (1, 10_000), (2, 20_000), (3, 20_001), (99, 30_000):
            t.send("in", n, key="a", timestamp=time_ms)
        t.deploy(filtered(2, limit=50, partitions=partitions))
        for time_ms in 30_001, 40_000:
            t.send("in", 4, key="a", timestamp=time_ms)
        assert [one.value for one in t.read("out")] == [1, 2, 1]


def test_a_rebuild_without_the_filter_switches_after_a_newer_record_as_its_hint_says():
    with filtered(1, limit=50).test() as t:
        for n, time_ms in (1, 10_000), (99, 30_000):
            t.send("in", n, key="a", timestamp=time_ms)
        with pytest.raises(FlowlogError, match="different stream time") as caught:
            t.deploy(filtered(2))
        assert "rebuild again after a newer one" in caught.value.hint
        t.send("in", 2, key="a", timestamp=30_001)
        t.deploy(filtered(2))
        t.send("in", 3, key="a", timestamp=40_000)
        assert [one.value for one in t.read("out")] == [1, 2]


def test_a_version_whose_ts_gives_earlier_times_does_not_take_the_live_time():
    with filtered(1, ts=lambda n: n * 10_000).test() as t:
        t.send("in", 5, key="a")
        with pytest.raises(FlowlogError, match="different stream time"):
            t.deploy(filtered(2, ts=lambda n: n * 1_000))


def parsing(version=1, *, has_later=True, read=lambda text: int(text) + 0, by=False):
    app = fl.App("shop", version=version, on_error=fl.dlq())
    texts = app.topic("in", key=str, value=str)

    @app.stream(texts)
    def parse(text: str) -> int:
        return read(text)

    parse.count(name="first")
    texts.count(name="unrelated")
    if has_later:
        (parse.by(lambda n: "k", name="by") if by else parse).count(name="later", backfill=True)
    return app


def count_in(t, version, table, key=b"k"):
    rows = t.read_raw(changelog_topic(application_id("shop", version), table))
    return next((int(one.value) for one in reversed(rows) if one.key == key), None)


def corrected(text):
    return int(text[0])


@thorough
@pytest.mark.parametrize("by", [False, True])
@pytest.mark.parametrize("last", [1, 3], ids=["rollback", "rebuild"])
def test_the_letters_of_a_backfill_outlast_the_rebuild_of_another_table(by, last):
    with parsing(has_later=False).test() as t:
        t.send("in", "5c", key="k")
        t.deploy(parsing(by=by))
        t.deploy(parsing(2, by=by), tables=["unrelated"])
        t.replay(*t.dead_letters())
        t.deploy(parsing(last, by=by), tables=["unrelated"] * (last == 3))
        t.deploy(parsing(last, by=by, read=corrected))
        t.replay(*t.dead_letters())
        assert [count_in(t, last, one) for one in ("first", "later", "unrelated")] == [1, 1, 1]


@pytest.mark.parametrize("remedy", ["replay", pytest.param("drop", marks=thorough)])
def test_the_plan_names_the_letters_that_block_its_rebuild(remedy):
    with parsing(has_later=False).test() as t:
        t.send("in", "5c", key="k")
        t.deploy(parsing())
        with pytest.raises(FlowlogError, match="a backfill has read") as caught:
            t.deploy(parsing(2, read=corrected))
        for version in 1, 2:
            plan = plan_of(t, parsing(version, read=corrected))
            assert (plan.hint, plan.command) == (caught.value.hint, caught.value.try_command)
        if remedy == "replay":
            t.deploy(parsing(read=corrected))
            t.replay(*t.dead_letters())
            t.deploy(parsing(2, read=corrected))
        else:
            t.drop(*t.dead_letters())
            t.deploy(parsing(2))
        assert count_in(t, 2, "later") == (1 if remedy == "replay" else None)


@dataclass
class Trips:
    trips: int = 0


def test_the_plan_of_a_migration_names_the_columns_of_a_sql_sink():
    old, new = fl.App("shop"), fl.App("shop")

    @old.table(old.topic("in", key=str, value=int), name="seen")
    def number(last: int, n: int) -> int:
        return n

    @new.table(new.topic("in", key=str, value=int), name="seen")
    def row(last: Trips, n: int) -> Trips:
        return Trips(n)

    @row.migrate
    def _(last: int) -> Trips:
        return Trips(last)

    for table in number, row:
        table.to(fl.io.sql("sqlite:///unused.db", table="seen"))
    with old.test() as t:
        t.send("in", 1, key="a")
        [warning] = plan_of(t, new).findings
        assert "SQL columns" in warning.message
        assert "trips" in warning.message
        t.deploy(new)
        assert plan_of(t, new).findings == []


def test_the_sink_of_a_new_table_lacks_no_rows():
    new = shop()
    new.topics["in"].count(name="n", backfill=True).to(ListSink(), name="copy")
    with shop().test() as t:
        t.send("in", 1, key="a")
        plan = plan_of(t, new)
        assert (actions(plan)["copy"], plan.findings) == ("fill", [])
        t.deploy(new)
        assert len(t.read("shop-copy-sink")) == 1


@thorough
def test_the_plan_of_replaced_code_says_how_to_go_back():
    with shop().test() as t:
        t.send("in", 1, key="a")
        t.deploy(shop(version=2))
        t.deploy(shop(version=3))
        kept, deleted = plan_of(t, shop(version=2)), plan_of(t, shop())
        assert (kept.can_start, kept.command) == (False, "flowlog app rollback APP")
        assert "version=4" in deleted.hint
        t.deploy(shop(version=2))
        t.deploy(shop(version=4))
        assert count_in(t, 4, "spent", b"a") == 1


def copying(version=1, *, has_output=True):
    app = fl.App("shop", version=version)
    rows = app.table("in", key=str, value=int)
    if has_output:
        rows.to(app.topic("out", key=str, value=int), backfill=True)
    return app


@pytest.mark.parametrize(
    ("without", "back"),
    [(1, 1), *(pytest.param(*x, marks=thorough) for x in ((1, 2), (2, 1), (2, 2)))],
)
def test_an_output_topic_that_has_missed_a_delete_is_refused(without, back):
    with copying().test() as t:
        t.send("in", 1, key="a")
        t.send("in", 1, key="b")
        t.deploy(copying(without, has_output=False))
        assert plan_of(t, copying(without)).can_start
        t.send("in", None, key="a")
        assert not plan_of(t, copying(without)).can_start
        with pytest.raises(FlowlogError, match="may have deleted since") as caught:
            t.deploy(copying(back))
        t._worker.admin.delete_topic(caught.value.try_command.split()[-1])
        t.deploy(copying(back))
        assert {one.key for one in t.read("out")} == {"b"}


def test_the_plan_of_a_repartitioning_says_where_order_depends_on_producers():
    app = shop(partitions=1)
    bank(app, app.topics["in"])
    with app.test() as t:
        t.send("in", 1, key="a")
        facts = replace(survey_repartition(t._worker.admin, app.topology()), members=())
    of_input, of_commands = order_warnings(plan_repartition(facts, 2))
    assert "if in grows" in of_input
    assert "shop-accounts-commands" in of_commands


@pytest.mark.thorough
def test_agg_takes_one_column_or_several_and_refuses_a_plain_function():
    app = fl.App("shop")
    trips, column = app.topic("in", key=str, value=Trips), fl.count_distinct("trips")
    with pytest.raises(ConfigError, match=r"agg= takes"):
        app.table(trips, agg=len, name="n")
    app.table(trips, agg=fl.agg(n=column), name="n")
    app.table(trips, agg=column, name="m")
