"""A row that an expression fails on gives a letter that a user can read, and act on."""

import json

import pytest

import flowlog as fl
from tests.views.shop import JOINED, Customer, Order, fill, rows, shop

NUMBER = "cast(o.code as int)"
FAILING = {
    "a table's row": f"select {NUMBER} as n from orders o",
    "a join's row": f"select c.country, {NUMBER} + length(c.country) as n {JOINED}",
    "a join's key": f"select o.total from orders o join customers c on {NUMBER} + 1 = length(c.country)",
    "a join's condition": f"select o.total {JOINED} and {NUMBER} < length(c.country)",
    "a group's key": f"select {NUMBER} as n, count(*) as k from orders o group by all",
    "an aggregate": f"select customer, sum({NUMBER}) as n from orders o group by all",
    "a group's row": f"select {NUMBER} as n from (select max(code) as code from orders) o",
    "an order": f"select total from orders o order by {NUMBER} limit 9",
    "a ranked row": f"select {NUMBER} + r as n from (select code, row_number() over"
    " (order by total) as r from orders qualify r < 9) o",
}


@pytest.mark.parametrize("sql", FAILING.values(), ids=FAILING)
def test_the_letter_shows_the_row_and_a_corrected_row_comes_back(sql):
    app = shop(on_error=fl.dlq())
    view = app.view("report", sql)
    with app.test() as t:
        fill(t)
        before = rows(view)
        assert before
        t.send("orders", Order("ada", 30, code="x7"), key="o1")
        letter, *_ = letters = t.dead_letters()
        assert {one.step for one in letters} == {"report"}
        assert "x7" in letter.error
        assert '": "x7"' in json.dumps(json.loads(letter.value))
        assert (letter.key or b"").decode().isprintable()
        assert "write the corrected row" in letter.obstacle
        t.send("orders", Order("ada", 30), key="o1")
        assert rows(view) == before


STALE = {
    "a filter": f"select total from orders o where {NUMBER} >= 0",
    "a group's result": "select max(code)::int as n from orders group by customer",
    "a having": "select count(*) as n from orders group by customer having max(code)::int >= 0",
    **FAILING,
}


@pytest.mark.parametrize("sql", STALE.values(), ids=STALE)
def test_a_failed_row_does_not_keep_its_old_result(sql):
    app = shop(on_error=fl.dlq())
    view = app.view("report", sql)
    with app.test() as t:
        t.send("customers", Customer("uk"), key="ada")
        t.send("orders", Order("ada", 30, code="1"), key="o1")
        assert rows(view)
        t.send("orders", Order("ada", 30, code="x7"), key="o1")
        assert t.dead_letters()
        assert not rows(view)


ERASED = {
    **{name: sql for name, sql in FAILING.items() if name != "a group's row"},
    "a union": f"select sum({NUMBER}) as n from (select '1' as code from customers"
    " union all select code from orders) o",
}


@pytest.mark.parametrize("sql", ERASED.values(), ids=ERASED)
def test_an_erasure_drops_the_letter_of_a_row_under_any_key(sql):
    app = shop(on_error=fl.dlq())
    app.view("report", sql)
    with app.test() as t:
        fill(t)
        t.send("orders", Order("ada", 30, code="x7"), key="o1")
        t.forget("o2")
        t.forget("o1", tables=["customers"])
        assert t.dead_letters()
        t.forget("o1", tables=["orders"])
        assert t.dead_letters() == []


@pytest.mark.parametrize(
    "sql",
    [
        "select checked(code) as n from orders",
        "select sum(checked(code)) as n from orders group by customer",
        f"select checked(o.code) as n {JOINED}",
    ],
)
def test_a_record_of_a_stream_can_be_replayed(sql):
    broken = {"7"}

    def checked(code: str) -> int:
        if code in broken:
            raise ValueError(code)
        return int(code)

    app = shop(orders="topic", on_error=fl.dlq())
    app.view("report", sql, functions=[checked], keep_streams=True).to("out")
    with app.test() as t:
        t.send("customers", Customer("uk"), key="ada")
        t.send("orders", Order("ada", 1, code="7"), key="o1")
        [letter] = t.dead_letters(step="report")
        assert '"code": "7"' in json.dumps(json.loads(letter.value))
        if "join" in sql:
            assert "flowlog app rebuild" in letter.obstacle
            return
        broken.clear()
        t.replay(letter)
        assert [one.value for one in t.read("out")] == [{"n": 7}]


def test_the_letter_of_a_join_by_fields_has_both_rows_and_their_keys():
    app = fl.App("shop", on_error=fl.dlq())
    orders = app.table("orders", value=Order).by(lambda order: order.code, name="by-code")
    customers = app.table("customers", value=Customer).by(lambda one: one.country, name="by-land")

    @app.join(orders, customers)
    def shares(order: Order, customer: Customer) -> int:
        return 100 // order.total

    with app.test() as t:
        t.send("customers", Customer("uk"), key="ada")
        t.send("orders", Order("ada", 0, code="uk"), key="o1")
        [letter] = t.dead_letters(step="shares")
        order, customer = json.loads(letter.value)
        assert (order["total"], customer) == (0, {"country": "uk"})
        assert json.loads(letter.key) == ["o1", "ada"]
        assert "write the corrected row" in letter.obstacle
        t.forget("uk")
        assert t.dead_letters() == []
