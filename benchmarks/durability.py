"""`python -m benchmarks.durability`: what syncing costs, as the default's rate over that of `durability=replicated`.

Each durability has its own brokers and worker. The two take turns, figures are medians of the rounds, and
the last column is the median of the rounds' ratios. The loads are those of `benchmarks.broker`,
`benchmarks.serving` and `benchmarks.streams`, which check their answers.

The first line has the time of a bare append and sync on the same disk. The last has the syncs in a row for
which a lone command waits: its extra wait on a disk whose syncs take 50 ms longer, over those 50 ms.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import median
from typing import Final

from benchmarks import raw_loads, report, serving, slow_disk
from benchmarks.loads.batches import touch_memory
from benchmarks.loads.topics import expect_records, fresh_topic, leader_ports
from benchmarks.servers import FlowlogCluster, FlowlogServer, Server
from benchmarks.serving_app import app
from benchmarks.streams.drain import drain
from benchmarks.streams.frameworks import Flowlog
from benchmarks.streams.inputs import Inputs
from benchmarks.streams.jobs import QUERIES
from flowlog.base.durable_files import sync

SLOW_SYNC_MS: Final = 50
IDLE_S: Final = 1.0
"""After a command the worker commits its time once more, which has ended by then."""
BULK_BYTES_PER_S: Final = 100_000_000
DEADLINE_S: Final = 600.0


class Side:
    """The running brokers of one durability. Each load returns its rate."""

    def __init__(self, server: Server, seconds: float) -> None:
        self.bootstrap = f"127.0.0.1:{server.port}"
        self._server = server
        self._seconds = seconds
        self._calls = serving.Flowlog()
        self._inputs = Inputs(self.bootstrap)

    def singles(self, connection_count: int) -> float:
        with fresh_topic(self._server) as topic:
            return raw_loads.produce_singles(
                leader_ports(self._server, topic),
                topic,
                connections=connection_count,
                in_flight=1,
                seconds=self._seconds,
                acks=-1,
            ).rate

    def bulk_load(self) -> float:
        size_bytes = int(BULK_BYTES_PER_S * self._seconds)
        with fresh_topic(self._server, 4) as topic:
            ports = leader_ports(self._server, topic)
            touch_memory(size_bytes)
            measured = raw_loads.produce_batches(
                ports, topic, value_bytes=100, total_bytes=size_bytes, acks=-1
            )
            expect_records(self._server, [topic], measured.count)
        return measured.rate

    def commands(self, caller_count: int) -> float:
        async def call() -> float:
            async with app.connect(self.bootstrap):
                for seconds in self._seconds / 2, self._seconds:  # The first opens connections.
                    period = asyncio.sleep(seconds)
                    measured = await serving.call_during(self._calls.deposit, caller_count, period)
            return measured.rate

        return asyncio.run(call())

    def lone_command_ms(self, count: int) -> float:
        """The median wait of commands that each find the broker idle."""

        async def call() -> float:
            waits_ms = []
            async with app.connect(self.bootstrap):
                for _ in range(count + 2):
                    await asyncio.sleep(IDLE_S)
                    started_s = time.perf_counter()
                    await self._calls.deposit("customer-0")
                    waits_ms.append((time.perf_counter() - started_s) * 1000)
            return median(waits_ms[2:])

        return asyncio.run(call())

    def job(self, name: str, event_count: int) -> float:
        source = self._inputs.of(name, event_count)
        return drain(
            Flowlog("flowlog", ()), name, self.bootstrap, source, deadline_s=DEADLINE_S
        ).rate


@contextmanager
def _side(options: argparse.Namespace, durability: str, module: str = "flowlog") -> Iterator[Side]:
    properties = {"durability": durability}
    server: Server = (
        FlowlogCluster(options.brokers, module=module, properties=properties)
        if options.brokers > 1
        else FlowlogServer(module=module, properties=properties)
    )
    try:
        server.start()
        side = Side(server, options.seconds)
        with serving.running_worker(side.bootstrap):
            yield side
    finally:
        server.discard()


def _bare_sync_ms(count: int) -> float:
    waits_ms = []
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(count):
            started_s = time.perf_counter()
            file.write(b"x" * 200)
            sync(file.fileno(), only_data=True)
            waits_ms.append((time.perf_counter() - started_s) * 1000)
    return median(waits_ms)


def _compare(load: Callable[[Side], float], sides: Sequence[Side], round_count: int) -> list[str]:
    rates: dict[Side, list[float]] = {side: [] for side in sides}
    for number in range(round_count):
        for side in sides[:: -1 if number % 2 else 1]:
            os.sync()  # Nobody waits for what the other side has left in the page cache.
            rates[side].append(load(side))
    ratios = [synced / unsynced for synced, unsynced in zip(*rates.values(), strict=True)]
    return [report.median_text(figures) for figures in (*rates.values(), ratios)]


def _loads(options: argparse.Namespace) -> dict[str, Callable[[Side], float]]:
    loads: dict[str, Callable[[Side], float]] = {
        "1 connection, 1 record in flight": partial(Side.singles, connection_count=1),
        "50 connections, 1 record in flight each": partial(Side.singles, connection_count=50),
        "bulk load, batches of 1 MB": Side.bulk_load,
        "commands, one caller": partial(Side.commands, caller_count=1),
        "commands, 100 callers": partial(Side.commands, caller_count=100),
    }
    for name in filter(None, options.jobs.split(",")):
        loads[f"stream job {name}"] = partial(Side.job, name=name, event_count=options.events)
    return {name: load for name, load in loads.items() if options.only in name}


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    options = _options(arguments)
    print(f"{report.machine()}; a sync takes {report.number(_bare_sync_ms(200))} ms", flush=True)
    rows = []
    with ExitStack() as stack:
        sides = [stack.enter_context(_side(options, name)) for name in ("fsync", "replicated")]
        for name, load in _loads(options).items():
            rows.append([name, *_compare(load, sides, options.rounds)])
            print(" ", *rows[-1], flush=True)
        usual_ms = sides[1].lone_command_ms(2 * options.rounds)
    os.environ[slow_disk.SYNC_MS] = str(SLOW_SYNC_MS)
    with _side(options, "fsync", slow_disk.__name__) as slow:
        sync_count = (slow.lone_command_ms(2 * options.rounds) - usual_ms) / SLOW_SYNC_MS
    print(f"\n{report.markdown(['', 'default (fsync)', 'replicated', 'ratio'], rows)}")
    print(f"\nA lone command waits for {sync_count:.1f} syncs in a row.")


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.durability", description=__doc__)
    parser.add_argument("--brokers", type=int, default=1)
    parser.add_argument("--only", default="", help="the rows whose name has this text")
    parser.add_argument("--jobs", default=",".join(QUERIES), help="stream jobs, with commas")
    parser.add_argument("--events", type=int, default=1_000_000, help="of each stream job")
    parser.add_argument("--seconds", type=float, default=1.5, help="of each other turn")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="seconds, to see that it runs")
    options = parser.parse_args(arguments)
    if options.quick:
        vars(options).update(jobs=QUERIES[0], events=5_000, seconds=0.1, rounds=1)
    return options


if __name__ == "__main__":
    main()
