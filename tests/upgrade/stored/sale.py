"""Views that round floats, which releases up to 0.4.0 did not always do as DuckDB does."""

import os
from dataclasses import dataclass

import flowlog as fl

HALF = "round(price * 0.5, 2)"
BY_HALF = f"select {HALF} as half, count(*) as n from prices group by all"


@dataclass
class Item:
    price: float


app = fl.App("sale")
app.table("prices", key=str, value=Item)
app.view("halves", BY_HALF)
app.view("total", f"select sum({HALF}) as total, max({HALF}) as most from prices")
if os.environ.get("SALE_ADDS_VIEW"):
    app.view("added", BY_HALF, backfill=True)
