"""`python -m benchmarks.panels`: what a dashboard's panel over the last 3,000 records costs a PostgreSQL port.

It counts the CPU time of the server and its children for repeated statements, and checks every answer.
"""

from __future__ import annotations

import argparse
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

import orjson
import psycopg

from benchmarks import report
from benchmarks.servers import FlowlogServer, cpu_seconds
from benchmarks.streams.drain import WrongAnswersError
from benchmarks.streams.topics import create_input, publish

START_MS: Final = 1_767_225_600_000
STEP_MS: Final = 100
PANEL: Final = (
    "select date_trunc('minute', {column}) as time, count(*), max(ms) from {topic}"
    " where {column} between '{since}' and '{until}' group by 1 order by 1"
)


def _time(number: int) -> str:
    return datetime.fromtimestamp((START_MS + number * STEP_MS) / 1000, UTC).isoformat()


def _hits(count: int) -> Iterator[tuple[bytes, bytes, int]]:
    for number in range(count):
        hit = {"seen": _time(number), "path": f"/p{number % 20}", "ms": number % 1500}
        yield b"%d" % (number % 100), orjson.dumps(hit), START_MS + number * STEP_MS


@contextmanager
def _serving(command: Sequence[str], bootstrap: str) -> Iterator[tuple[int, Any]]:
    """The server's process id, and a connection to it."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    listen = "-b", bootstrap, "--listen", f"127.0.0.1:{port}"
    with subprocess.Popen([*command, *listen], stdout=subprocess.DEVNULL) as server:
        try:
            while (connection := _connect(port)) is None:
                if server.poll() is not None:
                    raise SystemExit(f"{command} has ended")
                time.sleep(0.2)
            with connection:
                yield server.pid, connection
        finally:
            server.terminate()


def _connect(port: int) -> Any:
    try:
        url = f"postgresql://postgres@127.0.0.1:{port}"
        return psycopg.connect(url, autocommit=True, prepare_threshold=None)
    except psycopg.OperationalError:
        return None


def _used_s(pid: int) -> float:
    files = Path(f"/proc/{pid}/task").glob("*/children")
    return cpu_seconds(pid, *(int(one) for file in files for one in file.read_text().split()))


def _panel_ms(pid: int, connection: Any, column: str, count: int, repeats: int) -> float:
    """The time range moves with each refresh. The first statement is not counted."""
    selected, before_s = min(3_000, count // 2), 0.0
    for number in range(repeats + 1):
        first = count - selected - repeats + number
        times = {"since": _time(first), "until": _time(first + selected - 1)}
        text = PANEL.format(column=column, topic=f"hits{count}", **times)
        if sum(row[1] for row in connection.execute(text).fetchall()) != selected:
            raise WrongAnswersError(text)
        before_s = before_s or _used_s(pid)
    return (_used_s(pid) - before_s) / repeats * 1000


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.panels", description=__doc__)
    parser.add_argument("--records", type=int, default=2_000_000, help="and a tenth of them")
    parser.add_argument("--repeats", type=int, default=10)
    parser.add_argument("--baseline", help="the flowlog command of another release")
    parser.add_argument("--quick", action="store_true", help="few records, to see that it runs")
    options = parser.parse_args(arguments)
    most, repeats = (1_000, 1) if options.quick else (options.records, options.repeats)
    commands = {"flowlog": [sys.executable, "-m", "flowlog", "sql", "--dialect", "postgres"]}
    if options.baseline:
        commands["baseline"] = [options.baseline, "sql"]
    print(report.machine(), flush=True)
    server, counts, lines = FlowlogServer(), (most // 10, most), []
    server.start()
    try:
        bootstrap = f"127.0.0.1:{server.port}"
        for count in counts:
            create_input(bootstrap, f"hits{count}")
            publish(bootstrap, f"hits{count}", _hits(count))
        for name, command in commands.items():
            with _serving(command, bootstrap) as (pid, connection):
                for column in "_timestamp", "seen":
                    found = (_panel_ms(pid, connection, column, one, repeats) for one in counts)
                    lines.append([name, column, *(f"{ms:.0f}" for ms in found)])
    finally:
        server.discard()
    header = ["", "condition on", *(f"CPU ms, {count:,} records" for count in counts)]
    print(f"\n{report.markdown(header, lines)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
