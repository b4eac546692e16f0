"""Time and memory of `flowlog produce`, against DuckDB's conversion of the same file to Parquet.

    python -m benchmarks.loading [--rows 1000000] [--rounds 3] [--times 10] [--quick]

Each is a whole process, and they take turns; the best round counts. The broker runs on the same
machine, so it shares the cores, but its CPU time is not counted. The last column is the peak memory
for a file with `--times` as many rows.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final, NamedTuple

from flowlog.testing.broker_process import BrokerProcess

CASES: Final = (("csv", "csv"), ("jsonl", "lines"), ("jsonl", "json"))
"""The file's suffix, and `--format`."""
ROWS: Final = """
select i as id, 'customer-' || hash(i) % 50000 as customer,
    ['Berlin', 'Köln', 'Paris, TX', 'Oslo'][1 + i % 4] as city,
    (hash(i + 1) % 100000 / 100)::decimal(10, 2) as total, hash(i + 2) % 20 as items, i % 3 = 0 as paid,
    date '2026-01-01' + (i % 365)::int as day, timestamp '2026-01-01' + to_seconds(i) as placed
from range({count}) numbers(i)
"""


class Usage(NamedTuple):
    wall_s: float
    cpu_s: float
    peak_mb: float


def run_python(*arguments: object) -> Usage:
    started_s = time.perf_counter()
    with subprocess.Popen(
        [sys.executable, *map(str, arguments)], stdout=subprocess.DEVNULL
    ) as child:
        _, status, used = os.wait4(child.pid, 0)
    assert status == 0, arguments
    peak_mb = used.ru_maxrss / (1e6 if sys.platform == "darwin" else 1e3)
    return Usage(time.perf_counter() - started_s, used.ru_utime + used.ru_stime, peak_mb)


def duckdb_copy(query: str, target: Path) -> Usage:
    return run_python(
        "-c", "import duckdb, sys; duckdb.sql(sys.argv[1])", f"copy ({query}) to '{target}'"
    )


def _load(path: Path, form: str, count: int) -> Usage:
    from confluent_kafka import Consumer, TopicPartition

    with tempfile.TemporaryDirectory() as folder, BrokerProcess(Path(folder)) as broker:
        flowlog = "-m", "flowlog", "-q", "-b", broker.bootstrap
        run_python(*flowlog, "topics", "create", "rows", "-p", 4)
        usage = run_python(*flowlog, "produce", "rows", path, "--format", form)
        reader = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "benchmark"})
        ends = [reader.get_watermark_offsets(TopicPartition("rows", at))[1] for at in range(4)]
        reader.close()
        assert sum(ends) == count, ends
    return usage


def figures(ours: Usage, theirs: Usage) -> str:
    return (
        f"{ours.wall_s:11.2f}{theirs.wall_s:10.2f}{ours.wall_s / theirs.wall_s:7.1f}"
        f"{ours.cpu_s / theirs.cpu_s:11.1f}{ours.peak_mb:9.0f}"
    )


def sizes(description: str) -> tuple[int, int, int, bool]:
    """The options: rows, rounds, times and quick."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--times", type=int, default=10, help="0 leaves out the larger file")
    parser.add_argument("--quick", action="store_true", help="only to see that it runs")
    given = parser.parse_args()
    return (2_000, 1, 0, True) if given.quick else (given.rows, given.rounds, given.times, False)


def main() -> None:
    """Print a line for each case."""
    rows, rounds, times, is_quick = sizes(__doc__)
    print("file  --format  flowlog s  DuckDB s  ratio  CPU ratio  peak MB  larger MB")
    for suffix, form in CASES[:1] if is_quick else CASES:
        with tempfile.TemporaryDirectory() as folder:
            path, target = Path(folder, f"rows.{suffix}"), Path(folder, "out.parquet")
            duckdb_copy(ROWS.format(count=rows), path)
            pairs = [
                (_load(path, form, rows), duckdb_copy(f"from '{path}'", target))
                for _ in range(rounds)
            ]
            ours, theirs = map(min, zip(*pairs, strict=True))
            larger = ""
            if times:
                duckdb_copy(ROWS.format(count=rows * times), path)
                larger = f"{_load(path, form, rows * times).peak_mb:11.0f}"
            print(f"{suffix:6}{form:8}{figures(ours, theirs)}{larger}")


if __name__ == "__main__":
    main()
