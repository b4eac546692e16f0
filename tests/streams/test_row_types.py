"""The types of an aggregate's or a view's columns pass through the steps after it."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal

import pytest

import flowlog as fl
from flowlog.schema.annotations import describe

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


@dataclass
class Sale:
    shop: str
    count: int
    price: Decimal
    at: datetime


def daily_sums(source=None):
    app = fl.App("shop", partitions=1)
    sales = (
        app.source("sales", source, ts="at") if source else app.topic("sales", value=Sale, ts="at")
    )
    agg = fl.agg(n=fl.sum("count"), paid=fl.sum("price"), last=fl.max("at"), shop=fl.min("shop"))
    return app, app.table(sales, name="days", agg=agg, window=fl.tumbling("1d"), emit="close")


def totals(app, rows, of=lambda name: name):
    agg = fl.agg(n=fl.sum(of("n")), paid=fl.max(of("paid")), last=fl.max(of("last")))
    return app.table(rows, name="totals", agg=agg, by=lambda row: "all", key=str)


def ordered(days):
    return days.filter(bool, name="some").by(lambda row: "all", name="all", key=str)


def field(name):
    return lambda row: row[name]


STEPS = {
    "directly": lambda app, days: totals(app, days),
    "by functions": lambda app, days: totals(app, days, field),
    "a filter": lambda app, days: totals(app, days.filter(bool, name="some")),
    "a sorter": lambda app, days: totals(app, ordered(days).in_order(name="sorted", grace="1s")),
    "a table": lambda app, days: totals(app, days.filter(bool, name="some").to_table(name="kept")),
    "a topic": lambda app, days: (days.to("out"), totals(app, app._stream("out", "")))[1],
    "lag": lambda app, days: totals(
        app, ordered(days).lag(name="pairs"), lambda name: lambda pair: pair[0][name]
    ),
}


@pytest.mark.parametrize("step", STEPS)
def test_an_aggregate_of_aggregates_has_their_types(step):
    app, days = daily_sums()
    table = STEPS[step](app, days)
    row = describe(table._as_node().value_serde.row_type)
    assert [one.type.column_kind for one in row.fields] == ["int", "decimal", "datetime"]


@pytest.mark.parametrize("column", ["n", "paid", "last", "shop"])
def test_a_column_that_a_map_picks_keeps_its_type(column):
    app, days = daily_sums()
    picked = days.map(field(column), name="picked")
    picked.to("out")
    wanted = {"n": 7, "paid": Decimal("9.50"), "last": NOON, "shop": "north"}[column]
    assert describe(picked._as_node().value_serde.row_type).kind == describe(type(wanted)).kind
    with app.test() as t:
        t.send("sales", Sale("north", 7, Decimal("9.50"), NOON), key="north")
        t.finish()
        assert [one.value for one in t.read("out")] == [wanted]


def test_decimals_and_times_are_stored_with_their_types():
    app, days = daily_sums()
    table = totals(app, days)
    with app.test() as t:
        for day, price in (1, "9.50"), (2, "10.25"), (3, "2.00"):
            t.send("sales", Sale("north", day, Decimal(price), NOON.replace(day=day)), key="north")
            t.restart()
        t.finish()
        assert t.table(table)["all"] == {
            "n": 6,
            "paid": Decimal("10.25"),
            "last": NOON.replace(day=3),
        }


@pytest.mark.thorough
@pytest.mark.parametrize(("existing", "wanted"), [("", (10, 10)), ("TEXT", ("7", "7"))])
def test_sums_of_sums_are_integers_in_sqlite_and_an_earlier_table_stays_writable(
    tmp_path, existing, wanted
):
    (tmp_path / "sales.csv").write_text(
        "shop,count,price,at\nnorth,7,1,2026-03-01T09:00Z\nsouth,10,1,2026-03-01T09:00Z\n"
    )
    app, days = daily_sums(fl.io.files(str(tmp_path / "sales.csv"), value=Sale, key="shop"))
    url = f"sqlite:///{tmp_path}/shop.db"
    shops = app.table(days, name="shops", agg=fl.agg(n=fl.sum("n")), by=field("shop"), key=str)
    shops.to(fl.io.sql(url, table="shops"))
    shops.map(field("n"), name="counts").to(fl.io.sql(url, table="counts"))
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        if existing:
            database.execute(f"create table shops (key TEXT primary key, n {existing})")
            database.execute(f"create table counts (key TEXT primary key, value {existing})")
        assert app.run_once().is_complete
        sql = "select (select max(n) from shops), (select max(value) from counts)"
        assert database.execute(sql).fetchall() == [wanted]
