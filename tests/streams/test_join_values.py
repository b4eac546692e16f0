"""A join of streams decodes only the fields that its function reads, and stores the records' JSON."""

from dataclasses import dataclass, field

import pytest

import flowlog as fl


@dataclass
class Place:
    city: str = ""


@dataclass
class Order:
    amount: int
    note: str = ""
    tags: list[str] = field(default_factory=list)
    place: Place = field(default_factory=Place)


def joined(function, **options):
    app = fl.App("shop")
    orders, paid = (app.topic(name, key=str, value=Order) for name in ("orders", "paid"))
    app.join(orders, paid, within="1m", to="out", name="pairs", **options)(function)
    return app


def stored(t):
    [task] = t._worker.running().values()
    return b"".join(value for _, value in task.stores["pairs"].scan(b"", None))


def total(order: Order, payment: Order) -> int:
    return order.amount + payment.amount


@pytest.mark.parametrize(
    "more",
    [
        b'"tags":[],"place":{"city":""}',
        b'"tags":[],"place":{"city":""},"secret":1',
        b'"tags":[],"place":{"city":"","secret":1}',
    ],
)
def test_unread_fields_are_kept_for_later_code_and_undeclared_ones_are_not(more):
    def noted(order: Order, payment: Order) -> str:
        return order.note + payment.note

    with joined(total).test() as t:
        t.send_raw("orders", b'{"amount":1,"note":"by air",%b}' % more, key=b"1", timestamp=0)
        assert b"by air" in stored(t)
        assert b"secret" not in stored(t)
        t.deploy(joined(noted))
        t.send("paid", Order(2, ", paid"), key="1", timestamp=1)
        assert [one.value for one in t.read("out")] == ["by air, paid"]


def test_a_function_that_changes_a_list_gets_a_fresh_value_for_each_pair():
    def tagged(order: Order, payment: Order) -> int:
        order.tags.append("x")
        payment.tags.append("x")
        return len(order.tags) + len(payment.tags)

    with joined(tagged).test() as t:
        with t.backlog():
            for at_ms, topic in enumerate(["orders", "orders", "paid", "paid"]):
                t.send(topic, Order(1), key="1", timestamp=at_ms)
        assert [one.value for one in t.read("out")] == [2] * 4


def test_a_late_record_reaches_its_topic_whole():
    app = joined(total, late="late")
    with app.test() as t:
        for topic in "orders", "paid":
            t.send(topic, Order(1), key="1", timestamp=600_000)
        t.send("orders", late := Order(5, "old", ["a"]), key="2", timestamp=0)
        assert [one.value for one in t.read("late")] == [late]


def test_a_waiting_record_keeps_the_default_that_it_came_with():
    def priced(default):
        @dataclass(slots=True)
        class Price:
            amount: int
            currency: str = default

        app = fl.App("shop")
        orders, paid = (app.topic(name, key=str, value=Price) for name in ("orders", "paid"))

        @app.join(orders, paid, within="1m", to="out")
        def pairs(order, payment) -> str:
            return order.currency

        return app

    with priced("EUR").test() as t:
        t.send_raw("orders", b'{"amount":1}', key=b"1", timestamp=0)
        t.deploy(priced("USD"))
        t.send_raw("paid", b'{"amount":1}', key=b"1", timestamp=1)
        assert [one.value for one in t.read("out")] == ["EUR"]
