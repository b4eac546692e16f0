"""Views that 0.3.0 and 0.4.0 store partitioned, and that are gathered when they are new.

BOOKS_DATABASE adds a sink, and BOOKS_FILES a source of the transfers.

The rest needs 0.5.0. BOOKS_ANSWERS adds a sink of whole answers, and so many views that commits are long.
With it, the file of `holding` may also name "sink", and the points of `stall_gathering`. BOOKS_FEES adds
a step that reads the file `fee`, with three sinks in the folder that it names.
"""

import json
import os
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl

PARTITIONS, VERSION = int(os.getenv("BOOKS_PARTITIONS", "2")), int(os.getenv("BOOKS_VERSION", "1"))
FEE_FACTOR = 1
if HOLDS := os.environ.get("HOLDS"):
    from holding import is_held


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
    transfers = app.source("transfers", fl.io.files(pattern, value=Transfer, settle="10ms"))
else:
    transfers = app.topic("transfers", key=str, value=Transfer)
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

if folder := os.environ.get("BOOKS_FEES"):

    @app.stream(transfers)
    def charged(transfer: Transfer) -> Transfer:
        return Transfer(transfer.payer, "bank", int(Path("fee").read_text()) * FEE_FACTOR)

    charged.to(fl.io.sql(f"sqlite:///{folder}/books.db", table="fees", key=()))
    charged.to(fl.io.csv(f"{folder}/fees.csv", key=()))
    charged.to(fl.io.parquet(f"{folder}/fees", max_age="100ms", key=()))


class Answers:
    """A sink that appends each batch as a line of JSON. Only an answer makes one longer than a row."""

    def __init__(self, path):
        self._path = Path(path)
        self.info = fl.io.SinkInfo(
            kind="answers",
            description=path,
            guarantee="at_least_once",
            batch_records=1,
            takes_answers=True,
        )

    def open(self, run):
        return nullcontext(self)

    def stored_offsets(self):
        return None

    def write(self, batch):
        if HOLDS and is_held("sink"):
            raise fl.RetryLaterError("the sink is held", after_s=0.2)
        with self._path.open("a") as file:
            print(json.dumps({repr(row.key): row.value for row in batch.rows}), file=file)


def stall_gathering():
    """With "parts", a part waits for its writer's next one. With "rows", a table publishes only one row."""
    from flowlog.streams.operators.gathering.inbox import Inbox

    try:
        from flowlog.streams.operators.gathering.staged_rows import Hold, StagedRows
    except ImportError:  # 0.5.0
        from flowlog.streams.operators.gathering.held_rows import HeldRows as StagedRows
        from flowlog.streams.operators.gathering.held_rows import Hold

    receive, exchange = Inbox._receive, StagedRows.exchange

    def receive_part(inbox, part):
        if is_held("parts"):
            inbox._complete += inbox._open.get(part.writer, [])
            inbox._open[part.writer] = [part]
        else:
            receive(inbox, part)

    def publish_first_row(rows, flushed, *, is_settled):
        if not is_held("rows"):
            exchange(rows, flushed, is_settled=is_settled)
        elif flushed.changes:
            rows._keep(flushed)
        elif rows.hold == Hold.EARLIER_ANSWER:
            rows.step_rows = 1
            exchange(rows, flushed, is_settled=is_settled)

    Inbox._receive, StagedRows.exchange = receive_part, publish_first_row


if answers := os.environ.get("BOOKS_ANSWERS"):
    balances.to(Answers(answers))
    for number in range(12):
        app.view(f"{'long_' * 32}{number}", "select count(*) as accounts from accounts")
    if HOLDS:
        stall_gathering()
