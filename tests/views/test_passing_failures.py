"""A row that fails only while it passes is never reported, and one that stays is reported once."""

import json
from contextlib import closing
from decimal import Decimal
from random import Random

import duckdb
import msgspec
import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError, StateError
from flowlog.streams.runtime.jobs import failure_reports
from flowlog.streams.runtime.results.unreported import Unreported
from flowlog.streams.stored.dead_letters import PREFIX
from flowlog.streams.topology.passes import sub_topologies
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.views.shop import JOINED, Order, rows, shop

TOTALS = "select customer, sum(total) as total from orders group by customer"
BOTH = f"from orders o join ({TOTALS}) t using (customer)"
SHARE = "(100 * o.total / t.total)::decimal(5, 2)"
SHARES = f"select {SHARE} as share {BOTH}"
PAIRS = f"select o.total as part, t.total as whole {BOTH}"
OF_PAIRS = "(100 * part / whole)::decimal(5, 2)"
PASSING = {
    "a row": SHARES,
    "a join's condition": f"select o.total {BOTH} where {SHARE} > 1",
    "a join's key": f"select part from pairs p join orders o on {OF_PAIRS}::bigint = o.total",
    "a group's key": f"select {SHARE} as share, count(*) as n {BOTH} group by all",
    "an aggregate": f"select sum({SHARE}) as total {BOTH}",
    "an order": f"select o.total {BOTH} order by {SHARE} limit 5",
    "the clock": f"select o.total {BOTH} where {SHARE} < year(now())",
    "a partition": f"select rank() over (partition by {SHARE} order by o.total) as n {BOTH}",
    "a union": f"select {OF_PAIRS} as share from (select total as part, total as whole from orders"
    f" union all {PAIRS})",
    "another view's row": f"select {OF_PAIRS} as share from pairs",
    "another view's group": f"select {OF_PAIRS} as share, count(*) as n from pairs group by all",
}
STANDING = {"o1": 5, "o2": 95, "o3": -91}
"""With a total of 9, the shares of the last two do not fit."""


def made(sql=SHARES, *, partitioned=True, **options):
    """A gathered view has passing rows only within a large change."""
    app = shop(**options)
    if "pairs" in sql:
        app.view("pairs", PAIRS, partitioned=partitioned)
    return app, app.view("report", sql, keep_streams=True, partitioned=partitioned)


def send(t, totals, customer="ada"):
    for key, total in totals.items():
        t.send("orders", Order(customer, total), key=key)


def stores_of(app):
    return [node.name for _, node in app.topology().stores() if node.failing_steps]


@pytest.fixture
def held(monkeypatch):
    """The errors that have waited."""
    errors, postpone = [], Unreported.postpone
    monkeypatch.setattr(
        Unreported,
        "postpone",
        lambda self, *given: postpone(self, *given) and not errors.append(given[0]),
    )
    return errors


def delay_reports(monkeypatch, begins=lambda job: True):
    """The job does nothing until it has been asked several times while that is true."""
    checks, check = [], failure_reports.ReportJob._check

    def late(job, holds):
        checks.append(bool(begins(job)))
        if sum(checks) > 8:
            check(job, holds)

    monkeypatch.setattr(failure_reports.ReportJob, "_check", late)
    return checks


@pytest.mark.parametrize("sql", PASSING.values(), ids=PASSING)
@pytest.mark.parametrize("partitioned", [True, False])
def test_a_passing_value_is_no_failure_but_one_that_stays_is(sql, partitioned, held):
    app, view = made(sql, partitioned=partitioned, on_error=fl.dlq())
    named = "with orders(customer, total) as (values ('ada', 5::bigint), ('ada', 95))"
    with app.test(partitions=2) as t:
        send(t, {"o1": 5, "o2": 95})
        # A join tests its condition as each side changes, so also within one change of the input.
        assert bool(held) == (partitioned or sql == PASSING["a join's condition"])
        assert t.dead_letters() == []
        wanted = duckdb.sql(f"{named}, pairs as ({PAIRS}) {sql}").fetchall()
        assert rows(view) == sorted(wanted, key=repr)
        send(t, {"o3": -91})
        assert [one.step for one in t.dead_letters()] == ["report"] * 2
        assert all(b"9" in one.value and json.loads(one.value) for one in t.dead_letters())
        t.crash()
        t.restart(wipe_state=True)
        t.send("orders", None, key="o3")
        assert len(t.dead_letters()) == 2
        assert rows(view) == sorted(wanted, key=repr)


def test_only_views_that_can_have_passing_failures_get_a_store():
    assert stores_of(made()[0]) == ["report-join-1-unreported"]
    for sql in (
        PAIRS,
        "select code::int as n from orders",
        "select sum(code::int) as n from orders",
        f"select o.total {JOINED} and o.code::int = length(c.country)",
    ):
        assert stores_of(made(sql)[0]) == []
    sql = "select a.total * b.total as n from orders a join orders b using (customer)"
    assert stores_of(made(sql, orders="topic")[0]) == []


def test_a_failure_that_stays_stops_the_app_until_its_row_is_corrected():
    def share_of(part: int, whole: int) -> int:
        if part > whole:
            raise OverflowError("more than all")
        return 100 * part // whole

    app = shop()
    sql = f"select share_of(o.total, t.total::bigint) as share {BOTH}"
    view = app.view("report", sql, functions=[share_of])
    with app.test() as t:
        send(t, {"o1": 5, "o2": 95})
        with pytest.raises(ProcessingError, match=r"shop/report.*more than all") as first:
            send(t, {"o3": -10})
        assert isinstance(first.value.__cause__, OverflowError)
        t.crash()
        with pytest.raises(ProcessingError) as again:
            t.restart(wipe_state=True)
        assert str(again.value) == str(first.value)
        assert "in share_of" in again.value.__cause__.__notes__[0]
        t.crash()
        send(t, {"o3": 0})
        t.restart()
        assert rows(view) == [(0,), (5,), (95,)]


def test_a_view_of_the_last_release_goes_on(monkeypatch, caplog):
    with monkeypatch.context() as patch:
        patch.setattr(sub_topologies, "unreported_stores", lambda _: ())
        old = made()[0]
        old.view("removed", TOTALS)  # The new store must not look like its new name.
        assert not stores_of(old)
    with old.test() as t:
        send(t, {"o1": 5})
        app, view = made()
        t.deploy(app)
        send(t, {"o2": 95})
        assert rows(view) == [(Decimal(5),), (Decimal(95),)]
        warnings = [one.getMessage() for one in caplog.records if one.levelname != "INFO"]
        assert not [one for one in warnings if "report" in one]


@pytest.mark.parametrize("tables", [(), ["report"]])
def test_a_rebuild_counts_only_the_failures_that_stay(tables, monkeypatch):
    delay_reports(monkeypatch, lambda job: job._session_context.guard.drain_request)
    with made(PAIRS, on_error=fl.dlq())[0].test(partitions=2) as t:
        send(t, STANDING)
        with pytest.raises(StateError) as refusal:
            t.deploy(made(on_error=fl.dlq(), version=2)[0], tables=tables)
        assert refusal.value.code == "REBUILD_FAILURES"
        t.send("orders", None, key="o3")
        app, view = made(on_error=fl.dlq(), version=2)
        t.deploy(app, tables=tables, partitions=4)
        assert rows(view) == [(Decimal(5),), (Decimal(95),)]
        assert t.dead_letters() == []


def test_a_failure_that_waits_follows_a_repartitioning_and_an_erasure(monkeypatch):
    with made(on_error=fl.dlq())[0].test() as t:
        with monkeypatch.context() as patch:
            patch.setattr(failure_reports.ReportHold, "position_fields", lambda _: {})
            for name in "abcdef":
                send(t, {name + key: total for key, total in STANDING.items()}, name)
            t.deploy(made(on_error=fl.dlq())[0], partitions=4)
            for name in "abcde":
                t.forget(f"{name}o3", tables=["orders"])
        assert t.dead_letters() == []
        t.crash()
        t.restart(wipe_state=True)
        assert [one.key for one in t.dead_letters()] == [b"f", b"f"]


def test_an_edit_that_joins_two_tasks_of_a_view_loses_no_failure(monkeypatch):
    def edited(*, joins):
        app = shop(on_error=fl.dlq())
        totals = app.view("totals", TOTALS, partitioned=True)
        sql = "select customer, sum(total::tinyint) as n from totals where total::smallint > 0 group by 1"
        report = app.view("report", sql, partitioned=True)
        if joins:

            @app.join(totals, report, backfill=True)
            def both(total: dict, row: dict) -> int:
                return row["n"]

        assert len(stores_of(app)) == 2 - joins
        return app

    with edited(joins=False).test() as t:
        with monkeypatch.context() as patch:
            patch.setattr(failure_reports.ReportJob, "poll", lambda *_: ())
            patch.setattr(t._worker, "run", lambda commit=True: t._worker.run_beside_command())
            send(t, {"o1": 200}), send(t, {"o2": 100_000}, "bob")
            with pytest.raises(StateError, match="failed rows of view report") as refusal:
                t.deploy(edited(joins=True))
        assert "earlier code" in refusal.value.hint
        t.restart()
        t.deploy(edited(joins=True))
        assert len(t.dead_letters()) == 2


def test_a_run_ends_after_its_reports(tmp_path, monkeypatch):
    delay_reports(monkeypatch, lambda job: job._tools.input_end.is_requested)
    lines = "customer,total\nada,5\nada,95\nbob,100\nbob,-91\n"
    (path := tmp_path / "orders.csv").write_text(lines)
    app = fl.App("shop", on_error=fl.dlq(), partitions=1)
    app.source("orders", fl.io.files(path, value=Order, settle="0s"))
    view = app.view("report", SHARES, keep_streams=True)
    assert not app.run_once().is_complete
    assert sorted(row["share"] for _, row in view.rows()) == [5, 95]


@pytest.mark.thorough
def test_a_run_with_fewer_topics_stops_only_at_a_failure_that_stands(tmp_path):
    path = tmp_path / "orders.csv"
    app = fl.App("shop")
    app.source("orders", fl.io.files(path, value=Order, settle="0s"))
    view = app.view("report", SHARES, keep_streams=True)
    path.write_text("customer,total\nada,5\nada,95\n")
    assert app.run_once().is_complete
    assert sorted(row["share"] for _, row in view.rows()) == [5, 95]
    path.write_text("customer,total\nbob,100\nbob,-91\n")
    with pytest.raises(fl.ProcessingError):
        app.run_once()


def test_caught_up_waits_for_the_reports(tmp_path, monkeypatch):
    checks = delay_reports(monkeypatch)
    app, _ = made(on_error=fl.dlq(), partitions=1)
    with fl.Broker() as broker, app.running(broker.bootstrap, state_dir=str(tmp_path)) as client:
        for key, total in STANDING.items():
            client.send(app.topics["orders"], Order("ada", total), key=key)
        client.caught_up()
        assert len(checks) > 8


# Several workers


def write(simulation, key, customer, total):
    value = msgspec.json.encode(Order(customer, total))
    simulation.write("orders", (key.encode(), value, 1, None, None))


def letters_in(simulation):
    letters = simulation.cluster.read("shop-dlq")
    assert all(dict(one.headers())[PREFIX + "step"] == b"report" for one in letters)
    return [one.key().decode() for one in letters]


def run_with_faults(seed, *, partitioned=True):
    """Each customer's orders grow tenfold and more. The totals of some fall to 9 for good, in one change."""
    app, random = made(partitioned=partitioned, on_error=fl.dlq(), partitions=2)[0], Random(seed)
    with closing(WorkerSimulation(app, seed)) as simulation:
        simulation.start_workers(3)
        simulation.wait_for_group()
        for name in "abcdef":
            for number in range(4):
                order = name + str(number), name, 30**number
                simulation.plan(number + random.random(), lambda x=order: write(simulation, *x))
        simulation.disturb(5, 4)
        simulation.settle(1)
        assert letters_in(simulation) == []
        for name in "abc":
            write(simulation, name + "3", name, 9 - 931)
        simulation.fail_next_commit()
        simulation.disturb(3, 6)
        simulation.settle(1)
        assert sorted(letters_in(simulation)) == sorted("abc" * 2)


@pytest.mark.parametrize("seed", range(2))
def test_slow_and_killed_workers_report_each_standing_failure_once(seed, held):
    run_with_faults(seed)
    assert len(held) > 6


@pytest.mark.parametrize("seed", range(2))
def test_a_gathered_view_reports_each_standing_failure_once(seed, held):
    run_with_faults(seed, partitioned=False)
    assert len(held) >= 6


@pytest.mark.parametrize("is_standing", [False, True])
def test_input_that_never_pauses_hides_no_failure_and_makes_none(is_standing, held):
    """One order of ada changes all the time, and bob keeps getting orders that are most of his total."""
    app = made(on_error=fl.dlq(), partitions=2)[0]
    with closing(WorkerSimulation(app, 1, faults=Faults(slows_workers=False))) as simulation:
        simulation.start_workers(2)
        simulation.wait_for_group()
        write(simulation, "refund", "ada", -10_000 * is_standing)
        for number in range(300):
            write(simulation, "hot", "ada", 10_001 + number)
            write(simulation, f"o{number // 5}", f"bob{number // 10}", 1 + 99 * (number % 10 > 4))
            simulation.run_for(0.04)
        assert held
        assert set(letters_in(simulation)) == ({"ada"} if is_standing else set())
