"""Views that 0.3.0 and 0.4.0 store partitioned, and that are gathered when they are new.

BOOKS_ADDS_VIEW adds a view, BOOKS_DATABASE a sink, and BOOKS_FILES a source of the transfers.
A worker reads no record of the topics that the file BOOKS_HELD names, but goes on committing.
"""

import os
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl

PARTITIONS, VERSION = int(os.getenv("BOOKS_PARTITIONS", "2")), int(os.getenv("BOOKS_VERSION", "1"))


@dataclass
class Transfer:
    payer: str
    payee: str
    cents: int


@dataclass
class Account:
    region: str


app = fl.App("books", partitions=PARTITIONS, version=VERSION)
if pattern := os.environ.get("BOOKS_FILES"):
    app.source("transfers", fl.io.files(pattern, value=Transfer, settle="10ms"))
else:
    app.topic("transfers", key=str, value=Transfer)
app.table("accounts", key=str, value=Account)
app.view("credits", "select payee as name, sum(cents) as cents from transfers group by all")
app.view("debits", "select payer as name, sum(cents) as cents from transfers group by all")
balances = app.view(
    "balances",
    """select coalesce(c.name, d.name) as name, coalesce(c.cents, 0) - coalesce(d.cents, 0) as cents
    from credits c full join debits d on c.name = d.name""",
)
total = app.view("total", "select sum(cents) as cents, count(*) as accounts from balances")
regions = app.view("regions", "select region, count(*) as accounts from accounts group by all")
for view in balances, total, regions:
    view.to(f"out-{view.name}")
if database := os.environ.get("BOOKS_DATABASE"):
    balances.to(fl.io.sql(f"sqlite:///{database}", table="balances"))
if os.environ.get("BOOKS_ADDS_VIEW"):
    app.view("added", "select count(*) as accounts from accounts", backfill=True)

if path := os.environ.get("BOOKS_HELD"):
    from flowlog.streams.runtime.version_guard import VersionGuard

    def admit(guard, polled, has_task):
        held = Path(path).read_text().split()
        return guard._held.admit(polled, lambda part: 0 if part[0] in held else None, has_task)

    VersionGuard.admit = admit
