"""Switches, migrations and erasures together with sinks, sources, old code and `at_least_once`."""

from contextlib import closing
from dataclasses import make_dataclass, replace

import pytest

import flowlog as fl
from flowlog.streams.control.commands.forget.forget import survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.rebuild import previous_version
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.commands.reset import connector_notes, plan_reset, survey_reset
from flowlog.streams.runtime.connectors import sinking
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.io.test_repair import Database, OwnSink, Site
from tests.streams.simulation import commands
from tests.streams.simulation.shop import Shop
from tests.streams.simulation.test_switches import refused
from tests.streams.simulation.till import Till
from tests.streams.spending import Cents, Euros, spending, to_cents

pytestmark = pytest.mark.thorough
Paid = make_dataclass("Paid", [])


def run(simulation, command):
    return simulation.finish(simulation.command(command))


@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in range(2, 8))]
)
def test_without_a_crash_the_commands_repeat_nothing_with_at_least_once(seed):
    def traffic(first):
        for n in range(20):
            simulation.plan(n / 4, lambda cents=first + n: till.order(cents))

    with Till(seed, processing="at_least_once") as till:
        simulation = till.simulation
        till.sell(1, 2, 3)
        for first, version, options in (
            (10, 2, {"tables": ["spent"]}),
            (30, 1, {"kind": "rollback"}),
        ):
            traffic(first)
            till.switch(version, workers=2, **options)
            simulation.settle()
            till.check(version)
        traffic(50)
        simulation.run_for(1)
        simulation.stop_workers()
        simulation.run_for(10)
        run(simulation, commands.repartition(till.version(1), 2))
        simulation.start_workers(2)
        simulation.settle()
        till.check(1)
        run(simulation, commands.forget(till.version(1), "c0"))
        till.sell(90)
        till.switch(3)
        assert (till.rows("spent")[b"c0"], till.rows("visits")[b"c0"]) == (270, 1)


def test_workers_write_the_letters_of_accepted_failures_and_copies_count_once(monkeypatch):
    monkeypatch.setattr(Rebuild, "clean_up", lambda self: None)  # as if it were killed there
    monkeypatch.setattr(previous_version, "RELEASE_S", 2)
    with Till() as till:
        till.failing[2] = {2}
        till.sell(1, 2)
        till.switch(2, accepts_failures=True)
        till.simulation.run_for(3)
        [letter] = till.simulation.cluster.read("till-dlq")
        copy = letter.key(), letter.value(), letter.timestamp()[1] + 1, letter.headers(), None
        till.simulation.write("till-dlq", copy)
        till.failing[2].clear()
        assert till.replay() == ["replayed"]
        till.check(2)


def test_other_windows_are_refused_once_the_target_has_expired_ones(tmp_path):
    def more(app, orders):
        window = fl.tumbling("1m" if app.version == 1 else "5m", retention="10m")
        orders.count(name="busy", window=window).to(Database(tmp_path).sink)

    with Till(more=more) as till:
        till.sell(3, 63)
        till.plan(2)
        till.sell(900)
        with refused("CANNOT_REBUILD", "windows of the old size"):
            till.plan(2)
        till.plan(2, accepts_stale_rows=True)


@pytest.mark.parametrize("is_upstream", [False, True])
def test_changed_code_is_refused_if_the_target_would_keep_expired_windows(tmp_path, is_upstream):
    retention = {1: "10m", 2: "10m", 3: "1h"}

    def more(app, orders):
        def old(total: int, _) -> int:
            return total + 1

        def new(total: int, _) -> int:
            return total + 2

        def old_step(_, seen: fl.State[int]) -> int:
            return 1

        def new_step(_, seen: fl.State[int]) -> int:
            return 2

        window = fl.tumbling("1m", retention=retention[app.version])
        fold = old if app.version == 1 else new
        if is_upstream:
            step = app.stream(orders, name="step")(old_step if app.version == 1 else new_step)
            busy = step.count(name="busy", window=window)
        else:
            busy = app.table(orders, name="busy", window=window)(fold)
        busy.to(Database(tmp_path).sink)

    with Till(more=more) as till:
        till.sell(3, 63)
        assert any("retention of busy keep their old values" in x for x in till.plan(2).notes)
        till.sell(900)
        with refused("CANNOT_REBUILD", "would keep the values of the earlier code"):
            till.plan(2)
        till.plan(2, accepts_stale_rows=True)
        till.plan(3)


@pytest.mark.parametrize("has_code", [False, True])
@pytest.mark.parametrize("window", [None, fl.tumbling("1m")])
def test_a_reset_warns_of_the_expired_windows_in_a_sink(tmp_path, window, has_code):
    def more(app, orders):
        orders.count(name="busy", window=window).to(Database(tmp_path).sink, name="copy")

    with Till(more=more) as till:
        till.sell(3)
        topology, admin = till.version(1).topology(), till.simulation.admin
        facts = survey_reset(admin, topology.app, topology if has_code else None)
        notes = connector_notes(plan_reset(replace(facts, members=())), admin.partition_counts())
        advised = [one.partition("flowlog ")[2] for one in notes if one.startswith("warning")]
        assert advised == (["sink resync APP copy afterwards"] if window else [])


def test_a_rebuild_refuses_events_that_it_would_misread():
    def more(app, orders):
        paid = make_dataclass("Paid", [(f"fee{app.version}", int, 0)])
        accounts = app.aggregate("accounts", state=int)

        @accounts.command
        def pay(total: int, command: Cents) -> paid:
            return paid()

        @accounts.event
        def apply(total: int, event: paid) -> int:
            return total

    with Till(more=more) as till:
        till.sell(1)
        with refused("EVENT_TYPE_CHANGED", "fee1 was replaced by"):
            till.switch(2)


@pytest.mark.parametrize("seed", [0, 1])
def test_the_metadata_of_events_outlasts_rebuilds_and_a_repartitioning_but_no_erasure(seed):
    def more(app, _):
        accounts = app.aggregate("accounts", state=int, erasable=True)

        @app.stream(app.topic("payments", value=int))
        def charge(cents: int, ctx: fl.Ctx) -> None:
            metadata = {"tip": str(cents)}
            ctx.execute(accounts, ctx.key, Paid(), id=str(cents), metadata=metadata)

        @accounts.command
        def pay(tips: int, command: Paid) -> Paid:
            return command

        @accounts.event
        def paid(tips: int, event: Paid, ctx: fl.Ctx) -> int:
            return tips + int(ctx.metadata["tip"])

        @app.table(accounts.events_of(Paid))
        def tips(total: int, event: Paid, ctx: fl.Ctx) -> int:
            return total + app.version * int(ctx.metadata["tip"])

        tips.to("tips")
        accounts.states.to("states")

    def pay(**payments):
        for key, cents in payments.items():
            simulation.write("payments", (key.encode(), b"%d" % cents, 1_000, None, None))
        simulation.settle(0.5)

    with Till(seed, more=more) as till:
        simulation = till.simulation
        till.sell(1)
        pay(ada=1, bob=2)
        till.switch(2)
        assert till.rows("tips") == {b"ada": 2, b"bob": 4}
        run(simulation, commands.forget(till.version(2), "ada"))
        simulation.stop_workers()
        simulation.run_for(10)
        run(simulation, commands.repartition(till.version(2), 2))
        simulation.start_workers(2)
        pay(ada=10, bob=20)
        till.switch(3)
        assert till.rows("tips") == {b"ada": 30, b"bob": 66}
        assert till.rows("states") == {b"ada": 10, b"bob": 22}


def test_a_sink_with_the_old_code_stops_at_a_migrated_row(monkeypatch):
    target, feeder = OwnSink(), sinking._SinkFeeder
    versions = spending(Euros), spending(Cents, to_cents), spending(Cents)
    for _, spent in versions:
        spent.to(target)
    old, new, later = (app for app, _ in versions)
    faults = Faults(slows_workers=False)
    with closing(WorkerSimulation(old, 0, faults=faults, runs_connectors=True)) as simulation:

        def work(app):
            simulation.deploy(app)
            simulation.start_workers(1)
            simulation.settle()

        simulation.write("orders", (b"a", b"2", 1_000, None, None))
        work(old)
        [sink] = old.topology().connectors
        monkeypatch.setattr(sinking, "_SinkFeeder", lambda _, *rest: feeder(sink, *rest))
        with refused("CONNECTOR_FAILED", "spent was migrated"):
            work(new)
        monkeypatch.undo()
        work(later)
        assert target.rows == [Euros(2), Cents(200)]


def test_a_reset_does_not_hide_the_loss_of_the_erasure_log(tmp_path):
    with closing(Site(Database(tmp_path), "table")) as site:
        site.work([1])
        run(site, commands.forget(site.app, "a"))
        site.reset()
        site.cluster.delete_topic("shop.flowlog-erasures")
        with refused("ERASURES_LOST"):
            site.work()


def test_a_resync_does_not_write_the_expired_windows_of_an_erased_key(tmp_path):
    with closing(Site(target := Database(tmp_path), "windows")) as site:
        site.work([1, 2, 3])
        site.work([4, 5], time_ms=10**12 + 10**9)
        topology = site.app.topology()
        plan = survey_forget(site.admin, topology, plan_forget(topology, "a", lambda _: "a", ()))
        assert "until 1w (keep=)" in str(plan.steps)
        run(site, commands.forget(site.app, "a"))
        site.work([6], time_ms=10**12 + 10**9)
        site.resync()
        assert target.values() == [1]


def test_a_dump_from_before_an_erasure_does_not_keep_the_row(tmp_path, monkeypatch):
    monkeypatch.setattr(sinking, "CHECK_S", 2.0)
    with closing(Site(target := Database(tmp_path), "table", keep="20s")) as site:
        site.work([1, 2])
        dump = target.dump()
        run(site, commands.forget(site.app, "a"))
        site.work([3], key="b")
        target.restore(dump)
        site.run_for(30)
        assert target.values() == [1]
        site.stop()
        target.restore(dump)
        with refused("CANNOT_RESYNC", "older than an erasure"):
            site.resync(accepts_gap=True)
        site.resync(accepts_gap=True, is_emptied=True)
        site.work()
        assert target.values() == [1]


def test_a_source_that_has_lost_its_positions_waits_for_a_confirmation():
    with Shop(0) as shop:
        simulation = shop.simulation
        shop.sell(6)
        shop.settle()
        shop.run(commands.forget(shop.app, "ada"))
        simulation.stop_workers()
        simulation.run_for(10)
        topic = min(name for name in simulation.cluster.topics if name.endswith("-positions"))
        simulation.cluster.delete_topic(topic)
        with refused("CONNECTOR_FAILED", "erased keys again"):
            shop.settle()
        simulation.close()
        confirmation = simulation.command(commands.forget(shop.app, "ada"))
        simulation.run_for(2)
        simulation.start_workers(1)
        simulation.finish(confirmation)
        shop.settle()
