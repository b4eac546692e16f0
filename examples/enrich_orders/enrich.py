"""Orders scored by an HTTP service that is slow and often fails, with reminders until they are paid.

python examples/enrich_orders/risk_service.py &
flowlog dev examples/enrich_orders/enrich.py
echo 'o1 {"customer": "ada", "total": 200.0}' | flowlog produce orders -K ' '
flowlog consume scored-orders --from start
echo 'o1 {"amount": 200.0}' | flowlog produce payments -K ' '
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from dataclasses import dataclass

import httpx

import flowlog as fl

REMINDERS_MAX = 3


@dataclass
class Order:
    customer: str
    total: float


@dataclass
class Scored:
    customer: str
    total: float
    risk: float


@dataclass
class Payment:
    amount: float


@dataclass
class Bill:
    """A payment may come before its order has been scored."""

    order: Scored | None = None
    paid: float = 0.0
    reminder_count: int = 0


@dataclass
class Entry:
    order: Scored | None = None
    paid: float = 0.0


@dataclass
class Reminder:
    customer: str
    due: float


app = fl.App("enrich-orders", on_error=fl.dlq())
orders = app.topic("orders", key=str, value=Order)
payments = app.topic("payments", key=str, value=Payment)


@app.resource
async def http() -> AsyncIterator[httpx.AsyncClient]:
    url = os.environ.get("RISK_URL", "http://127.0.0.1:8077")
    async with httpx.AsyncClient(base_url=url, trust_env=False) as client:
        yield client


def may_pass(error: Exception) -> bool:
    """A request that the service refuses as wrong would be refused again."""
    if isinstance(error, httpx.HTTPStatusError):
        return error.response.is_server_error or error.response.status_code == 429
    return isinstance(error, httpx.TransportError)


RETRY = fl.retry(5, backoff="200ms", on=may_pass)


@app.stream(orders, to="scored-orders", concurrency=50, rate="120/s", timeout="5s", retry=RETRY)
async def score(order: Order, ctx: fl.Ctx, http: fl.Resource[httpx.AsyncClient]) -> Scored:
    response = await http.post(
        "/risk", json={"total": order.total}, headers={"Idempotency-Key": ctx.id}
    )
    return Scored(order.customer, order.total, float(response.raise_for_status().json()["risk"]))


@app.stream(score)
def ordered(order: Scored) -> Entry:
    return Entry(order=order)


@app.stream(payments)
def paid(payment: Payment) -> Entry:
    return Entry(paid=payment.amount)


@app.stream(ordered, paid)
def bills(entry: Entry, ctx: fl.Ctx, state: fl.State[Bill]) -> Reminder | None:
    bill = state.value = state.value or Bill()
    bill.order, bill.paid = entry.order or bill.order, bill.paid + entry.paid
    if bill.order is not None and bill.paid >= bill.order.total:
        ctx.cancel_timer("remind")
        state.value = None
    elif entry.order is not None:
        ctx.timer("remind", after="1d")
    return None


@bills.on_timer("remind", wall_clock=True)
def remind(ctx: fl.Ctx, state: fl.State[Bill]) -> Reminder | None:
    bill = state.value
    if bill is None or bill.order is None:
        return None
    bill.reminder_count += 1
    if bill.reminder_count < REMINDERS_MAX:
        ctx.timer("remind", after="1d")
    return Reminder(bill.order.customer, bill.order.total - bill.paid)


@app.stream(bills, timeout="5s", retry=RETRY)
async def mail(reminder: Reminder, ctx: fl.Ctx, http: fl.Resource[httpx.AsyncClient]) -> None:
    """The key lets the service send each reminder once, however often it is asked."""
    body = {"customer": reminder.customer, "due": reminder.due}
    response = await http.post("/mail", json=body, headers={"Idempotency-Key": ctx.id})
    response.raise_for_status()
