"""The app on the hosts: a window behind `by`, a join, a call, an aggregate, a view and a sink.

Each of them writes a `Result`, so that one reader and one checker serve them all.
"""

import asyncio
from dataclasses import dataclass

import flowlog as fl

NAME = "hosts"
PARTITIONS = 3
WINDOW_MS = 4_000
DATABASE_HOST = "database.test"
SINK_TABLE = "sales"
TOPICS = {
    "window": "closed",
    "join": "joined",
    "call": "called",
    "aggregate": f"{NAME}-accounts-events",
    "view": "viewed",
}
"""By kind of result. The sink's results are in its table."""


@dataclass
class Customer:
    discount: int


@dataclass
class Order:
    customer: str
    number: int
    shop: str
    amount: int
    at: int


@dataclass
class Result:
    """The results of one name come in the order of their numbers."""

    name: str = ""
    number: int = 0
    value: int = 0


@dataclass
class Account:
    balance: int = 0


app = fl.App(NAME, partitions=PARTITIONS)
orders = app.topic("orders", value=Order, ts="at")
customers = app.table("customers", value=Customer)
accounts = app.aggregate("accounts", state=Account)


@app.table(orders, by="shop", window=fl.tumbling(WINDOW_MS), emit="close", late="late")
def turnover(total: Result, order: Order) -> Result:
    return Result(order.shop, order.at // WINDOW_MS, total.value + order.amount)


@app.join(orders, customers, to=TOPICS["join"])
def sell(order: Order, customer: Customer) -> Result:
    return Result(order.customer, order.number, order.amount - customer.discount)


@app.stream(orders, to=TOPICS["call"])
async def score(order: Order) -> Result:
    await asyncio.sleep(0.01)  # It stands for a request.
    return Result(order.customer, order.number, 2 * order.amount)


@app.stream(orders)
def book(order: Order, ctx: fl.Ctx) -> None:
    ctx.execute(accounts, order.customer, order)


@accounts.command
def charge(account: Account, order: Order) -> Result:
    return Result(order.customer, order.number, account.balance + order.amount)


@accounts.event
def charged(_: Account, event: Result) -> Account:
    return Account(event.value)


SPENT = """select customer as name, max(number) as number, sum(amount) as value
    from orders group by customer"""
app.view("spent", SPENT).to(TOPICS["view"])
turnover.to(TOPICS["window"])
url = f"postgresql://postgres@{DATABASE_HOST}/postgres"  # The port is in PGPORT.
sell.to(fl.io.sql(url, table=SINK_TABLE, key=()))
