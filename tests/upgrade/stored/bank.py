"""An aggregate with a projection and a process manager, in the API of the third release.

As a program, it sends commands and prints what it then reads: bank.py BOOTSTRAP ID=AMOUNT ...
"""

import asyncio
import json
import sys
from dataclasses import dataclass

import flowlog as fl


@dataclass
class Account:
    balance: int = 0


@dataclass
class Change:
    amount: int


@dataclass
class Changed:
    amount: int


app = fl.App("bank", partitions=2)
accounts = app.aggregate("accounts", state=Account)


@accounts.command
def change(account: Account, command: Change) -> Changed:
    if account.balance + command.amount < 0:
        raise fl.Reject("insufficient funds")
    return Changed(command.amount)


@accounts.event
def changed(account: Account, event: Changed) -> Account:
    return Account(account.balance + event.amount)


@app.table(accounts.events)
def turnover(total: int, event: Changed) -> int:
    return total + abs(event.amount)


@app.stream(accounts.events)
def charge(event: Changed, ctx: fl.Ctx) -> None:
    if ctx.key != "fees":
        ctx.execute(accounts, "fees", Change(1))


async def main(bootstrap, *commands):
    versions = []
    async with app.connect(bootstrap):
        for name, amount in (command.split("=") for command in commands):
            try:
                outcome = await accounts.execute("ada", Change(int(amount)), id=name, timeout="2m")
                versions.append(outcome.version)
            except fl.Reject:
                versions.append(None)
        history = [entry.event.amount async for entry in accounts.history("ada")]
        print(json.dumps([versions, history, (await accounts.get("ada")).balance]))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
