"""An app with many kinds of state, in the API of the first release. Each table has an output topic."""

import os
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import NewType
from uuid import UUID

from pydantic import BaseModel, ConfigDict, Field

import flowlog as fl

NAME = os.environ["SHOP"]
Code = NewType("Code", str)


class Size(Enum):
    SMALL = "small"
    LARGE = "large"


class Region(BaseModel):
    model_config = ConfigDict(populate_by_name=True)
    zip_code: int = Field(alias="zipCode")


@dataclass
class Sale:
    buyer: int
    cents: int


@dataclass
class Basket:
    cents: int = 0
    count: int = 0


app = fl.App(NAME, partitions=2)
sales = app.topic(f"{NAME}-sales", value=Sale, partitions=1)
spread = app.topic(f"{NAME}-spread", value=Sale)


def out(name, value=int):
    return app.topic(f"{NAME}-out-{name}", value=value)


def add(total: int, sale: Sale) -> int:
    return total + sale.cents


def buyer_id(sale):
    return UUID(int=sale.buyer)


KEYS = {
    "str": (str, lambda sale: f"buyer {sale.buyer}"),
    "uuid": (UUID, buyer_id),
    "date": (date, lambda sale: date(2026, 1, 1 + sale.buyer)),
    "time": (time, lambda sale: time(sale.buyer)),
    "datetime": (datetime, lambda sale: datetime(2026, 1, 1, sale.buyer)),
    "decimal": (Decimal, lambda sale: Decimal(sale.buyer) / 4),
    "enum": (Size, lambda sale: list(Size)[sale.buyer % 2]),
    "newtype": (Code, lambda sale: Code(f"c{sale.buyer}")),
    "pair": (tuple[str, float], lambda sale: ("x", sale.buyer)),
    "model": (Region, lambda sale: Region(zip_code=sale.buyer)),
}
for name, (key, by) in KEYS.items():
    app.table(sales, by=by, key=key, name=f"by-{name}", partitions=2)(add).to(out(name))


@app.stream(sales)
def rekeyed(sale: Sale) -> fl.Rec[UUID, Sale]:
    return fl.rec(sale, key=buyer_id(sale))


app.table(rekeyed, name="by-rec")(add).to(out("rec"))


@app.table(spread)
def baskets(basket: Basket, sale: Sale) -> Basket:
    return Basket(basket.cents + sale.cents, basket.count + 1)


baskets.to(out("baskets", Basket))

TEN = fl.tumbling("10s")
app.table(spread, window=TEN, emit="close", name="closed")(add).to(out("closed"))
app.table(sales, by=buyer_id, key=UUID, window=TEN, emit="close", name="closed-by", partitions=2)(
    add
).to(out("closed-by"))

users = app.table(f"{NAME}-users", value=str)
users.to(out("users", str))

initials = users.by(lambda user: None if user == "Cy" else user[0], key=str, name="initial")
initials.count(name="initials").to(out("initials"))


@app.stream(sales, to=out("checked"), on_error=fl.dlq())
def checked(sale: Sale) -> int:
    if sale.buyer == 5 and Path("broken").exists():
        raise ValueError("no such buyer")
    return sale.cents


if os.environ.get("SHOP_JOINS"):  # What the second release adds.

    @app.join(spread, users, how="left", to=out("named", str))
    def named(sale: Sale, user: str | None) -> str:
        return f"{user} {sale.cents}"

    @app.stream(spread, to=out("state"))
    def running_total(sale: Sale, total: fl.State[int]) -> int:
        total.value = (total.value or 0) + sale.cents
        return total.value

    means = app.table(spread, name="means", agg=fl.agg(n=fl.count(), mean=fl.mean("cents")))

    @app.stream(means, to=out("mean"))
    def total_of_mean(row) -> int:
        return round(row["n"] * row["mean"])


if fault := os.environ.get("SHOP_FAULT"):  # For the first release: records wait behind `by`.
    from flowlog.streams.runtime.committing import Committer
    from flowlog.streams.runtime.task import Task

    process, commit = Task.process, Committer._commit_offsets

    def process_inputs(task, topic, messages):
        if not topic.endswith("-repartition"):
            process(task, topic, messages)

    seen = set()

    def die_before_commit(committer, tasks, give_up):
        seen.update(task.id.sub_topology for task in tasks if task.record_count)
        if len(seen) == 2:  # Both streams have written their rows.
            os._exit(9)
        return True

    Task.process = process_inputs
    if fault == "crash":
        Committer._commit_offsets = die_before_commit
