"""Kill workers and the broker in turn, let all of it come to rest, and read the results."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicPartition

from flowlog.client.cluster import Cluster
from flowlog.client.offsets import end_offsets, last_stable_offsets, partitions_of
from flowlog.client.settings import ClientSettings
from tests.e2e.kill.brokers import KillableBroker
from tests.e2e.running_worker import counting_committed
from tests.e2e.streams_chaos.app import ASKS_EVERY, CUSTOMERS, PARTITIONS
from tests.e2e.streams_chaos.checker import differences
from tests.e2e.streams_chaos.history import Count, Results, batch_answer
from tests.e2e.streams_chaos.load import OrderLoad, region_of
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import Deadline, stretched, wait_until

APP = "tests.e2e.streams_chaos.app:app"
BROKER = {
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "500",
    "offsets.topic.num.partitions": "8",
    "transaction.state.log.num.partitions": "8",
}
WORKER = {"session.timeout.ms": "3000", "heartbeat.interval.ms": "500"}
DEADLINE_S = 120.0


def kill_under_load(
    broker: KillableBroker,
    folder: Path,
    *,
    worker_kills: int,
    broker_kills: int,
    pauses: int,
    seed: int,
    moves: int = 0,
    standbys: bool = False,
    say: Callable[[str], None] = print,
) -> list[str]:
    """Run the app on a started broker; return how its results differ from the batch answer.

    At a move a third worker joins, or leaves again.
    """
    chance = random.Random(seed)
    kills = (
        ["worker"] * worker_kills
        + ["broker"] * broker_kills
        + ["pause"] * pauses
        + ["move"] * moves
    )
    chance.shuffle(kills)
    with ExitStack() as started:
        workers = []
        for number in range(3):
            worker = WorkerProcess(
                APP, broker.bootstrap, folder, f"worker-{number}", WORKER, standbys=standbys
            )
            started.callback(worker.close)
            workers.append(worker)
        third = workers.pop()
        for worker in workers:
            worker.start()
        wait_until_at_work(workers)
        load = OrderLoad(broker.bootstrap, seed)
        send_customers(load, workers)
        with load.running():
            for number, victim in enumerate(kills, 1):
                _wait_for_progress(broker.bootstrap, workers)
                time.sleep(chance.uniform(0, 1.5))  # the load runs on: how long, not what for
                loses_disk = chance.random() < 0.3
                if victim == "broker":
                    broker.kill()
                    time.sleep(chance.uniform(0, 4))  # then all that was to be sent comes at once
                    broker.start()
                elif victim == "move":
                    victim = f"{third.name} {'leaves' if third in workers else 'joins'}"
                    if third in workers:
                        _wait(lambda: third.ask("/v1/tasks") is not None, "up", workers)
                        workers.remove(third)
                        third.stop()
                    else:
                        third.start()
                        workers.append(third)
                elif victim == "pause":
                    worker = chance.choice(workers)
                    worker.pause(chance.uniform(3.5, 6))  # the group waits for 3 s
                    victim = f"{worker.name} paused"
                else:
                    worker = chance.choice(workers)
                    worker.kill()
                    if loses_disk:
                        worker.lose_disk()
                    worker.start()
                    victim = f"{worker.name}{', and its disk lost' if loses_disk else ''}"
                say(f"kill {number}: {victim}; {len(load.orders)} orders sent")
            _wait_for_progress(broker.bootstrap, workers)
        return compare(broker.bootstrap, folder, workers, load, say)


def compare(
    bootstrap: str,
    folder: Path,
    workers: list[WorkerProcess],
    load: OrderLoad,
    say: Callable[[str], None],
) -> list[str]:
    """Let the workers finish, and stop them; how the results differ from the batch answer."""
    closed_until_ms = load.close_windows()
    expected = batch_answer(load.orders, closed_until_ms=closed_until_ms)
    expected.asked = [
        (order.number, region_of(order.number // ASKS_EVERY))
        for order in load.orders
        if order.number % ASKS_EVERY == 0
    ]
    # Windows close after the totals are complete, and other tasks write the answers.
    _wait_for_records(bootstrap, "closed", len(expected.closed), workers)
    _wait_for_records(bootstrap, "asked", len(expected.asked), workers)
    found = Results(totals={"the workers": _wait_for_totals(workers, expected)})
    # A restarted worker may still be starting, and SIGTERM would then kill it.
    _wait(lambda: all(one.ask("/v1/tasks") is not None for one in workers), "up", workers)
    for worker in workers:
        worker.stop()
    fresh = WorkerProcess(APP, bootstrap, folder, "fresh", WORKER)
    fresh.start()
    try:
        found.totals["their topic"] = _last_totals(bootstrap)
        found.sales = [(s["number"], s["region"]) for _, s in _read(bootstrap, "sales")]
        found.asked = [(s["number"], s["region"]) for _, s in _read(bootstrap, "asked")]
        found.late = len(list(_read(bootstrap, "late-sales")))
        found.closed = [
            (key[:-8].decode(), int.from_bytes(key[-8:], "big"), _count(value))
            for key, value in _read(bootstrap, "closed")
        ]
        _wait(lambda: fresh.ask("/readyz") is not None, "restored", [fresh])
        found.totals["a new worker"] = _totals([fresh])
        fresh.stop()
    finally:
        fresh.close()
    say(f"{len(load.orders)} orders, {len(expected.closed)} closed windows")
    return differences(expected, found)


def wait_until_at_work(workers: list[WorkerProcess]) -> None:
    """Wait until the topics are there and all partitions have a worker."""
    _wait(lambda: sum(map(_task_count, workers)) == 3 * PARTITIONS, "at work", workers)


def send_customers(load: OrderLoad, workers: list[WorkerProcess]) -> None:
    """Before anything that asks for them: a table answers as of its last commit."""
    load.send_customers()
    _wait(lambda: len(_entries(workers, "customers")) == CUSTOMERS, "known", workers)


def _wait_for_totals(workers: list[WorkerProcess], expected: Results) -> dict[str, Count]:
    """The first totals that count as much as was sent; whether they are right is for the checker.

    A second reading could lack the partitions that are just moving to a restarted worker.
    """
    totals: dict[str, Count] = {}
    wanted = sum(count for count, _ in expected.totals["batch"].values())

    def is_counted() -> bool:
        nonlocal totals
        totals = _totals(workers)
        return sum(count for count, _ in totals.values()) >= wanted

    _wait(is_counted, f"{wanted} counted", workers)
    return totals


def _wait_for_records(bootstrap: str, topic: str, count: int, workers: list[WorkerProcess]) -> None:
    with counting_committed(bootstrap, topic, PARTITIONS) as committed_count:
        _wait(lambda: committed_count() >= count, f"{count} records in {topic}", workers)


def _task_count(worker: WorkerProcess) -> int:
    answer = worker.ask("/v1/tasks")
    tasks = [] if answer is None else answer["tasks"]
    return sum(task["state"] == "running" for task in tasks)


def _totals(workers: list[WorkerProcess]) -> dict[str, Count]:
    return {key: _count(value) for key, value in _entries(workers, "totals").items()}


def _entries(workers: list[WorkerProcess], table: str) -> dict[str, Any]:
    answers = [worker.ask(f"/v1/tables/{table}?local=true") for worker in workers]
    return {
        entry["key"]: entry["value"]
        for answer in answers
        if answer is not None
        for entry in answer["entries"]
    }


def _last_totals(bootstrap: str) -> dict[str, Count]:
    return {key.decode(): _count(value) for key, value in _read(bootstrap, "totals-out")}


def _count(value: Any) -> Count:
    return value["count"], value["amount"]


def _wait_for_progress(bootstrap: str, workers: list[WorkerProcess]) -> None:
    """Wait until there are new results that count."""
    ends: list[int] = []

    def is_going_on() -> bool:
        with suppress(KafkaException):  # a partition has no leader yet
            ends.append(_end(bootstrap, "sales"))
        return bool(ends) and ends[-1] > ends[0]

    _wait(is_going_on, "going on", workers)


def _end(bootstrap: str, topic: str) -> int:
    """How many offsets of committed records a topic has."""
    consumer = Consumer(_consumer(bootstrap))
    try:
        parts = [TopicPartition(topic, number) for number in range(PARTITIONS)]
        return sum(consumer.get_watermark_offsets(part, timeout=stretched(10))[1] for part in parts)
    finally:
        consumer.close()


def _read(bootstrap: str, topic: str) -> Iterator[tuple[bytes, Any]]:
    """All committed records of a topic. No transaction may be open, or it would hide some."""
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    parts = partitions_of(cluster, topic)
    wait_until(
        lambda: last_stable_offsets(cluster, parts) == end_offsets(cluster, parts),
        what=f"the end of all transactions in {topic}",
        deadline_s=20,  # less than a transaction's timeout
    )
    consumer = Consumer({**_consumer(bootstrap), "enable.partition.eof": True})
    left = set(range(PARTITIONS))
    consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in left])
    deadline = Deadline(DEADLINE_S)
    try:
        while left:
            deadline.check(f"{topic}: the end is not reached")
            for message in consumer.consume(10_000, 0.5):
                if message.error() is None:
                    yield message.key() or b"", json.loads(message.value())
                else:
                    assert message.error().name() == "_PARTITION_EOF", message.error()
                    left.discard(message.partition())
    finally:
        consumer.close()


def _consumer(bootstrap: str) -> dict[str, Any]:
    return {"bootstrap.servers": bootstrap, "group.id": "chaos-reader", "log_level": 0}


def _wait(reached: Callable[[], bool], what: str, workers: list[WorkerProcess]) -> None:
    def check_workers() -> None:
        for worker in workers:
            worker.start_again_if_it_found_no_broker()
            worker.running()
        time.sleep(0.1)

    def logs() -> str:
        return "\n".join(f"{worker.name}:\n{worker.log()}" for worker in workers)

    wait_until(reached, what, deadline_s=DEADLINE_S, step=check_workers, explain=logs)
