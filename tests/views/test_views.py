"""What the generated queries do not show: keys, types, steps, refusals and edits."""

import enum
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from math import isnan

import pytest

import flowlog as fl
from flowlog.cli.apps.topology import as_text
from flowlog.errors import ConfigError, FlowlogError
from flowlog.io.writing.columns import layout_of
from flowlog.running.shipping import pack_app, unpack_app
from flowlog.streams.api.stream import Stream
from flowlog.streams.runtime.reporting.graph import graph_of
from flowlog.streams.topology.code.batch_plan import plan_batches
from flowlog.streams.topology.identity.step_digests import StepDigests
from flowlog.views.expressions import UnsupportedSqlError


@dataclass
class Order:
    customer: str
    total: int
    rating: int | None = None


@dataclass
class Customer:
    country: str
    city: str | None = None


@dataclass
class Click:
    page: str
    ms: int


REVENUE = """
    select c.country, sum(o.total) as total
    from orders o, customers c where o.customer = c._key and o.total > 0
    group by all"""


def shop(sql=None, **options):
    app = fl.App("shop")
    app.table("orders", value=Order)
    app.table("customers", value=Customer)
    app.topic("clicks", value=Click)
    return app, sql and app.view("view", sql, **options)


def fill(t):
    t.send("customers", Customer("NO", "Oslo"), key="ann")
    t.send("customers", Customer("SE"), key="bob")
    t.send("orders", Order("ann", 5, 1), key="1")
    t.send("orders", Order("ann", 7), key="2")
    t.send("orders", Order("bob", 1), key="3")
    for ms in 10, 10, 40:
        t.send("clicks", Click("home", ms), key="ann")


def rows(view):
    return dict(view.local.items())


def result(sql, **options):
    app, view = shop(sql, **options)
    with app.test(partitions=3) as t:
        fill(t)
        return rows(view)


def steps(app):
    parts = app.topology().describe()["sub_topologies"]
    return [(x["kind"], x["name"]) for part in parts for x in part["steps"] if "view" in x["name"]]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (REVENUE, {"NO": ["NO", 12], "SE": ["SE", 1]}),
        ("select total from orders where total > 5", {"2": [7]}),
        ("select _key, total from orders where total > 5", {"2": ["2", 7]}),
        (
            "select city from orders join customers c on customer = c._key where total = 5",
            {"1": ["Oslo"]},
        ),
        (
            "select city, count(*) from customers group by 1",
            {"Oslo": ["Oslo", 1], "\\N": [None, 1]},
        ),
        ("select rating r, count(*) from orders group by r", {1: [1, 1], "\\N": [None, 2]}),
        (
            "select page, ms from clicks group by all having count(*) > 1",
            {("home", 10): ["home", 10]},
        ),
        ("select _key, max(ms) from clicks group by _key", {"ann": ["ann", 40]}),
        ("select count(*), sum(ms) from clicks where ms > 99", {"all": [0, None]}),
        ("select distinct on (page) ms from clicks order by ms desc", {"home": [40]}),
        ("select total from orders order by total desc limit 1 offset 1", {"1": [5]}),
        (
            "select sum(total) as total from orders group by customer having total > 7",
            {"ann": [12]},
        ),
        (
            "select * exclude (rating) replace (n as total) from orders"
            " join (select customer, count(*) n from orders group by all) using (customer) where n = 1",
            {"3": ["bob", 1, 1]},
        ),
        (
            "select customer from (from orders where total = 1) natural full join"
            " (select _key as customer from customers where false) group by all",
            {"bob": ["bob"]},
        ),
    ],
)
def test_a_table_has_the_key_of_its_groups_or_its_source(sql, expected):
    assert {key: list(row.values()) for key, row in result(sql).items()} == expected


def test_not_in_takes_a_subquery_that_leaves_out_null():
    sql = "select total from orders where total not in (select rating from orders where rating is not null)"
    assert result(sql) == {"1": {"total": 5}, "2": {"total": 7}}


@pytest.mark.parametrize(
    "sql",
    [
        "select total from orders where total > (select avg(total) from orders)",
        "select total from orders qualify total > avg(total) over ()",
        "select total from orders qualify count(*) over (partition by rating) = 2",
        "select total from orders where total not in (select rating from orders where total < 6 and customer = 'ann') and total > 1",
        "select total from orders left join (values ('ann', 1), ('cy', 2)) v(customer, n) using (customer) where n = 1",
    ],
)
def test_a_comparison_with_other_rows_keeps_the_keys_of_the_table(sql):
    assert result(sql)["2"] == {"total": 7}


def test_a_view_with_a_total_can_be_joined_without_an_equality():
    app, _ = shop("select sum(total) as spent from orders")
    shares = app.view("shares", "select 13 * total // spent as share from orders, view")
    with app.test(partitions=2) as t:
        fill(t)
        assert rows(shares) == {"1": {"share": 5}, "2": {"share": 7}, "3": {"share": 1}}


def test_a_subquery_with_several_rows_fails_the_row_that_takes_its_value():
    sql = "select (select total from orders where customer = c._key) as total from customers c"
    app, view = shop(sql, on_error=fl.dlq())
    with app.test() as t:
        fill(t)
        assert rows(view) == {"bob": {"total": 1}}
        assert "has 2 rows" in str(t.dead_letters()[0])
        t.send("orders", None, key="1")
        assert rows(view) == {"ann": {"total": 7}, "bob": {"total": 1}}


def test_duplicates_stay_duplicates():
    found = result(
        "select country from clicks k join customers c on k._key = c._key", keep_streams=True
    )
    assert list(found.values()) == [{"country": "NO"}] * 3


def test_a_total_has_its_row_before_the_first_input():
    app, view = shop("select count(*) as n from orders join customers c on customer = c._key")
    with app.test(partitions=2) as t:
        t.commit()
        assert rows(view) == {"all": {"n": 0}}
        t.send("customers", Customer("NO"), key="ann")
        assert rows(view) == {"all": {"n": 0}}
        t.send("customers", None, key="ann")
        assert rows(view) == {"all": {"n": 0}}


def test_a_total_of_a_view_that_stays_empty_has_its_row():
    app, _ = shop("select * from customers where country = 'SE'")
    app.view("same", "select * from view")
    total = app.view("total", "select count(*) as n from same")
    with app.test(partitions=2) as t:
        t.send("customers", Customer("NO"), key="ann")
        assert rows(total) == {"all": {"n": 0}}
        t.send("customers", Customer("SE"), key="ann")
        assert rows(total) == {"all": {"n": 1}}


def test_columns_are_named_as_in_duckdb_but_never_after_an_alias():
    [row] = result(
        "select O.Customer, customer, SUM(o.total), count(*), 1 from orders o where total = 1 group by 1"
    ).values()
    assert list(row) == ["customer", "customer_1", "sum(total)", "count_star()", "column5"]


def test_a_view_of_a_stream_is_one_step_and_keeps_the_keys():
    app, view = shop("select upper(page) as page from (from clicks where ms > 10) where ms < 99")
    view.to("out")
    assert (type(view), steps(app)) == (Stream, [("map", "view")])
    with app.test() as t:
        fill(t)
        assert [(one.key, one.value) for one in t.read("out")] == [("ann", {"page": "HOME"})]


@pytest.mark.parametrize(
    ("key", "kinds"),
    [("page", ["filter", "group by", "aggregate"]), ("_key", ["filter", "aggregate"])],
)
def test_groups_of_a_stream_have_the_steps_of_decorators_and_take_batches_as_columns(key, kinds):
    app, _ = shop(f"select {key}, sum(ms), avg(ms) / 2 from clicks where ms > 0 group by {key}")
    topology = app.topology()
    assert [kind for kind, _ in steps(app)] == kinds
    own = [x for x in topology.sub_topologies if not x.sources[0].node.mirrors_topic]
    assert all(plan_batches(topology, one) for one in own)


def test_a_cte_that_is_used_twice_is_computed_once():
    sql = """with spent as (select customer, sum(total) as total from orders group by all)
        select customer from spent where total = (select max(total) from spent)"""
    plan = shop(sql)[0].topology().describe()["views"][0]["plan"]
    assert plan.count("sum(orders.total)") == 1
    assert result(sql) == {"ann": {"customer": "ann"}}


@dataclass
class Sale:
    price: Decimal
    sold: datetime
    share: float


def test_rows_keep_their_types_through_views_and_restores_and_sinks_see_them():
    app = fl.App("shop")
    app.table("sales", value=Sale)
    app.view("days", "select sold::date as day, price, max(share) as share from sales group by all")
    view = app.view("view", "select * from days where price > 1")
    with app.test() as t:
        t.send(
            "sales", Sale(Decimal("1.50"), datetime(2026, 1, 2, tzinfo=UTC), float("nan")), key="a"
        )
        t.restart(wipe_state=True)
        row = view.local[date(2026, 1, 2), Decimal("1.500")]
    assert (row["day"], row["price"], isnan(row["share"])) == (
        date(2026, 1, 2),
        Decimal("1.5"),
        True,
    )
    run = fl.io.SinkRun(
        id="id",
        topic="view",
        partitions=[0],
        key_type=view._node.key_serde.type,
        value_type=view._node.value_serde.row_type,
        is_table=True,
        key_names=view._node.key_serde.key_names,
    )
    columns = [(one.name, one.kind, one.is_key) for one in layout_of(run).columns]
    assert columns == [("day", "date", True), ("price", "decimal", True), ("share", "float", False)]


class Country(enum.Enum):
    NO, SE = "NO", "SE"


@dataclass
class Revenue:
    country: str
    total: float


@dataclass
class ByCountry:
    country: Country
    total: int


def test_rows_may_be_of_a_class_that_fits():
    assert result(REVENUE, value=Revenue)["NO"] == Revenue("NO", 12.0)
    assert result(REVENUE, value=ByCountry)["NO"] == ByCountry(Country.NO, 12)
    for sql, reason in {
        "select country from customers": "has total",
        "select city as country, 1 as total from customers": "may be NULL",
        "select country, country as total from customers": "is varchar",
    }.items():
        with pytest.raises(UnsupportedSqlError, match=reason):
            shop(sql, value=Revenue)


def inverse(total: int) -> int:
    return 70 // (total - 1)


def doubled(total: int) -> int:
    return 2 * total


def test_a_row_whose_function_fails_is_a_dead_letter_and_is_not_taken_back():
    sql = "select sum(inverse(total)) as n from orders"
    app, view = shop(sql, functions=[inverse], on_error=fl.dlq())
    with app.test() as t:
        fill(t)
        assert len(t.dead_letters()) == 1
        t.send("orders", None, key="3")
        assert rows(view) == {"all": {"n": 17 + 11}}


def test_a_view_reads_tables_and_steps_of_python_and_they_read_it():
    app, _ = shop()
    app.table(app.topics["clicks"], agg=fl.agg(ms=fl.sum("ms")), name="time-spent")
    view = app.view(
        "view", 'select ms, country from shop."time-spent" t join customers using (_key)'
    )
    counts = view.by(lambda row: row["country"], name="by", key=str).count(name="counts")
    with app.test(partitions=2) as t:
        fill(t)
        assert (rows(view), rows(counts)) == ({"ann": {"ms": 60, "country": "NO"}}, {"NO": 1})


@pytest.mark.thorough
@pytest.mark.parametrize(
    "sql",
    [
        REVENUE,
        "select _key, total from orders",
        "select total from orders",
        "select count(*) from orders where total > 1",
        "select page, count(*) from clicks where ms > 10 group by page",
        "select count(*) from orders join customers c on customer = c._key",
        "select a.total, b.rating from orders a join customers c on a.customer = c._key join orders b on b.customer = c._key",
        "select total from orders o where total = (select max(total) from orders where customer = o.customer)",
        "select customer, rating, median(total) from orders group by rollup (customer, rating)",
        "select total / sum(total) over (partition by city) from orders join customers c on customer = c._key",
        "select n, count(total) from range(12) r(n) left join orders on total = n group by n",
        "select total from orders where total > (select avg(total) from orders) except select rating from orders",
    ],
)
def test_a_view_that_is_added_later_is_backfilled(sql):
    expected = result(sql)
    with shop("select page, count(*) from clicks group by page")[0].test(partitions=3) as t:
        fill(t)
        app, _ = shop("select page, count(*) from clicks group by page")
        view = app.view("later", sql, backfill=True)
        t.deploy(app)
        assert rows(view) == expected


@pytest.mark.parametrize(
    ("sql", "text", "hint"),
    [
        ("select total\nfrom order_s", "line 2, column 6: shop has no topic", '"orders"'),
        ("select totl from orders", "column 8: there is no column totl", "total"),
        ("select from from", "syntax error", "flowlog sql"),
        ("delete from orders", "one query", "SELECT"),
        ("select _key from orders, customers", "ambiguous", "orders._key"),
        ("select total from orders group by customer", "total is not in GROUP BY", "min()"),
        ("select sum(max(total)) from orders", "MAX(total) cannot be here", "subquery"),
        ("select max(total) as m, sum(m) from orders", "m is computed after", "HAVING"),
        ("select product(total) from orders", "no function product", "fl.agg"),
        ("select 1 from orders, customers", "no equality", "a.region"),
        (
            "from orders a where exists (from orders where total > a.total)",
            "no equality",
            "a.region",
        ),
        ("from clicks where ms > (select avg(ms) from clicks)", "every record of", "keep_streams"),
        ("select sum(ms) over (partition by page) from clicks", "every record of", "keep_streams"),
        ("from clicks join orders on page = customer", "every record of clicks", "keep_streams"),
        ("select page from clicks union all select city from customers", "forever", "keep_streams"),
        ("from clicks limit 3", "LIMIT 3", "ORDER BY"),
        ("from orders order by 1 fetch first 3 rows with ties", "WITH TIES", "leave it out"),
        ("from orders o full join lateral (select o.total) on true", "LATERAL", "left join"),
        ("from orders where (total, rating) not in (select 1, total from orders)", "IN", "EXISTS"),
        ("select row_number() over (order by ms) from clicks", "every record of", "keep_streams"),
        ("from clicks qualify rank() over (order by ms) < 3", "every record of", "keep_streams"),
        ("select 1 from orders group by rollup (1)", "a constant", "subquery"),
        ("select grouping(total) from orders group by rollup (rating)", "not in GROUP BY", "add"),
        (f"select 1 from orders group by cube ({'total, ' * 6} rating)", "CUBE", "at most 64"),
        ("from orders except all from orders", "EXCEPT ALL", "leave out ALL"),
        ("select sum(total) over w from orders", "OVER w", "WINDOW w AS"),
        (
            "select sum(total) over (w partition by 1) from orders window w as (partition by rating)",
            "OVER",
            "already",
        ),
        ("select sum(sum(total) over ()) over () from orders", "OVER", "subquery"),
        ("select sum(total) over () in (select total from orders) from orders", "OVER", "subquery"),
        (
            "select (select max(total) from orders), count(*) from orders group by all",
            "ALL",
            "list",
        ),
        ("from (values (1)) v(total)", "only constants", "FROM"),
        ("from orders, (values (1), (2, 3))", "VALUES", "same number"),
        ("from orders using sample 5", "SAMPLE", "filter"),
        ("with recursive a as (from orders) from a", "RECURSIVE", "Python"),
        ("from orders a positional join orders b", "POSITIONAL", "inner"),
        ("from orders, range(1000000)", "RANGE", "at most 100000"),
        ("from orders left join range(total) r(i) on i > 1", "RANGE", "ON true"),
        ("select unnest(range(total)), unnest(range(rating)) from orders", "UNNEST", "one list"),
        ("select unnest(range(total)) as i from orders where i > 1", "UNNEST", "into FROM"),
        ("select unnest(total) from orders", "UNNEST", "takes a list"),
        ("select list(total) from (from orders order by rating)", "needs an order", "order by"),
        (
            "select list(total) over (order by rating rows 1 preceding) from orders",
            "an order",
            "by",
        ),
        ("select list(total) over w from orders window w as (order by rating)", "an order", "by"),
        ("pivot orders on customer using sum(total)", "PIVOT", "with IN"),
        (
            """from orders a left join orders b on a.total = b.total
            and exists (from orders where total = a.rating and rating = b.rating)""",
            "EXISTS",
            "only one side",
        ),
        ("from read_csv('a')", "READ_CSV", "subqueries"),
        (
            "from orders o where exists (from orders where total = o.total union from orders)",
            "outer query",
            "UNION",
        ),
        (
            """select (select count(*) from orders where customer = page and total < ms)
            from (from clicks order by page limit 1)""",
            "outer query",
            "join a subquery",
        ),
        ("from raw", "no declared fields", "TypedDict"),
    ],
)
def test_a_refusal_has_a_place_and_advice_and_leaves_the_app_as_it_was(sql, text, hint):
    app, _ = shop()
    app.topic("raw", value=dict)
    before = app.topology().describe()
    with pytest.raises(UnsupportedSqlError, match=r"^view view: line \d") as refused:
        app.view("view", sql)
    assert (text in str(refused.value), hint in refused.value.hint) == (True, True), refused.value
    assert app.topology().describe() == before


def test_the_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "sqlglot", None)
    with pytest.raises(ConfigError, match="needs the package sqlglot"):
        shop(REVENUE)


PINNED = """\
view view
  plan 1: c1 as country varchar, c2 as total hugeint; a table by (c1)
    select customers.country as c1, c3 as c2
      group by (customers.country) with (sum(orders.total) as c3)
        inner join on orders.customer = customers._key
          where orders.total > 0
            table orders(customer varchar not null, total bigint not null)
          table customers(_key varchar not null, country varchar not null)
  store view-join-1 keeps each row of both inputs
  store view keeps a row for each group
  store view-groups keeps a row for each group
  gathered in one task
"""


def test_the_plan_and_the_bounds_are_shown_and_depend_on_no_library():
    """If this changes, every stored view of this shape needs a rebuild; see `plan_text`."""
    topology = shop(REVENUE)[0].topology()
    assert as_text(topology.describe()).endswith(PINNED)
    assert [one.plan.splitlines()[0] in PINNED for one in graph_of(topology).views] == [True]


def test_reformatting_changes_nothing():
    other = """SELECT who.COUNTRY, Sum(x.Total) AS total -- by country
        FROM Orders AS x INNER JOIN customers who ON (x.customer = who._key) WHERE x.total > 0 GROUP BY 1;"""
    (app, _), (again, view) = shop(REVENUE), shop(other)
    assert StepDigests(app.topology()).parts == StepDigests(again.topology()).parts
    with app.test() as t:
        fill(t)
        t.deploy(again)
        t.send("orders", None, key="1")
        assert view.local["NO"]["total"] == 7


@pytest.mark.parametrize(
    ("sql", "edited", "function"),
    [
        (REVENUE, REVENUE.replace("> 0", "> 1"), inverse),
        ("select total + 1 from orders", "select total + 2 from orders", inverse),
        ("select sum(ms) from clicks", "select sum(ms + 1) from clicks", inverse),
        ("select sum(f(total + 1)) from orders", "", doubled),
    ],
)
def test_an_edit_is_seen_by_dev_and_refused_by_a_worker(sql, edited, function):
    app, new = (
        shop(sql, functions={"f": inverse})[0],
        shop(edited or sql, functions={"f": function})[0],
    )
    assert (
        StepDigests(app.topology()).parts["step view"]
        != StepDigests(new.topology()).parts["step view"]
    )
    with app.test() as t:
        fill(t)
        with pytest.raises(FlowlogError, match="view"):
            t.deploy(new)


@pytest.mark.thorough
def test_an_app_with_views_can_be_sent_to_worker_processes():
    app, _ = shop(REVENUE)
    app.view("pages", "select page, count(*) from clicks group by all").to("out")
    copy = unpack_app(pack_app(app))
    with copy.test() as t:
        fill(t)
        assert t.read("out")[-1].value == {"page": "home", "count_star()": 3}


@pytest.mark.thorough
def test_a_sink_has_the_columns_of_group_by_as_its_primary_key(tmp_path):
    (tmp_path / "in.jsonl").write_text('{"page": "home", "ms": 3}\n{"page": "home", "ms": 4}\n')
    app = fl.App("shop")
    app.source("clicks", fl.io.files(str(tmp_path / "in.jsonl"), value=Click))
    view = app.view("view", "select page, sum(ms) as ms from clicks group by page")
    view.to(fl.io.sql(f"sqlite:///{tmp_path}/out.db", table="pages"))
    app.run_once()
    with closing(sqlite3.connect(tmp_path / "out.db")) as database:
        assert database.execute("select * from pages").fetchall() == [("home", 7)]
        keys = database.execute("select name from pragma_table_info('pages') where pk").fetchall()
    assert keys == [("page",)]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "sql",
    [
        "select customer, total from orders order by (2) desc limit 1",
        "select customer, total from orders order by ((2)) limit 1",
        "select customer, -total as total from orders order by (total) desc limit 1",
        "select customer, -total as total from orders order by (total + 0) desc limit 1",
        "select distinct on ((1)) customer, total from orders order by (1), (2) desc",
        "select customer, sum(total) as total from orders group by (1)",
        "select customer, rating, sum(total) as total from orders group by ((1), (2))",
        "(select customer, total from orders union all select 'cy', 6 from orders) order by (2) desc limit 1",
    ],
)
def test_parentheses_around_a_position_or_an_alias_mean_nothing(sql):
    import duckdb

    app, view = shop(sql)
    with app.test() as t, duckdb.connect() as connection:
        fill(t)
        connection.execute(
            "create table orders as from (values ('ann', 5, 1), ('ann', 7, null), ('bob', 1, null))"
            " t(customer, total, rating)"
        )
        found = [tuple(row.values()) for row in rows(view).values()]
        assert sorted(found, key=repr) == sorted(connection.sql(sql).fetchall(), key=repr)
