"""`t.deploy` runs the real rebuild, rollback and repartitioning."""

import json
from dataclasses import make_dataclass
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.errors import ConfigError, FlowlogError
from tests.streams.test_erasable_aggregates import Say, diary


def shop(version, *, fails_at=None, more=lambda app, orders: None):
    """Each version multiplies by its number."""
    app = fl.App("shop", version=version, on_error=fl.dlq())
    orders = app.topic("orders", value=int)

    @app.table(orders)
    def spent(total: int, cents: int) -> int:
        if cents == fails_at:
            raise ValueError(cents)
        return total + version * cents

    @app.table(orders)
    def points(total: int, cents: int) -> int:
        return total + version

    @app.stream(orders, to=app.topic("receipts", value=int))
    def receipt(cents: int) -> int:
        return cents

    spent.to(app.topic("totals", value=int))
    return SimpleNamespace(app=app, spent=spent, points=points, more=more(app, orders))


def sell(t, **orders):
    for key, cents in orders.items():
        t.send("orders", cents, key=key)


def latest(t, topic):
    return {one.key: one.value for one in t.read(topic)}


def refusal(t, app, **options):
    with pytest.raises(FlowlogError) as caught:
        t.deploy(app, **options)
    return caught.value.code


@pytest.mark.parametrize(("tables", "points"), [((), 4), (["spent"], 3)])
def test_a_rebuild_and_its_rollback_correct_tables_and_repeat_no_result(tables, points):
    old, new = shop(1), shop(2)
    with old.app.test(partitions=2) as t:
        sell(t, ann=1, bob=2)
        now_ms = t.now_ms
        t.deploy(new.app, tables=tables)
        sell(t, ann=3)
        assert dict(t.table(new.spent).items()) == latest(t, "totals") == {"ann": 8, "bob": 4}
        assert t.table(new.points)["ann"] == points
        t.deploy(old.app)
        sell(t, bob=4)
        assert dict(t.table(old.spent).items()) == latest(t, "totals") == {"ann": 4, "bob": 6}
        assert sorted(one.value for one in t.read("receipts")) == [1, 2, 3, 4]
        assert t.now_ms == now_ms


def test_the_earlier_code_goes_on_after_a_refusal():
    old, new = shop(1), shop(2, fails_at=2)
    with old.app.test() as t:
        sell(t, ann=1, bob=2)
        with pytest.raises(ConfigError, match="for a rebuild"):
            t.deploy(old.app, tables=["spent"])
        assert refusal(t, new.app) == "REBUILD_FAILURES"
        sell(t, ann=3)
        assert t.table(old.spent)["ann"] == 4
        t.deploy(new.app, accept_failures=True)
        assert dict(t.table(new.spent).items()) == {"ann": 8}
        t.deploy((fixed := shop(2)).app)
        assert [one.state for one in t.replay(*t.dead_letters())] == ["replayed"]
        assert t.table(fixed.spent)["bob"] == 4


@pytest.mark.thorough
@pytest.mark.parametrize(("by", "ts"), [(True, None), (True, "at"), (False, "at")])
def test_a_rebuild_of_windows_names_the_records_that_no_longer_fit(by, ts):
    def sales(version, *new_fields):
        app = fl.App("shop", version=version, on_error=fl.dlq())
        sale = make_dataclass("Sale", [("shop", str), ("at", int), *new_fields])
        stream = app.topic("sales", key=str, value=sale, ts=ts)
        stream = stream.by(lambda one: one.shop, name="by-shop") if by else stream
        stream.count(name="counts", window=fl.tumbling("1m"), emit="close").to("closed")
        return app

    def sell(late_ms=0, **more):
        sale = {"shop": "a", "at": t.now_ms - late_ms, **more}
        t.send_raw("sales", json.dumps(sale).encode(), key=b"a", timestamp=sale["at"])

    new = sales(2, ("cents", int))
    with sales(1).test() as t:
        sell()
        t.advance("2m")
        sell()
        with pytest.raises(FlowlogError, match=r"2 in .*cents") as caught:
            t.deploy(new)
        assert caught.value.code == "REBUILD_FAILURES"
        t.deploy(new, accept_failures=True)
        sell(late_ms=120_000, cents=1)  # Its window has closed in the old version.
        sell(cents=1)
        t.advance("2m")
        sell(cents=1)
        # The switch deletes the first window, whose record the new version lacks.
        assert [one.value for one in t.read("closed")] == [1, None, 1]


def test_a_rebuild_needs_no_records_and_opens_no_sink(tmp_path):
    def more(app, orders):
        @app.table(orders)
        def counts(count: int, cents: int) -> int:
            return count + 1

        counts.to(fl.io.sql(f"sqlite:///{tmp_path}/db", table="counts"))

    with shop(2, more=more).app.test() as t:
        t.deploy((new := shop(3, more=more)).app)
        sell(t, ann=1)
        t.crash()
        t.deploy((new := shop(4, more=more)).app, partitions=2)
        t.deploy((new := shop(5, more=more)).app)
        assert t.table(new.spent)["ann"] == 5
    assert list(tmp_path.iterdir()) == []


@pytest.mark.thorough
def test_windows_behind_an_async_step_and_a_new_key_close_once():
    def more(app, orders):
        @app.stream(orders)
        async def priced(cents: int) -> int:
            return cents

        @app.table(priced, by=lambda cents: "all", window=fl.tumbling("1m"), emit="close")
        def minutes(count: int, cents: int) -> int:
            return count + 1

        minutes.to(app.topic("closed", value=int))
        return minutes

    with shop(1, more=more).app.test(partitions=2) as t:
        for version in 2, 3:
            for _ in range(3):
                sell(t, a=1, b=1, c=1, d=1, e=1)
                t.advance("1m")
            t.deploy((new := shop(version, more=more)).app)
        assert [one.value for one in t.read("closed")] == [5] * 5
        assert {one.value for one in t.windows(new.more, "all")} == {5}


def test_a_repartitioned_app_keeps_its_rows_and_can_be_changed_again():
    old, new, keys = shop(1), shop(2), "abcdefgh"
    with old.app.test(partitions=2) as t:
        sell(t, **dict.fromkeys(keys, 1))
        t.read_raw("shop-spent-changelog")
        assert refusal(t, old.app, partitions=3) == "CANNOT_REPARTITION"
        t.deploy(old.app, partitions=4)
        t.deploy(old.app)
        sell(t, **dict.fromkeys(keys, 2))
        assert {one.partition for one in t.read_raw("shop-spent-changelog")} == {0, 1, 2, 3}
        assert {key: t.table(old.spent)[key] for key in keys} == dict.fromkeys(keys, 3)
        t.forget("a")
        t.deploy(new.app)
        assert dict(t.table(new.spent).items()) == dict.fromkeys(keys[1:], 6)


@pytest.mark.thorough
def test_an_aggregate_decides_on_after_each_change():
    with diary().app.test(partitions=2) as t:
        for count, (version, partitions) in enumerate([(1, None), (2, None), (1, 4), (3, None)], 1):
            t.deploy((one := diary(version=version)).app, partitions=partitions)
            for key in "abcd":
                assert t.execute(one.notes, key, Say("x")).state == "x" * count
                assert t.table(one.counts)[key] == len(t.history(one.notes, key)) == count


def test_a_kept_cron_runs_each_tick_once():
    ticks = []

    def more(app, orders):
        @app.cron("0 0 * * *")
        def nightly() -> None:
            ticks.append(1)

    with shop(1, more=more).app.test() as t:
        sell(t, ann=1)
        t.advance("25h")
        t.deploy(shop(2, more=more).app, tables=["spent"])
        t.advance("25h")
        assert len(ticks) == 2
