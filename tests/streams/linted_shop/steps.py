from __future__ import annotations

import collections.abc
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Annotated

import polars as pl

import flowlog as fl

from .core import accounts, app, customers, new_paid, new_prices, new_spent, orders, rec, total
from .models import Customer, OldPaid, OldSpent, Order, Paid, Pay, Position, Spent
from .parts import Line, Prices


@app.resource
def prices() -> Iterator[Prices]:
    yield new_prices()


@app.stream(orders, to="lines")
def lines(order: Order) -> Iterable[Line]:
    return order.lines


@app.stream("orders", to="deletes")
def deletes(order: Order | None, ctx: fl.Ctx) -> str | None:
    return f"{ctx.key} is gone" if order is None else None


@app.stream(lines, to="taxed")
async def taxed(line: Line, prices: fl.Resource[Prices]) -> fl.Rec[str, Decimal]:
    return rec(line.price * prices.tax, key=line.item)


@app.stream(lines, to="batched", batch=10)
def batched(batch: fl.Batch[Line]) -> collections.abc.Sequence[Decimal]:
    return [line.price for line in batch]


@app.stream(lines, to="framed")
def framed(frame: pl.DataFrame) -> Annotated[pl.DataFrame, str]:
    return frame.select(value="item")


@app.stream(lines, to="reminders")
def remind(
    line: Line, ctx: fl.Ctx, last: fl.State[Line], seen: fl.StateMap[str, Decimal]
) -> Line | None:
    last.value, seen[line.item] = line, line.price
    ctx.timer("due", after="1m")
    return None


@remind.on_timer("due")
def due(last: fl.State[Line]) -> Line | None:
    return last.value


@app.cron("0 * * * *", to="hours")
def hours(ctx: fl.Ctx) -> Iterable[str]:
    return ["tick", str(ctx.timestamp % 3_600_000)]


@app.table(lines)
def spent(state: Spent, line: Line) -> Spent:
    return new_spent((state.total or 0) + line.price)


@spent.migrate
def from_old(old: OldSpent) -> Spent:
    return new_spent()


@app.join(orders, customers, on="customer", to="named")
def named(order: Order, customer: Customer) -> Customer:
    return customer.model_copy(update={"last": order.lines[0]})


def price_of(line: Line) -> Decimal:
    return line.price * 1


def doubled(price: Decimal) -> Decimal:
    return 2 * price


def total_of(state: Spent) -> Decimal | None:
    return state.total


by_price = lines.by(price_of).count(name="by-price")
sums = app.table(lines, name="sums", agg=total(price_of))
lines.map(price_of, name="prices").to("prices")
by_total = spent.index(total_of, name="by-total")
view = app.view("view", "select doubled(total) as twice from spent", functions=[doubled])


@accounts.command
def pay(state: Spent, command: Pay) -> Paid:
    return new_paid(command.amount)


@accounts.event
def paid(state: Spent, event: Paid) -> Spent:
    return new_spent(event.amount)


@accounts.upcast
def from_old_paid(old: OldPaid) -> Paid:
    return new_paid(old.line.price)


@app.source("offers")
def offers(position: Position | None) -> Iterator[tuple[Line, Position]]:
    yield from ()
