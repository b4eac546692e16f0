"""`python -m benchmarks.outage`: a shop's commands and reads while 100,000 orders wait for their payment.

One caller places an order, and then reads it from a projection behind `by`, with `after=`. The broker and the
worker have their own processes. In the end the service is back, and each order must have been paid once.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks import outage_app, report
from benchmarks.outage_app import AWAY_FILE, Place, app, carts, ordered, paid
from benchmarks.servers import resident_mb
from flowlog.testing.broker_process import BrokerProcess

KEYS: Final = [f"cart-{number}" for number in range(1_000)]
STAGES: Final = 4
WAIT: Final = "10m"


class Shop:
    """The caller, which counts the orders of each cart. A cart has a customer of its own name."""

    def __init__(self, worker_pid: int, sample_count: int) -> None:
        self.counts = Counter[str]()
        self._worker_pid, self._sample_count = worker_pid, sample_count

    async def order_many(self, count: int) -> None:
        for start in range(0, count, len(KEYS)):
            keys = KEYS[: count - start]
            await asyncio.gather(*(carts.execute(key, Place(key), timeout=WAIT) for key in keys))
            self.counts.update(keys)

    async def measure(self) -> tuple[float, float, float]:
        """The median ms of a command and of the read after it, and then the worker's memory in MB."""
        commands_s, reads_s = [], []
        for key in KEYS[: self._sample_count]:
            started_s = time.perf_counter()
            outcome = await carts.execute(key, Place(key))
            decided_s = time.perf_counter()
            self.counts[key] += 1
            assert await ordered.get(key, after=outcome, wait=WAIT) == self.counts[key]
            commands_s.append(decided_s - started_s)
            reads_s.append(time.perf_counter() - decided_s)
        memory_mb = resident_mb(self._worker_pid) or 0.0
        return median(commands_s) * 1000, median(reads_s) * 1000, memory_mb


async def _run(bootstrap: str, shop: Shop, away: Path, order_count: int) -> str:
    async with app.connect(bootstrap):
        await shop.order_many(order_count // STAGES)
        await app.caught_up(timeout=WAIT)
        figures = {"none": await shop.measure()}
        away.touch()  # noqa: ASYNC240 - nothing else runs in this loop
        for stage in range(1, STAGES + 1):
            await shop.order_many(order_count // STAGES)
            figures[f"{stage * order_count // STAGES:,}"] = await shop.measure()
        away.unlink()  # noqa: ASYNC240 - likewise
        await app.caught_up(timeout=WAIT)
        assert await paid.get_many(shop.counts) == list(shop.counts.values())
    usual = figures["none"]
    rows = [
        [waiting, *map(report.number, (command, command / usual[0], read, read / usual[1], memory))]
        for waiting, (command, read, memory) in figures.items()
    ]
    head = "a command, ms", "times the usual", "its read, ms", "times the usual", "worker, MB"
    return report.markdown(["orders that wait", *head], rows)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="few orders, to see that it runs")
    order_count, sample_count = (200, 3) if parser.parse_args(arguments).quick else (100_000, 200)
    with tempfile.TemporaryDirectory() as folder, BrokerProcess(Path(folder, "data")) as broker:
        away = Path(folder, "away")
        command = [sys.executable, "-m", "flowlog", "worker", outage_app.__file__]
        command += ["-b", broker.bootstrap, "--http", "127.0.0.1:0", "--state-dir", f"{folder}/s"]
        variables = os.environ | {AWAY_FILE: str(away)}
        with subprocess.Popen(command, env=variables, stderr=subprocess.DEVNULL) as worker:
            try:
                shop = Shop(worker.pid, sample_count)
                print(asyncio.run(_run(broker.bootstrap, shop, away, order_count)))
            finally:
                worker.terminate()


if __name__ == "__main__":
    main()
