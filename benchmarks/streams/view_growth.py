"""`python -m benchmarks.streams.view_growth`: what a change costs a view that stores ten times the rows.

The views run as in `app.test()`, but on RocksDB. The first joins orders with their customers, and groups
them by country. Each change gives a random order another customer and total, and a commit has 200 changes.

For the others, each change adds an order with the greatest total and the latest time, and a commit has
only 10, so that work which is done once for each commit shows. A second passes for each order.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

import flowlog as fl
from flowlog.streams.state.rocks import RocksStore

LOAD_ROWS: Final = 5_000
JOINED: Final = "a join and groups"
VIEWS: Final = {
    JOINED: """select c.country, count(*) as orders, sum(o.total) as total, max(o.total) as highest
        from orders o join customers c on o.customer = c._key group by all""",
    "`rank`, `lag` and a running sum": """select rank() over w as place, lag(total) over w as last,
        sum(total) over w as so_far from orders window w as (order by total)""",
    "`min(...) over ()`": "select total, min(total) over () as least from orders",
    "a comparison with a total": "select total from orders where total > (select avg(total) from orders)",
    "EXCEPT": "select total from orders except select country from customers",
    "ROLLUP": "select customer, sum(total) as total from orders group by rollup (customer)",
    "`median`": "select median(total) as middle from orders",
    "the clock": "select total from orders where due > now()",
}


@dataclass
class Order:
    customer: str
    total: int
    due: datetime


@dataclass
class Customer:
    country: int


class Run:
    """An app with so many orders, and a tenth as many customers."""

    def __init__(self, stack: ExitStack, size: int, name: str = JOINED) -> None:
        app, folder = fl.App("shop"), Path(stack.enter_context(TemporaryDirectory()))
        self._orders, self._size, self._random = app.table("orders", value=Order), size, Random(0)
        customers, self._view = app.table("customers", value=Customer), app.view("v", VIEWS[name])
        self._adds, self._next_number = name != JOINED, size

        @cache
        def open_store(name: str, partition: int) -> RocksStore:
            return stack.enter_context(closing(RocksStore(folder / f"{name}-{partition}")))

        self._driver = driver = app.test()
        driver._worker._open_store = open_store  # type: ignore[method-assign, assignment]  # on disk
        stack.enter_context(driver)
        self._start = datetime.fromtimestamp(driver.now_ms / 1000, UTC)
        with driver.backlog():
            for number in range(size // 10):
                driver.send(customers, Customer(number % 50), key=str(number))
        for first in range(0, size, LOAD_ROWS):
            self._write(range(first, min(size, first + LOAD_ROWS)))

    def measure(self) -> float:
        """The CPU seconds for each change of one commit."""
        if not self._adds:
            return self._write(self._random.choices(range(self._size), k=200)) / 200
        self._next_number += 10
        used_s = self._write(range(self._next_number - 10, self._next_number))
        started_s = time.process_time()
        self._driver.advance("10s")
        return (used_s + time.process_time() - started_s) / 10

    @property
    def order_count(self) -> int:
        """By the view that joins."""
        return sum(row["orders"] for _, row in self._driver.table(self._view).items())

    def _write(self, numbers: Iterable[int]) -> float:
        pick = self._random.randrange
        with self._driver.backlog():
            for number in numbers:
                customer, total = str(pick(self._size // 10)), pick(1_000_000)
                due = self._start + timedelta(seconds=number)
                order = Order(customer, number if self._adds else total, due)
                self._driver.send(self._orders, order, key=str(number))
            started_s = time.process_time()
        return time.process_time() - started_s


def compare(name: str, sizes: tuple[int, int], commits: int) -> list[float]:
    """For each size, the CPU microseconds of a change."""
    with ExitStack() as stack:
        runs = [Run(stack, size, name) for size in sizes]
        # They commit in turn, so that a busy machine slows both alike.
        rounds = [list(map(Run.measure, runs)) for _ in range(commits)]
        if name == JOINED and tuple(run.order_count for run in runs) != sizes:
            raise AssertionError("the view has lost or doubled orders")
    return [sum(column) / commits * 1e6 for column in zip(*rounds, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000, help="the orders of the smaller app")
    parser.add_argument("--commits", type=int, default=50)
    parser.add_argument("--only", default="", help="a part of the names of the views to run")
    options = parser.parse_args()
    sizes = options.rows, 10 * options.rows
    print(
        f"| CPU time for a change | {sizes[0]:,} rows | {sizes[1]:,} rows | ratio |\n|---|---|---|---|"
    )
    for name in (one for one in VIEWS if options.only in one):
        one, ten = compare(name, sizes, options.commits)
        print(f"| {name} | {one:.0f} µs | {ten:.0f} µs | {ten / one:.2f} |", flush=True)


if __name__ == "__main__":
    main()
