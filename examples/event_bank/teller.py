"""Sends commands to the bank from another process. Run it twice: the ids make that harmless."""

import asyncio

import flowlog as fl

from .app import Deposit, Transfer, Withdraw, accounts, app, turnover


async def main() -> None:
    async with app.connect():
        await accounts.execute("current", Deposit(100), id="opening")
        outcome = await accounts.execute("current", Transfer("savings", 30), id="transfer-1")
        print(outcome.version, outcome.events, outcome.state)
        try:
            await accounts.execute("current", Withdraw(500), id="withdrawal-1")
        except fl.Reject as rejection:
            print("refused:", rejection.reason)

        await app.caught_up()
        print("savings:", await accounts.get("savings"))
        print("turnover:", await turnover.get("current"))
        print("before the transfer:", await accounts.get("current", version=1))
        async for entry in accounts.history("current"):
            print(entry.version, entry.event)


if __name__ == "__main__":
    asyncio.run(main())
