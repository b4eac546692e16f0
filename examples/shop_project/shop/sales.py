"""The windowed table of each product's revenue per hour, in cents."""

from __future__ import annotations

from typing import TYPE_CHECKING

import flowlog as fl

from shop.app import app
from shop.orders import payments

if TYPE_CHECKING:
    from shop.models import Paid


@app.table(payments, by="product", window=fl.tumbling("1h", grace="1m", retention="7d"))
def hourly_sales(cents: int, payment: Paid) -> int:
    return cents + payment.cents
