"""`python -m benchmarks.serving`: lookups and commands a second, beside PostgreSQL through psycopg.

The callers are tasks of one asyncio process, and each waits for its answer before it calls again. The
broker, the worker and PostgreSQL have their own processes. PostgreSQL gets ten connections, and a command
is a transaction that updates a row and inserts an event. Both servers sync before they answer. The two take
turns, figures are medians of the rounds, and every answer is checked.

`--flood` measures instead how fast the worker gets through a backlog, alone and beside 100 callers.

`--baseline PYTHON` compares the commands with those of the flowlog that this interpreter has, which needs
its native codec and psycopg. Each side has its own caller, worker and broker, and the two take turns.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from confluent_kafka import Producer
from psycopg import AsyncConnection

from benchmarks import report, serving_app
from benchmarks.measured import Measured
from benchmarks.servers import cpu_seconds
from benchmarks.serving_app import Deposit, Order, accounts, app, orders, spent, views, visits
from flowlog.testing.broker_process import BrokerProcess
from tests.servers.postgres import PostgresServer

ROOT: Final = Path(__file__).parents[1]
TOTALS: Final = {f"customer-{number}": number + 1 for number in range(500)}
CONNECTIONS: Final = 10
MANY_CALLERS: Final = 100
WAIT_S: Final = 120
COMMAND_LOADS: Final = {
    "one caller": (1, 0.0),
    "one caller, 250 ms apart": (1, 0.25),
    f"{MANY_CALLERS} callers": (MANY_CALLERS, 0.0),
}
"""The number of callers, and the seconds for which each pauses after a command."""

Call = Callable[[str], Awaitable[None]]
"""Makes one call for a key, and checks its answer."""


class Flowlog:
    """The calls on the connected app."""

    def __init__(self) -> None:
        self._balances = Counter[str]()

    async def fill(self) -> None:
        await asyncio.gather(*(orders.send(Order(key, total)) for key, total in TOTALS.items()))
        await app.caught_up(timeout=f"{WAIT_S}s")

    async def look_up(self, key: str) -> None:
        assert await spent.get(key) == TOTALS[key]

    async def deposit(self, key: str) -> None:
        outcome = await accounts.execute(key, Deposit(1))
        self._balances[key] += 1
        assert outcome.state == self._balances[key]


class Postgres:
    """The same calls on a pool of connections."""

    def __init__(self, connections: Sequence[AsyncConnection[Any]]) -> None:
        self._balances = Counter[str]()
        self._idle = list(connections)
        self._turns = asyncio.Semaphore(len(connections))

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[AsyncConnection[Any]]:
        async with self._turns:
            connection = self._idle.pop()
            yield connection
            self._idle.append(connection)

    async def fill(self) -> None:
        async with self._connection() as connection, connection.cursor() as cursor:
            await cursor.execute("CREATE TABLE spent (key text PRIMARY KEY, total int)")
            await cursor.execute("CREATE TABLE accounts (key text PRIMARY KEY, balance int)")
            await cursor.execute("CREATE TABLE events (key text, amount int)")
            await cursor.executemany("INSERT INTO spent VALUES (%s, %s)", TOTALS.items())
            await cursor.execute("INSERT INTO accounts SELECT key, 0 FROM spent")

    async def look_up(self, key: str) -> None:
        async with self._connection() as connection:
            cursor = await connection.execute("SELECT total FROM spent WHERE key = %s", [key])
            assert await cursor.fetchone() == (TOTALS[key],)

    async def deposit(self, key: str) -> None:
        update = "UPDATE accounts SET balance = balance + 1 WHERE key = %s RETURNING balance"
        async with self._connection() as connection, connection.transaction():
            cursor = await connection.execute(update, [key])
            await connection.execute("INSERT INTO events VALUES (%s, 1)", [key])
        self._balances[key] += 1
        assert await cursor.fetchone() == (self._balances[key],)


async def call_during(call: Call, caller_count: int, period: Awaitable[object]) -> Measured:
    """Keep the callers busy until `period` is over. Each has keys of its own."""
    call_count = 0
    started_s = time.perf_counter()
    ended = asyncio.ensure_future(period)

    async def keep_calling(keys: Sequence[str]) -> None:
        nonlocal call_count
        for key in cycle(keys):
            await call(key)
            call_count += 1
            if ended.done():
                return

    shares = [list(TOTALS)[number::caller_count] for number in range(caller_count)]
    await asyncio.gather(ended, *map(keep_calling, shares))
    return Measured(call_count, time.perf_counter() - started_s)


async def _compare(
    own: Call, peer: Call, caller_count: int, round_count: int, turn_s: float
) -> list[str]:
    """The cells of a row: both rates, and the median of the rounds' ratios."""
    rates: dict[Call, list[float]] = {own: [], peer: []}
    for call in rates:  # This opens connections, and prepares statements.
        await call_during(call, caller_count, asyncio.sleep(turn_s / 2))
    for call in list(rates) * round_count:
        measured = await call_during(call, caller_count, asyncio.sleep(turn_s))
        rates[call].append(measured.rate)
    ratios = [ours / theirs for ours, theirs in zip(rates[own], rates[peer], strict=True)]
    return [report.median_text(figures) for figures in (rates[own], rates[peer], ratios)]


async def _beside_postgres(bootstrap: str, url: str, round_count: int, turn_s: float) -> str:
    async with app.connect(bootstrap), AsyncExitStack() as stack:
        connections = [
            await stack.enter_async_context(await AsyncConnection.connect(url, autocommit=True))
            for _ in range(CONNECTIONS)
        ]
        own = Flowlog()
        peer = Postgres(connections)
        await own.fill()
        await peer.fill()
        loads = {
            "lookups, one caller": (own.look_up, peer.look_up, 1),
            f"lookups, {MANY_CALLERS} callers": (own.look_up, peer.look_up, MANY_CALLERS),
            "commands, one caller": (own.deposit, peer.deposit, 1),
            f"commands, {MANY_CALLERS} callers": (own.deposit, peer.deposit, MANY_CALLERS),
        }
        rows = [[name, *await _compare(*load, round_count, turn_s)] for name, load in loads.items()]
    return report.markdown(["", "flowlog", "PostgreSQL", "times PostgreSQL's rate"], rows)


async def _work_off(producer: Producer, own: Flowlog, size: int, caller_count: int) -> Measured:
    """The lookups during a backlog. One transaction makes all its records visible at once."""
    expected = (await visits.get("home") or 0) + size
    producer.begin_transaction()
    for _ in range(size):
        producer.produce(views.name, b"1", b"home")
    producer.commit_transaction(WAIT_S)

    async def wait_for_count() -> None:
        async with asyncio.timeout(WAIT_S):
            while await visits.get("home") != expected:  # noqa: ASYNC110 - another process counts
                await asyncio.sleep(0.05)

    return await call_during(own.look_up, caller_count, wait_for_count())


async def _beside_flood(bootstrap: str, round_count: int, size: int) -> str:
    settings = {"transactional.id": "backlog", "queue.buffering.max.messages": str(size)}
    producer = Producer({"bootstrap.servers": bootstrap, **settings})
    producer.init_transactions(WAIT_S)
    runs: dict[int, list[Measured]] = {0: [], MANY_CALLERS: []}
    async with app.connect(bootstrap):
        own = Flowlog()
        await own.fill()
        for caller_count in list(runs) * round_count:
            runs[caller_count].append(await _work_off(producer, own, size, caller_count))
    rows = [
        [
            f"a backlog beside {caller_count} callers",
            report.number(size / median(run.seconds for run in measured)),
            report.median_text([run.rate for run in measured]),
        ]
        for caller_count, measured in runs.items()
    ]
    return report.markdown(["", "records a second", "lookups a second"], rows)


class RunningApp(NamedTuple):
    """The broker's address, and the process ids of the worker and the broker by name."""

    bootstrap: str
    pids: dict[str, int]


@contextmanager
def running_worker(bootstrap: str) -> Iterator[int]:
    """Start a worker of the app, and yield its process id."""
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-m", "flowlog", "worker", serving_app.__file__]
        command += ["-b", bootstrap, "--http", "127.0.0.1:0", "--state-dir", folder]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as worker:
            try:
                yield worker.pid
            finally:
                worker.terminate()


@contextmanager
def _running_app() -> Iterator[RunningApp]:
    """Start a broker and a worker."""
    with (
        tempfile.TemporaryDirectory() as folder,
        BrokerProcess(Path(folder, "data")) as broker,
        running_worker(broker.bootstrap) as worker_pid,
    ):
        yield RunningApp(broker.bootstrap, {"worker": worker_pid, "broker": broker.pid})


async def _command_costs(
    own: Flowlog, pids: dict[str, int], load: str, turn_s: float
) -> dict[str, float]:
    """The figures of one turn, by name."""
    caller_count, pause_s = COMMAND_LOADS[load]
    waits_s: list[float] = []

    async def timed_deposit(key: str) -> None:
        started_s = time.perf_counter()
        await own.deposit(key)
        waits_s.append(time.perf_counter() - started_s)
        if pause_s:
            await asyncio.sleep(pause_s)

    before_s = {name: cpu_seconds(pid) for name, pid in pids.items()}
    measured = await call_during(timed_deposit, caller_count, asyncio.sleep(turn_s))
    used_s = {name: cpu_seconds(pid) - before_s[name] for name, pid in pids.items()}
    used_s["all three"] = sum(used_s.values())
    figures = {"median wait, ms": median(waits_s) * 1000}
    if not pause_s:  # Otherwise these would measure the pauses.
        figures["commands a second"] = measured.rate
        for name, cpu_s in used_s.items():
            figures[f"CPU ms of {name}"] = cpu_s * 1000 / measured.count
    return figures


async def _take_turns(running: RunningApp, turn_s: float) -> None:
    """One side of `--baseline`: run each load that the input names, and print its figures."""
    own, pids = Flowlog(), {"caller": os.getpid(), **running.pids}
    async with app.connect(running.bootstrap):
        await own.fill()
        while load := (await asyncio.to_thread(sys.stdin.readline)).strip():
            print(json.dumps(await _command_costs(own, pids, load, turn_s)), flush=True)


@contextmanager
def _side(python: Path, turn_s: float) -> Iterator[Callable[[str], dict[str, float]]]:
    """Start this benchmark on an interpreter's flowlog, and yield the function that runs a turn there."""
    with tempfile.TemporaryDirectory() as folder:
        for package in "benchmarks", "tests":  # The checkout itself would bring its own flowlog.
            Path(folder, package).symlink_to(ROOT / package)
        with subprocess.Popen(
            [python.absolute(), "-P", "-m", "benchmarks.serving", "--turns", str(turn_s)],
            cwd=folder,
            env=os.environ | {"PYTHONPATH": folder},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:

            def take_turn(load: str) -> dict[str, float]:
                assert process.stdout is not None
                print(load, file=process.stdin, flush=True)
                return dict(json.loads(process.stdout.readline()))

            yield take_turn


def _beside_baseline(baseline: Path, round_count: int, turn_s: float) -> str:
    rows = []
    pythons = Path(sys.executable), baseline
    with ExitStack() as stack:
        sides = [stack.enter_context(_side(python, turn_s)) for python in pythons]
        for load in COMMAND_LOADS:
            _warm_up, *rounds = ([side(load) for side in sides] for _ in range(1 + round_count))
            for name in rounds[0][0]:
                pairs = [(own[name], other[name]) for own, other in rounds]
                ratios = [own / other for own, other in pairs if other]
                columns = *zip(*pairs, strict=True), ratios
                rows.append([f"{load}: {name}", *map(report.median_text, columns)])
    return report.markdown(["", "flowlog", "baseline", "times the baseline's"], rows)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="few calls, to see that it runs")
    parser.add_argument("--flood", action="store_true", help="a backlog beside many lookups")
    parser.add_argument("--baseline", type=Path, metavar="PYTHON", help="that of another flowlog")
    parser.add_argument("--turns", type=float, help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    round_count = 1 if options.quick else 5
    if options.baseline:
        print(_beside_baseline(options.baseline, 3 * round_count, 0.05 if options.quick else 0.7))
        return
    with _running_app() as running:
        bootstrap = running.bootstrap
        if options.turns:
            asyncio.run(_take_turns(running, options.turns))
            return
        if options.flood:
            size = 1_000 if options.quick else 100_000
            print(asyncio.run(_beside_flood(bootstrap, round_count, size)))
            return
        turn_s = 0.05 if options.quick else 0.6
        with PostgresServer() as server:
            print(asyncio.run(_beside_postgres(bootstrap, server.url, round_count, turn_s)))


if __name__ == "__main__":
    main()
