"""Joins on a backlog: each record meets the row as of its own time, whichever way either of them goes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import TopologyError

PARTITIONS = 3
CUSTOMERS = 4


@dataclass
class Order:
    customer: str
    at: int


@dataclass
class Customer:
    id: str = ""
    since: int = 0


def since(order: Order) -> int:
    """Customers change every 100 ms, a bit apart."""
    shift = int(order.customer)
    return (order.at - shift) // 100 * 100 + shift


def customer_rows() -> list[Customer]:
    return [Customer(str(n), at + n) for at in range(0, 2_000, 100) for n in range(CUSTOMERS)]


def orders_of(partition: int) -> list[Order]:
    """Partitions differ in how many records they have for the same time."""
    return [Order(str(at % CUSTOMERS), at) for at in range(150, 1_900, 19 * (partition + 1))]


def work_through(
    app: fl.App, send: Callable[[Any], list[Order]], restarts: int
) -> tuple[list[tuple[int, int]], list[tuple[int, int]]]:
    """What the joined orders say they found, and what they should have found."""
    with app.test(partitions=PARTITIONS) as t:
        for key in "abcdef":  # in all partitions: what a table has at the first start is read first
            t.send(app.topics["customers"], Customer(), key=key, timestamp=0)
            if "rates" in app.topics:
                t.send(app.topics["rates"], 0, key=key, timestamp=0)
        with t.backlog():
            orders = send(t)
            for number in range(restarts):
                t.crash(at=("now", "committed", "flushed")[number % 3])
                t.restart(records=17, wipe_state=number > 1)
        found = [record.value for record in t.read(app.topics["out"])]
    return sorted(found), sorted((order.at, since(order)) for order in orders)


@pytest.mark.parametrize("restarts", [0, 1, 6])
def test_a_stream_behind_a_new_key_meets_the_row_as_of_its_time(restarts: int) -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    customers = app.table("customers", value=Customer)
    out = app.topic("out", value=tuple[int, int])

    @app.join(orders.by(lambda order: order.customer, name="by-customer"), customers, to=out)
    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    def send(t: Any) -> list[Order]:
        for row in customer_rows():
            t.send(app.topics["customers"], row, key=row.id, timestamp=row.since)
        sent = []
        for partition in range(PARTITIONS):
            for order in orders_of(partition):
                t.send(orders, order, partition=partition, timestamp=order.at)
                sent.append(order)
        return sent

    found, expected = work_through(app, send, restarts)
    assert found == expected


@pytest.mark.parametrize("restarts", [0, 1, 6])
def test_a_stream_meets_the_row_as_of_its_time_in_a_table_behind_a_new_key(restarts: int) -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    changes = app.topic("customers", value=Customer)
    out = app.topic("out", value=tuple[int, int])

    @app.table(changes, by=lambda customer: customer.id)
    def customers(_: Customer, row: Customer) -> Customer:
        return row

    @app.join(orders, customers, to=out)
    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    def send(t: Any) -> list[Order]:
        for row in customer_rows():  # a customer's changes are in all partitions
            place = row.since // 100 % PARTITIONS
            t.send(changes, row, partition=place, timestamp=row.since)
        sent = orders_of(0)
        for order in sent:
            t.send(orders, order, key=order.customer, timestamp=order.at)
        return sent

    found, expected = work_through(app, send, restarts)
    assert found == expected


@pytest.mark.parametrize("restarts", [0, 6])
def test_both_sides_are_behind_a_new_key_and_times_lie_in_the_values(restarts: int) -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order, ts="at")
    changes = app.topic("customers", value=Customer, ts="since")
    out = app.topic("out", value=tuple[int, int])

    @app.table(changes, by=lambda customer: customer.id)
    def customers(_: Customer, row: Customer) -> Customer:
        return row

    @app.join(orders.by(lambda order: order.customer, name="by-customer"), customers, to=out)
    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    def send(t: Any) -> list[Order]:
        sent = [order for partition in range(PARTITIONS) for order in orders_of(partition)]
        for number, order in enumerate(sorted(sent, key=lambda order: order.at)):
            t.send(orders, order, partition=number % 7 % PARTITIONS)
        for row in customer_rows():
            t.send(changes, row, partition=row.since // 100 % PARTITIONS)
        return sent

    found, expected = work_through(app, send, restarts)
    assert found == expected


@pytest.mark.parametrize("restarts", [0, 6])
def test_order_holds_through_several_new_keys(restarts: int) -> None:
    """What is joined goes on to another table: each writer waits for those before it."""
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    customers = app.table("customers", value=Customer)
    rates = app.table("rates", value=int)
    out = app.topic("out", value=tuple[int, int])

    @app.join(orders.by(lambda order: order.customer, name="by-customer"), customers)
    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    @app.join(pack.by(lambda found: str(found[0] % 5), name="by-rate"), rates, to=out)
    def bill(found: tuple[int, int], rate: int) -> tuple[int, int]:
        at, since = found
        return at, since if rate == at // 100 else -rate

    def send(t: Any) -> list[Order]:
        for row in customer_rows():
            t.send(app.topics["customers"], row, key=row.id, timestamp=row.since)
        for number in range(20):
            for key in "01234":
                t.send(app.topics["rates"], number, key=key, timestamp=number * 100)
        sent = []
        for partition in range(PARTITIONS):
            for order in orders_of(partition):
                t.send(orders, order, partition=partition, timestamp=order.at)
                sent.append(order)
        return sent

    found, expected = work_through(app, send, restarts)
    assert found == expected


def test_a_stream_is_joined_twice_with_the_same_table() -> None:
    """Tasks then write what they read themselves: they must not wait for each other."""

    @dataclass
    class Sale:
        buyer: str
        seller: str

    app = fl.App("shop")
    sales = app.topic("sales", value=Sale)
    people = app.table("people", value=str)
    out = app.topic("out", value=str)

    @app.join(sales.by(lambda sale: sale.buyer, name="by-buyer"), people)
    def bought(sale: Sale, buyer: str) -> Sale:
        return Sale(buyer, sale.seller)

    @app.join(bought.by(lambda sale: sale.seller, name="by-seller"), people, to=out)
    def sold(sale: Sale, seller: str) -> str:
        return f"{sale.buyer} from {seller}"

    with app.test(partitions=PARTITIONS) as t:
        with t.backlog():
            for name in "abcdef":
                t.send(app.topics["people"], name.upper(), key=name)
            for at in range(100):
                t.send(sales, Sale("abc"[at % 3], "def"[at % 3]), timestamp=at)
        found = [record.value for record in t.read(out)]
    assert sorted(found) == sorted(f"{'ABC'[n % 3]} from {'DEF'[n % 3]}" for n in range(100))


def test_a_time_far_ahead_does_not_hold_up_what_comes_after_the_backlog() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=Order)
    customers = app.table("customers", value=Customer)
    out = app.topic("out", value=tuple[int, int])

    @app.join(orders.by(lambda order: order.customer, name="by-customer"), customers, to=out)
    def pack(order: Order, customer: Customer) -> tuple[int, int]:
        return order.at, customer.since

    with app.test(partitions=PARTITIONS) as t:
        with t.backlog():
            t.send(app.topics["customers"], Customer("1", 0), key="1", timestamp=0)
            t.send(orders, Order("1", 10**13), partition=0, timestamp=10**13)
            for partition in range(PARTITIONS):
                t.send(orders, Order("1", 1), partition=partition, timestamp=1)
        assert len(t.read(out)) == PARTITIONS + 1
        t.send(app.topics["customers"], Customer("1", 2), key="1", timestamp=2)
        t.send(orders, Order("1", 3), partition=1, timestamp=3)
        assert [record.value for record in t.read(out)] == [(3, 2)]


def test_a_table_that_was_empty_at_the_first_start_is_not_read_ahead_after_a_restart() -> None:
    app = fl.App("shop")
    orders = app.topic("orders", value=str)
    prices = app.table("prices", value=int)
    out = app.topic("out", value=int)

    @app.join(orders, prices, to=out)
    def bill(_: str, price: int) -> int:
        return price

    with app.test() as t:
        t.commit()
        t.crash()
        t.send(prices, 1, key="tea", timestamp=1)
        t.send(orders, "one", key="tea", timestamp=2)
        t.send(prices, 3, key="tea", timestamp=3)
        t.restart()
        assert [record.value for record in t.read(out)] == [1]


@pytest.mark.parametrize("own", ["orders", "prices"])
@pytest.mark.parametrize("within", [None, "1s"])
def test_a_join_with_a_topic_that_the_app_writes_is_refused(own: str, within: Any) -> None:
    app = fl.App("app")
    orders, prices = app.topic("orders", value=int), app.topic("prices", value=int)
    app.topic("raw", value=int).filter(bool, name="valid").to(own)

    @app.join(orders, prices if within else app.table(prices), within=within)
    def priced(order: int, price: int) -> int:
        return price

    with pytest.raises(TopologyError, match=f"{own}, which this app writes") as raised:
        app.topology()
    assert "read the step valid" in raised.value.hint
