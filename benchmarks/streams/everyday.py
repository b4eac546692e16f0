"""`python -m benchmarks.streams.everyday`: what one everyday choice adds to the cost of a plain app.

A worker in this process reads a backlog of one partition from a broker in another process. The CPU time
counts from its first record until a step behind its table has seen the last total, and every total is
checked. Each round runs all cases in turn, and figures are medians of the rounds.
A ratio is to the first case of its kind; with dead letters, it is to the same case without them.
"""

from __future__ import annotations

import argparse
import gc
import logging
import random
import re
from collections import Counter
from collections.abc import Sequence
from statistics import median
from tempfile import TemporaryDirectory
from threading import Timer
from typing import Final
from uuid import uuid4

import msgspec

import flowlog as fl
from benchmarks import report
from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import WrongAnswersError
from benchmarks.streams.events import Row
from benchmarks.streams.everyday_apps import CASES, NOON, Answers, Case, Order
from benchmarks.streams.topics import create_input, publish

_DEADLINE_S: Final = 120.0
_FIRST_MS: Final = int(NOON.timestamp() * 1000)


def make_orders(count: int, key_count: int) -> list[Order]:
    """The same orders in every run."""
    pick = random.Random(1).randrange
    orders = []
    for number in range(count):
        customer = f"customer-{pick(key_count)}"
        shop = f"shop-{pick(key_count)}"
        orders.append(Order(number, customer, shop, 1 + pick(9_999), 2, 1.5, False, "at the door"))
    return orders


def row_of(order: Order) -> Row:
    """An order as a record. The orders are 2 ms apart."""
    return order.customer.encode(), msgspec.json.encode(order), _FIRST_MS + 2 * order.number


def build(case: Case, topic: str, orders: Sequence[Order]) -> tuple[fl.App, Answers]:
    """A new app for a case, and where it reports its totals."""
    app = fl.App(f"everyday-{uuid4().hex[:8]}", on_error=case.on_error)
    answers = Answers(sum(order.cents for order in orders))
    case.build(app, app.topic(topic, key=str, value=Order, partitions=1), answers)
    return app, answers


def check(name: str, answers: Answers, orders: Sequence[Order]) -> None:
    """Raises WrongAnswersError unless each key has the total of its orders."""
    expected: Counter[str] = Counter()
    for order in orders:
        expected[getattr(order, CASES[name].key_field)] += order.cents
    if answers.totals != expected:
        raise WrongAnswersError(f"{name}: the totals are not those of the orders")


def measure(name: str, bootstrap: str, topic: str, orders: Sequence[Order]) -> float:
    """The CPU µs for a record, in one run of a case."""
    app, answers = build(CASES[name], topic, orders)
    gc.collect()
    deadline = Timer(_DEADLINE_S, answers.are_complete.set)
    deadline.start()
    try:
        with TemporaryDirectory() as folder:
            app.run(bootstrap, state_dir=folder, stop=answers.are_complete)
    finally:
        deadline.cancel()
    check(name, answers, orders)
    return answers.cpu_s * 1e6 / len(orders)


def measure_rounds(
    names: Sequence[str], bootstrap: str, *, record_count: int, round_count: int
) -> dict[str, float]:
    """The median CPU µs for a record, by case."""
    inputs = {}
    for key_count in {CASES[name].key_count for name in names}:
        topic = f"orders-{key_count}"
        orders = make_orders(record_count, key_count)
        create_input(bootstrap, topic, partition_count=1)
        publish(bootstrap, topic, map(row_of, orders))
        inputs[key_count] = topic, orders
    gc.freeze()  # The workers' collections would otherwise visit all orders.
    costs: dict[str, list[float]] = {name: [] for name in names}
    for _ in range(round_count):
        for name in names:
            costs[name].append(measure(name, bootstrap, *inputs[CASES[name].key_count]))
    return {name: median(rounds) for name, rounds in costs.items()}


def chosen_cases(pattern: str) -> list[str]:
    """The cases whose names match, and those that they are compared with."""
    chosen = {name for name in CASES if re.search(pattern, name)}
    while bases := {CASES[name].base for name in chosen} - chosen:
        chosen |= bases
    return [name for name in CASES if name in chosen]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="a pattern for the names of cases")
    parser.add_argument("--records", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    logging.basicConfig(level=logging.ERROR)
    server = FlowlogServer()
    server.start()
    try:
        costs = measure_rounds(
            chosen_cases(options.only),
            f"127.0.0.1:{server.port}",
            record_count=options.records,
            round_count=options.rounds,
        )
    finally:
        server.discard()
    rows = []
    for name, cpu_us in costs.items():
        base = CASES[name].base
        rows.append([name, f"{cpu_us:.1f}", f"{cpu_us / costs[base]:.2f}"])
    print(report.markdown(["", "CPU, µs a record", "ratio"], rows))


if __name__ == "__main__":
    main()
