"""How long nobody works on the partitions of a killed worker, while others keep copies of its tables.

`python -m tests.e2e.takeover [--keys 500000] [--kafka-script PATH] [--no-standbys] [--stop] [--join]`

Each partition gets a record every 20 ms. What is shown is the longest time without a result: while
nothing happens, for the partitions of the worker that goes, and for those of the others, whose work
should go on. Then a worker joins. With `--join`, one worker has all keys, and a new one joins it.
"""

from __future__ import annotations

import argparse
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from math import inf
from pathlib import Path
from typing import Final

from confluent_kafka import OFFSET_END, Consumer, Producer, TopicPartition

import flowlog as fl
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kill.brokers import ApacheKafka, KillableBroker
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

APP: Final = "tests.e2e.takeover:app"
PARTITIONS: Final = 6
PAUSE_S: Final = 0.02
WATCHED_S: Final = 12.0
LOADED_WITHIN_S: Final = 150.0

app = fl.App("takeover", partitions=PARTITIONS)
events = app.topic("events", value=str)


@app.table(events)
def seen(count: int, _event: str) -> int:
    return count + 1


seen.to("seen-out")


def start_workers(
    stack: ExitStack, bootstrap: str, folder: Path, *, count: int, standbys: bool = True
) -> list[WorkerProcess]:
    """Workers that share the tasks, each with some."""
    workers = [
        WorkerProcess(APP, bootstrap, folder, f"worker-{number}", {}, standbys=standbys)
        for number in range(count)
    ]
    for worker in workers:
        stack.callback(worker.close)
        worker.start()
    wait_until(
        lambda: all(map(tasks_of, workers)) and sum(map(len, map(tasks_of, workers))) == PARTITIONS,
        what="shared",
    )
    return workers


def tasks_of(worker: WorkerProcess) -> dict[int, int]:
    """The partitions that a worker works on, and up to where."""
    answer = worker.ask("/v1/tasks") or {"tasks": []}
    return {
        int(task["id"].partition("_")[2]): sum(task["position"].values())
        for task in answer["tasks"]
        if task["state"] == "running"
    }


def fill_table(
    bootstrap: str, workers: Sequence[WorkerProcess], keys: int, *, standbys: bool = True
) -> None:
    """Send a record for each key, and wait until it is counted and copied."""
    producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random"})
    for number in range(keys):
        producer.produce("events", b'"event"', key=f"key-{number:060d}")
        if number % 50_000 == 0:
            producer.flush()
    producer.flush()

    def is_copied() -> bool:
        copies = [(worker.ask("/v1/tasks") or {}).get("standbys") for worker in workers]
        return (sum(sum(tasks_of(worker).values()) for worker in workers) >= keys) and (
            not standbys
            or (
                sum(copy["partitions"] for copy in copies if copy) == PARTITIONS
                and all(copy is not None and copy["lag"] == 0 for copy in copies)
            )
        )

    wait_until(is_copied, what="copied", deadline_s=LOADED_WITHIN_S)


@contextmanager
def watched_partitions(bootstrap: str) -> Iterator[dict[int, list[float]]]:
    """Keep every partition busy; when the results of each came."""
    stop = threading.Event()
    came: dict[int, list[float]] = defaultdict(list)

    def send() -> None:
        producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 0})
        while not stop.wait(PAUSE_S):
            for number in range(PARTITIONS):
                producer.produce("events", b'"probe"', key=b"probe-%d" % number, partition=number)
            producer.poll(0)
        producer.flush()

    def read() -> None:
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "takeover-reader"})
        consumer.assign([TopicPartition("seen-out", n, OFFSET_END) for n in range(PARTITIONS)])
        while not stop.is_set():
            message = consumer.poll(0.1)
            if message is not None and message.error() is None:
                name, _, number = message.key().partition(b"-")
                if name == b"probe":
                    came[int(number)].append(time.monotonic())
        consumer.close()

    threads = [threading.Thread(target=send), threading.Thread(target=read)]
    for thread in threads:
        thread.start()
    try:
        yield came
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def longest_gaps(came: dict[int, list[float]], since_s: float) -> dict[int, float]:
    """By partition, the longest time between two results, in seconds."""
    gaps = {}
    for number, times in came.items():
        after = [*[t for t in times if t >= since_s], time.monotonic()]
        gaps[number] = max(b - a for a, b in zip([since_s, *after], after, strict=False))
    return gaps


def main() -> None:
    """Print the times."""
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.takeover", description=__doc__)
    parser.add_argument("--keys", type=int, default=500_000)
    parser.add_argument("--standbys", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--stop", action="store_true", help="with SIGTERM, and not kill -9")
    parser.add_argument("--join", action="store_true", help="only that, on an empty disk")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--kafka-script", type=Path, help="on an Apache Kafka instead")
    parser.add_argument("--kafka-port", type=int, default=19092)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="flowlog-takeover-") as folder, ExitStack() as stack:
        broker: KillableBroker = BrokerProcess(Path(folder) / "broker")
        if options.kafka_script:
            broker = ApacheKafka(options.kafka_script, options.kafka_port)
        broker.start()
        stack.callback(broker.stop)
        count, standbys = (1, False) if options.join else (3, options.standbys)
        workers = start_workers(
            stack, broker.bootstrap, Path(folder), count=count, standbys=standbys
        )
        fill_table(broker.bootstrap, workers, options.keys, standbys=standbys)
        if options.join:
            new = WorkerProcess(APP, broker.bootstrap, Path(folder), "new", {})
            stack.callback(new.close)
            _measure_join(broker.bootstrap, workers[0], new)
            return
        for _ in range(options.rounds):
            _measure(broker.bootstrap, workers, stops=options.stop)


def _measure_join(bootstrap: str, old: WorkerProcess, new: WorkerProcess) -> None:
    with watched_partitions(bootstrap) as came:
        wait_until(lambda: len(came) == PARTITIONS, what="watched")
        started_s, shared_s, answered = time.monotonic(), inf, defaultdict(list)
        new.start()
        while time.monotonic() < min(shared_s + WATCHED_S / 4, started_s + LOADED_WITHIN_S):
            for number in range(4 * PARTITIONS):  # These keys are in all partitions.
                if old.ask(f"/v1/tables/seen/key-{number:060d}"):
                    answered[number].append(time.monotonic())
            if len(tasks_of(new)) == PARTITIONS // 2:
                shared_s = min(shared_s, time.monotonic())
            time.sleep(0.1)
        print(f"the new worker has its tasks after {shared_s - started_s:.1f} s")
        print(f"results pause for {max(longest_gaps(came, started_s).values()):.2f} s, ", end="")
        print(f"queries for {max(longest_gaps(answered, started_s).values()):.2f} s")


def _measure(bootstrap: str, workers: list[WorkerProcess], *, stops: bool) -> None:
    with watched_partitions(bootstrap) as came:
        wait_until(lambda: len(came) == PARTITIONS, what="watched")
        calm_s = time.monotonic()
        time.sleep(WATCHED_S / 2)
        print(f"while nothing happens: {max(longest_gaps(came, calm_s).values()):.2f} s")
        victim = workers.pop(0)
        theirs = tasks_of(victim)
        killed_s = time.monotonic()
        if stops:
            victim.stop()
        else:
            victim.kill()
        time.sleep(WATCHED_S)
        gaps = longest_gaps(came, killed_s)
        others = [gap for number, gap in gaps.items() if number not in theirs]
        print(f"a worker {'stops' if stops else 'is killed'}: its partitions ", end="")
        print(f"{max(gaps[number] for number in theirs):.2f} s, others {max(others):.2f} s")
        joined_s = time.monotonic()
        victim.start()
        workers.append(victim)
        time.sleep(WATCHED_S)
        gaps = longest_gaps(came, joined_s)
        moved = tasks_of(victim)
        others = [gap for number, gap in gaps.items() if number not in moved]
        print(f"a worker joins: its partitions {max(gaps[n] for n in moved):.2f} s, ", end="")
        print(f"others {max(others):.2f} s", flush=True)


if __name__ == "__main__":
    main()
