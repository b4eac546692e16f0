"""A view's decimals in SQLite."""

import sqlite3
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.views.shop import Order


def run(folder, *prices):
    app = fl.App("shop")
    lines = "".join(f"c{at},1,{price}\n" for at, price in enumerate(prices))
    (path := folder / "orders.csv").write_text("customer,total,price\n" + lines)
    app.source("orders", fl.io.files(path, value=Order, settle="0s"))
    sql = "select customer, sum(price)::decimal(20, 2) as due from orders group by all"
    app.view("due", sql).to(fl.io.sql(f"sqlite:///{folder}/shop.db", table="due"))
    app.run_once()
    return query(folder, "select due from due order by due")


def query(folder, sql):
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None)) as db:
        return [one for (one,) in db.execute(sql)]


def test_they_sort_as_numbers(tmp_path):
    assert run(tmp_path, "169.60", 2**53 + 1, "99.64") == [99.64, 169.6, 2**53 + 1]


@pytest.mark.thorough
def test_no_digit_is_lost_in_silence(tmp_path):
    with pytest.raises(FlowlogError, match="15 digits"):
        run(tmp_path, "90071992547409.93")


@pytest.mark.thorough
def test_a_text_column_as_earlier_releases_made_it_keeps_all_digits(tmp_path):
    query(tmp_path, "create table due (customer text primary key, due text)")
    assert run(tmp_path, "90071992547409.93") == ["90071992547409.93"]
