"""The aggregate of orders, by their ids, and the stream of their payments."""

from __future__ import annotations

from dataclasses import replace

import flowlog as fl

from shop.app import app
from shop.models import Command, Event, Order, Paid, Pay, Place, Placed

orders: fl.Aggregate[str, Order, Command, Event] = app.aggregate("orders", state=Order)


@orders.command
def place(order: Order, command: Place) -> Placed:
    if order.status != "new":
        raise fl.Reject("the order exists")
    if command.cents <= 0:
        raise fl.Reject("the price must be positive")
    return Placed(command.customer, command.product, command.cents)


@orders.command
def pay(order: Order, command: Pay) -> Paid:
    if order.status != "placed":
        raise fl.Reject(f"the order is {order.status}")
    return Paid(order.customer, order.product, order.cents)


@orders.event
def placed(order: Order, event: Placed) -> Order:
    return Order("placed", event.customer, event.product, event.cents)


@orders.event
def paid(order: Order, event: Paid) -> Order:
    return replace(order, status="paid")


@app.stream(orders.events)
def payments(event: Event) -> Paid | None:
    return event if isinstance(event, Paid) else None
