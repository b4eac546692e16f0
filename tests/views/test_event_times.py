"""Where a view with `grace=` gets its event time from: local times, and the results of steps."""

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta

import duckdb
import pytest

import flowlog as fl
from flowlog.views.expressions import UnsupportedSqlError

from .test_time_with_others import in_zone  # noqa: F401  # It is a fixture.

NOON = datetime(2026, 1, 5, 12, tzinfo=UTC)
SALES = [(6, 20), (5, 10), (7, 130)]
MINUTES = """select time_bucket(interval 1 minute, {time}) as start, sum(price) as total,
    min({time}) as first from {source} group by all"""


@dataclass
class Sale:
    price: int
    time: datetime


@dataclass
class Shipped:
    price: int
    time: datetime
    due: datetime


@dataclass
class Renamed:
    price: int
    sold: datetime


def shop(**options):
    app = fl.App("shop", on_error=fl.dlq())
    return app, app.topic("sales", value=Sale, **({"ts": "time"} | options))


def run(app, *, noon=NOON, copies=1):
    with app.test() as t:
        with t.backlog():
            for price, second in SALES:
                for _ in range(copies):
                    t.send("sales", Sale(price, noon + timedelta(seconds=second)), key="k")
        t.finish()
        found = [tuple(one.value.values()) for one in t.read("out")]
        return [(a.timestamp(), n, b.timestamp()) for a, n, b in found], t.dead_letters()


def expected(factor):
    sales = ", ".join(
        f"({price * factor}, timestamp '2026-01-05 12:00' + interval {second} second)"
        for price, second in SALES
    )
    sql = MINUTES.format(time="sold", source=f"(values {sales}) s(price, sold)")
    return duckdb.sql(
        f'select epoch(start), total, epoch("first") from ({sql}) order by 1'
    ).fetchall()


@pytest.mark.usefixtures("in_zone")
@pytest.mark.parametrize(("source", "copies"), [("sales", 1), ("sales", 32), ("kept", 1)])
def test_a_time_without_a_zone_is_local_as_for_ts(request, source, copies):
    request.getfixturevalue("in_zone")("CET-1")
    app, sales = shop()

    @app.stream(sales)
    def kept(sale: Sale) -> Sale:
        return sale

    app.view("minutes", MINUTES.format(time='"time"', source=source), grace="30s").to("out")
    assert run(app, noon=datetime(2026, 1, 5, 13), copies=copies) == (expected(copies), [])


@pytest.mark.parametrize(
    ("source", "time"), [("shipped", '"time"'), ("renamed", "sold"), ("plain", "sold")]
)
def test_the_results_of_a_step_have_an_event_time(source, time):
    app, sales = shop()

    @app.stream(sales)
    def shipped(sale: Sale) -> Shipped:
        return Shipped(2 * sale.price, sale.time, sale.time + timedelta(days=1))

    @app.stream(shipped)
    def renamed(one: Shipped) -> Renamed:
        return Renamed(one.price, one.time)

    app.view("plain", "select * from renamed")
    app.view("minutes", MINUTES.format(time=time, source=source), grace="30s").to("out")
    assert run(app) == (expected(2), [])


@pytest.mark.parametrize("sets_time", [False, True])
def test_a_step_that_changes_the_time_must_set_it(sets_time):
    app, sales = shop()

    @app.stream(sales)
    def later(sale: Sale) -> Sale:
        sale = replace(sale, time=sale.time + timedelta(minutes=1))
        return fl.rec(sale, timestamp=sale.time) if sets_time else sale

    app.view("minutes", MINUTES.format(time='"time"', source="later"), grace="30s").to("out")
    found, letters = run(app, noon=NOON - timedelta(minutes=1))
    assert found == expected(1) * sets_time
    assert ["fl.rec(" in one.error for one in letters] == [True] * 3 * (not sets_time)


def test_a_step_behind_a_topic_without_ts_has_no_event_time():
    app, sales = shop(ts=None)

    @app.stream(sales)
    def kept(sale: Sale) -> Sale:
        return sale

    with pytest.raises(UnsupportedSqlError) as refused:
        app.view("minutes", MINUTES.format(time='"time"', source="kept"), grace="30s")
    assert 'ts="field", and the results of a step' in refused.value.hint


def test_an_over_goes_by_the_time_of_a_step_even_if_it_may_keep_all_records():
    app, sales = shop()

    @app.stream(sales)
    def kept(sale: Sale) -> Sale:
        return sale

    sql = "select lag(price) over (order by time) as x from {}"
    both = f"{sql.format('sales')} union all {sql.format('kept')}"
    app.view("report", both, grace="30s", keep_streams=True).to("out")
    [view] = app.topology().describe()["views"]
    assert str(view["plan"]).count("lag 1, grace") == 2
