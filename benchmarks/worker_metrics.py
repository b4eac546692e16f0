"""`python -m benchmarks.worker_metrics`: what its metrics cost a worker, in CPU time per record.

A worker in this process drains a backlog through five trivial steps, which is the worst case. With
metrics it counts and samples, and is scraped every 2 s. Without, the generated code has no counts,
and there is no sampler. The runs alternate, and the best of each kind counts.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import closing, nullcontext
from http.client import HTTPConnection
from importlib import import_module
from pathlib import Path
from unittest.mock import patch
from uuid import uuid4

from confluent_kafka import Producer

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.streams.runtime.worker import Worker
from flowlog.streams.topology.code.writer import CodeWriter
from flowlog.testing.broker_process import BrokerProcess

TOPIC = "numbers"
SCRAPE_S = 2.0
PATIENCE_S = 120.0


def five_steps() -> fl.App:
    """Each record passes all of them."""
    app = fl.App(f"metrics-{uuid4().hex[:8]}", partitions=1)
    stream: fl.Stream[str, int] = app.topic(TOPIC, key=str, value=int)

    def step(number: int) -> int:
        return number

    for name in "abcde":
        stream = app.stream(stream, name=name)(step)
    stream.to(app.topic(f"{app.name}-out", key=str, value=int))
    return app


def measure(bootstrap: str, folder: Path, record_count: int, *, has_metrics: bool) -> float:
    """CPU seconds for one record, from the first commit of records to the last."""
    http, stop = "127.0.0.1:0" if has_metrics else None, threading.Event()
    points: dict[int, float] = {}
    no_counts = patch.object(CodeWriter, "_count", lambda writer, *_: writer._line("pass"))
    with nullcontext() if has_metrics else no_counts:
        worker = Worker(five_steps(), bootstrap=bootstrap, state_dir=folder, http=http)
        thread = threading.Thread(target=worker.run, args=(stop,))
        thread.start()
        scraped_s = started_s = time.monotonic()
        try:
            while record_count not in points:
                if not thread.is_alive() or time.monotonic() > started_s + PATIENCE_S:
                    raise SystemExit("the worker has not processed all records")
                time.sleep(0.01)
                done = sum(one.total("records") for one in worker.counts().values())
                points.setdefault(done, time.process_time())
                if worker.own_address and time.monotonic() > scraped_s + SCRAPE_S:
                    scraped_s = time.monotonic()
                    with closing(HTTPConnection(worker.own_address)) as connection:
                        connection.request("GET", "/metrics")
                        connection.getresponse().read()
        finally:
            stop.set()
            thread.join()
    first = min((done for done in points if 0 < done < record_count), default=min(points))
    return (points[record_count] - points[first]) / max(1, record_count - first)


def _fill(bootstrap: str, record_count: int) -> None:
    create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), NewTopic(TOPIC, 1, 1, {}))
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(record_count):
        producer.produce(TOPIC, str(number), str(number % 1000))
        if number % 50_000 == 0:
            producer.flush(PATIENCE_S)
    assert producer.flush(PATIENCE_S) == 0


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="one round of few records")
    options = parser.parse_args(arguments)
    record_count, rounds = (10_000, 1) if options.quick else (options.records, options.rounds)
    import_module("flowlog.streams.runtime.reporting.metrics")  # Otherwise the first scrape would.
    costs_s: dict[bool, list[float]] = {False: [], True: []}
    settings = {"group.initial.rebalance.delay.ms": "0"}
    with (
        tempfile.TemporaryDirectory() as name,
        BrokerProcess(Path(name, "data"), settings) as broker,
    ):
        _fill(broker.bootstrap, record_count)
        for _ in range(rounds):
            for has_metrics, costs in costs_s.items():
                costs.append(
                    measure(broker.bootstrap, Path(name), record_count, has_metrics=has_metrics)
                )
    print("| metrics | CPU µs per record | slowest run |\n|---|---|---|")
    for has_metrics, costs in costs_s.items():
        print(
            f"| {'on' if has_metrics else 'off'} | {min(costs) * 1e6:.3f} | {max(costs) * 1e6:.3f} |"
        )
    print(f"\nmetrics cost {min(costs_s[True]) / min(costs_s[False]) - 1:+.1%}")


if __name__ == "__main__":
    main()
