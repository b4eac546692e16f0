"""`python -m benchmarks.sql`: filter, group and sum by `flowlog sql`, DuckDB and Kafka Streams.

DuckDB reads the same events from a JSON Lines file. It and `flowlog sql` are timed from the start of
their process to its end; Kafka Streams from its first event to its last commit. Every answer is checked.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Final

import flowlog as fl
from benchmarks import report
from benchmarks.servers import FlowlogServer
from benchmarks.streams.drain import Drained, WrongAnswersError, drain
from benchmarks.streams.events import SLOW_MS, answers, events
from benchmarks.streams.frameworks import FRAMEWORKS
from benchmarks.streams.inputs import Input
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.type_log import publish_types
from flowlog.streams.transports.direct.transport import admin_of

QUERY: Final = f"select page, sum(ms) as total from {{}} where ms >= {SLOW_MS} group by page"
JOB: Final = "columns"
"""The job of `benchmarks.streams` with the same answers."""
_DUCKDB: Final = """
import duckdb, json, sys
duckdb.execute("set enable_progress_bar = false")
for page, total in duckdb.sql(sys.argv[1]).fetchall():
    print(json.dumps({"page": page, "total": total}))
"""


@dataclass
class Click:
    user: str
    page: str
    ms: int
    at: int


def run_query(arguments: Sequence[str], count: int) -> Drained:
    """Run Python with these arguments. Raises WrongAnswersError."""
    started_s = time.perf_counter()
    with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        rows = list(map(json.loads, process.stdout))
        _, status, used = os.wait4(process.pid, 0)
    seconds = time.perf_counter() - started_s
    if status or Counter((row["page"], row["total"]) for row in rows) != answers(JOB, count):
        raise WrongAnswersError(f"{arguments} ended with {status} and {len(rows)} rows")
    peak_mb = used.ru_maxrss * (1 if sys.platform == "darwin" else 1024) / 1e6
    return Drained(count, seconds, used.ru_utime + used.ru_stime, peak_mb)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.sql", description=__doc__)
    parser.add_argument("--events", type=int, default=10_000_000)
    parser.add_argument("--rounds", type=int, default=3, help="medians are printed")
    parser.add_argument("--no-kafka-streams", action="store_true", help="it needs Java and Maven")
    parser.add_argument("--quick", action="store_true", help="few events, to see that it runs")
    options = parser.parse_args(arguments)
    count, rounds = (2_000, 1) if options.quick else (options.events, options.rounds)
    print(report.machine(), flush=True)
    server = FlowlogServer()
    server.start()
    try:
        with tempfile.TemporaryDirectory(prefix="flowlog-bench-") as folder:
            ways = _ways(f"127.0.0.1:{server.port}", Path(folder) / "events.jsonl", count)
            if options.quick or options.no_kafka_streams:
                del ways["Kafka Streams"]
            runs: dict[str, list[Drained]] = {name: [] for name in ways}
            for _ in range(rounds):
                for name, run in ways.items():
                    runs[name].append(run())
                    print(f"  {name}: {runs[name][-1].seconds:.2f} s", flush=True)
    finally:
        server.discard()
    print(f"\n{_table(runs)}")
    return 0


def _ways(bootstrap: str, path: Path, count: int) -> dict[str, Callable[[], Drained]]:
    source, typed = Input(bootstrap, count), Input(bootstrap, count)
    with path.open("wb") as file:
        file.writelines(event.encoded() + b"\n" for event in events(count))
    app = fl.App("benchmark")
    app.table(app.topic(typed.topic, value=Click), agg=fl.agg(ms=fl.sum("ms")), name="total")
    publish_types(admin_of(Cluster(ClientSettings(bootstrap))), app.topology())
    ours = ["-m", "flowlog", "sql", "-b", bootstrap, "-o", "jsonl"]
    return {
        "flowlog sql": partial(run_query, [*ours, QUERY.format(f'"{source.topic}"')], count),
        "with declared types": partial(run_query, [*ours, QUERY.format(f'"{typed.topic}"')], count),
        "DuckDB, from a file": partial(
            run_query, ["-c", _DUCKDB, QUERY.format(f"'{path}'")], count
        ),
        "Kafka Streams": partial(
            drain, FRAMEWORKS["kafka-streams"], JOB, bootstrap, source, deadline_s=1800
        ),
    }


def _table(runs: dict[str, list[Drained]]) -> str:
    rates = {name: median(one.rate for one in own) for name, own in runs.items()}
    rows = [
        [
            name,
            f"{median(one.seconds for one in own):.2f}",
            report.number(rates[name]),
            f"{rates['flowlog sql'] / rates[name]:.2f}",
            f"{median(one.cpu_s for one in own):.2f}",
            f"{median(one.peak_mb or 0 for one in own):.0f}",
        ]
        for name, own in runs.items()
    ]
    header = ["", "seconds", "events/s", "flowlog sql's speed, times", "CPU seconds", "peak MB"]
    return report.markdown(header, rows)


if __name__ == "__main__":
    sys.exit(main())
