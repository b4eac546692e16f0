"""`python -m benchmarks.console`: how fast the console lists 5,000 topics, and what it costs clients.

A broker serves the console on its own HTTP port. A group is behind in every topic. One connection
produces single records, first before anyone has looked, and then with three pages open.
"""

from __future__ import annotations

import argparse
import json
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlencode

from benchmarks import report
from benchmarks.loads.topics import fresh_topic
from benchmarks.metrics import add_lagging_topics
from benchmarks.raw_loads import produce_singles
from benchmarks.servers import FlowlogServer
from flowlog.base.ports import free_port

REFRESH_S = 2.0
LIST_PAUSE_S = 0.1


def get(port: int, path: str) -> tuple[Any, float]:
    """The answer of a route, and the milliseconds that it took."""
    before = time.perf_counter()
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", f"/api/v1/{path}")
        response = connection.getresponse()
        body = response.read()
    if response.status != 200:
        raise RuntimeError(f"{path}: {body.decode()}")
    return json.loads(body), (time.perf_counter() - before) * 1000


def load_page(port: int) -> None:
    """As a browser begins. It waits for the port, and makes its process import the console."""
    for _ in range(300):
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", "/")
            if connection.getresponse().status == 200:
                return
        time.sleep(0.1)
    raise RuntimeError("the broker serves no console")


def list_and_size(port: int, offset: int) -> tuple[float, float]:
    """The times of the two requests that the page of topics makes."""
    page, list_ms = get(port, f"topics?offset={offset}")
    names = urlencode([("name", topic["name"]) for topic in page["topics"]])
    return list_ms, get(port, f"topics/sizes?{names}")[1]


@contextmanager
def open_pages(port: int) -> Iterator[None]:
    """Refresh Home, Topics and Groups while inside, as browsers do."""
    stop, failures = threading.Event(), []

    def refresh() -> None:
        try:
            while not stop.is_set():
                for path in "status", "home", "groups":
                    get(port, path)
                list_and_size(port, 0)
                stop.wait(REFRESH_S)
        except Exception as error:
            failures.append(error)

    thread = threading.Thread(target=refresh)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    if failures:
        raise failures[0]


def spread(times_ms: Sequence[float]) -> str:
    ordered = sorted(times_ms)
    median, p95 = (ordered[int(len(ordered) * share)] for share in (0.5, 0.95))
    return f"median {median:.0f} ms, p95 {p95:.0f} ms, longest {ordered[-1]:.0f} ms"


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="only see that it runs")
    is_quick = parser.parse_args(arguments).quick
    seconds, lists, topic_count = (0.2, 3, 20) if is_quick else (20.0, 100, 5_000)
    port = free_port()
    server = FlowlogServer(arguments=("--http", f"127.0.0.1:{port}"))
    print(report.machine(), flush=True)
    with ExitStack() as stack:
        stack.callback(server.discard)
        server.start()
        add_lagging_topics(server, topic_count)
        topic = stack.enter_context(fresh_topic(server))
        load = {"connections": 1, "in_flight": 1, "seconds": seconds, "acks": 1}
        closed = produce_singles([server.port], topic, **load)
        load_page(port)
        _, first_ms = get(port, "topics")
        with open_pages(port):
            opened = produce_singles([server.port], topic, **load)
            times_ms = []
            for number in range(lists):
                times_ms.append(list_and_size(port, number * 50 % topic_count))
                time.sleep(LIST_PAUSE_S)
    list_ms, size_ms = zip(*times_ms, strict=True)
    rows = [
        [f"{topic_count} topics: the first list, which connects", f"{first_ms:.0f} ms"],
        [f"{topic_count} topics: a page of the list", spread(list_ms)],
        [f"{topic_count} topics: the sizes of its rows", spread(size_ms)],
    ]
    for name, found in ("without", closed), ("with", opened):
        waits = (
            f"p50 {found.p50_ms:.2f} ms, p99 {found.p99_ms:.2f} ms, p99.9 {found.p999_ms:.2f} ms"
        )
        rows.append([f"produce {name} an open console", f"{found.rate:,.0f} a second; {waits}"])
    print(report.markdown(("", "result"), rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
