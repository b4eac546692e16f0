"""The app of `benchmarks.outage`: orders, a payment step, and projections beside it and behind it."""

import asyncio
import os
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl

AWAY_FILE = "OUTAGE_FILE"
"""The variable that names a file. The payment service is away while that exists."""


@dataclass
class Place:
    customer: str


@dataclass
class Placed:
    customer: str


app = fl.App("outage", partitions=2)
carts = app.aggregate("carts", state=int)


@carts.command
def place(count: int, command: Place) -> Placed:
    return Placed(command.customer)


@carts.event
def placed(count: int, event: Placed) -> int:
    return count + 1


@app.table(carts.events, by="customer")
def ordered(count: int, event: Placed) -> int:
    return count + 1


@app.stream(carts.events, concurrency=200)
async def charge(event: Placed, ctx: fl.Ctx) -> str:
    if Path(os.environ[AWAY_FILE]).exists():  # noqa: ASYNC240 - it stands for a request
        raise fl.RetryLaterError("the service is away", after_s=1)
    await asyncio.sleep(0.001)
    return ctx.id


@app.table(charge)
def paid(count: int, receipt: str) -> int:
    return count + 1
