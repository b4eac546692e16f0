"""`forget` in an app with views: what the plan calls erased is in no store, and does not come back."""

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.operators.changing_rows.row_join import JoinRules, RowJoin
from flowlog.streams.queries.texts import key_from_text
from flowlog.streams.state.memory import MemoryStore
from tests.streams.test_app_row_steps import commit
from tests.views.shop import JOINED, REVENUE, Customer, Order, fill, rows, shop

SELF_JOIN = (
    "select a.customer, a.total, b.total as other from orders a join orders b using (customer)"
)
BEST = "select customer, total from orders qualify row_number() over (partition by customer order by total desc) = 1"
OF_STREAMS = {
    "group": "select customer, sum(total) as total from orders group by all",
    "join": f"select o.customer, o.total {JOINED}",
    "left join": "select customer, total from orders o left join customers c on customer = c._key",
    "exists": "select _key as name from customers c where _key in (select customer from orders)",
    "top": BEST,
    "over": "select customer, sum(total) over (partition by customer order by total) from orders",
    "ranks": "select customer, rank() over (partition by customer order by total) from orders",
    "median": "select customer, median(total) as middle from orders group by all",
    "two streams": f"select customer, count(*) as n from ({SELF_JOIN}) group by all",
    "top of two streams": f"select customer, other from ({SELF_JOIN}) qualify"
    " row_number() over (partition by customer order by other) = 1",
}


def holders(t, text=b"ada"):
    tasks = t._worker.session.tasks.running.values()
    stores = (one for task in tasks for one in task.stores.items())
    return {name for name, store in stores if any(text in k + v for k, v in store.scan(b"", None))}


def made(sql, **options):
    app = shop(orders="topic", **options)
    return app, app.view("report", sql, keep_streams=True)


@pytest.mark.thorough
@pytest.mark.parametrize("sql", OF_STREAMS.values(), ids=OF_STREAMS)
def test_the_records_of_a_stream_are_erased_by_the_key_of_their_store(sql):
    app, view = made(sql)
    with app.test(partitions=2) as t:
        fill(t)
        others = [row for row in rows(view) if "ada" not in row]
        assert others != rows(view)
        t.forget("ada")
        assert (rows(view), holders(t)) == (others, set())
        app, view = made(sql, version=2)
        t.deploy(app)
        assert (rows(view), holders(t)) == (others, set())
        t.advance("1m")  # Behind a join, the time says whether a record is new.
        t.send("customers", Customer("fr"), key="ada")
        t.send("orders", Order("ada", 1), key="o9")
        assert [row for row in rows(view) if row not in others] in ([("ada", 1)], [("ada",)])


def test_a_view_that_is_added_later_does_not_get_the_erased_records():
    with shop(orders="topic").test() as t:
        fill(t)
        t.forget("ada")
        app, view = made(OF_STREAMS["left join"], version=2)
        t.deploy(app)
        assert (rows(view), holders(t)) == ([("bob", 5), ("cy", 1)], set())


def test_a_join_of_streams_emits_nothing_for_an_erasure():
    app, view = made(SELF_JOIN)
    view.to("out")
    with app.test() as t:
        fill(t)
        assert len(t.read("out")) == 6
        t.forget("ada")
        t.send("orders", Order("ada", 2), key="o9")
        assert [tuple(one.value.values()) for one in t.read("out")] == [("ada", 2, 2)]


def test_a_view_of_tables_follows_them_and_is_one_line_of_the_plan():
    app = shop()
    view = app.view("report", f"select * from ({REVENUE}) order by total desc limit 1")
    with app.test() as t:
        fill(t)
        steps = [
            (one.action, one.name)
            for one in t.forget("o1")
            if one.action not in ("remove", "remains")
        ]
        assert sorted(steps) == [("erase", "customers"), ("erase", "orders"), ("follow", "report")]
        assert (rows(view), holders(t, b"o1")) == ([("uk", 17)], set())


OF_ROWS = [
    "select _key, country, count(*) as n from customers group by cube (_key, country)",
    "select _key, (select max(_key) from customers d where d.country = c.country) from customers c",
    "select _key, (select min(_key) from customers) as least from customers",
    "select _key from customers where _key > (select min(_key) from customers)",
    "select _key from customers except select country from customers",
    "select _key from customers intersect select lower(_key) from customers",
    "select _key, lag(_key) over w, rank() over w from customers window w as (order by _key)",
    "select _key, min(_key) over (partition by country) from customers",
    "select quantile_disc(_key, 0.1) from customers",
]


@pytest.mark.parametrize("sql", OF_ROWS, ids=range(len(OF_ROWS)))
def test_an_erased_row_of_a_table_leaves_no_trace_in_other_rows(sql):
    def result(erases):
        app, view = made(sql)
        with app.test(partitions=2) as t:
            for name in ("ada", "bob", "cy")[not erases :]:
                t.send("customers", Customer("uk"), key=name)
            if erases:
                assert holders(t) > {"customers"}
                t.forget("ada")
            return rows(view), holders(t)

    assert result(erases=True) == (result(erases=False)[0], set())


OF_RECORDS = {
    "select _key, (select sum(total) from orders where customer = c._key) from customers c": "",
    "select customer from orders intersect select customer from orders where total > 1": "",
    "select customer from orders union select code from orders": "",
    "select customer, sum(total) over (partition by customer) from orders": "",
    "select customer, sum(total) from orders group by rollup (customer)": "report-group-1",
    "select customer, code, sum(total) from orders group by grouping sets (1, 2)": "report",
    "select customer from orders where total > (select count(*) from customers)": "report-join-1",
    "select customer, rank() over (order by total) from orders": "report-over-1",
}
"""With the first store that has the records under other keys than the customer's."""


@pytest.mark.parametrize(("sql", "keeper"), OF_RECORDS.items(), ids=range(len(OF_RECORDS)))
def test_the_records_of_a_stream_are_erased_or_the_plan_says_that_they_stay(sql, keeper):
    app, _ = made(sql)
    with app.test(partitions=2) as t:
        fill(t)
        kept = [one.name for one in t.forget("ada") if one.action == "keep"]
        assert kept[:1] == ([keeper] if keeper else [])
        assert keeper in holders(t) if keeper else not holders(t)


def test_a_key_of_another_type_is_told_the_type_of_a_group_that_may_be_null():
    app = fl.App("shop")
    app.topic("orders", value=Order)
    view = app.view("report", "select nullif(total, 0), count(*) from orders group by 1")
    with app.test() as t:
        t.send("orders", Order("ada", 5))
        with pytest.raises(FlowlogError, match="no table has keys") as refused:
            t.forget("5")
        assert refused.value.hint == "their keys are bigint or null"
        t.forget(5)
        assert rows(view) == []


def test_the_name_of_a_view_chooses_its_stores():
    app, view = made(REVENUE)
    with app.test() as t:
        fill(t)
        t.forget("ada", tables=["customers"])
        assert holders(t) == {"report-join-1"}
        t.send("customers", Customer("uk"), key="ada")
        t.forget("ada", tables=[view])
        assert rows(view) == [("uk", 5), (None, 1)]
        t.send("orders", Order("ada", 2), key="o9")  # Her row in customers was not chosen.
        assert rows(view) == [("uk", 7), (None, 1)]


def test_the_plan_does_not_call_erased_what_is_under_a_key_of_several_values():
    app, _ = made(f"select o.total {JOINED} and o.code = c.country")
    with app.test() as t:
        fill(t)
        [step] = [one for one in t.forget("ada") if one.name == "report-join-1"]
        assert (step.action, holders(t)) == ("keep", {"report-join-1"})


def test_a_total_over_a_join_follows_it():
    app, view = made(f"select sum(o.total) as total {JOINED}")
    with app.test() as t:
        fill(t)
        t.forget("ada")
        assert (rows(view), holders(t)) == ([(6,)], set())


def test_a_stream_except_a_table_is_refused():
    app, _ = made("select customer from orders except select country from customers")
    with app.test() as t, pytest.raises(FlowlogError, match="report has the records of orders"):
        t.forget("ada")


def test_records_that_are_merged_with_the_rows_of_a_table_are_refused():
    app, view = made("select customer from orders union all select _key from customers")
    with app.test() as t:
        fill(t)
        for tables in None, [view]:
            with pytest.raises(FlowlogError, match="report has the records of orders"):
                t.forget("ada", tables=tables)
        [step] = [x for x in t.forget("ada", tables=["customers"]) if x.name == "report"]
        assert step.detail.endswith("it keeps what it has of the records of orders")
        assert rows(view).count(("ada",)) == 2


@pytest.mark.parametrize("total", ["o.total", "nullif(o.total, 1)"])
def test_the_command_finds_a_number_as_a_key(total):
    sql = f"select count(*) as n from orders o join orders p on {total} = p.total group by {total}"
    plan = plan_forget(
        made(sql)[0].topology(), "30", lambda x: key_from_text(x.state_key_serde, "30")
    )
    assert {plan.request.tables[name] for name in ("report", "report-join-1")} == {b"30"}


def test_a_join_also_erases_the_records_that_wait_for_their_matches(monkeypatch):
    monkeypatch.setattr(RowJoin, "step_rows", 1)
    store, rules = MemoryStore(), JoinRules("inner", record_sides=(0,))
    join = RowJoin("join", store, rules, on_failure=None, cache_entries=0)

    def add(side, names):
        join.process([(b"k", (None, x, x, 1), 1, None, 1) for x in names], side)
        return commit(join, store)

    add(1, [b"row %d" % at for at in range(40)])
    updates = add(0, [b"first", b"second"])
    assert join.due is not None
    join.erase([at for at, _ in store.scan(b"", None)], 2)
    updates += commit(join, store)
    while join.due is not None:
        updates += join.take_due(50) + commit(join, store)
    assert sum((new is not None) - (old is not None) for _, (old, new, _, _), *_ in updates) == 0
    assert len(list(store.scan(b"", None))) == 40
