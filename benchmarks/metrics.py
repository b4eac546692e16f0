"""`python -m benchmarks.metrics`: what a broker's metrics cost its clients.

Two brokers take the same loads in turns. One has `--http`, and is scraped every 15 seconds. Then
that one gets 5,000 topics with a group that is behind in each, and is scraped without a pause.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from http.client import HTTPConnection

from benchmarks import report, wire
from benchmarks.loads.topics import create_topics, fresh_topic
from benchmarks.measured import Measured
from benchmarks.raw_loads import produce_batches, produce_singles
from benchmarks.servers import FlowlogServer
from flowlog.base.ports import free_port
from flowlog.client.cluster import Cluster
from flowlog.client.groups import alter_offsets
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings

SCRAPE_S = 15.0
Load = Callable[[int, str, float], Measured]
"""Takes a port, a topic and seconds."""


def _singles(connections: int) -> Load:
    return lambda port, topic, seconds: produce_singles(
        [port], topic, connections=connections, in_flight=1, seconds=seconds, acks=1
    )


def _batches(port: int, topic: str, seconds: float) -> Measured:
    return produce_batches([port], topic, value_bytes=100, total_bytes=int(seconds * 3e8), acks=1)


LOADS = {
    "single records, 1 connection": _singles(1),
    "single records, 50 connections": _singles(50),
    "batches of 1 MB": _batches,
}


def scrape(port: int) -> float:
    """Read `/metrics`; return the seconds that it took."""
    before = time.perf_counter()
    connection = HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", "/metrics")
        if b"flowlog_broker_ready 1" not in connection.getresponse().read():
            raise RuntimeError("the scrape failed")
    finally:
        connection.close()
    return time.perf_counter() - before


@contextmanager
def scraping(port: int, pause_s: float) -> Iterator[list[float]]:
    """Scrape while inside; yields the scrapes' durations."""
    stop, durations_s = threading.Event(), [scrape(port)]

    def run() -> None:
        while not stop.wait(pause_s):
            durations_s.append(scrape(port))

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield durations_s
    finally:
        stop.set()
        thread.join()


def measure(server: FlowlogServer, load: Load, seconds: float) -> Measured:
    with fresh_topic(server) as topic:
        return load(server.port, topic, seconds)


def add_lagging_topics(server: FlowlogServer, count: int) -> None:
    """Each has one record, which a group has not read."""
    bootstrap, topics = f"127.0.0.1:{server.port}", [f"many-{n}" for n in range(count)]
    create_topics(server, topics, 1)
    batch = wire.record_batch(1, b"value")
    with wire.connect(server.port) as sock:  # librdkafka takes minutes for so many topics.
        for topic in topics:
            sock.sendall(wire.produce_request(topic, 0, batch, acks=1))
            position = wire.produce_error_position(topic) - 4
            if any(wire.read_response(sock)[position : position + 2]):
                raise RuntimeError(f"cannot write to {topic}")
    cluster = Cluster(ClientSettings(bootstrap, timeout_s=120))
    alter_offsets(cluster, "behind", {Partition(topic, 0): 0 for topic in topics})


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only see that it runs")
    is_quick = parser.parse_args(arguments).quick
    seconds, rounds, topic_count = (0.1, 1, 20) if is_quick else (1.0, 9, 5_000)
    port = free_port()
    plain, watched = FlowlogServer(), FlowlogServer(arguments=("--http", f"127.0.0.1:{port}"))
    print(report.machine(), flush=True)
    rows = []
    with ExitStack() as stack:
        for server in plain, watched:
            stack.callback(server.discard)
            server.start()
        with scraping(port, SCRAPE_S):
            for name, load in LOADS.items():
                ratios = []
                for number in range(rounds):
                    order = (plain, watched)[:: 1 if number % 2 else -1]
                    rates = {server: measure(server, load, seconds).rate for server in order}
                    ratios.append(rates[watched] / rates[plain])
                spread = f"{statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})"
                rows.append([f"{name}: rate with metrics to without", spread])
        add_lagging_topics(watched, topic_count)
        calm = measure(watched, _singles(1), 3 * seconds)
        with scraping(port, 0) as durations_s:
            busy = measure(watched, _singles(1), 3 * seconds)
    rows.append([f"{topic_count} topics: a scrape", report.median_text(durations_s, "s")])
    for name, found in ("between scrapes", calm), ("during scrapes", busy):
        rows.append([f"{topic_count} topics: p99.9 of a request {name}", f"{found.p999_ms:.2f} ms"])
    print(report.markdown(("", "result"), rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
