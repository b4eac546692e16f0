"""An app whose steps wait for later records, in the API of the second release."""

from dataclasses import dataclass

import flowlog as fl


@dataclass
class Invoice:
    customer: str


app = fl.App("desk", partitions=3)
clicks, pings, orders, payments = (
    app.topic(f"desk-{name}", value=int) for name in ("clicks", "pings", "orders", "payments")
)


def visit(seconds: list[int], second: int) -> list[int]:
    return [*seconds, second]


by_parity = clicks.by(lambda second: str(second % 2), name="parity", partitions=3)
for name, source in ("visits", clicks), ("runs", by_parity):
    sessions = app.table(source, window=fl.session("10s"), emit="close", name=name)(visit)
    sessions.merge(lambda earlier, later: earlier + later)
    sessions.to(f"out-{name}")


@app.stream(pings, to="out-silent")
def watch(second: int, ctx: fl.Ctx, last: fl.State[int]) -> str | None:
    last.value = second
    ctx.timer("silent", after="20s")
    return None


@watch.on_timer("silent")
def silent(ctx: fl.Ctx, last: fl.State[int]) -> str:
    return f"{ctx.key} {last.value}"


@app.join(orders, payments, within="10s", how="left", to="out-paid")
def paid(order: int, payment: int | None) -> str:
    return f"{order} {payment}"


@app.join(app.table("invoices", value=Invoice), app.table("customers", value=str), fk="customer")
def named(invoice: Invoice, customer: str) -> str:
    return customer


named.to("out-named")
