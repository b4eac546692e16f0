"""`python -m benchmarks.recompute`: how long `flowlog dev` takes from a save to the right results.

The tutorial's app has read a file of sales. Saves of a comment, which only restart the worker, alternate
with saves that change the fold. A restart ends when the worker answers a query, and a recompute when the
tables and the SQLite sink are complete. The CPU time is that of all processes, and needs Linux.
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from statistics import median
from urllib.request import urlopen

from flowlog.base.ports import free_ports

APP = """
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import flowlog as fl


@dataclass
class Sale:
    shop: str
    item: str
    price: Decimal
    at: datetime


app = fl.App("cafe")
sales = app.source("sales", fl.io.files("incoming/*.csv", value=Sale, key="shop"), ts="at")


@app.table(sales, window=fl.tumbling("1h", grace="10m"), emit="close")
def revenue(total: Decimal, sale: Sale) -> Decimal:
    return total + {factor} * sale.price


revenue.to(fl.io.sql("sqlite:///cafe.db", table="revenue", key="shop"))


@app.table(sales, by=lambda sale: sale.item)
def sold(count: int, sale: Sale) -> int:
    return count + 1
"""
HTTP = f"127.0.0.1:{free_ports(1)[0]}"
START = datetime(2025, 3, 3, tzinfo=UTC)


def write_sales(file: Path, count: int) -> None:
    """One a second. A last sale, a day later, closes all their windows."""
    times = [START + timedelta(seconds=n) for n in (*range(count - 1), count + 86_400)]
    rows = (f"shop{n % 20},item{n % 50},1.00,{at.isoformat()}\n" for n, at in enumerate(times))
    file.parent.mkdir()
    file.write_text("shop,item,price,at\n" + "".join(rows))


def written_total(folder: Path) -> float:
    with suppress(sqlite3.Error), closing(sqlite3.connect(folder / "cafe.db")) as database:
        return float(database.execute("select total(value) from revenue").fetchone()[0])
    return 0.0


def cpu_s(pid: int) -> float:
    """Of a process and its children, whether they run or have ended."""
    with suppress(OSError):
        ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]
        lists = Path(f"/proc/{pid}/task").glob("*/children")
        children = [int(child) for one in lists for child in one.read_text().split()]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK") + sum(map(cpu_s, children))
    return 0.0


def save(dev: subprocess.Popen[str], file: Path, code: str, until: str) -> tuple[float, float]:
    """The time until a line appears, and the CPU time."""
    assert dev.stdout is not None
    started_s, before_s = time.monotonic(), cpu_s(dev.pid)
    file.write_text(code)
    for line in dev.stdout:
        if line.startswith("error["):
            raise RuntimeError(line)
        if re.search(until, line):
            urlopen(f"http://{HTTP}/v1/tables/sold?wait=30s").close()
            return time.monotonic() - started_s, cpu_s(dev.pid) - before_s
    raise RuntimeError("flowlog dev has ended")


def measure(folder: Path, count: int, rounds: int) -> dict[str, list[tuple[float, float]]]:
    write_sales(folder / "incoming/sales.csv", count)
    file, found = folder / "cafe.py", dict[str, list[tuple[float, float]]](restart=[], recompute=[])
    file.write_text(APP.format(factor=1))
    command = [sys.executable, "-m", "flowlog", "dev", "cafe.py", "--port", "0"]
    command += ["--http", HTTP]
    with subprocess.Popen(
        command, cwd=folder, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as dev:
        try:
            assert dev.stdout is not None
            next(line for line in dev.stdout if "worker started" in line)
            while written_total(folder) < count - 1 and dev.poll() is None:
                time.sleep(0.2)
            for factor in range(2, rounds + 2):
                code = APP.format(factor=factor)
                found["recompute"].append(save(dev, file, code, ": recomputed "))
                assert written_total(folder) == factor * (count - 1), "the sink is not right"
                found["restart"].append(save(dev, file, code + "# A comment.\n", "worker started"))
        finally:
            dev.send_signal(signal.SIGINT)
            dev.communicate()
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        found = measure(Path(folder), arguments.records, arguments.rounds)
    for name, runs in found.items():
        times = ", ".join(f"{one:.1f}" for one, _ in runs)
        wall_s, used_s = map(median, zip(*runs, strict=True))
        print(f"{name}: {wall_s:.1f} s ({times}), {used_s:.1f} s of CPU")


if __name__ == "__main__":
    main()
