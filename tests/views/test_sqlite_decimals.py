"""A view's decimals in SQLite."""

import sqlite3
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.errors import FlowlogError
from tests.views.shop import Order


def run(folder, *prices, digits="20, 2"):
    app = fl.App("shop")
    lines = "".join(f"c{at},1,{price}\n" for at, price in enumerate(prices))
    (path := folder / "orders.csv").write_text("customer,total,price\n" + lines)
    app.source("orders", fl.io.files(path, value=Order, settle="0s"))
    sql = f"select customer, sum(price)::decimal({digits}) as due from orders group by all"
    app.view("due", sql).to(fl.io.sql(f"sqlite:///{folder}/shop.db", table="due"))
    app.run_once()
    return query(folder, "select due from due order by due")


def query(folder, sql):
    with closing(sqlite3.connect(folder / "shop.db", isolation_level=None)) as db:
        return [one for (one,) in db.execute(sql)]


def test_they_sort_as_numbers(tmp_path):
    assert run(tmp_path, "169.60", 2**53 + 1, "99.64") == [99.64, 169.6, 2**53 + 1]


@pytest.mark.thorough
def test_one_that_is_too_long_for_a_number_is_stored_as_text(tmp_path, caplog):
    assert run(tmp_path, "169.60", "90071992547409.93", "99.64") == [
        99.64,
        169.6,
        "90071992547409.93",
    ]
    assert "sorts after all numbers" in caplog.text


@pytest.mark.thorough
def test_four_places_keep_all_their_digits(tmp_path):
    assert run(tmp_path, "123456789012.3456", digits="19, 4") == ["123456789012.3456"]
    assert run(tmp_path, "123456789012345.6789", "1.5", digits="19, 4") == [
        1.5,
        "123456789012345.6789",
    ]
    assert query(tmp_path, "pragma integrity_check") == ["ok"]


@pytest.mark.thorough
def test_no_digit_is_lost_in_silence_in_a_numeric_column_of_the_user(tmp_path):
    query(tmp_path, "create table due (customer text primary key, due NUMERIC)")
    with pytest.raises(FlowlogError, match="15 digits"):
        run(tmp_path, "90071992547409.93")


@pytest.mark.thorough
def test_a_text_column_as_earlier_releases_made_it_keeps_all_digits(tmp_path):
    query(tmp_path, "create table due (customer text primary key, due text)")
    assert run(tmp_path, "90071992547409.93") == ["90071992547409.93"]
