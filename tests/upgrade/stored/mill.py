"""An app whose new code (MILL_CODE=new) makes jobs due. Each job has its own input, and so its tasks.

With MILL_STALL, a worker of a release goes on committing, but its jobs get no further than a point.
A function that blocks would stop the task thread, and so only one job could be in its middle.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import flowlog as fl

IS_NEW, STALL = os.environ["MILL_CODE"] == "new", os.environ.get("MILL_STALL")
VISITS = [("a", 25), ("a", 1), ("b", 2), ("a", 11), ("a", 3), ("b", 25), ("b", 4), ("a", 12)]
"""Keys and seconds. Without the history, most of these would be late."""
START_MS = 1_780_000_000_000


@dataclass
class Euros:
    euros: int = 0


@dataclass
class Cents:
    cents: int = 0


def add(total: int, amount: int) -> int:
    return total + amount


def parity(amount: int) -> str:
    return "odd" if amount % 2 else "even"


NAME = os.environ["MILL"]
app = fl.App(NAME, partitions=2)
payments, orders, sales, scores, deliveries = (
    app.topic(f"{NAME}-{name}", key=str, value=int)
    for name in ("payments", "orders", "sales", "scores", "deliveries")
)
orders.count(name="order-counts")
sales.count(name="sale-counts")
points = app.table(scores, name="points")(add)
stock = app.table(deliveries, name="stock")(add)
stock.to(fl.io.sql("sqlite:///mill.db", table="stock"), name="stock-sql")

if not IS_NEW:

    @app.table(payments)
    def spent(state: Euros, euros: int) -> Euros:
        return Euros(state.euros + euros)

else:

    @app.table(payments)
    def spent(state: Cents, euros: int) -> Cents:
        return Cents(state.cents + 100 * euros)

    @spent.migrate
    def _(old: Euros) -> Cents:
        return Cents(100 * old.euros)

    app.table(orders, name="ordered", backfill=True)(add)
    app.table(sales.by(parity, name="by-parity"), name="sold", backfill=True)(add)
    points.group_by(parity, name="by-points").count(name="players", backfill=True)

    @app.source(f"{NAME}-visits", history=True)
    def visits(position: int | None) -> Iterator[tuple[fl.Rec[str, int], int]]:
        for number, (key, second) in list(enumerate(VISITS, 1))[position or 0 :]:
            while STALL == "middle" and number > 3:
                time.sleep(0.1)
            yield fl.rec(second, key=key, timestamp=START_MS + second * 1000), number

    by_second = visits.by(parity, name="by-second")
    closed = app.table(by_second, name="closed", window=fl.tumbling("10s"), emit="close")(add)
    closed.to(f"{NAME}-closed")


def stall_in_0_2_0() -> None:
    from flowlog.streams.control.erasure_log import ErasureLog
    from flowlog.streams.runtime.backfiller import Backfiller
    from flowlog.streams.runtime.history_watch import HistoryWatch
    from flowlog.streams.runtime.row_walker import RowWalker

    from flowlog.streams.runtime.tasks import stored_rows

    walk, resync, give = RowWalker._walk, RowWalker._resync, Backfiller._give

    def walk_once(walker, task, is_over):
        return not task.walks.pending[0].cursor.count and walk(walker, task, is_over)

    def resync_once(walker, task, is_over):
        return not task.resync.head and resync(walker, task, is_over)

    def give_once(backfiller, task, part, messages, seen_end):
        if not task.backfills.pending[0].offset:
            give(backfiller, task, part, messages[:3], 0)

    if STALL == "middle":
        stored_rows.BATCH_ROWS = 2
        RowWalker._walk, RowWalker._resync, Backfiller._give = walk_once, resync_once, give_once
    else:
        Backfiller._maybe_find_ends = HistoryWatch._is_written = ErasureLog.finish = lambda *_: None


def stall() -> None:
    from flowlog.streams.control.logs.erasure_log import ErasureLog
    from flowlog.streams.runtime.jobs import scans
    from flowlog.streams.runtime.jobs.backfill import BackfillJob
    from flowlog.streams.runtime.jobs.history import HistoryJob
    from flowlog.streams.runtime.jobs.migration import MigrationJob
    from flowlog.streams.runtime.jobs.resync import ResyncJob

    walk, resync, give = MigrationJob.need, ResyncJob.need, BackfillJob._give

    def walk_once(job, share):
        return None if share.pending and share.pending[0].cursor.count else walk(job, share)

    def resync_once(job, share):
        return None if share.progress.head else resync(job, share)

    def give_once(job, share, part, messages, seen_end):
        if not share.pending[0].offset:
            give(job, share, part, messages[:3], 0)

    if STALL == "middle":
        scans.BATCH_ROWS = 2
        MigrationJob.need, ResyncJob.need, BackfillJob._give = walk_once, resync_once, give_once
    else:
        BackfillJob._find_ends = HistoryJob._is_written = ErasureLog.finish = lambda *_: None


# In the "middle", each job does one small batch, and an erasure waits for the walks by itself.
# At the "end", the jobs that wait for all tasks do not take their last step.
if STALL:
    stall_in_0_2_0() if fl.__version__ == "0.2.0" else stall()
