"""Orders joined with the customers who made them.

Every order becomes an invoice, using the customer's record at that time.

flowlog dev examples/invoices.py
echo 'ada {"name": "Ada Lovelace", "discount": 0.1}' | flowlog produce customers -K ' '
echo '{"id": 1, "customer": "ada", "total": 200.0}' | flowlog produce orders
flowlog consume invoices --from start
"""

from __future__ import annotations

from dataclasses import dataclass

import flowlog as fl


@dataclass
class Customer:
    name: str
    discount: float = 0.0


@dataclass
class Order:
    id: int
    customer: str
    total: float


@dataclass
class Invoice:
    order: int
    name: str
    total: float


app = fl.App("invoices")
customers = app.table("customers", value=Customer)
orders = app.topic("orders", value=Order)
invoices = app.topic("invoices", value=Invoice)


@app.join(
    orders.by("customer", name="orders-by-customer"),
    customers,
    how="left",
    to=invoices,
)
def invoice(order: Order, customer: Customer | None) -> Invoice:
    if customer is None:
        return Invoice(order.id, order.customer, order.total)
    return Invoice(order.id, customer.name, round(order.total * (1 - customer.discount), 2))
