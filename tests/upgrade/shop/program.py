"""The shop's code at each stage."""

import os
import signal
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl

FEATURES = os.environ["SHOP_FEATURES"].split()
calls = Counter()


def crash_point(name):
    """If the test has created the file `name`, one process dies at its tenth call."""
    if (file := Path(os.environ["SHOP_CRASHES"], name)).exists():
        calls[name] += 1
        if calls[name] >= 10:
            with suppress(FileNotFoundError):
                file.unlink()
                os.kill(os.getpid(), signal.SIGKILL)


def sql(table, **options):
    return fl.io.sql(os.environ["SHOP_DATABASE"], table=table, **options)


@dataclass
class Order:
    id: int
    customer: str
    product: str
    quantity: int
    cents: int
    coupon: str


@dataclass
class Euros:
    euros: float = 0.0


@dataclass
class Cents:
    cents: int = 0


@dataclass
class Ship:
    id: int
    product: str
    quantity: int


app = fl.App("shop", version=int(os.environ["SHOP_VERSION"]), partitions=2, on_error=fl.dlq())
orders = app.topic("orders", key=str, value=Order)
shipped = app.aggregate("shipped", state=int)


@shipped.command
def ship(total: int, command: Ship) -> Ship:
    return command


@shipped.event
def has_shipped(total: int, event: Ship) -> int:
    return total + event.quantity


@app.stream(orders)
def dispatch(order: Order, ctx: fl.Ctx) -> None:
    ctx.execute(shipped, order.product, Ship(order.id, order.product, order.quantity))


if "cents" in FEATURES:

    @app.table(orders)
    def spent(state: Cents, order: Order) -> Cents:
        return Cents(state.cents + order.cents)

    @spent.migrate
    def _(old: Euros) -> Cents:
        crash_point("cents")
        return Cents(round(old.euros * 100))

else:

    @app.table(orders)
    def spent(state: Euros, order: Order) -> Euros:
        return Euros(state.euros + order.cents / 100)


@app.table(orders, by=lambda order: order.product)
def sold(count: int, order: Order) -> int:
    if "quantities" in FEATURES:
        crash_point("quantities")
        return count + order.quantity
    return count + 1


@app.table(orders)
def points(total: int, order: Order) -> int:
    if order.coupon == "ten" and "coupons" in FEATURES:
        crash_point("coupons")
        return total + 10
    return total + int(order.coupon) * (2 if "double" in FEATURES else 1)


spent.to(sql("spent"))
sold.to(sql("sold"))
points.to(sql("points"))
shipped.events.to(sql("ledger", key=()), name="ledger")

if "windows" in FEATURES:

    def product_of(order: Order) -> str:
        crash_point("windows")
        return order.product

    by_product = orders.by(product_of, name="by-product")
    by_product.count(name="recent", window=fl.tumbling("5m", grace="1m"), backfill=True)

if "loyal" in FEATURES:

    def is_loyal(total: int) -> bool:
        crash_point("loyal")
        return total >= 20

    points.filter(is_loyal, name="loyal", backfill=True).to(sql("loyal"), backfill=True)
