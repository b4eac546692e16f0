"""`python -m benchmarks.commands`: how long a caller waits for an idle app, and how many commands it takes.

The peer is a bare request and transactional reply by confluent-kafka on the same broker, in a process of
its own as the worker is. The three kinds of request take turns, with a pause between them.

`--postgres` adds the commands per second of the `eventsourcing` package on PostgreSQL, with the best of
several pool sizes. Both servers sync before they acknowledge.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from confluent_kafka import Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.testing.broker_process import BrokerProcess

PAUSE_S = 0.25
WAIT_S = 60.0
CALLERS = 500
PEER = "eventsourcing==9.5.6", "psycopg==3.3.11", "psycopg-binary==3.3.11", "psycopg-pool==3.3.4"
POOL_SIZES = 2, 4, 16


@dataclass
class Add:
    amount: int


@dataclass
class Added:
    amount: int


app = fl.App("calls", partitions=1)
requests, replies = app.topic("requests", value=int), app.topic("replies", value=int)
views = app.topic("views", value=int)
counts = views.count(name="counts")
sums = app.aggregate("sums", state=int)


@sums.command
def add(total: int, command: Add) -> Added:
    return Added(command.amount)


@sums.event
def added(total: int, event: Added) -> int:
    return total + event.amount


def _clients(bootstrap: str, topic: str, **producer: str) -> tuple[Consumer, Producer]:
    common = {"bootstrap.servers": bootstrap, "socket.nagle.disable": True}
    consumer = Consumer({**common, "group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    return consumer, Producer({**common, "linger.ms": 0, **producer})


def reply(bootstrap: str) -> None:
    """The peer's process."""
    consumer, producer = _clients(bootstrap, requests.name, **{"transactional.id": "replies"})
    producer.init_transactions()
    while True:
        if (message := consumer.poll(1.0)) is not None:
            producer.begin_transaction()
            producer.produce(replies.name, message.value())
            offsets = [TopicPartition(requests.name, 0, (message.offset() or 0) + 1)]
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
            producer.commit_transaction()


def _waits_ms(client: fl.Client, bootstrap: str, rounds: int) -> dict[str, float]:
    consumer, producer = _clients(bootstrap, replies.name)
    with closing(consumer), closing(client.changes(counts, timeout="1m")) as changes:

        def bare() -> None:
            producer.produce(requests.name, b"1")
            assert consumer.poll(WAIT_S) is not None
            producer.poll(0)

        def send_and_see() -> None:
            client.send(views, 1, key="k")
            next(changes)

        kinds: dict[str, Callable[[], object]] = {
            "bare request and reply": bare,
            "execute": lambda: client.execute(sums, "k", Add(1)),
            "send to changes": send_and_see,
        }
        times: dict[str, list[float]] = {name: [] for name in kinds}
        for _ in range(rounds + 1):
            for name, call in kinds.items():
                time.sleep(PAUSE_S)
                started_s = time.perf_counter()
                call()
                times[name].append((time.perf_counter() - started_s) * 1000)
    return {name: median(found[1:]) for name, found in times.items()}


async def _commands_per_s(bootstrap: str, each: int) -> float:
    async def caller(key: str) -> None:
        for number in range(1, each + 1):
            assert (await sums.execute(key, Add(1), id=str(number))).state == number

    async with app.connect(bootstrap):
        await sums.execute("first", Add(1))
        started_s = time.perf_counter()
        await asyncio.gather(*(caller(f"caller-{n}") for n in range(CALLERS)))
        return CALLERS * each / (time.perf_counter() - started_s)


def _peer_commands_per_s(pool_sizes: Sequence[int], each: int) -> float:
    # Imported here, because the worker loads this file as a script.
    from benchmarks.streams.frameworks import python_with
    from tests.servers.postgres import PostgresServer

    program = python_with(PEER), Path(__file__).with_name("eventsourcing_program.py")
    with PostgresServer() as server:
        runs = ((*program, server.port, size, CALLERS, each) for size in pool_sizes)
        return max(float(subprocess.check_output([*map(str, run)])) for run in runs)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="few requests, to see that it runs")
    parser.add_argument("--postgres", action="store_true", help="compare with eventsourcing")
    options = parser.parse_args(arguments)
    is_quick, each = options.quick, 2 if options.quick else 30
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        bootstrap = stack.enter_context(BrokerProcess(folder / "data")).bootstrap
        with app.connect(bootstrap) as client:
            worker = [
                "flowlog",
                "worker",
                __file__,
                "-b",
                bootstrap,
                "--state-dir",
                str(folder / "s"),
            ]
            for command in worker, ["benchmarks.commands", "--reply", bootstrap]:
                process = subprocess.Popen(
                    [sys.executable, "-m", *command], stderr=subprocess.DEVNULL
                )
                stack.callback(stack.enter_context(process).terminate)
            client.execute(sums, "ready", Add(1), timeout="1m")
            waits_ms = _waits_ms(client, bootstrap, 1 if is_quick else 20)
        rate = asyncio.run(_commands_per_s(bootstrap, each))
    print("| request | median | times the bare one |\n|---|---|---|")
    for name, wait_ms in waits_ms.items():
        print(f"| {name} | {wait_ms:.1f} ms | {wait_ms / waits_ms['bare request and reply']:.1f} |")
    print(f"\n{CALLERS} callers: {rate:,.0f} commands/s")
    if options.postgres:
        peer = _peer_commands_per_s(POOL_SIZES[:1] if is_quick else POOL_SIZES, each)
        print(
            f"eventsourcing: {peer:,.0f} commands/s; flowlog decides {rate / peer:.1f} times that"
        )


if __name__ == "__main__":
    if sys.argv[1:2] == ["--reply"]:
        reply(sys.argv[2])
    else:
        main()
