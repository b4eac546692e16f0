"""An aggregate with async steps behind its events, in the API of 0.5.0.

The steps list their calls in the file `calls`, and other files steer them:

    away    calls for an item that begins with "slow" are put off
    fault   `mail` fails for the item "bad"
    crash   the step that it names kills its worker in the call for the item "last"
    due     the timers of `charge` report, and end.
"""

import asyncio
import os
import signal
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl


@dataclass
class Order:
    item_count: int = 0


@dataclass
class Buy:
    items: list[str]


@dataclass
class Opened:
    pass


@dataclass
class Bought:
    item: str


app = fl.App("payments", partitions=2, version=int(os.environ.get("PAYMENTS_VERSION", "1")))
orders = app.aggregate("orders", state=Order)


@orders.command
def buy(order: Order, command: Buy) -> list[Opened | Bought]:
    return [Opened(), *map(Bought, command.items)]


@orders.event
def apply(order: Order, event: Opened | Bought) -> Order:
    return Order(order.item_count + isinstance(event, Bought))


def is_bought(event: Opened | Bought) -> bool:
    return isinstance(event, Bought)


bought = orders.events.filter(is_bought)


def note_call(step: str, item: str, ctx: fl.Ctx) -> None:
    with Path("calls").open("a") as calls:
        print(step, item, ctx.id, file=calls)
    if item == "last" and (crash := Path("crash")).exists() and crash.read_text() == step:
        os.kill(os.getpid(), signal.SIGKILL)
    if (step, item) == ("mail", "bad") and Path("fault").exists():
        raise ValueError("no such address")


async def call(step: str, item: str, ctx: fl.Ctx) -> None:
    note_call(step, item, ctx)
    if item.startswith("slow") and await asyncio.to_thread(Path("away").exists):
        raise fl.RetryLaterError("the service is away", after_s=0.2)


@app.stream(bought)
async def charge(event: Opened | Bought, count: fl.State[int], ctx: fl.Ctx) -> str:
    await call("charge", event.item, ctx)
    count.value = (count.value or 0) + 1
    if event.item == "lease":
        ctx.timer("event", after="1s", every="1s")
        ctx.timer("wall", after="1s", every="1s")
    return f"{count.value} {event.item}"


def report_if_due(timer: str, count: fl.State[int], ctx: fl.Ctx) -> str | None:
    if not Path("due").exists():
        return None
    ctx.cancel_timer(timer)
    return f"{count.value} {timer} timer"


@charge.on_timer("event")
def event_timer(count: fl.State[int], ctx: fl.Ctx) -> str | None:
    return report_if_due("event", count, ctx)


@charge.on_timer("wall", wall_clock=True)
def wall_timer(count: fl.State[int], ctx: fl.Ctx) -> str | None:
    return report_if_due("wall", count, ctx)


@app.table(charge)
def charged(lines: list[str], line: str) -> list[str]:
    return [*lines, line]


@app.stream(bought, on_error=fl.dlq())
async def mail(event: Opened | Bought, ctx: fl.Ctx) -> str:
    await call("mail", event.item, ctx)
    return event.item


@app.table(mail)
def mailed(items: list[str], item: str) -> list[str]:
    return [*items, item]


@app.stream(bought.by(lambda event: event.item, key=str, name="by-item"), to="shipped")
async def ship(event: Opened | Bought, is_shipped: fl.State[bool], ctx: fl.Ctx) -> str:
    """Its state makes `by` write a repartition topic."""
    await call("ship", event.item, ctx)
    is_shipped.value = True
    return event.item
