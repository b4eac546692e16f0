"""A bank by event sourcing: accounts, transfers between them, and projections.

flowlog dev examples.event_bank.app:app       # a broker and a worker
python -m examples.event_bank.teller          # some commands, and their outcomes
"""

from dataclasses import dataclass

import flowlog as fl

app = fl.App("bank", partitions=4)


@dataclass(frozen=True)
class Account:
    balance: int = 0


# Commands ask for a change. They may be refused.


@dataclass(frozen=True)
class Deposit:
    amount: int


@dataclass(frozen=True)
class Withdraw:
    amount: int


@dataclass(frozen=True)
class Transfer:
    to: str
    amount: int


@dataclass(frozen=True)
class Receive:
    sender: str
    amount: int


# Events say what has happened. They are kept for ever.


@dataclass(frozen=True)
class Deposited:
    amount: int


@dataclass(frozen=True)
class Withdrawn:
    amount: int


@dataclass(frozen=True)
class Sent:
    to: str
    amount: int


@dataclass(frozen=True)
class Received:
    sender: str
    amount: int


Event = Deposited | Withdrawn | Sent | Received

accounts = app.aggregate("accounts", state=Account)


def check(amount: int, most: float = float("inf")) -> int:
    if amount <= 0:
        raise fl.Reject("the amount must be positive")
    if amount > most:
        raise fl.Reject("insufficient funds")
    return amount


@accounts.command
def deposit(account: Account, command: Deposit) -> Deposited:
    return Deposited(check(command.amount))


@accounts.command
def withdraw(account: Account, command: Withdraw) -> Withdrawn:
    return Withdrawn(check(command.amount, account.balance))


@accounts.command
def transfer(account: Account, command: Transfer) -> Sent:
    return Sent(command.to, check(command.amount, account.balance))


@accounts.command
def receive(account: Account, command: Receive) -> Received:
    return Received(command.sender, command.amount)


@accounts.event
def credited(account: Account, event: Deposited | Received) -> Account:
    return Account(account.balance + event.amount)


@accounts.event
def debited(account: Account, event: Withdrawn | Sent) -> Account:
    return Account(account.balance - event.amount)


@app.stream(accounts.events)
def forward(event: Event, ctx: fl.Ctx) -> None:
    """A process manager: the second half of a transfer."""
    if isinstance(event, Sent):
        ctx.execute(accounts, event.to, Receive(ctx.key, event.amount))


@app.table(accounts.events)
def turnover(total: int, event: Event) -> int:
    """A projection: how much money has moved in each account."""
    return total + event.amount
