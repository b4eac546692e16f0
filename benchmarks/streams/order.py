"""`python -m benchmarks.streams.order`: what `in_order` adds to the CPU time of a step with state.

Two workers read the same topic at the same time, one with `in_order` and one without. The records have
1,000 keys, and are up to a second out of order. Needs Linux.
"""

from __future__ import annotations

import argparse
import logging
import os
import random
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from tempfile import TemporaryDirectory
from typing import Final

import flowlog as fl
from benchmarks import report
from benchmarks.servers import FlowlogServer, cpu_seconds
from benchmarks.streams.drain import wait_committed
from benchmarks.streams.program import Program
from benchmarks.streams.topics import create_input, publish

GRACE_S: Final = 2
CASES: Final = {
    "backlog": (500, 400_000),
    "dense-backlog": (50_000, 400_000),
    "trickle": (200, 3_000),
}
"""The records in a second of event time, and in all."""
VARIANTS: Final = "plain", "sorted"
_DEADLINE_S: Final = 120.0
_TICK_S: Final = 0.05


@dataclass
class Trade:
    price: int
    at: int


def build(topic: str, variant: str) -> fl.App:
    app = fl.App(f"{topic}-{variant}")
    trades = app.topic(topic, key=str, value=Trade, ts="at")
    source = trades.in_order(grace=f"{GRACE_S}s", name="sorted") if variant == "sorted" else trades

    @app.stream(source, to=f"{topic}-{variant}-changes")
    def change(trade: Trade, last: fl.State[int]) -> int:
        before, last.value = last.value or 0, trade.price
        return trade.price - before

    return app


def trades(rate: int, count: int, first_ms: int) -> Iterator[tuple[bytes, bytes, int]]:
    pick = random.Random(1)
    for number in range(count):
        at_ms = first_ms + number * 1000 // rate - pick.randrange(1000)
        value = b'{"price":%d,"at":%d}' % (pick.randrange(10_000), at_ms)
        yield b"%d" % pick.randrange(1000), value, at_ms


def measure(bootstrap: str, case: str) -> list[float]:
    """Each variant's CPU µs for a record."""
    rate, count = CASES[case]
    first_ms = int(time.time() * 1000) - 3_600_000
    create_input(bootstrap, case, partition_count=1)
    publish(bootstrap, case, trades(rate, 1, first_ms - 1000))
    rows = list(trades(rate, count, first_ms))
    with ExitStack() as stack:
        workers = {}
        for variant in VARIANTS:
            arguments = bootstrap, case, variant, stack.enter_context(TemporaryDirectory())
            command = [sys.executable, "-m", "benchmarks.streams.order", "--worker", *arguments]
            workers[variant] = stack.enter_context(Program(command))

        def used_at(total: int) -> list[float]:
            for variant, worker in workers.items():
                wait_committed(worker, bootstrap, f"{case}-{variant}", case, total, _DEADLINE_S)
            return [cpu_seconds(worker.pid) for worker in workers.values()]

        before = used_at(1)
        if case == "trickle":
            publish(bootstrap, case, _paced(rows, rate))
        else:
            _while_stopped(list(workers.values()), lambda: publish(bootstrap, case, rows))
        return [(b - a) * 1e6 / count for a, b in zip(before, used_at(1 + count), strict=True)]


def _paced(rows: list[tuple[bytes, bytes, int]], rate: int) -> Iterator[tuple[bytes, bytes, int]]:
    for number, row in enumerate(rows):
        if number % round(rate * _TICK_S) == 0:
            time.sleep(_TICK_S)
        yield row


def _while_stopped(workers: list[Program], action: Callable[[], object]) -> None:
    for worker in workers:
        os.kill(worker.pid, signal.SIGSTOP)
    try:
        action()
    finally:
        for worker in workers:
            os.kill(worker.pid, signal.SIGCONT)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cases", default=",".join(CASES))
    parser.add_argument("--worker", nargs=4, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        bootstrap, topic, variant, folder = options.worker
        logging.basicConfig(level=logging.ERROR)
        build(topic, variant).run(bootstrap, state_dir=folder, http=None)
        return
    server = FlowlogServer()
    server.start()
    print(report.markdown(["", "CPU, µs a record", "with `in_order`", "ratio"], []))
    try:
        for case in options.cases.split(","):
            plain, ordered = measure(f"127.0.0.1:{server.port}", case)
            print(f"| {case} | {plain:.1f} | {ordered:.1f} | {ordered / plain:.2f} |", flush=True)
    finally:
        server.discard()


if __name__ == "__main__":
    main()
