"""A table whose rows other code has computed is stale until it is recomputed or accepted."""

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.accept import accept_tables
from flowlog.streams.control.logs.app_logs import (
    read_stale_tables,
)
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_survey import survey_change
from tests.streams.simulation import commands
from tests.streams.simulation.test_changes import actions


def wrong(total: int, n: int) -> int:
    return total - n


def right(total: int, n: int) -> int:
    return total + n


def shop(fold=wrong, version=1, *, by=False, more=lambda orders: None):
    app = fl.App("shop", version=version)
    orders = app.topic("in", key=str, value=int)
    app.table(orders.by(str, name="by") if by else orders, name="spent")(fold)
    orders.count(name="seen")
    more(orders)
    return app


def plan_of(t, app):
    admin = t._worker.admin
    return survey_change(admin, as_placed(admin, app.topology()))


def stale(t, app):
    return [x.subject for x in plan_of(t, app).findings if " is stale: " in x.message]


def correct(t, **options):
    t.send("in", 1, key="a")
    t.deploy(shop(right, **options))
    t.send("in", 2, key="a")


@pytest.mark.parametrize("by", [False, True])
def test_a_corrected_table_is_stale_through_restarts_until_it_is_rebuilt(by, caplog):
    app = shop(right, by=by)
    with shop(by=by).test() as t:
        correct(t, by=by)
        caplog.clear()
        t.restart()
        assert "spent is stale" in caplog.text
        assert actions(plan_of(t, app)) == {"spent": "recompute", "seen": "keep"}
        t.deploy(app, partitions=2)
        plan = plan_of(t, app)
        assert (plan.can_start, plan.command) == (True, "flowlog app rebuild APP --table spent")
        assert "version=2" in plan.hint
        app = shop(right, 2, by=by)
        assert plan_of(t, app).command == plan.command
        assert "a restart is enough" not in plan_of(t, app).hint
        t.deploy(app, tables=["spent"])
        t.restart()
        assert plan_of(t, app).findings == []


def test_unchanged_code_and_a_change_before_the_first_record_leave_no_table_stale():
    with shop().test() as t:
        t.deploy(shop(right))
        t.send("in", 1, key="a")
        t.restart()
        t.deploy(shop(right), partitions=2)
        assert plan_of(t, shop(right)).findings == []


@pytest.mark.parametrize("by", [False, True])
@pytest.mark.parametrize("has_processed", [False, True])
def test_going_back_ends_it_only_before_the_other_code_has_processed_a_record(by, has_processed):
    app = shop(by=by)
    with app.test() as t:
        t.send("in", 1, key="a")
        t.deploy(shop(right, by=by))
        t.restart()
        if has_processed:
            t.send("in", 2, key="a")
        assert bool(plan_of(t, app).findings) is has_processed
        t.deploy(app)
        t.restart()
        t.send("in", 3, key="a")
        assert stale(t, app) == ["spent"] * has_processed


def test_the_advised_command_accepts_the_rows_until_the_next_change():
    with shop().test() as t:
        correct(t)
        admin = t._worker.admin
        assert "run flowlog app accept shop spent." in plan_of(t, shop(right)).hint
        with pytest.raises(ConfigError, match="no table 'spnt'"):
            accept_tables(admin, "shop", ["spnt"])
        assert accept_tables(admin, "shop", ["spent", "seen"]) == ["spent"]
        t.restart()
        assert plan_of(t, shop(right)).findings == []
        t.deploy(shop())
        assert list(read_stale_tables(admin, "shop")) == ["spent"]


def test_a_reset_ends_it():
    with shop().test() as t:
        correct(t)
        t._worker.crash()
        commands.reset(shop(right))(t._worker.admin)
        t._worker.start()
        t.send("in", 1, key="a")
        assert plan_of(t, shop(right)).findings == []


@pytest.mark.parametrize("was_stale", [False, True])
def test_a_rebuild_of_another_table_copies_stale_rows(was_stale):
    with shop().test() as t:
        correct(t) if was_stale else t.send("in", 1, key="a")
        t.deploy(shop(right, 2), tables=["seen"])
        t.restart()
        assert stale(t, shop(right, 2)) == ["spent"]


@pytest.mark.parametrize("backfill", [False, True])
def test_a_new_table_is_stale_unless_it_is_backfilled(backfill):
    app = shop(more=lambda orders: orders.count(name="late", backfill=backfill))
    with shop().test() as t:
        t.send("in", 1, key="a")
        t.deploy(app)
        t.send("in", 1, key="a")
        assert stale(t, app) == ([] if backfill else ["late"])


def test_a_stale_table_that_needs_a_reset_does_not_force_one_on_another_change():
    def idling(orders):
        window = fl.tumbling("1s")
        by = orders.by(str, name="own")
        by.count(name="idle", window=window, emit="close", idle_close="1s")

    with shop().test() as t:
        t.send("in", 1, key="a")
        t.deploy(shop(more=idling))
        t.send("in", 1, key="a")
        assert [one.command for one in plan_of(t, shop(right, more=idling)).findings] == [
            "flowlog app rebuild APP --table spent",
            "flowlog app reset shop",
        ]
