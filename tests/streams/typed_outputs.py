"""Checked by mypy and pyright, not run: what steps and aggregates write has the right type.

Each `type: ignore` marks a mistake. Both checkers report one that silences nothing.
"""

# pyright: reportUnnecessaryTypeIgnoreComment=true, reportUntypedFunctionDecorator=false

from __future__ import annotations

import functools
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, TypedDict, assert_type

import flowlog as fl


@dataclass
class Order:
    total: int = 0


@dataclass
class RushOrder(Order):
    hours: int = 1


@dataclass
class Refund:
    total: int = 0


class Row(TypedDict):
    total: int


app = fl.App("outputs")
names = app.topic("names", value=str)
numbers = app.topic("numbers", key=int, value=int)
prices = app.topic("prices", value=float)
price_lists = app.topic("price-lists", value=list[float])
orders = app.topic("orders", value=Order)
rows = app.topic("rows", value=Row)
documents = app.topic("documents", value=dict[str, Any])
payments: fl.Topic[str, Order | Refund] = app.topic("payments", value=Order | Refund)
stock = app.table("stock", value=int)

# `to=` takes all that the running app takes, and the step keeps its own types.


@app.stream(names, to=orders)
def subclass(name: str) -> RushOrder | None:
    return RushOrder()


@app.stream(names, to=payments)
def member(name: str) -> Iterator[fl.Rec[str, Refund]]:
    yield fl.rec(Refund(), key=name)


@app.stream(names, to=prices)
async def integer(name: str, ctx: fl.Ctx) -> int:
    return len(name)


@app.stream(names, to=orders)
def dictionary(name: str) -> dict[str, int] | type[fl.Tombstone]:
    return {"total": 1}


@app.stream(names, to=documents)
def document(name: str) -> Order:
    return Order()


@app.stream(numbers, to=names)  # A topic without `key=` takes any keys.
def other_keys(number: int) -> str:
    return str(number)


@app.stream(names, to=orders, batch=10)
async def batch(names: fl.Batch[str]) -> list[RushOrder | None]:
    return [RushOrder() for _ in names]


@app.join(names, stock, to=orders)
def looked_up(name: str, count: int) -> RushOrder:
    return RushOrder(count)


@app.join(stock, stock, to=orders)
def joined(left: int, right: int) -> RushOrder | None:
    return RushOrder(left + right)


@app.cron("0 * * * *", to=orders)
def hourly() -> RushOrder:
    return RushOrder()


@app.stream(names)
def rekeyed(name: str, ctx: fl.Ctx) -> fl.Rec[int, str]:
    return fl.rec(name, key=ctx.partition)


def length(name: str) -> int:
    return len(name)


wrapper = functools.wraps(length)(length)
assert_type(app.stream(names, to=prices)(wrapper).filter(bool), fl.Stream[str, int])
assert_type(app.stream(names, name="again")(subclass).filter(bool), fl.Stream[str, RushOrder])
app.stream(names, to=prices)(functools.cache(length))
assert_type(rekeyed.filter(bool), fl.Stream[int, str])
assert_type(subclass.filter(bool), fl.Stream[str, RushOrder])
assert_type(member.filter(bool), fl.Stream[str, Refund])
assert_type(integer.filter(bool), fl.Stream[str, int])
assert_type(document.filter(bool), fl.Stream[str, Order])
assert_type(batch.filter(bool), fl.Stream[str, RushOrder])
assert_type(looked_up.filter(bool), fl.Stream[str, RushOrder])
assert_type(joined.filter(bool), fl.Table[str, RushOrder])
assert_type(hourly.filter(bool), fl.Stream[str, RushOrder])


@app.stream(names, to=orders)  # type: ignore[call-overload]
def wrong_value(name: str) -> Refund:
    return Refund()


@app.stream(names, to=orders)  # type: ignore[call-overload]
def partly_wrong(name: str) -> Order | Refund | None:
    return None


@app.stream(names, to=orders)  # type: ignore[call-overload]
def wrong_items(name: str) -> Iterator[str]:
    yield name


@app.stream(names, to=orders)  # type: ignore[call-overload]
async def wrong_record(name: str) -> fl.Rec[str, int]:
    return fl.rec(1, key=name)


@app.stream(names, to=orders, batch=10)  # type: ignore[call-overload]
def wrong_batch(names: fl.Batch[str]) -> list[str]:
    return names


@app.join(names, stock, to=orders)  # type: ignore[call-overload]
def wrong_lookup(name: str, count: int) -> int:
    return count


@app.join(stock, stock, to=orders)  # type: ignore[arg-type]
def wrong_join(left: int, right: int) -> int:
    return left + right


@app.join(stock.by(abs, name="left"), stock.by(abs, name="right"), to=orders)  # type: ignore[arg-type]
def wrong_pairs(left: int, right: int) -> int:
    return left + right


@app.cron("0 * * * *", to=orders)  # type: ignore[call-overload]
def wrong_cron() -> str:
    return ""


# The context


def sends(ctx: fl.Ctx[str], bare: fl.Ctx) -> None:
    assert_type(ctx.key, str)
    assert_type(bare.key, Any)
    ctx.send(orders, RushOrder(), key=ctx.key)
    ctx.send(orders, {"total": 1})
    ctx.send(orders, fl.Tombstone, key="a")
    ctx.send(orders, None, key=bare.key)
    ctx.send(payments, Refund())
    ctx.send(prices, 1)
    ctx.send(price_lists, [1])
    ctx.send(price_lists, [])
    ctx.send(rows, {"total": 1})
    ctx.send(documents, Order())
    ctx.send("by-name", Order(), key=1)
    sends(bare, ctx)

    ctx.send(orders, Refund())  # type: ignore[misc]
    ctx.send(numbers, "1", key=1)  # type: ignore[misc]
    ctx.send(numbers, 1, key=ctx.key)  # type: ignore[misc]
    ctx.send(stock, 1)  # type: ignore[call-overload]


# Aggregates


@dataclass
class Placed:
    total: int


plain: fl.Aggregate[str, int] = app.aggregate("plain", state=int)
totals: fl.Aggregate[str, int, Order | Refund, Placed] = app.aggregate("totals", state=int)
assert_type(plain.events, fl.Stream[str, Any])
assert_type(totals.events, fl.Stream[str, Placed])


@totals.command
def place(total: int, order: Order) -> Placed:
    return Placed(order.total)


@totals.command
def refund(total: object, command: Refund, /) -> Iterator[Placed]:
    yield Placed(-command.total)


@totals.event
def placed(total: int, event: Placed) -> int:
    return total + event.total


@totals.command
def refund_own(total: int, command: Refund, ctx: fl.Ctx[str]) -> Placed:
    return Placed(len(ctx.key + ctx.metadata["user"]))


@totals.event
def placed_at(total: int, event: Placed, ctx: fl.Ctx) -> int:
    return ctx.timestamp


assert_type(totals.events_of(Placed), fl.Stream[str, Placed])
assert_type(plain.events_of(Placed, Refund), fl.Stream[str, Placed | Refund])
assert_type(place(total=1, order=Order()), Placed)
assert_type(refund(1, Refund()), Iterator[Placed])
assert_type(placed.__name__, str)


@plain.command  # type: ignore[arg-type]
def wrong_state(total: str, order: Order) -> Placed:
    return Placed(1)


@totals.command  # type: ignore[arg-type]
def wrong_event(total: int, order: Order) -> list[Order]:
    return [order]


@plain.event  # type: ignore[arg-type]
def wrong_old_state(total: str, event: Placed) -> int:
    return 1


@plain.event  # type: ignore[arg-type]
def wrong_new_state(total: int, event: Placed) -> str:
    return ""


async def executes(ctx: fl.Ctx) -> None:
    assert_type((await totals.execute("a", Refund())).state, int)
    await plain.execute("a", Placed(1))
    ctx.execute(totals, "a", RushOrder())
    ctx.execute(plain, "a", Placed(1))

    await totals.execute("a", Placed(1))  # type: ignore[arg-type]
    await totals.execute("a", Refund(), metadata={"user": 1})  # type: ignore[dict-item]
    await plain.execute(1, Order())  # type: ignore[arg-type]
    ctx.execute(totals, "a", Placed(1))  # type: ignore[misc]
    ctx.execute(plain, 1, Order())  # type: ignore[misc]


def blocking(client: fl.Client, driver: fl.TestDriver) -> None:
    assert_type(client.execute(totals, "a", RushOrder()).state, int)
    assert_type(driver.execute(totals, "a", Refund()).state, int)
    client.execute(plain, "a", Placed(1))
    driver.execute(plain, "a", Placed(1))

    client.execute(totals, "a", Placed(1))  # type: ignore[misc]
    client.execute(plain, 1, Order())  # type: ignore[misc]
    driver.execute(totals, "a", Placed(1))  # type: ignore[misc]
