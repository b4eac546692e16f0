"""Functions with OVER on tables: their results, what a change costs, and work that takes many steps."""

from collections import Counter
from dataclasses import astuple, dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from math import nan
from random import Random

import pytest

import flowlog as fl
from flowlog.streams.operators.changing_rows import over_rows
from flowlog.streams.operators.changing_rows.over_rows import OverRows
from flowlog.streams.runtime.jobs import due_results
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.topology.graph.nodes.row_stores import OverRowsNode
from flowlog.streams.topology.topology import all_steps
from flowlog.views.expressions import UnsupportedSqlError
from tests.streams.test_app_row_steps import commit
from tests.views.against_duckdb import Run, database
from tests.views.shop import Order, fill, rows, shop

W = "window w as (order by n, m, word, id)"
SHAPES = {
    "ranks": """select n, rank() over w, dense_rank() over w, percent_rank() over w, cume_dist() over w
        from t1 x1 window w as (partition by id % 2 order by n desc)""",
    "peers": """select n, sum(m) over w, min(word) over w, count(*) over (w range current row)
        from t1 x1 window w as (order by n nulls first)""",
    "neighbours of equal records": f"""select n, row_number() over w, ntile(4) over w, lag(m, 2, 9) over w,
        lead(word) over w, lag(m, -2) over w, lag(m ignore nulls) over w, lead(m ignore nulls) over w
        from s1 x1 {W}""",
    "frames": f"""select sum(m) over (w rows between 2 preceding and 1 following),
        sum(m) over (w rows between unbounded preceding and 2 preceding),
        max(m) over (w rows between unbounded preceding and 2 following),
        count(m) over (w rows between 2 following and unbounded following),
        last_value(m ignore nulls) over (w rows between 2 preceding and unbounded following),
        count(distinct m) over (w rows 3 preceding), median(m) over (w rows 3 preceding),
        nth_value(m, 2) over (w rows between unbounded preceding and unbounded following)
        from t1 x1 {W}""",
    "limits": """select n, m, rank() over (order by n) as r, sum(m) over (order by n) as s,
        dense_rank() over (order by m) as d from t1 x1 qualify r <= 3 and d < 3""",
    "grouping sets": """select id, n, sum(id) as s, rank() over (partition by grouping(id, n) order by s),
        lag(id) over w, max(id) over w from t1 x1 group by rollup (id, n)
        window w as (order by grouping(id, n), id desc, n)""",
}


@pytest.fixture
def small_steps(monkeypatch):
    monkeypatch.setattr(OverRows, "step_rows", 1)
    monkeypatch.setattr(over_rows, "_ROWS_PER_CHANGE", 0)
    monkeypatch.setattr(due_results, "CHUNK_ROWS", 2)


@pytest.mark.parametrize("sql", SHAPES.values(), ids=SHAPES)
def test_results_equal_duckdb_under_changes_and_crashes(sql, small_steps):
    for run in (Run(seed, sql) for seed in range(2)):
        run.run()
        assert run.row_count


@dataclass
class Sale:
    day: date
    at: datetime
    price: Decimal
    weight: float | None
    tags: list[str]


def test_values_of_each_type_equal_duckdb():
    sql = """select day, sum(price) over w, avg(price) over w, round(stddev(weight) over w, 9),
        sum(weight) over w, epoch(max("at") over w), epoch("at" - lag("at") over w), lead(tags) over w,
        first_value(price) over w, arg_max(day, weight) over w, bool_and(weight > 1) over w,
        string_agg(day, '+' order by day) over (w rows 1 preceding)
        from sales window w as (order by day)"""
    noon = datetime(2026, 3, 1, 12, tzinfo=UTC)
    sales = [
        Sale(date(2026, 3, n), noon + timedelta(hours=n * n), Decimal(n) / 4, x, ["a"] * n)
        for n, x in ((3, 2.5), (1, None), (4, 0.25), (2, 8.0))
    ]
    app = fl.App("shop")
    app.table("sales", key=str, value=Sale)
    view = app.view("report", sql)
    given = ", ".join("(?, ?::timestamptz, ?::decimal(9, 2), ?::double, ?)" for _ in sales)
    values = [str(x) if type(x) is datetime else x for one in sales for x in astuple(one)]
    sql = f'with sales(day, "at", price, weight, tags) as (values {given}) {sql} order by day'
    with app.test() as t:
        for one in sales:
            t.send("sales", one, key=str(one.day))
        assert rows(view) == database().execute(sql, values).fetchall()


@pytest.mark.parametrize("value", ["max(code::int)", "round(var_pop(code::double)"])
def test_a_row_that_fails_is_left_out_until_it_is_corrected(value):
    app = shop()
    value += " over (order by total)" + ")" * value.startswith("round")
    sql = f"select total, rank() over (order by total), {value} from orders"
    view = app.view("report", sql, on_error="skip")
    with app.test() as t:
        for total, code in (1, "0"), (2, str(nan)), (3, "0"):
            t.send("orders", Order("ada", total, code), key=str(total))
        assert rows(view) == [(1, 1, 0), (3, 2, 0)]
        t.send("orders", Order("ada", 2, "0"), key="2")
        assert rows(view) == [(1, 1, 0), (2, 2, 0), (3, 3, 0)]


def test_a_new_view_is_backfilled_and_keeps_the_keys_of_its_table():
    with shop().test() as t:
        fill(t)
        app = shop()
        sql = "select sum(total) over (partition by customer order by total) as s from orders"
        view = app.view("report", sql, backfill=True)
        t.deploy(app)
        sums = {key: row["s"] for key, row in t.table(view).items()}
        assert sums == {"o1": 42, "o2": 5, "o3": 12, "o4": 1}


@pytest.mark.parametrize(
    ("function", "hint"),
    [
        ("lag(total) over ()", "ORDER BY"),
        ("sum(total) over (rows 1 preceding)", "ORDER BY"),
        ("lag(total, total) over (order by total)", "constant"),
        ("ntile(0) over (order by total)", "1 or more"),
        ("lead(total, 1001) over (order by total)", "aggregate the rows"),
        ("lag(total, 2 ignore nulls) over (order by total)", "must be 1"),
        ("rank(order by code) over (order by total)", "leave it out"),
        ("first_value(total order by code) over (order by total)", ""),
        ("sum(total) over (order by total range 2 preceding)", "use ROWS"),
        ("sum(total) over (order by total groups 2 preceding)", "ROWS or RANGE"),
        ("sum(total) over (order by total rows 2 preceding exclude ties)", "leave it out"),
        ("sum(total) over (order by total range between current row and unbounded following)", "reverse"),
        ("count(distinct code) over (order by total)", "row_number()"),
        ("nth_value(code, 2) over (order by total rows between current row and unbounded following)", "lead()"),
    ],
)  # fmt: skip
def test_what_it_cannot_compute_is_refused(function, hint):
    with pytest.raises(UnsupportedSqlError, match=r"line \d") as refused:
        shop().view("report", f"select {function} from orders")
    assert hint in refused.value.hint


# The operator


class CountingStore(MemoryStore):
    read_count = 0

    def get(self, key):
        self.read_count += 1
        return super().get(key)

    def scan(self, begin, end):
        self.read_count += 1
        for one in super().scan(begin, end):
            self.read_count += 1
            yield one


class Driver:
    """The operator of a view over the totals of one partition, without a cache."""

    def __init__(self, items, tail=""):
        app = shop()
        app.view("report", f"select {items} from orders window w as (order by total) {tail}")
        [self.node] = [x for x in all_steps(app.topology()) if isinstance(x, OverRowsNode)]
        self.serde, self.store = self.node.parents[0].row_serde, CountingStore()
        self.totals, self.shown, self.emitted_count = {}, {}, 0
        self.restart()

    def restart(self):
        options = {"decode_row": self.serde.decode, "on_failure": None, "cache_entries": 0}
        self.operator = OverRows("over", self.store, self.node.rules, **options)

    def set(self, name, total):
        old, self.totals[name] = self.totals.get(name), total
        both = (None if x is None else self.serde.encode((name, x)) for x in (old, total))
        self.operator.process([(b"k", (*both, name.encode(), 1), 1, None, 1)])

    def commit(self, due_limit=0):
        updates = self.operator.take_due(due_limit) if self.operator.due and due_limit else []
        for _, (old, new, identity, _), *_ in updates + commit(self.operator, self.store):
            assert self.shown.pop(identity, None) == old
            self.shown |= {} if new is None else {identity: new}
            self.emitted_count += 1

    def settle(self):
        self.commit()
        while self.operator.due is not None:
            self.commit(1_000)
        return self.shown


@pytest.mark.parametrize(
    ("items", "tail", "total", "changed_count"),
    [
        ("sum(total) over w", "", 1.0, 1),
        ("rank() over w, avg(total) over (w rows 3 preceding)", "", 1.0, 1),
        ("lag(total) over w", "", 0.5, 2),
        ("lead(total) over w", "", 0.5, 2),
        ("max(total) over w, first_value(total) over w", "", 0.5, 1),
        ("total", "qualify rank() over w <= 3", 0.5, 0),
        ("total", "qualify dense_rank() over w <= 3", 0.0, 4),
    ],
)
def test_the_cost_of_a_change_does_not_grow_with_the_partition(items, tail, total, changed_count):
    """`total`: where the new row is, as a share of all rows."""
    costs = []
    for size in 40, 400:
        driver = Driver(items, tail)
        for at in range(size):
            driver.set(str(at), 2 * at + 2)
        driver.settle()
        driver.restart()
        driver.store.read_count = driver.emitted_count = 0
        driver.set("new", int(2 * size * total) + 3 * bool(total))
        driver.settle()
        assert driver.emitted_count == changed_count
        costs.append(driver.store.read_count)
    assert costs[0] == costs[1] < 50


def test_a_long_sweep_takes_bounded_steps_and_outlasts_restarts(monkeypatch):
    driver = Driver("sum(total) over w")
    for at in range(200):
        driver.set(str(at), at + 2)
    before = dict(driver.settle())
    monkeypatch.setattr(OverRows, "step_rows", 20)
    driver.set("0", 1)
    driver.commit()
    while driver.operator.due is not None:
        driver.restart()
        driver.operator.take_due(20)  # This is lost with the worker.
        assert driver.operator.dirty_count() <= 25
        driver.restart()
        driver.commit(20)
        assert len(driver.shown) == 200
    assert all(driver.shown[name] != row for name, row in before.items())
    assert len(list(driver.store.scan(b"", None))) == 400


@pytest.mark.parametrize(
    "items",
    [
        "rank() over w, lag(total, 3) over w, sum(total) over (w rows between unbounded preceding and 2 preceding)",
        "max(total) over w, count(*) over (w range current row), lead(total, 3) over w",
        "sum(total) over w, min(total) over (w rows between 2 following and unbounded following)",
    ],
)  # fmt: skip
def test_changes_amid_sweeps_give_the_rows_of_a_fresh_start(items, small_steps):
    random, driver = Random(0), Driver(items)
    driver.operator.cache_entries = 64
    for _ in range(12):
        for _ in range(20):
            for _ in range(random.choice((0, 1, 1, 5))):
                driver.set(str(random.randrange(40)), random.choice((None, *range(7))))
            driver.commit(random.choice((0, 2, 9, 30)))
            if random.random() < 0.1:
                driver.restart()
        fresh = Driver(items)
        for name, total in driver.totals.items():
            fresh.set(name, total)
        assert driver.settle() == fresh.settle()


def test_an_erasure_amid_a_sweep_leaves_nothing(small_steps):
    driver = Driver("sum(total) over w")
    for at in range(20):
        driver.set(str(at), at)
    driver.settle()
    driver.set("3", -1)
    driver.commit()
    assert Counter(at[0] for at, _ in driver.store.scan(b"", None))[0xFF]
    driver.operator.erase([at for at, _ in driver.store.scan(b"", None)], 2)
    assert (driver.settle(), list(driver.store.scan(b"", None))) == ({}, [])
