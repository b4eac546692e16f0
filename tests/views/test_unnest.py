"""One row that gives several, among failures and erasures. `test_everyday_queries` compares with DuckDB."""

import pytest

import flowlog as fl
from tests.views.shop import Order, fill, rows, shop
from tests.views.test_view_erasure import holders

ITEMS = "select unnest(string_split(code, ',')) as x from orders"
CODES = "select customer, unnest(string_split(code, ',')::int[]) as part from orders"


def test_a_row_whose_list_fails_takes_all_its_rows_back_until_it_is_corrected():
    app = shop(on_error=fl.dlq())
    view = app.view("parts", CODES)
    with app.test() as t:
        for code, parts in ("1,1,2", [1, 1, 2]), ("1,x", []), ("3", [3]):
            t.send("orders", Order("ada", 1, code), key="o1")
            assert rows(view) == [("ada", one) for one in parts]
        [letter] = t.dead_letters()
        assert b"1,x" in letter.value


def test_an_item_of_a_record_that_fails_leaves_the_others():
    app = shop(orders="topic", on_error=fl.dlq())
    view = app.view("sum", f"select sum(x::int) from ({ITEMS})")
    with app.test() as t:
        t.send("orders", Order("ada", 1, "1,x,2"), key="o1")
        assert (rows(view), len(t.dead_letters())) == ([(3,)], 1)


def test_an_item_that_fails_leaves_the_others_and_is_erased_with_its_row():
    app = shop(on_error=fl.dlq())
    view = app.view("parts", f"select x::int from ({ITEMS})")
    with app.test() as t:
        t.send("orders", Order("ada", 1, "1,x,2"), key="o1")
        assert (rows(view), len(t.dead_letters())) == ([(1,), (2,)], 1)
        t.forget("o1")
        assert (rows(view), t.dead_letters()) == ([], [])


def test_a_condition_does_not_fail_for_a_row_without_items():
    app = shop()
    view = app.view("parts", "select i from orders, range(total) r(i) where code::int > 0")
    with app.test() as t:
        t.send("orders", Order("ada", 0, "x"), key="o1")
        t.send("orders", Order("ada", 2, "1"), key="o2")
        assert rows(view) == [(0,), (1,)]


@pytest.mark.parametrize(("orders", "keys"), [("table", ["o1", "o3", "ada"]), ("topic", ["ada"])])
def test_forget_leaves_nothing_of_the_unnested_rows(orders, keys):
    app = shop(orders=orders)
    sql = f"select customer, part from ({CODES}) left join customers c on customer = c._key"
    view = app.view("parts", sql, keep_streams=True)
    with app.test(partitions=2) as t:
        fill(t)
        t.send("orders", Order("ada", 1, "1,2,2"), key="o1")
        assert rows(view).count(("ada", 2)) == 2
        for key in keys:
            t.forget(key)
        assert (rows(view), holders(t)) == ([("bob", 1), ("cy", 1)], set())


def test_an_aggregate_without_an_order_is_sorted_by_its_values():
    app = shop()
    view = app.view("all", "select string_agg(total, ' '), list(distinct customer) from orders")
    with app.test() as t:
        fill(t)
        assert rows(view) == [("1 5 12 30", ["ada", "bob", "cy"])]
