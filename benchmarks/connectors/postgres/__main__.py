"""`python -m benchmarks.connectors.postgres`: rows per second and peak memory, beside the peers.

All use one flowlog broker and one PostgreSQL. A rate counts from the first tenth of the rows to the
last row, which leaves out start-up. Every result is compared with its input.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from statistics import median
from typing import Any, Final

import msgspec
import psycopg
from confluent_kafka import Consumer, Producer, TopicPartition

from benchmarks.servers import FlowlogServer, cpu_seconds, peak_resident_mb
from benchmarks.streams.frameworks import QUIX_STREAMS, python_with
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.servers.postgres import PostgresServer

from . import debezium
from .flowlog_program import Sale

HERE: Final = Path(__file__).parent
QUIX: Final = (QUIX_STREAMS, "psycopg2-binary==2.9.11")
COLUMNS: Final = "id bigint, shop text, cents bigint, weight float8, note text"
ROWS: Final = """
SELECT n, 'shop-' || n % 100, n % 9973, n % 80 / 8.0::float8, 'a note on sale ' || n
FROM generate_series({}::bigint, {}) n
"""
TRANSACTION_ROWS: Final = 100
PATIENCE_S: Final = 600.0
POLL_S: Final = 0.02


@dataclass(frozen=True)
class Bench:
    bootstrap: str
    url: str
    database: psycopg.Connection[Any]
    row_count: int
    earlier: Path | None = None
    """Another checkout of flowlog, which runs as the peer "earlier"."""
    round: int = 0
    rates: dict[str, list[float]] = field(default_factory=dict)

    def create_topic(self, name: str) -> None:
        create_topic(Cluster(ClientSettings(bootstrap=self.bootstrap)), NewTopic(name, 1, 1))

    def sales(self, count: int) -> list[Sale]:
        return [Sale(*row) for row in self.database.execute(ROWS.format(1, count))]


@contextmanager
def running(bench: Bench, who: str, job: str, name: str) -> Iterator[subprocess.Popen[bytes]]:
    """A program, in a folder of its own. Its log is shown if anything fails."""
    with tempfile.TemporaryDirectory() as folder, (Path(folder) / "log").open("w+") as log:
        arguments = [job, bench.bootstrap, bench.url, name]
        if who == "Debezium":
            command = debezium.command(bench.bootstrap, bench.url, name, Path(folder))
        elif who == "Quix":
            command = [str(python_with(QUIX)), str(HERE / "quix_program.py"), *arguments]
        else:
            command = [sys.executable, str(HERE / "flowlog_program.py"), *arguments]
        checkout = bench.earlier if who == "earlier" else HERE.parents[2]
        environment = os.environ | {"PYTHONPATH": str(checkout)}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
        try:
            yield process
        except BaseException:
            log.seek(0)
            print(log.read()[-4_000:], file=sys.stderr)
            raise
        finally:
            process.kill()
            process.wait()


def measure(
    bench: Bench, what: str, process: subprocess.Popen[bytes], done: Callable[[], int], end: int
) -> None:
    """Wait until `done` reaches `end`, and print the figures."""
    first, give_up_s = None, time.monotonic() + PATIENCE_S
    while True:
        count, now_s = done(), time.monotonic()
        if count >= end:
            break
        if first is None and count >= end // 10:
            first = count, now_s, cpu_seconds(process.pid)
        if process.poll() is not None or now_s > give_up_s:
            raise RuntimeError(f"{what} has stopped at {count} of {end} rows")
        time.sleep(POLL_S)
    if first is None:
        print(f"{what:20} too few rows to measure")
        return
    rows, used_s = end - first[0], cpu_seconds(process.pid) - first[2]
    rate = rows / (now_s - first[1])
    bench.rates.setdefault(what, []).append(rate)
    print(
        f"{what:20} {rate:9,.0f} rows/s {used_s / rows * 1e6:6.1f} µs CPU/row"
        f" {peak_resident_mb(process.pid) or 0:6.0f} MB",
        flush=True,
    )


def fill_topic(bench: Bench) -> None:
    bench.create_topic("sales")
    producer = Producer({"bootstrap.servers": bench.bootstrap, "queue.buffering.max.messages": 0})
    for sale in bench.sales(bench.row_count):
        producer.produce("sales", msgspec.json.encode(sale), b"%d" % sale.id)
    producer.flush()


def run_sink(bench: Bench, who: str, job: str) -> None:
    name, execute = f"{who.lower()}_{job}{bench.round}", bench.database.execute
    execute(f"CREATE TABLE {name} ({COLUMNS}{', PRIMARY KEY (id)' * (job == 'upsert')})")
    # Counting the rows would take the server's time. They arrive in order, so the last one tells.
    last = f"SELECT max(id) FROM {name}"
    if job == "append":
        last += f" WHERE ctid >= (SELECT format('(%s,0)', greatest(0, pg_relation_size('{name}') / 8192 - 300))::tid)"
    with running(bench, who, job, name) as process:
        measure(
            bench, f"{job}, {who}", process, lambda: next(execute(last))[0] or 0, bench.row_count
        )
    found = [Sale(*row) for row in execute(f"SELECT * FROM {name} ORDER BY id")]
    assert found == bench.sales(bench.row_count), f"{who} has written other rows"


def run_source(bench: Bench, who: str) -> None:
    """A snapshot, then as many inserts, which wait in the slot while the program is paused."""
    name, execute, count = f"{who.lower()}{bench.round}", bench.database.execute, bench.row_count
    topic = f"{name}.public.{name}"
    bench.create_topic(topic)
    execute(f"CREATE TABLE {name} ({COLUMNS}, PRIMARY KEY (id))")
    execute(f"INSERT INTO {name} {ROWS.format(1, count)}; ANALYZE {name}")
    settings = {"bootstrap.servers": bench.bootstrap, "group.id": name}
    with closing(Consumer(settings)) as consumer, running(bench, who, "source", name) as process:

        def end_offset() -> int:
            """Markers of transactions count too, but they are few."""
            return consumer.get_watermark_offsets(TopicPartition(topic, 0))[1]

        measure(bench, f"snapshot, {who}", process, end_offset, count)
        is_streaming = "SELECT FROM pg_stat_replication WHERE state = 'streaming'"
        while not execute(is_streaming).rowcount and process.poll() is None:
            time.sleep(POLL_S)
        process.send_signal(signal.SIGSTOP)
        rows = ROWS.format("low", f"least({2 * count}, low + {TRANSACTION_ROWS - 1})")
        execute(
            f"DO $$ BEGIN FOR low IN {count + 1}..{2 * count} BY {TRANSACTION_ROWS} LOOP"
            f" INSERT INTO {name} {rows}; COMMIT; END LOOP; END $$"
        )
        before = end_offset()
        process.send_signal(signal.SIGCONT)
        measure(bench, f"changes, {who}", process, lambda: end_offset() - before, count)
        found = _read(consumer, topic, 2 * count)
    assert sorted(found, key=lambda one: one.id) == bench.sales(2 * count), f"{who} has other rows"
    while execute("SELECT FROM pg_replication_slots WHERE active").rowcount:
        time.sleep(POLL_S)
    execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")


def _read(consumer: Consumer, topic: str, count: int) -> list[Sale]:
    consumer.assign([TopicPartition(topic, 0, 0)])
    found: list[Sale] = []
    while messages := consumer.consume(min(10_000, max(0, count - len(found))), 30):
        found += [msgspec.json.decode(one.value(), type=Sale) for one in messages]
    return found


def print_ratios(bench: Bench) -> None:
    for what, rates in bench.rates.items():
        job, who = what.split(", ")
        if who != "flowlog" and (own := bench.rates.get(f"{job}, flowlog")):
            print(f"{job}: {median(own) / median(rates):.2f} times the median rate of {who}")


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--only", choices=["sink", "source"])
    parser.add_argument("--quick", action="store_true", help="50,000 rows, and no peers")
    parser.add_argument(
        "--against", type=Path, help="a checkout of flowlog with its codec, in place of the peers"
    )
    parser.add_argument("--rounds", type=int, default=1)
    options = parser.parse_args(arguments)
    with ExitStack() as stack:
        server = stack.enter_context(PostgresServer({"fsync": "off"}, wal_level="logical"))
        broker = FlowlogServer()
        stack.callback(broker.discard)
        broker.start()
        database = stack.enter_context(psycopg.connect(server.url, autocommit=True))
        row_count = 50_000 if options.quick else options.rows
        earlier = options.against and options.against.resolve()
        bench = Bench(f"127.0.0.1:{broker.port}", server.url, database, row_count, earlier)
        if options.only != "source":
            fill_topic(bench)

        def programs(peer: str) -> list[str]:
            """They take turns at going first."""
            peers = ["earlier"] if earlier else [] if options.quick else [peer]
            return [*peers, "flowlog"] if bench.round % 2 else ["flowlog", *peers]

        for number in range(options.rounds):
            bench = replace(bench, round=number)
            if options.only != "source":
                for job in "append", "upsert":
                    for who in programs("Quix"):
                        run_sink(bench, who, job)
            if options.only != "sink":
                for who in programs("Debezium"):
                    run_source(bench, who)
        print_ratios(bench)


if __name__ == "__main__":
    main()
