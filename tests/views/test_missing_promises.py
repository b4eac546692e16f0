"""A view that may show false rows says so, unless it has `partitioned=True`. Each hint is followed."""

import json
import re
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.planning.flawed_views import NewCode, unasked_flaws
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.testing.workers import Faults, WorkerSimulation
from tests.cli.conftest import run  # noqa: F401 - a fixture
from tests.e2e.running_worker import RunningWorker
from tests.streams.simulation import commands
from tests.views.bank import Database, Row, TableSource

TOTAL = "select sum(amount) as amount from {}"


def app_with_tables(**options):
    app, database = fl.App("bank", **options), Database()
    sources = (app.source(name, TableSource(database, name)) for name in ("orders", "payments"))
    return app, *map(app.table, sources)


def flaws(app, topology=None):
    code = NewCode(app.topology(), app.processing != "at_least_once")
    found = unasked_flaws(topology or app.topology(), code)
    return {view.name: (view.reason, view.hint) for view in found}


def regrouped(app, orders, payments):
    orders.group_by("account", name="by-account").count(name="counts")
    app.view("total", "select max(value) as most from counts")


def joined_by_key(app, orders, payments):
    @app.join(orders, payments)
    def both(order: Row, payment: Row) -> Row:
        return order

    app.view("total", TOTAL.format("both"))


def joined_by_fk(app, orders, payments):
    @app.join(orders, payments, fk=lambda order: order.account)
    def both(order: Row, payment: Row) -> Row:
        return order

    app.view("total", TOTAL.format("orders"))


def looked_up(app, orders, payments):
    @app.join(app.topic("clicks", key=int, value=int), orders)
    def clicked(click: int, order: Row) -> Row:
        return order

    app.view("total", "select max(n) as n from (select id, count(*) n from clicked group by all)")


def merged(app, orders, payments):
    @app.join(orders, payments)
    def both(order: Row, payment: Row) -> Row:
        return order

    app.view("total", "select id from orders union all select id from payments")


def filtered(app, orders, payments):
    app.view("total", "select id, amount from orders where amount > 0")


def behind_partitioned(app, orders, payments):
    app.view("sums", "select id, sum(amount) as amount from orders group by id", partitioned=True)
    app.view("total", "select amount from sums where amount > 0")


@pytest.mark.parametrize(
    ("declare", "reason", "hint"),
    [
        (regrouped, "its input passes by-account, which repartitions it", "write that step in SQL"),
        (joined_by_key, "both mixes the transactions of", "let the view read"),
        (joined_by_fk, "a Python join by a foreign key makes orders mix", "write that join in SQL"),
        (looked_up, "clicked looks up orders", "write that step in SQL"),
        (merged, "it merges orders and payments", "write that join in SQL"),
        (filtered, "it runs in the tasks of orders", "add a GROUP BY of all columns of the key"),
        (behind_partitioned, "it reads sums, which may show such rows", "as for sums"),
    ],
)
def test_each_way_that_breaks_the_promise_is_named(declare, reason, hint):
    declare(app := (declared := app_with_tables())[0], *declared[1:])
    [(view, (found_reason, found_hint))] = flaws(app).items()
    assert (view, found_reason[: len(reason)], found_hint[: len(hint)]) == ("total", reason, hint)
    assert not app.topology().transactions.views


@pytest.mark.parametrize(
    "sql",
    [
        "select max(n) as most from (select account, count(*) n from orders group by all)",
        "select sum(o.amount) as amount from orders o join payments p on o.id = p.id",
        "select id, any_value(amount) as amount from orders where amount > 0 group by id",
        "select id from orders union all select id from payments",
        TOTAL.format("large"),
    ],
)
def test_the_forms_that_the_hints_name_have_the_promise(sql):
    app, orders, _ = app_with_tables()
    orders.filter(lambda order: order.amount > 9, name="large")
    app.view("pairs", "select o.id from orders o join payments p on o.account = p.id")
    app.view("total", sql)
    assert (flaws(app), sorted(app.topology().transactions.views)) == ({}, ["pairs", "total"])


def test_a_group_of_a_databases_stream_is_gathered_and_one_of_a_topic_is_not():
    app = fl.App("bank")
    app.source("ledger", TableSource(Database(), "ledger"))
    app.topic("clicks", value=Row)
    for name in "ledger", "clicks":
        app.view(f"{name}_sums", f"select account, sum(amount) as n from {name} group by all")
    plans = app.topology().view_plans
    assert (plans["ledger_sums"].is_gathered, plans["clicks_sums"].is_gathered) == (True, False)
    assert flaws(app) == {}


def test_a_repartitioned_app_and_one_without_transactions_are_named():
    app = app_with_tables()[0]
    app.view("total", TOTAL.format("orders"))
    routed = with_placement(app.topology(), Placement(1, 8))
    assert (
        flaws(app, routed)["total"][0]
        == "the app is repartitioned, which mixes the order of orders"
    )
    assert not routed.transactions.views
    app = app_with_tables(processing="at_least_once")[0]
    app.view("total", TOTAL.format("orders"))
    app.view("asked", TOTAL.format("orders"), partitioned=True)
    assert {view: reason for view, (reason, _) in flaws(app).items()} == {
        "total": 'the app has processing="at_least_once"'
    }


@pytest.mark.thorough
def test_a_view_that_joins_two_stored_groups_warns_until_they_are_rebuilt(caplog):
    def made(version, *, joins):
        app = fl.App("bank", version=version, partitions=2)
        app.topic("entries", value=Row)
        for name, key in ("credits", "account"), ("debits", "id"):
            app.view(name, f"select {key} as id, sum(amount) as n from entries group by all")
        if joins:
            sql = "select sum(c.n - d.n) as n from credits c join debits d using (id)"
            app.view("total", sql, backfill=True)
        return app

    faults = Faults(slows_workers=False)
    with closing(WorkerSimulation(made(1, joins=False), 0, faults=faults)) as simulation:
        simulation.start_workers(1)
        simulation.write("entries", (b"1", b'{"id":1,"account":1,"amount":5}', 1, None, None))
        simulation.settle(0.25)
        assert caplog.messages == []
        simulation.deploy(made(1, joins=True))
        simulation.start_workers(1)
        simulation.settle(0.25)
        [warning] = caplog.messages
        assert warning.startswith(
            "bank: view total may show rows that were never true, because it reads credits, which is"
            " partitioned. Hint: give the app version=2, and rebuild the view: flowlog app rebuild APP"
        )
        caplog.clear()
        tables = re.findall(r"--table (\S+)", warning)
        rebuild = commands.rebuild(simulation, made(2, joins=True), tables=tables)
        simulation.finish(simulation.command(rebuild))
        simulation.settle(0.25)
        assert [message for message in caplog.messages if "never true" in message] == []
        assert simulation.sessions()[-1].flawed_views() == []


PROGRAM = """
import flowlog as fl

app = fl.App("noted", partitions=1)
app.table("amounts", value=int)
app.view("sums", "select value, count(*) as n from amounts group by all", partitioned=True)
app.view("most", "select max(n) as n from sums")
"""


@pytest.mark.thorough
def test_doctor_has_a_note_that_changes_no_exit_code(run, flowlog_broker, tmp_path):  # noqa: F811
    (path := tmp_path / "noted.py").write_text(PROGRAM)
    exec(PROGRAM, names := {})

    def doctor(app):
        code, out, _ = run("doctor", "-b", flowlog_broker.bootstrap, "-o", "json", "--strict", app)
        rows = json.loads(out)
        is_healthy = not any(row["status"] in ("warning", "failed") for row in rows)
        assert (code == 0) == is_healthy
        [note] = (row for row in rows if row["status"] == "note")
        assert note["message"].startswith("view most may show rows that were never true, because")
        assert note["hint"].startswith("as for sums, it has partitioned=True: remove that")
        return [row for row in rows if row["status"] in ("warning", "failed")]

    doctor(str(path))  # No worker runs, so the code says it.
    with RunningWorker(names["app"], flowlog_broker.bootstrap, tmp_path / "state"):
        assert doctor("noted") == []
