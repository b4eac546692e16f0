"""`python -m benchmarks.streams.key_times`: the CPU time of windows with `time_per_key=True` and without.

A worker in this process reads a backlog of orders that are in order, so both give the same windows. The
totals of each key's windows are checked. Each round runs all apps in turn, and figures are medians.
"""

from __future__ import annotations

import argparse
import gc
import logging
import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event, Timer
from time import process_time
from typing import Any, Final, NamedTuple
from uuid import uuid4

import flowlog as fl
from benchmarks import report
from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import WrongAnswersError
from benchmarks.streams.everyday import make_orders, row_of
from benchmarks.streams.everyday_apps import Order
from benchmarks.streams.topics import create_input, publish

_DEADLINE_S: Final = 300.0
_PARTITIONS: Final = 2
_MINUTES: Final = partial(fl.tumbling, "1m")


class Case(NamedTuple):
    """One app. `copies` is the number of windows that each order is in."""

    window: Callable[..., Any] = _MINUTES
    has_function: bool = False
    by: str | None = None
    emit: Any = "close"
    key_count: int = 500
    copies: int = 1


CASES: Final = {
    "`fl.agg`": Case(),
    '`fl.agg`, `emit="update"`': Case(emit="update"),
    "`fl.agg` after `by`": Case(by="shop"),
    "a fold": Case(has_function=True),
    "a fold after `by`": Case(has_function=True, by="shop"),
    "hopping windows": Case(partial(fl.hopping, "1m", every="15s"), copies=4),
    "sessions": Case(partial(fl.session, "5s"), has_function=True),
    "`fl.agg`, 20,000 keys": Case(key_count=20_000),
}


class Totals:
    """The last total of each window, until they add up to what is expected."""

    def __init__(self, expected: int) -> None:
        self.windows: dict[Any, int] = {}
        self.are_complete = Event()
        self.end_s = 0.0
        self._missing = expected

    def note(self, window: Any, total: int) -> None:
        self._missing -= total - self.windows.get(window, 0)
        self.windows[window] = total
        if not self._missing and not self.are_complete.is_set():
            self.end_s = process_time()
            self.are_complete.set()


def build(case: Case, topic: str, totals: Totals, *, time_per_key: bool) -> fl.App:
    app = fl.App(f"keys-{uuid4().hex[:8]}", partitions=_PARTITIONS)
    orders = app.topic(topic, key=str, value=Order)
    options = {"by": case.by, "window": case.window(time_per_key=time_per_key), "emit": case.emit}

    def add(total: int, order: Order) -> int:
        return total + order.cents

    def add_up(earlier: int, later: int) -> int:
        return earlier + later

    def note(total: int, ctx: fl.Ctx) -> None:
        totals.note(ctx.key, total)

    if case.has_function:
        table = app.table(orders, name="totals", **options)(add)
        if hasattr(options["window"], "gap_ms"):
            table.merge(add_up)
    else:
        table = app.table(orders, name="totals", agg=fl.sum("cents"), **options)
    app.stream(table)(note)
    return app


def measure(
    case: Case, bootstrap: str, topic: str, orders: Sequence[Order], *, time_per_key: bool
) -> float:
    """The CPU µs for a record, from the worker's start until the last total."""
    expected: Counter[str] = Counter()
    for order in orders:
        expected[getattr(order, case.by or "customer")] += order.cents * case.copies
    totals = Totals(expected.total())
    app = build(case, topic, totals, time_per_key=time_per_key)
    gc.collect()
    deadline, start_s = Timer(_DEADLINE_S, totals.are_complete.set), process_time()
    deadline.start()
    try:
        with TemporaryDirectory() as folder:
            app.run(bootstrap, state_dir=folder, stop=totals.are_complete)
    finally:
        deadline.cancel()
    found: Counter[str] = Counter()
    for window, total in totals.windows.items():
        found[window.key] += total
    if found != expected:
        raise WrongAnswersError(f"{case}: the totals are not those of the orders")
    return (totals.end_s - start_s) * 1e6 / len(orders)


def closed_orders(count: int, key_count: int) -> list[Order]:
    """The orders, and an hour later one without an amount for each key, which closes its windows."""
    orders = make_orders(count, key_count)
    last = replace(orders[-1], number=count + 1_800_000, cents=0)
    keys = range(key_count)
    return orders + [replace(last, customer=f"customer-{key}", shop=f"shop-{key}") for key in keys]


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="a pattern for the names of cases")
    parser.add_argument("--records", type=int, default=500_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args(arguments)
    logging.basicConfig(level=logging.ERROR)
    cases = {name: case for name, case in CASES.items() if re.search(options.only, name)}
    costs: dict[tuple[str, bool], list[float]] = {}
    server = FlowlogServer()
    server.start()
    try:
        bootstrap, inputs = f"127.0.0.1:{server.port}", {}
        for key_count in {case.key_count for case in cases.values()}:
            topic, orders = f"orders-{key_count}", closed_orders(options.records, key_count)
            create_input(bootstrap, topic, partition_count=_PARTITIONS)
            publish(bootstrap, topic, map(row_of, orders))
            inputs[key_count] = topic, orders
        gc.freeze()  # The workers' collections would otherwise visit all orders.
        for name, case in list(cases.items()) * options.rounds:
            for per_key in False, True:
                cpu_us = measure(case, bootstrap, *inputs[case.key_count], time_per_key=per_key)
                costs.setdefault((name, per_key), []).append(cpu_us)
    finally:
        server.discard()
    rows = []
    for name in cases:
        plain_us, own_us = median(costs[name, False]), median(costs[name, True])
        rows.append([name, f"{plain_us:.1f}", f"{own_us:.1f}", f"{own_us / plain_us:.2f}"])
    print(report.markdown(["", "without, µs a record", "with", "ratio"], rows))


if __name__ == "__main__":
    main()
