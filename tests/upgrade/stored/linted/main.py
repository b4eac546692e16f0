from __future__ import annotations

import pickle
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any

import flowlog as fl
from linted import models

if TYPE_CHECKING:
    from collections.abc import Mapping

    from linted.models import Customer, Order

app = fl.App("linted")
orders = app.topic("orders", value=models.Order, partitions=1)
untyped = app.topic("untyped", value=dict[str, Any], partitions=1)


class Size(Enum):
    SMALL = 1


class Seen:
    """A pickle of it has the name of this module."""

    def __init__(self):
        self.count, self.size = 0, Size.SMALL


Pickled = Annotated[Seen, fl.serde(Seen, encode=pickle.dumps, decode=pickle.loads)]


def customer_of(order: Order) -> Customer:
    return order.customer


def cents_of(order: Order) -> float:
    return order.cents


def name_in(order: Mapping[str, Any]) -> str:
    return order["customer"]


@app.stream(orders)
def wrongly_annotated(order: Customer) -> Order:
    return order


@app.stream(orders)
def seen(order: models.Order, state: fl.State[Pickled]) -> int:
    state.value = state.value or Seen()
    state.value.count += 1
    return state.value.count


seen.to_table(name="pickled")
orders.by(customer_of).count(name="keys")
untyped.by(name_in).count(name="untyped-keys")
orders.map(cents_of).to_table(name="cents")
untyped.map(name_in, name="name").to_table(name="names")
app.table(orders, name="sums", agg=fl.sum(cents_of))
