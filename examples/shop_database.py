"""Revenue per region and hour: from PostgreSQL, back to PostgreSQL and to Parquet.

The server needs wal_level = logical, and these tables:

    CREATE TABLE shops (id int PRIMARY KEY, region text NOT NULL);
    CREATE TABLE sales (id bigint PRIMARY KEY, shop int NOT NULL, price numeric NOT NULL,
                        sold_at timestamptz NOT NULL DEFAULT now());

pip install '.[postgres,parquet]'    # in flowlog's checkout
DATABASE_URL=postgresql://postgres@127.0.0.1/postgres flowlog dev examples/shop_database.py
psql -c "INSERT INTO shops VALUES (1, 'north')" -c "INSERT INTO sales VALUES (1, 1, 9.90)"
psql -c "SELECT * FROM revenue"
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import flowlog as fl

URL = os.environ.get("DATABASE_URL", "postgresql://postgres@127.0.0.1/postgres")
ARCHIVE = os.environ.get("ARCHIVE", "archive")


@dataclass
class Shop:
    id: int
    region: str


@dataclass
class Sale:
    """Sales are only inserted. A refund is another sale, with a negative price."""

    id: int
    shop: int
    price: Decimal
    sold_at: datetime


@dataclass
class RegionalSale:
    id: int
    region: str
    price: Decimal


app = fl.App("shop-database")
shops = app.table(app.source("shops", fl.io.postgres(URL, table="shops", value=Shop)))
sales = app.source("sales", fl.io.postgres(URL, table="sales", value=Sale), ts="sold_at")


@app.join(sales.by("shop", name="sales-by-shop"), shops, how="left")
def regional(sale: Sale, shop: Shop | None) -> RegionalSale:
    return RegionalSale(sale.id, shop.region if shop else "unknown", sale.price)


revenue = app.table(
    regional,
    by="region",
    name="revenue",
    window=fl.tumbling("1h", grace="1d"),
    agg=fl.agg(sales=fl.count(), total=fl.sum("price")),
)

revenue.to(fl.io.sql(URL, table="revenue", key="region"))
regional.to(fl.io.parquet(ARCHIVE, key="shop", timestamp="sold_at", max_age="5s"))
