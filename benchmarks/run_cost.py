"""The CPU time and memory of `flowlog run` for three jobs on the flights of 2013, beside DuckDB's.

    python -m benchmarks.run_cost [FOLDER]

With a folder, the jobs also run on the flowlog of that checkout. Each run is a whole process that reads
12 CSV files. flowlog writes to SQLite, and its rows must be DuckDB's. With `--flights 100`, a run is
little more than its start and its end.
"""

from __future__ import annotations

import argparse
import os
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

import duckdb

from benchmarks import report
from benchmarks.run_once import run, write_files
from flowlog.demo.flight_data import flights_of_2013

START: Final = """
from dataclasses import dataclass

import flowlog as fl
from flowlog.demo.flights import Flight

app = fl.App("flights")
files = fl.io.files("flights/*.csv", value=Flight, settle="0s")
flights = app.source("flights", files, ts="scheduled")
"""
TABLES: Final = """
create view flights as from read_csv('flights/*.csv', auto_detect = false, header = true, columns = {
    scheduled: timestamptz, delay_minutes: bigint, carrier: text, number: bigint, origin: text, destination: text
});
create view carriers as from 'carriers.csv';
"""
GROUP: Final = """select destination, count(*) as flights, sum(delay_minutes)::bigint as delay
    from flights where delay_minutes > 15 group by all"""
JOIN: Final = """select name, origin, count(*) as flights, sum(delay_minutes)::bigint as delay
    from flights join carriers on carrier = code group by all"""


class Job(NamedTuple):
    """`columns`: those of flowlog's table that stand for the query's."""

    app: str
    query: str
    columns: str


JOBS: Final = {
    "window": Job(
        """
departures = flights.filter(lambda flight: flight.delay_minutes is not None)
agg = fl.agg(departures=fl.count(), delay=fl.sum("delay_minutes"))
options = {"by": lambda flight: flight.carrier, "window": fl.tumbling("1h"), "emit": "close"}
sink = fl.io.sql("sqlite:///out.db", table="out", key="carrier")
app.table(departures, name="hours", agg=agg, **options).to(sink)
""",
        """select carrier, epoch(scheduled)::bigint // 3600 * 3600 as start, count(*) as departures,
            sum(delay_minutes) as delay from flights where delay_minutes is not null group by all""",
        "carrier, cast(strftime('%s', window_start) as integer), departures, delay",
    ),
    "group": Job(
        f'app.view("late", """{GROUP}""").to(fl.io.sql("sqlite:///out.db", table="out"))',
        GROUP,
        "destination, flights, delay",
    ),
    "join": Job(
        f'''
@dataclass
class Carrier:
    code: str
    name: str

lookup = fl.io.files("carriers.csv", value=Carrier, key="code", settle="0s")
app.table(app.source("carriers", lookup))
app.view("routes", """{JOIN}""", keep_streams=True).to(fl.io.sql("sqlite:///out.db", table="out"))
''',
        JOIN,
        "name, origin, flights, delay",
    ),
}


def duckdb_cpu_s(folder: Path, job: Job) -> float:
    """Also writes the right rows to `wanted.parquet`."""
    sql = f"set threads = 1; {TABLES} copy ({job.query}) to 'wanted.parquet'"
    before = os.times()
    subprocess.run(
        [sys.executable, "-c", f"import duckdb; duckdb.sql({sql!r})"], cwd=folder, check=True
    )
    return sum(os.times()[2:4]) - sum(before[2:4])


def wrong_rows(folder: Path, job: Job) -> int:
    wanted = Counter(duckdb.sql(f"from '{folder}/wanted.parquet'").fetchall())
    with closing(sqlite3.connect(folder / "out.db")) as database:
        found = Counter(database.execute(f"select {job.columns} from out"))
    return (wanted - found).total() + (found - wanted).total()


def measure(folder: Path, job: Job, checkouts: Sequence[Path], rounds: int) -> Iterator[str]:
    """Medians, and their ratios to DuckDB's and the baseline's. Raises ValueError for wrong rows."""
    peer_s, runs = [], {one: [] for one in checkouts}
    for _ in range(rounds):
        peer_s.append(duckdb_cpu_s(folder, job))
        for checkout, done in runs.items():
            (folder / "out.db").unlink(missing_ok=True)
            done.append(run(folder, app=START + job.app, checkout=checkout))
            if count := wrong_rows(folder, job):
                raise ValueError(f"{checkout} has {count} wrong rows")
    yield f"{median(peer_s):.2f}"
    for done in runs.values():
        cpu_s, peak_mb = (median(one[what] for one in done) for what in ("cpu_s", "peak_mb"))
        yield from (f"{cpu_s:.1f}", f"{cpu_s / median(peer_s):.0f}", f"{peak_mb:.0f}")
    if len(runs) > 1:
        ratios = [own["cpu_s"] / other["cpu_s"] for own, other in zip(*runs.values(), strict=True)]
        yield f"{median(ratios):.2f}"


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("baseline", type=Path, metavar="FOLDER", nargs="?")
    parser.add_argument("--jobs", default=",".join(JOBS))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--flights", type=int, metavar="COUNT", help="only the first so many")
    parser.add_argument("--quick", action="store_true", help="few flights, to see that it runs")
    options = parser.parse_args(arguments)
    checkouts = [Path(__file__).parents[1], *filter(None, [options.baseline])]
    flights = flights_of_2013()[: options.flights or (2_000 if options.quick else None)]
    with tempfile.TemporaryDirectory() as name:
        write_files(folder := Path(name), flights, files=12, copies=1)
        carriers = sorted({f"{one.carrier},Airline {one.carrier}\n" for one in flights})
        (folder / "carriers.csv").write_text("".join(["code,name\n", *carriers]))
        rows = [
            [job, *measure(folder, JOBS[job], checkouts, options.rounds)]
            for job in options.jobs.split(",")
        ]
    head = ["job", "DuckDB, CPU s"]
    for name in ("flowlog", "baseline")[: len(checkouts)]:
        head += [f"{name}, CPU s", f"{name}, times DuckDB's", f"{name}, MB"]
    if options.baseline:
        head.append("flowlog, times the baseline's")
    print(report.markdown(head, rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
