"""A view is an ordinary table or stream."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import httpx
import pytest
from click.testing import CliRunner

import flowlog as fl
from flowlog.base.ports import free_port
from flowlog.cli.main import cli
from flowlog.running.shipping import pack_app
from tests.views.shop import JOINED, NOON, REVENUE, Customer, Order, fill, rows, shop

SPENT = "select customer, sum(price) as paid, max(o.at) as seen, count(*) as n from orders o group by all"


@dataclass
class Spent:
    customer: str
    total: int


def test_steps_and_joins_follow_a_table():
    app = shop()
    sql = "select customer, sum(total) as total from orders group by all"
    spent, plain = app.view("spent", sql, value=Spent), app.view("plain", sql)
    large = plain.filter(lambda row: row["total"] > 4, name="large")
    by_size = app.table(
        plain,
        by=lambda row: row["total"] > 4,
        key=bool,
        name="sizes",
        agg=fl.agg(all=fl.sum("total")),
    )

    @app.join(spent, app.table("customers", key=str, value=Customer))
    def labels(row: Spent, customer: Customer) -> str:
        return f"{customer.country} {row.total}"

    @app.join(app.topic("visits", key=str, value=int), plain, to="greetings")
    def greeting(visit: int, row: dict) -> int:
        return row["total"]

    with app.test(partitions=2) as t:
        fill(t)
        t.send("orders", None, key="o2")
        t.send("visits", 1, key="ada")
        assert dict(t.table(labels).items()) == {"ada": "uk 42", "cy": "None 1"}
        assert rows(large) == [("ada", 42)]
        assert t.table(by_size)[True] == {"all": 42}
        assert [one.value for one in t.read("greetings")] == [42]


def test_steps_and_windows_follow_a_stream():
    app = shop(orders="topic")
    large = app.view("large", "select customer, total * 2 as twice from orders where total > 4")
    agg = fl.agg(total=fl.sum("twice"))
    hours = app.table(
        large, by=lambda row: row["customer"], name="hours", window=fl.tumbling("1d"), agg=agg
    )
    large.map(lambda row: row["twice"], name="numbers", value=int).to("numbers")
    with app.test() as t:
        fill(t)
        assert [(x.key, x.value) for x in t.read("numbers")] == [("o1", 60), ("o2", 10), ("o3", 24)]
        assert [one.value for one in t.windows(hours, "ada")] == [{"total": 84}]


def test_indexes_rankings_and_lookups():
    app = shop()
    spent, revenue = app.view("spent", SPENT), app.view("revenue", REVENUE)
    sales = app.view("sales", f"select c.country, o.total {JOINED}")
    by_country, best = (
        sales.index("country", name="by-country"),
        spent.top(1, by="paid", name="best"),
    )
    with app.test(partitions=2) as t:
        fill(t)
        ada = {"customer": "ada", "paid": Decimal("3.00"), "seen": NOON, "n": 2}
        assert t.table(spent)["ada"] == ada
        assert t.top(best) == [("ada", ada)]
        assert sorted(row["total"] for _, row in t.find(by_country, "uk")) == [5, 12, 30]
        assert t.table(revenue)[r"\N"] == {"country": None, "total": 1}


@pytest.mark.thorough
def test_check_finds_no_difference_under_faults():
    app = shop()
    app.view("best", f"select * from ({REVENUE}) order by total desc limit 1").to("out")
    fl.testing.check(app, fill, runs=1)


@pytest.mark.thorough
def test_another_process_runs_the_shipped_views():
    def shout(text: str) -> str:
        return text.upper()

    app = shop()
    sql = f"""select shout(c.country) as land, sum(o.price * 2) as paid, max(o.at + interval 1 day) as due,
        count(distinct regexp_replace(o.customer, 'a', 'b')) as n {JOINED} group by all order by 2 desc limit 1"""
    app.view("best", sql, functions=[shout]).to("out")
    code = """if True:
        import sys
        from flowlog.running.shipping import unpack_app
        app = unpack_app(sys.stdin.buffer.read())
        from tests.views.shop import fill
        with app.test() as t:
            fill(t)
            print(t.read_raw("out")[-1].value.decode())"""
    command = [sys.executable, "-c", code]
    done = subprocess.run(command, input=pack_app(app), capture_output=True, check=False)
    expected = b'{"land":"UK","paid":"9","due":"2026-03-02T12:00:00Z","n":2}\n'
    assert done.stdout == expected, done.stderr.decode()


@pytest.mark.thorough
def test_a_run_writes_typed_columns_with_a_primary_key(tmp_path):
    (tmp_path / "orders.csv").write_text("customer,total,code\nada,30,1\nbob,5,2\nada,12,1\n")
    app, url = fl.App("shop", partitions=1), f"sqlite:///{tmp_path}/shop.db"
    app.source("orders", fl.io.files(str(tmp_path / "orders.csv"), value=Order))
    groups = {
        "plain": "customer",
        "both_": "customer, code",
        "nulls": "nullif(customer, 'bob') as who",
    }
    for name, group in groups.items():
        sql = f"select {group}, sum(total) as total, avg(total) as mean from orders group by all"
        app.view(name, sql).to(fl.io.sql(url, table=name))
    assert app.run_once().is_complete
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:

        def columns(name):
            sql = "select name, type, pk from pragma_table_info(?)"
            return database.execute(sql, [name]).fetchall()

        values = [("total", "INTEGER", 0), ("mean", "REAL", 0)]
        assert columns("plain") == [("customer", "TEXT", 1), *values]
        assert columns("both_") == [("customer", "TEXT", 1), ("code", "TEXT", 2), *values]
        assert columns("nulls") == [("key", "TEXT", 1), ("who", "TEXT", 0), *values]
        found = database.execute("select who, total, mean from nulls order by total").fetchall()
        assert found == [(None, 5, 5.0), ("ada", 42, 21.0)]


@pytest.mark.thorough
def test_http_and_sql_read_a_view_with_its_types(tmp_path):
    app = shop(partitions=1)
    spent = app.view("spent", SPENT)
    app.view("revenue", REVENUE)
    http = f"127.0.0.1:{free_port()}"
    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=http) as client,
    ):
        client.send(app.topics["customers"], Customer(None), key="ada")
        client.send(app.topics["orders"], Order("ada", 30), key="o1")
        client.caught_up()
        assert client.get(spent, "ada") == {"customer": "ada", "paid": 1.5, "seen": NOON, "n": 1}
        answer = httpx.get(f"http://{http}/v1/tables/revenue/%5CN", trust_env=False).json()
        assert answer["value"] == {"country": None, "total": 30}
        sql = "select paid * 2, year(seen), typeof(n) from shop.spent"
        shown = CliRunner().invoke(cli, ["-b", broker.bootstrap, "sql", "-o", "csv", sql])
        paid, *others = shown.stdout.splitlines()[1].split(",")
        assert (Decimal(paid), others) == (3, ["2026", "BIGINT"])
