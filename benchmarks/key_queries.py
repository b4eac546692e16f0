"""`python -m benchmarks.key_queries`: one key's history, and SQL by key, as the data grows.

Each size has an app with four partitions and a worker in this process. Clients ask it over HTTP. A key
has ten events, which are spread over the whole log. The sizes take turns, and every answer is checked.
CPU times are those of the client and the worker together, without the broker.
"""

from __future__ import annotations

import argparse
import random
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

from confluent_kafka import Producer

import flowlog as fl
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.sql.catalog import Decoding
from flowlog.sql.session import Session
from flowlog.streams.operators.event_sourcing.command_records import VERSION
from flowlog.testing.broker_process import BrokerProcess

KEY_EVENTS: Final = 10
PATIENCE_S: Final = 1200


@dataclass
class Added:
    cents: int


@dataclass
class Customer:
    name: str
    number: int


def _declare(size: int) -> tuple[fl.App, fl.Aggregate[str, int]]:
    app = fl.App(f"bank{size}", partitions=4)
    accounts = app.aggregate("accounts", state=int)
    app.table(f"customers{size}", value=Customer)

    @accounts.event
    def added(total: int, event: Added) -> int:
        return total + event.cents

    return app, accounts


class Bank:
    """So many events and so many rows, and a client."""

    def __init__(self, bootstrap: str, size: int, stack: ExitStack) -> None:
        self.size, self._key_count = size, size // KEY_EVENTS
        app, self._accounts = _declare(size)
        self.client = stack.enter_context(app.connect(bootstrap))
        self._session = Session(Cluster(ClientSettings(bootstrap)), stack, Decoding())
        events = (
            (b"k%d" % key, b'{"type":"Added","cents":%d}' % key, [(VERSION, b"%d" % version)])
            for version in range(1, KEY_EVENTS + 1)
            for key in range(self._key_count)
        )
        _write(bootstrap, f"{app.name}-accounts-events", events)
        rows = ((b"k%d" % n, b'{"name":"Ada","number":%d}' % n, None) for n in range(size))
        _write(bootstrap, f"customers{size}", rows)

    def history(self) -> None:
        key = random.randrange(self._key_count)
        found = [entry.event for entry in self.client.history(self._accounts, f"k{key}")]
        assert found == [Added(key)] * KEY_EVENTS

    def sql(self, condition: str) -> None:
        key = random.randrange(self.size)
        text = f"from bank{self.size}.customers{self.size} where {condition.format(key)}"
        with self._session.query(text) as query, query.run("typed") as result:
            assert [n for batch in result.batches() for n in batch[1].to_pylist()] == [key]


def _write(bootstrap: str, topic: str, rows: Iterable[tuple[bytes, bytes, Any]]) -> None:
    own = {
        "partitioner": "murmur2_random",
        "batch.num.messages": "100",
        "enable.idempotence": "true",
    }
    producer = Producer({"bootstrap.servers": bootstrap, **own})
    for count, (key, value, headers) in enumerate(rows):
        producer.produce(topic, value, key, headers=headers)
        if count % 50_000 == 0:
            producer.flush(PATIENCE_S)
    assert producer.flush(PATIENCE_S) == 0


def _measure(name: str, ask: Callable[[Bank], None], banks: Sequence[Bank], rounds: int) -> None:
    times: dict[Bank, list[tuple[float, float]]] = {bank: [] for bank in banks}
    for bank in list(banks) * rounds:
        started_s, used_s = time.perf_counter(), time.process_time()
        ask(bank)
        times[bank].append((time.perf_counter() - started_s, time.process_time() - used_s))
    small, large = ([1000 * median(one) for one in zip(*times[b], strict=True)] for b in banks)
    cells = [f"{wall:,.0f} ms ({cpu:,.0f})" for wall, cpu in (small, large)]
    ratio = f"{large[0] / small[0]:.2f} ({large[1] / small[1]:.2f})"
    print(f"| {name} | {' | '.join(cells)} | {ratio} |", flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown: median times, with CPU times in brackets."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs=2, default=[100_000, 1_000_000])
    parser.add_argument("--quick", action="store_true", help="little data")
    options = parser.parse_args(arguments)
    sizes, rounds = ([200, 2000], 1) if options.quick else (options.sizes, 41)
    print(f"| query | {sizes[0]:,} | {sizes[1]:,} | ratio |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        broker = BrokerProcess(Path(folder, "data"), {"group.initial.rebalance.delay.ms": "0"})
        bootstrap = stack.enter_context(broker).bootstrap
        banks = [Bank(bootstrap, size, stack) for size in sizes]
        _measure("history without a worker", Bank.history, banks, min(3, rounds))
        for bank in banks:
            app, _ = _declare(bank.size)
            stack.enter_context(app.running(bootstrap, state_dir=folder, http="127.0.0.1:0"))
            bank.client.caught_up(timeout=f"{PATIENCE_S}s")
        _measure("history", Bank.history, banks, rounds)
        _measure("SQL by key", partial(Bank.sql, condition="_key = 'k{}'"), banks, rounds)
        _measure("SQL without an index", partial(Bank.sql, condition="number = {}"), banks, 1)


if __name__ == "__main__":
    main()
