"""The app of `benchmarks.serving`: a table to look up, an aggregate, and a fold for a backlog."""

from dataclasses import dataclass

import flowlog as fl


@dataclass
class Order:
    customer: str
    total: int


@dataclass
class Deposit:
    amount: int


@dataclass
class Deposited:
    amount: int


app = fl.App("serving", partitions=4)
orders = app.topic("orders", value=Order)
views = app.topic("views", value=int)
accounts = app.aggregate("accounts", state=int)


@app.table(orders, by="customer")
def spent(total: int, order: Order) -> int:
    return total + order.total


@app.table(views)
def visits(count: int, view: int) -> int:
    sum(range(500))  # Some microseconds of work, so that a small backlog lasts long enough.
    return count + view


@accounts.command
def deposit(balance: int, command: Deposit) -> Deposited:
    return Deposited(command.amount)


@accounts.event
def deposited(balance: int, event: Deposited) -> int:
    return balance + event.amount
