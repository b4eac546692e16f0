"""Migrations and backfills from tables on simulated workers: faults, rolling deploys, sinks, lost offsets."""

import sqlite3
from collections import Counter
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.runtime.jobs.migration import ScanHold
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.streams.simulation import commands
from tests.streams.spending import Cents, Euros, amount, spending, to_cents

CALM = Faults(slows_workers=False)
ORDERS = {f"k{n}": n for n in range(1, 41)}
CENTS = {key: Cents(100 * n) for key, n in ORDERS.items()}
SEEDS = [
    pytest.param(n, marks=pytest.mark.thorough if n < 6 else pytest.mark.slow) for n in range(40)
]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 1)


def order(simulation):
    for key, euros in ORDERS.items():
        simulation.write("orders", (key.encode(), b"%d" % euros, 1_000, None, None))


def start(simulation):
    order(simulation)
    simulation.start_workers(1)
    simulation.settle(0.5)


def deploy(simulation, app, workers=1):
    simulation.deploy(app)
    simulation.start_workers(workers)


def disturb_scans(simulation):
    """Kill workers within the commits of scans, beside the usual faults."""
    deaths = []

    def dies_at(point):
        tasks = (task for one in simulation.sessions() for task in one.tasks.running.values())
        is_scanning = any(
            scan.cursor.count for task in tasks for scan in task.holds.of(ScanHold).pending
        )
        if dies := is_scanning and len(deaths) < 3 and simulation.random.random() < 0.1:
            deaths.append(point)
            simulation.plan(1, lambda: simulation.start_workers(2))
        return dies

    simulation.dies_at = dies_at
    simulation.disturb(3, 2)
    simulation.settle()
    assert deaths


@pytest.mark.parametrize("seed", SEEDS)
def test_each_row_is_migrated_once_with_at_least_once(seed):
    app, spent = spending(Cents, to_cents, processing="at_least_once")
    with closing(
        WorkerSimulation(spending(Euros, processing="at_least_once")[0], seed)
    ) as simulation:
        start(simulation)
        deploy(simulation, app, workers=2)
        disturb_scans(simulation)
        assert dict(spent.local.items()) == CENTS


@pytest.mark.parametrize("seed", SEEDS)
def test_a_new_group_counts_each_migrated_row_once_under_traffic(seed):
    old, spent = spending(Euros)
    spent.map(amount, name="amounts")
    app, spent = spending(Cents, to_cents)
    amounts = spent.map(amount, name="amounts")
    counts = amounts.group_by(lambda n: n % 7, name="by", key=int).count(name="n", backfill=True)
    with closing(WorkerSimulation(old, seed)) as simulation:
        start(simulation)
        deploy(simulation, app, workers=2)
        order(simulation)
        disturb_scans(simulation)
        assert dict(amounts.local.items()) == {key: 200 * n for key, n in ORDERS.items()}
        assert dict(counts.local.items()) == Counter(200 * n % 7 for n in ORDERS.values())


def test_no_row_is_migrated_while_an_old_worker_has_a_task():
    old, (app, spent) = spending(Euros)[0], spending(Cents, to_cents)
    with closing(WorkerSimulation(old, 1, faults=CALM)) as simulation:
        start(simulation)
        simulation.add_version(app)
        simulation.start_workers(1)
        simulation.run_for(10)
        assert [len(one.tasks.running) for one in simulation.sessions()] == [1, 1]
        assert not any(
            b"cents" in x.value() for x in simulation.cluster.read("shop-spent-changelog")
        )
        simulation.stop_workers(old)
        simulation.settle(0.5)
        assert dict(spent.local.items()) == CENTS


def test_an_old_worker_stops_when_it_gets_a_task_of_the_new_code():
    app = spending(Cents, to_cents)[0]
    with closing(WorkerSimulation(spending(Euros)[0], 1, faults=CALM)) as simulation:
        start(simulation)
        simulation.add_version(app)
        simulation.start_workers(1)
        simulation.run_for(10)
        simulation.stop_workers(app)
        with pytest.raises(StateError, match="migrated from"):
            simulation.settle()


@pytest.mark.thorough
def test_a_standby_never_answers_with_a_row_of_the_old_type():
    old, app = spending(Euros)[0], spending(Cents, to_cents)[0]
    with closing(WorkerSimulation(old, 1, faults=CALM)) as simulation:
        simulation._keeps_standbys = True
        start(simulation)
        simulation.add_version(app)
        simulation.start_workers(2)
        simulation.plan(12, lambda: simulation.stop_workers(old))
        seen = set()
        for _ in range(800):
            simulation.run_for(0.1)
            new = (one for one in simulation.sessions() if one.context.topics.migrations_id)
            found = (one.standbys.standby_of("spent", n) for one in new for n in (0, 1))
            seen |= {b"cents" in row for x in found if x for _, row in x[0].scan(b"", None)}
        assert seen == {True}


@pytest.mark.thorough
def test_a_sink_migrates_the_old_rows_that_it_has_not_read(tmp_path):
    old, new = spending(Euros), spending(Cents, to_cents)
    for _, spent in old, new:
        spent.to(fl.io.sql(f"sqlite:///{tmp_path}/db", table="spent"))
    for (_, spent), kind in (old, str), (new, int):
        shown = spent.map(str if kind is str else amount, name="shown", value=kind)
        shown.to(fl.io.sql(f"sqlite:///{tmp_path}/db", table="shown"))
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.execute("create table spent (key text primary key, cents integer check (cents > 0))")
        with closing(WorkerSimulation(old[0], 1, faults=CALM)) as simulation:
            start(simulation)
            simulation._runs_connectors = True
            deploy(simulation, new[0])
            simulation.settle()
        for table in "spent", "shown":
            assert {key: Cents(n) for key, n in db.execute(f"select * from {table}")} == CENTS


@pytest.mark.parametrize("has_migrated", [False, True])
def test_without_commits_a_migration_is_refused_and_the_advice_works(has_migrated):
    def run(*arguments):
        app, spent = spending(*arguments)
        deploy(simulation, app)
        simulation.settle(0.5)
        return dict(spent.local.items())

    with closing(WorkerSimulation(spending(Euros)[0], 1, faults=CALM)) as simulation:
        start(simulation)
        if has_migrated:
            run(Cents, to_cents)
        simulation.stop_workers()
        simulation.run_for(100)
        simulation.cluster.expire()
        simulation.admin.delete_group("shop")
        with pytest.raises(StateError, match="unknown whether spent is migrated"):
            run(Cents, to_cents)
        run(Cents if has_migrated else Euros)
        assert run(Cents, to_cents) == CENTS


@pytest.mark.thorough
@pytest.mark.parametrize("migrates_first", [False, True])
def test_a_repartitioning_before_or_after_changes_no_row(migrates_first):
    old, (app, spent) = spending(Euros)[0], spending(Cents, to_cents)
    counts = spent.group_by(amount, name="by").count(name="n", backfill=True)
    with closing(WorkerSimulation(old, 1, faults=CALM)) as simulation:
        start(simulation)
        if migrates_first:
            deploy(simulation, app)
            simulation.settle(0.5)
        simulation.stop_workers()
        simulation.run_for(100)
        simulation.finish(
            simulation.command(commands.repartition(app if migrates_first else old, 4))
        )
        deploy(simulation, app)
        simulation.settle()
        assert dict(spent.local.items()) == CENTS
        assert dict(counts.local.items()) == {100 * n: 1 for n in ORDERS.values()}
