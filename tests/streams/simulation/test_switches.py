"""What a rebuild calls, keeps, refuses and corrects; hold, diff, promote and rollback."""

import sqlite3
from contextlib import closing, contextmanager
from dataclasses import make_dataclass

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.protocols import SinkInfo
from flowlog.streams.control.commands.rebuild.version_diff import build_progress, diff_versions
from tests.streams.simulation import commands
from tests.streams.simulation.till import START_MS, Till, customer

thorough = pytest.mark.thorough


@contextmanager
def refused(code, text=None):
    with pytest.raises(FlowlogError, match=text) as caught:
        yield
    assert caught.value.code == code


def expire(till, topic, count):
    till.simulation.cluster.log(topic, 0).start_offset = count


def test_a_rebuild_corrects_the_outputs_and_repeats_only_the_calls_that_its_plan_lists():
    def more(app, orders):
        @app.stream(orders)
        async def priced(cents: int) -> int:
            return cents

        priced.count(name="prices")

    with Till(more=more) as till:
        till.sell(1, 2, 3, 4)
        assert (till.plan(2).reads, till.plan(2).repeated_calls) == ({"orders": 4}, ("priced",))
        assert till.plan(2, tables=["spent"]).repeated_calls == ()
        till.switch(2)
        till.sell(5)
        till.check(2)
        assert sorted(till.calls) == till.sold


def test_missing_input_refuses_a_rebuild_before_anything_changes():
    with Till() as till:
        till.failing[1] = {3}
        till.sell(3, 6, 9)
        cluster = till.simulation.cluster
        before, cluster.settings["orders"] = set(cluster.topics), {"cleanup.policy": "compact"}
        with refused("INPUT_MISSING", "orders is compacted"):
            till.switch(2)
        expire(till, "orders", 2)
        with refused("INPUT_MISSING", "2 records of orders"):
            till.switch(2)
        assert set(cluster.topics) == before
        till.switch(2, accepts_missing_input=True)
        assert till.rows("spent") == {b"c0": 18}
        till.replay()
        assert till.rows("spent") == {b"c0": 24}, "the letter still has its expired record"


def test_a_held_version_is_compared_at_equal_offsets_and_then_promoted():
    with Till() as till:
        till.failing[1], till.failing[2] = {1}, {2}
        till.sell(1, 2, 3)
        with refused("VERSION_NOT_HELD"):
            till.switch(2, kind="promote")
        till.switch(2, holds=True, tables=["spent"])
        till.sell(6)
        diff = diff_versions(till.admin, "till")
        assert [(x.change, x.key, x.old, x.new) for one in diff.tables for x in one.samples] == [
            ("changed", "c0", "3", "6"),
            ("added", "c1", None, "2"),
            ("removed", "c2", "2", None),
        ]
        assert [(one.step, one.count) for one in diff.failures] == [("checked", 1)]
        with refused("REBUILD_FAILURES"):
            till.switch(2, kind="promote")
        assert build_progress(till.admin, "till").step == "held"
        till.switch(2, kind="promote", accepts_failures=True)
        till.failing[2].clear()
        assert till.replay() == ["replayed"] * 2
        till.check(2)


@thorough
def test_a_diff_does_not_guess_at_rows_whose_history_is_compacted():
    with Till() as till:
        till.sell(3)
        till.switch(2, holds=True, tables=["spent"])
        till.sell(6)
        expire(till, "till-spent-changelog", *till.versions.cut.ends["till-spent-changelog"])
        [table] = diff_versions(till.admin, "till").tables
        assert (table.added, table.changed, table.not_compared) == (0, 0, 1)


@pytest.mark.parametrize("tables", [pytest.param([], marks=thorough), ["spent"]])
def test_a_rollback_needs_only_the_input_since_the_switch(tables):
    with Till() as till:
        till.sell(1, 2, 3)
        till.switch(2, tables=tables)
        till.sell(4, 5)
        expire(till, "orders", 4)
        with refused("INPUT_MISSING"):
            till.switch(1, kind="rollback")
        expire(till, "orders", 3)
        till.switch(1, kind="rollback")
        till.sell(7)
        till.check(1)
        assert sorted(till.calls) == till.sold
        assert not [name for name in till.simulation.cluster.topics if ".v2" in name]


@thorough
def test_workers_delete_the_previous_version_when_its_time_is_over():
    with Till() as till:
        till.sell(1)
        till.switch(2, keep_ms=70_000)
        till.simulation.run_for(65)
        assert "till-spent-changelog" in till.simulation.cluster.topics
        till.simulation.run_for(70)
        assert "till-spent-changelog" not in till.simulation.cluster.topics
        with refused("CANNOT_ROLL_BACK"):
            till.switch(1, kind="rollback")


@thorough
def test_timers_a_cron_and_expired_input_elsewhere_go_through_a_rebuild_and_a_rollback():
    def more(app, orders):
        @app.stream(orders.repartition(name="moved"), to="reminders")
        def remind(cents: int, state: fl.State[int], ctx: fl.Ctx) -> int | None:
            state.value = cents
            ctx.timer("due", after=f"{cents}s")

        @remind.on_timer("due", wall_clock=True)
        def _(state: fl.State[int]) -> int:
            return state.value

        @app.cron("* * * * *")
        def tick() -> int:
            return 1

        tick.count(name="ticks").to("ticks")
        app.topic("clicks", value=str).count(name="n").to("n")

    with Till(more=more) as till:
        click = b"a", b"", START_MS, None, None
        till.simulation.write("clicks", click)
        till.sell(15, 91)
        expire(till, "clicks", 1)
        with refused("CANNOT_REBUILD"):
            till.switch(2)
        for version, options in (2, {"tables": ["spent"]}), (1, {"kind": "rollback"}):
            till.switch(version, **options)
            till.simulation.write("clicks", click)
            till.simulation.run_for(60)
            till.check(version)
        assert (till.values("reminders"), till.values("n")) == ([15, 91], [1, 2, 3])
        assert till.values("ticks") in ([1, 2], [1, 2, 3])


def test_a_kept_window_stays_closed():
    def more(app, orders):
        by = orders.by(customer, name="again")
        by.count(name="tens", window=fl.tumbling("10s"), emit="close").to("tens")

    with Till(more=more) as till:
        till.sell(3, 6, 12)
        till.switch(2, tables=["spent"])
        till.sell(9, 15, 18, 21)
        assert till.values("tens") == [2, 3]


@thorough
def test_other_windows_replace_the_old_ones_in_the_output():
    def more(app, orders):
        size = "1m" if app.version == 1 else "5m"
        orders.count(name="busy", window=fl.tumbling(size)).to("busy")

    with Till(more=more) as till:
        till.sell(3, 63, 123)
        with refused("CANNOT_REBUILD", "busy cannot keep its state"):
            till.switch(2, tables=["spent"])
        till.switch(2, tables=["spent", "busy"])
        assert list(till.rows("busy").values()) == [3]


@thorough
@pytest.mark.parametrize("kind", ["timers", "open sessions"])
def test_a_result_that_only_the_live_version_still_owes_blocks_the_switch(kind):
    def timers(app, orders):
        @app.stream(orders, to="out")
        def quiet(cents: int, state: fl.State[int], ctx: fl.Ctx) -> int | None:
            ctx.timer("due", after="10s" if app.version == 1 else "3s")

        @quiet.on_timer("due")
        def _(state: fl.State[int]) -> int:
            return 1

    def sessions(app, orders):
        some = orders.filter(lambda cents: app.version == 1 or cents != 9, name="some")
        some.count(name="quiet", window=fl.session("8s"), emit="close").to("out")

    with Till(more=timers if kind == "timers" else sessions) as till:
        till.sell(3, 9, 13)
        with refused("SWITCH_BLOCKED", f"{kind} of quiet differ: 1 would never"):
            till.switch(2)
        till.sell(50)
        till.switch(2, kind="promote")
        assert len(till.rows("out")) == 2
        assert kind != "timers" or till.values("out") == [1, 1]


@thorough
def test_a_sink_that_cannot_start_refuses_the_rebuild_until_its_hint_is_followed(tmp_path):
    def more(app, orders):
        columns = {name: fl.count() for name in "ab"[: app.version]}
        table = app.table(orders, name="n", agg=fl.agg(**columns))
        table.to(fl.io.sql(f"sqlite:///{tmp_path}/db", table="n"))

    with Till(more=more) as till, closing(sqlite3.connect(tmp_path / "db")) as db:
        till.sell(3, 6)
        with refused("SWITCH_BLOCKED", "no column 'b'"):
            till.switch(2)
        assert till.versions.number == 0
        db.execute("alter table n add b BIGINT")
        till.switch(2)
        till.simulation.settle()
        assert db.execute("select a, b from n").fetchall() == [(2, 2)]


class SlowTarget:
    info = SinkInfo(kind="list", description="rows", batch_s=3_600)

    def __init__(self):
        self.values, self.is_away = [], True

    @contextmanager
    def open(self, run):
        yield self

    def stored_offsets(self):
        return None

    def write(self, batch):
        if self.is_away:
            raise ConnectionError
        self.values += [vars(row.value) for row in batch.rows]


@thorough
def test_the_switch_waits_until_a_sink_has_written_the_results_of_the_old_type():
    target = SlowTarget()

    def more(app, orders):
        kind = make_dataclass("Line", [(f"v{app.version}", int, 0)])

        @app.stream(orders)
        def lines(cents: int) -> kind:
            return kind(cents)

        lines.to(target)

    with Till(more=more) as till:
        till.sell(7)
        till.simulation.plan(10, lambda: setattr(target, "is_away", False))
        till.switch(2)
        assert target.values == [{"v1": 7}]


@thorough
def test_a_repartitioning_ends_the_way_back_and_later_switches_work():
    with Till() as till:
        simulation, till.failing[2] = till.simulation, {4}
        till.sell(1, 2, 3)
        till.switch(2)
        simulation.stop_workers()
        simulation.run_for(10)
        simulation.finish(simulation.command(commands.repartition(till.version(2), 2)))
        simulation.start_workers(1)
        till.sell(4, 5)
        with refused("CANNOT_ROLL_BACK", "repartitioned"):
            till.switch(1, kind="rollback")
        till.switch(3, tables=["visits"])
        till.switch(2, kind="rollback")
        till.switch(3, tables=["spent"])
        till.replay()
        till.check(3)


@thorough
def test_a_table_that_needs_a_migration_is_not_copied():
    old, new = (make_dataclass(name, [(name, int, 0)]) for name in ("before", "after"))

    def more(app, orders):
        kind = old if app.version == 1 else new

        @app.table(orders)
        def last(state: kind, cents: int) -> kind:
            return kind(cents)

        def renamed(state: old) -> new:
            return new(state.before)

        if app.version == 2:
            last.migrate(renamed)

    with Till(more=more) as till:
        till.sell(1)
        with refused("CANNOT_REBUILD", "has not run its migration"):
            till.switch(2, tables=["spent"])


def test_windows_are_handed_over_although_all_their_input_has_expired():
    def more(app, orders):
        orders.count(name="recent", window=fl.tumbling("5s"), emit="close").to("closed")

    with Till(more=more) as till:
        till.sell(3, 6, 12)
        expire(till, "orders", 3)
        till.switch(2, accepts_missing_input=True)
        written = len(list(till.simulation.cluster.read("closed")))
        till.sell(0, 15, 18, 21)  # The first one is late, as it would be without the rebuild.
        assert [x.value() for x in till.simulation.cluster.read("closed")][written:] == [b"2"]
