"""Each country's three best-selling products: three PostgreSQL tables, joined and ranked in a view.

The server needs wal_level = logical, and these tables:

    CREATE TABLE customers (id int PRIMARY KEY, country text NOT NULL);
    CREATE TABLE products (id int PRIMARY KEY, name text NOT NULL, price numeric NOT NULL);
    CREATE TABLE orders (id bigint PRIMARY KEY, customer int NOT NULL, product int NOT NULL,
                         quantity int NOT NULL);

pip install '.[postgres,duckdb]'    # in flowlog's checkout
DATABASE_URL=postgresql://postgres@127.0.0.1/postgres flowlog dev examples/best_sellers.py
flowlog sql --listen 127.0.0.1:5433 --dialect postgres
psql -c "INSERT INTO customers VALUES (1, 'NO')" -c "INSERT INTO products VALUES (1, 'tea', 2.80)"
psql -c "INSERT INTO orders VALUES (1, 1, 1, 3)"
psql postgresql://127.0.0.1:5433/flowlog -c "SELECT country, place, product, revenue FROM store.best_sellers"
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from decimal import Decimal

import flowlog as fl

URL = os.environ.get("DATABASE_URL", "postgresql://postgres@127.0.0.1/postgres")


@dataclass
class Customer:
    id: int
    country: str


@dataclass
class Product:
    id: int
    name: str
    price: Decimal


@dataclass
class Order:
    id: int
    customer: int
    product: int
    quantity: int


app = fl.App("store")

# As tables, so that an update or a delete in PostgreSQL takes the old row out of the view.
app.table(app.source("customers", fl.io.postgres(URL, table="customers", value=Customer)))
app.table(app.source("products", fl.io.postgres(URL, table="products", value=Product)))
app.table(app.source("orders", fl.io.postgres(URL, table="orders", value=Order)))

best_sellers = app.view(
    "best_sellers",
    """
    select c.country, p.name as product, sum(o.quantity * p.price) as revenue,
        row_number() over (partition by c.country order by revenue desc, p.name) as place
    from orders o
    join customers c on c.id = o.customer
    join products p on p.id = o.product
    group by c.country, p.name
    qualify place <= 3
    """,
)
