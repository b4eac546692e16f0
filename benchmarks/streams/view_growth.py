"""`python -m benchmarks.streams.view_growth`: what a change costs a view that stores ten times the rows.

The view joins orders with their customers, and groups them by country. It runs as in `app.test()`, but on
RocksDB. Each change gives a random order another customer and total, and a commit has 200 changes.
"""

from __future__ import annotations

import argparse
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

import flowlog as fl
from flowlog.streams.state.rocks import RocksStore

COMMIT_CHANGES: Final = 200
LOAD_ROWS: Final = 5_000
SQL: Final = """select c.country, count(*) as orders, sum(o.total) as total, max(o.total) as highest
from orders o join customers c on o.customer = c._key group by all"""


@dataclass
class Order:
    customer: str
    total: int


@dataclass
class Customer:
    country: int


class Run:
    """An app with so many orders, and a tenth as many customers."""

    def __init__(self, stack: ExitStack, size: int) -> None:
        app, folder = fl.App("shop"), Path(stack.enter_context(TemporaryDirectory()))
        self._orders, self._size, self._random = app.table("orders", value=Order), size, Random(0)
        customers, self._view = app.table("customers", value=Customer), app.view("revenue", SQL)

        @cache
        def open_store(name: str, partition: int) -> RocksStore:
            return stack.enter_context(closing(RocksStore(folder / f"{name}-{partition}")))

        self._driver = driver = app.test()
        driver._worker._open_store = open_store  # type: ignore[method-assign, assignment]  # on disk
        stack.enter_context(driver)
        with driver.backlog():
            for number in range(size // 10):
                driver.send(customers, Customer(number % 50), key=str(number))
        for first in range(0, size, LOAD_ROWS):
            self._write(list(range(first, min(size, first + LOAD_ROWS))))

    def measure(self) -> float:
        """The CPU seconds of one commit's changes."""
        return self._write(self._random.choices(range(self._size), k=COMMIT_CHANGES))

    @property
    def order_count(self) -> int:
        """By the view."""
        return sum(row["orders"] for _, row in self._driver.table(self._view).items())

    def _write(self, numbers: list[int]) -> float:
        pick = self._random.randrange
        with self._driver.backlog():
            for number in numbers:
                order = Order(str(pick(self._size // 10)), pick(1_000_000))
                self._driver.send(self._orders, order, key=str(number))
            started_s = time.process_time()
        return time.process_time() - started_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000, help="the orders of the smaller app")
    parser.add_argument("--commits", type=int, default=50)
    options = parser.parse_args()
    sizes = options.rows, 10 * options.rows
    with ExitStack() as stack:
        runs = [Run(stack, size) for size in sizes]
        # They commit in turn, so that a busy machine slows both alike.
        rounds = [list(map(Run.measure, runs)) for _ in range(options.commits)]
        if tuple(run.order_count for run in runs) != sizes:
            raise AssertionError("the view has lost or doubled orders")
    count = options.commits * COMMIT_CHANGES
    one, ten = (sum(column) / count * 1e6 for column in zip(*rounds, strict=True))
    print(
        f"| CPU time for a change | {sizes[0]:,} rows | {sizes[1]:,} rows | ratio |\n|---|---|---|---|"
    )
    print(f"| a view that joins and groups | {one:.0f} µs | {ten:.0f} µs | {ten / one:.2f} |")


if __name__ == "__main__":
    main()
