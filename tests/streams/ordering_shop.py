"""An app with each kind of table behind an aggregate and a topic, for reads with `after=`."""

import asyncio
import threading
from dataclasses import dataclass

import flowlog as fl


@dataclass
class Place:
    customer: str


@dataclass
class Placed:
    customer: str


@dataclass
class Confirm:
    pass


@dataclass
class Visit:
    customer: str


def plus(total: int, count: int) -> int:
    return total + count


def minus(total: int, count: int) -> int:
    return total - count


class OrderingShop:
    """Each order is paid by a call, whose answer is a command to that order. Each table counts orders."""

    def __init__(self, name="shop", partitions=3):
        self.app = app = fl.App(name, partitions=partitions, wait="1s")
        self.may_pay = threading.Event()
        self.may_pay.set()
        self.orders = orders = app.aggregate("orders", state=int)
        self.customers = customers = app.aggregate("customers", state=int)

        def place(count: int, command: Place) -> Placed:
            if not command.customer:
                raise fl.Reject("nobody")
            return Placed(command.customer)

        def add(count: int, event: Placed) -> int:
            return count + 1

        for aggregate in orders, customers:
            aggregate.command(place)
            aggregate.event(add)

        @orders.command
        def confirm(count: int, command: Confirm) -> None:
            return None

        @app.stream(orders.events, concurrency=1000)
        async def pay(event: Placed, ctx: fl.Ctx) -> Placed:
            while not self.may_pay.is_set():  # noqa: ASYNC110 - another thread sets it
                await asyncio.sleep(0.05)
            ctx.execute(orders, ctx.key, Confirm())
            return event

        @app.stream(orders.events)
        def tell_customer(event: Placed, ctx: fl.Ctx) -> None:
            ctx.execute(customers, event.customer, Place(event.customer))

        self.states = orders.states
        self.per_order = app.table(orders.events, name="per_order")(add)
        self.per_customer = app.table(orders.events, name="per_customer", by="customer")(add)
        everyone = self.per_customer.by(lambda _: "all", name="to-all")
        self.total = app.table(everyone, name="total")(plus)
        self.total.undo(minus)
        self.paid = app.table(pay, name="paid", by="customer")(add)
        self.told = customers.states
        self.by_count = self.per_customer.index(name="by-count")
        self.best = self.per_customer.top(1, name="best")

        self.visits = app.topic(f"{name}-visits", key=str, value=Visit)
        visitors = self.visits.by("customer", name="visitors")
        self.per_visitor = visitors.count(name="per_visitor")
        self.daily = visitors.count(name="daily", window=fl.tumbling("36500d"))
        counts = f'select customer, count(*) n from "{self.visits.name}" group by customer'
        self.view = app.view("counts", counts)
        self.gathered = app.view(
            "gathered", "select 'all' as name, sum(n) total from counts group by 1"
        )
