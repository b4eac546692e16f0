"""`python -m benchmarks.bursts`: what a worker needs when much work falls due at once. Linux only.

A worker process with `--state-memory 64MB` first stores the rows in one partition. Then one record, or one
command, makes them all due. Meanwhile another task of the same worker echoes 20 records a second. The
table gives the duration, the growth of the worker's resident memory, and the longest wait for an echo.
"""

from __future__ import annotations

import argparse
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.broker_process import BrokerProcess

CASES = {
    "windows": "windows close",
    "sessions": "sessions close",
    "timers": "timers fire",
    "parent": "rows of a parent that changes",
    "erasure": "windows, of which one key is erased",
}
PATIENCE_S = 900.0
START_MS = 1_700_000_000_000
HOUR_MS = 3_600_000


@dataclass
class Child:
    parent: str


def build(case: str) -> fl.App:
    app = fl.App(case, partitions=1)
    rows = app.topic(f"{case}-rows", key=str, value=Child)
    app.topic(f"{case}-pings", key=str, value=float).to(f"{case}-echoes")
    if case == "timers":

        @app.stream(rows, to=f"{case}-out")
        def watch(row: Child, ctx: fl.Ctx, _: fl.State[int]) -> int | None:
            ctx.timer("silent", after="1h")
            return None

        @watch.on_timer("silent")
        def silent(ctx: fl.Ctx) -> int:
            return 1

    elif case == "parent":
        parents = app.table(app.topic(f"{case}-parents", key=str, value=int))

        @app.join(app.table(rows), parents, fk="parent")
        def joined(child: Child, number: int) -> int:
            return number

        joined.to(f"{case}-out")
    else:
        window = fl.session("1h") if case == "sessions" else fl.tumbling("1h")
        rows.count(name="counts", window=window, emit="close").to(f"{case}-out")
    return app


app = build(os.environ.get("FLOWLOG_BENCHMARK_CASE", "windows"))
"""What the worker process runs."""


def measure(case: str, bootstrap: str, folder: Path, count: int) -> tuple[float, float, float]:
    """Seconds, MB of growth, and the seconds of the longest wait."""
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    for name in "rows", "parents", "pings", "echoes", "out":
        create_topic(cluster, NewTopic(f"{case}-{name}", 1, 1, {"retention.ms": "-1"}))
    producer = Producer({"bootstrap.servers": bootstrap, "queue.buffering.max.messages": 0})
    producer.produce(f"{case}-parents", b"1", b"p", timestamp=START_MS)
    for n in range(count):
        producer.produce(
            f"{case}-rows", b'{"parent":"p"}', b"k%d" % n, timestamp=START_MS + n // 100
        )
    assert producer.flush(PATIENCE_S) == 0
    flowlog = [sys.executable, "-m", "flowlog"]
    target = ["benchmarks.bursts:app", "-b", bootstrap]
    options = ["--state-dir", str(folder), "--state-memory", "64MB"]
    env = os.environ | {"FLOWLOG_BENCHMARK_CASE": case}
    worker = subprocess.Popen(
        [*flowlog, "worker", *target, *options], env=env, stderr=subprocess.DEVNULL
    )
    try:
        with build(case).connect(bootstrap) as client:
            client.caught_up(timeout=f"{PATIENCE_S}s")
            before = _count(bootstrap, f"{case}-out")
            Path(f"/proc/{worker.pid}/clear_refs").write_text("5")  # This resets the peak.
            before_mb, started_s = _peak_mb(worker.pid), time.monotonic()
            with _echoes(bootstrap, case) as longest_wait_s:
                if case == "erasure":
                    forget = [*flowlog, "app", "forget", *target, "--key", "k1", "--yes"]
                    subprocess.run(forget, env=env, check=True, capture_output=True)
                elif case == "parent":
                    producer.produce(f"{case}-parents", b"2", b"p", timestamp=START_MS + 1)
                else:
                    later_ms = START_MS + 3 * HOUR_MS
                    producer.produce(f"{case}-rows", b'{"parent":"p"}', b"k", timestamp=later_ms)
                assert producer.flush(PATIENCE_S) == 0
                client.caught_up(timeout=f"{PATIENCE_S}s")
                duration_s = time.monotonic() - started_s
            growth_mb = _peak_mb(worker.pid) - before_mb
    finally:
        worker.kill()
        worker.wait()
    emitted = _count(bootstrap, f"{case}-out") - before
    assert emitted == (1 if case == "erasure" else count), f"{case}: {emitted} results"
    return duration_s, growth_mb, longest_wait_s()


def _peak_mb(pid: int) -> float:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def _consumer(bootstrap: str, topic: str) -> Consumer:
    settings = {
        "bootstrap.servers": bootstrap,
        "group.id": "benchmark",
        "enable.auto.commit": False,
    }
    consumer = Consumer({**settings, "enable.partition.eof": True, "fetch.queue.backoff.ms": 10})
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    return consumer


def _count(bootstrap: str, topic: str) -> int:
    consumer, count = _consumer(bootstrap, topic), 0
    while not (batch := consumer.consume(10_000, 0.1)) or not batch[-1].error():
        count += len(batch)
    consumer.close()
    return count + len(batch) - 1


@contextmanager
def _echoes(bootstrap: str, case: str) -> Iterator[Callable[[], float]]:
    """Each ping is sent once the one before has come back."""
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0})
    consumer, stop, waits_s = _consumer(bootstrap, f"{case}-echoes"), threading.Event(), [0.0]

    def ping() -> None:
        while not stop.wait(0.05):
            sent_s = time.monotonic()
            producer.produce(f"{case}-pings", b"1.0", b"ping")
            while (echo := consumer.poll(PATIENCE_S)) is not None and echo.error():
                pass
            waits_s.append(time.monotonic() - sent_s)

    thread = threading.Thread(target=ping, daemon=True)
    thread.start()
    yield lambda: max(waits_s)
    stop.set()
    thread.join()
    producer.flush(PATIENCE_S)
    consumer.close()


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--quick", action="store_true", help="few rows")
    options = parser.parse_args(arguments)
    count = 1_000 if options.quick else options.rows
    print("| what is due | seconds | more memory, MB | longest wait of another task, s |")
    print("|---|---|---|---|")
    with (
        tempfile.TemporaryDirectory() as name,
        BrokerProcess(Path(name, "data"), {"group.initial.rebalance.delay.ms": "0"}) as broker,
    ):
        for case in options.cases:
            duration_s, growth_mb, wait_s = measure(case, broker.bootstrap, Path(name), count)
            figures = f"{duration_s:.1f} | {growth_mb:.0f} | {wait_s:.2f}"
            print(f"| {count:,} {CASES[case]} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
