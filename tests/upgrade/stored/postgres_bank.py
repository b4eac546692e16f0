"""Views over three tables of the PostgreSQL at BANK_DATABASE, which `tests/views/teller.py` changes."""

import os
from dataclasses import dataclass

import flowlog as fl


@dataclass
class Row:
    id: int
    cents: int


app = fl.App("bank", partitions=3, version=int(os.environ.get("BANK_VERSION", "1")))
for name in "accounts", "orders", "payments":
    source = fl.io.postgres(os.environ["BANK_DATABASE"], table=name, value=Row)
    app.table(app.source(name, source))

QUERIES = {
    "total": "select sum(cents) as cents, count(*) as accounts from accounts",
    "unpaid": "select id from orders o where not exists (from payments p where p.id = o.id)",
    "paid": "select count(*) as payments, coalesce(sum(cents), 0) as cents from payments",
    "owed": "select o.orders, o.cents - p.cents as cents"
    " from (select count(*) as orders, coalesce(sum(cents), 0) as cents from orders) o, paid p",
}
views = {name: app.view(name, query) for name, query in QUERIES.items()}
for name, view in views.items():
    view.to(f"out-{name}")

if os.environ.get("HOLDS"):
    import holding  # noqa: F401
