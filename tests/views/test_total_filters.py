"""A comparison with a total equals DuckDB's, and visits only the rows between the total's two values."""

import pytest

import flowlog as fl
from flowlog.streams.operators.changing_rows import row_join
from flowlog.streams.operators.changing_rows.row_join import RowJoin
from flowlog.streams.operators.operator import Operator

from .against_duckdb import Run
from .random_queries import STREAMS
from .shop import Order, rows, shop

FILTERS = [
    "select n, m from t1 x where n > (select avg(n) from t1 x)",
    "select id from t1 x where (select max(m) from t2 x) - 1 >= n + m",
    "select word from t1 x where word <= (select min(word) from t2 x where n > 0)",
    f"select n from {STREAMS[0]} x where n < (select count(*) from t1 x)",
    "select m, sum(n) from t1 x group by m having sum(n) >= (select sum(n) * 0.25 from t1 x)",
    "select xa.n from (select avg(m) as mean from t2 x) xb, t1 xa where xa.n < xb.mean",
    "select count(*) from t1 x where n between (select min(m) from t2 x) and (select avg(m) from t2 x)",
    "with r as (select n, m from t1 x where n > (select avg(n) from t2 x)) from r union all from r",
]
JOINS = [
    "select n - mean as d from t1 x, (select avg(n) as mean from t2 x) where n > mean",
    "select n from t1 x, (select min(n) as a, max(n) as b from t2 x) where n between a and b",
    "select n from t1 x, (select min(n) as a from t2 x) where n > a + m",
]
ABOVE = "select total from orders where {} > (select {} from limits)"


@pytest.mark.parametrize("sql", FILTERS + JOINS, ids=range(len(FILTERS + JOINS)))
def test_it_equals_duckdb_under_changes_and_crashes_in_small_steps(sql, monkeypatch):
    monkeypatch.setattr(Operator, "step_rows", 1)
    monkeypatch.setattr(row_join, "SPARE_ENTRIES", 2)
    run = Run(0, sql)
    app = run.declare()
    assert ("sorted by" in app.topology().describe()["views"][0]["plan"]) == (sql in FILTERS)
    run.run(app)


def made(value, total, **options):
    app = shop()
    app.table("limits", key=str, value=Order)
    return app, app.view("v", ABOVE.format(value, total), **options)


def test_a_changed_total_visits_only_the_rows_between_its_values(monkeypatch):
    app, view = made("total", "avg(total)")
    visited, meet = [], RowJoin._meet
    monkeypatch.setattr(RowJoin, "_meet", lambda *x, **y: visited.extend(x[5]) or meet(*x, **y))
    with app.test() as t:
        with t.backlog():
            t.send("limits", Order("", 50), key="k")
            for n in range(200):
                t.send("orders", Order("ada", n), key=str(n))
        t.restart(wipe_state=True)
        for limit, count in (52, 3), (100, 49), (99, 2):
            visited.clear()
            t.send("limits", Order("", limit), key="k")
            assert (len(visited), len(rows(view))) == (count, 199 - limit)


@pytest.mark.parametrize(
    ("kind", "texts"),
    [
        ("double", "-inf -1.5 -0.0 1e-300 inf nan"),
        ("decimal(38, 21)", "-1 0.1 0.100000000000000000001 0.11 10000000000"),
        ("bigint", f"{-(2**62)} {-(2**53) - 1} 0 {2**53} {2**53 + 1}"),
    ],
)
def test_values_that_are_hard_to_sort_are_met(kind, texts):
    (app, view), values = made(f"code::{kind}", f"max(code::{kind})"), texts.split()
    with app.test() as t:
        for place, text in enumerate(values):
            t.send("orders", Order("ada", place, text), key=str(place))
        for place in *range(len(values)), 0, 3, 2, 1:
            t.send("limits", Order("", 0, values[place]), key="k")
            assert rows(view) == [(one,) for one in range(place + 1, len(values))]


def test_a_row_that_fails_is_reported_once_the_total_has_input():
    app, view = made("code::int", "count(*)", on_error=fl.dlq())
    with app.test() as t:
        t.send("orders", Order("ada", 1, "none"), key="a")
        t.send("orders", Order("ada", 2, "5"), key="b")
        t.send("limits", Order("", 0), key="k")
        assert (rows(view), len(t.dead_letters(step="v"))) == ([(2,)], 1)
        t.send("orders", Order("ada", 1, "2"), key="a")
        assert rows(view) == [(1,), (2,)]
        t.send("limits", Order("", 0), key="l")
        assert (rows(view), len(t.dead_letters(step="v"))) == ([(2,)], 1)
