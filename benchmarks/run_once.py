"""`flowlog run` on the flights of 2013, in files without any order, and on ten times as many files.

    python -m benchmarks.run_once

Each copy of the year is moved back by 53 weeks. The Parquet files must equal DuckDB's answers.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any

import duckdb

from flowlog.demo.flight_data import COLUMNS, flights_of_2013
from flowlog.demo.flights import Flight

APP = """
import flowlog as fl
from flowlog.demo.flights import Flight

app = fl.App("flights")
files = fl.io.files("flights/*.csv", value=Flight, settle="0s")
flights = app.source("flights", files, ts="scheduled")
departures = flights.filter(lambda flight: flight.delay_minutes is not None)
agg = fl.agg(departures=fl.count(), delay=fl.sum("delay_minutes"))
for name, size, by in (
    ("hours", "1h", lambda flight: flight.carrier),
    ("days", "1d", lambda flight: flight.destination),
):
    table = app.table(departures, name=name, by=by, window=fl.tumbling(size), emit="close", agg=agg)
    table.to(fl.io.parquet(name, key="name", max_rows=10_000))
"""
QUESTIONS = {"hours": ("carrier", 3_600), "days": ("destination", 86_400)}
PEAK = """
import atexit, pathlib, re, sys
from flowlog.cli.main import main
def note():
    status = pathlib.Path("/proc/self/status").read_text()
    pathlib.Path("peak").write_text(re.search(r"VmHWM:\\s*(\\d+)", status)[1])
atexit.register(note)
sys.exit(main())
"""
"""`ru_maxrss` would include the memory of the process that has started it."""


def csv_text(flights: Sequence[Flight], shift: timedelta = timedelta()) -> str:
    lines = [
        f"{(one.scheduled - shift).isoformat()},{'' if one.delay_minutes is None else one.delay_minutes},"
        f"{one.carrier},{one.number},{one.origin},{one.destination}"
        for one in flights
    ]
    return "\n".join([",".join(COLUMNS), *lines, ""])


def write_files(folder: Path, flights: Sequence[Flight], *, files: int, copies: int) -> None:
    """So many files for each copy. Their names say nothing of their times."""
    (folder / "flights").mkdir()
    names = random.Random(0).sample(range(files * copies), files * copies)
    size = -(-len(flights) // files)
    for copy in range(copies):
        shift = timedelta(weeks=53 * copy)
        for start in range(0, len(flights), size):
            text = csv_text(flights[start : start + size], shift)
            (folder / "flights" / f"{names.pop():04}.csv").write_text(text)


def run(
    folder: Path, *options: str, app: str = APP, checkout: Path = Path(__file__).parents[1]
) -> dict[str, Any]:
    """The run's summary, with its CPU time and its peak memory."""
    (folder / "app.py").write_text(app)
    command = [sys.executable, "-c", PEAK, "run", "app.py", "-o", "json", *options]
    environment = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    before = os.times()
    done = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, check=True)
    cpu_s = sum(os.times()[2:4]) - sum(before[2:4])
    peak_mb = int((folder / "peak").read_text()) / 1024
    return {**json.loads(done.stdout), "cpu_s": cpu_s, "peak_mb": peak_mb}


def wrong_rows(folder: Path) -> int:
    """How many rows the Parquet files lack, or have too many, by DuckDB's answers."""
    count = 0
    with duckdb.connect(config={"threads": 1}) as database:
        for name, (key, size_s) in QUESTIONS.items():
            wanted = (
                f"select {key}, epoch(scheduled)::bigint // {size_s} * {size_s}, count(*), sum(delay_minutes)"
                f" from read_csv('{folder}/flights/*.csv') where delay_minutes is not null group by all"
            )
            found = f"select name, epoch(window_start)::bigint, departures, delay from '{folder}/{name}/*.parquet'"
            for one, other in (wanted, found), (found, wanted):
                count += len(database.sql(f"({one}) except all ({other})").fetchall())
    return count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--copies", type=int, nargs="+", default=[1, 10])
    parser.add_argument("--state-memory", default="64MB")
    arguments = parser.parse_args()
    flights, wrong = flights_of_2013(), 0
    for copies in arguments.copies:
        with tempfile.TemporaryDirectory() as name:
            write_files(Path(name), flights, files=12, copies=copies)
            result = run(Path(name), "--state-memory", arguments.state_memory)
            wrong += (count := wrong_rows(Path(name)))
        print(
            f"{12 * copies} files, {result['read']['flights']:,} records,"
            f" {sum(result['written'].values()):,} rows, {count} wrong,"
            f" {result['cpu_s']:.0f} CPU s, {result['peak_mb']:.0f} MB",
            flush=True,
        )
    return int(wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
