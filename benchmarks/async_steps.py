"""`python -m benchmarks.async_steps`: how full one worker keeps the pool of an async step.

The step sleeps, on a backlog of records with different keys. The figures are taken from the start of the
first call to the start of the last, so they cover the time while input lasts. The output is checked.
`--baseline FOLDER` also runs the flowlog in that checkout.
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
from collections.abc import Sequence
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from uuid import uuid4

from confluent_kafka import Consumer, Producer, TopicPartition

import flowlog as fl

ROOT = Path(__file__).resolve().parent.parent
SLOW_EVERY = 50
PATIENCE_S = 120.0


@dataclass(frozen=True, slots=True)
class Load:
    """Every `SLOW_EVERY`th call takes `slow_s`, the others `call_s`."""

    concurrency: int
    call_s: float
    slow_s: float
    record_count: int
    partitions: int = 1
    has_state: bool = False
    """A step with state comes first, so the calls cannot start ahead of the task."""


LOADS = {
    "uneven": Load(50, 0.3, 3.0, 2_500),
    "fast": Load(64, 0.02, 0.02, 30_000),
    "uneven, after state": Load(50, 0.3, 3.0, 2_500, has_state=True),
    "uneven, after state, 4 partitions": Load(50, 0.3, 3.0, 2_500, 4, has_state=True),
    "fast, after state": Load(64, 0.02, 0.02, 30_000, has_state=True),
    "at once": Load(16, 0, 0, 90_000),
    "at once, after state": Load(16, 0, 0, 90_000, has_state=True),
}


def work(load: Load, name: str, bootstrap: str, folder: str) -> None:
    """The worker's process. It prints the figures when its last call has ended."""
    app = fl.App(name)
    source = app.topic(name, key=str, value=int)
    spans: list[tuple[float, float]] = []
    first_cpu_s = 0.0

    def counted(number: int, state: fl.State[int]) -> int:
        state.value = (state.value or 0) + 1
        return number

    @app.stream(
        app.stream(source)(counted) if load.has_state else source,
        to=f"{name}-out",
        concurrency=load.concurrency,
    )
    async def call(number: int) -> int:
        nonlocal first_cpu_s
        first_cpu_s = first_cpu_s or time.process_time()
        started_s = time.monotonic()
        await asyncio.sleep(load.call_s if (number + 1) % SLOW_EVERY else load.slow_s)
        spans.append((started_s, time.monotonic()))
        if len(spans) == load.record_count:
            cpu_us = (time.process_time() - first_cpu_s) / len(spans) * 1e6
            first_s, last_s = min(spans)[0], max(spans)[0]
            busy_s = sum(min(end_s, last_s) - start_s for start_s, end_s in spans)
            duration_s = last_s - first_s
            print(json.dumps([busy_s / duration_s, len(spans) / duration_s, cpu_us]), flush=True)
        return number

    app.run(bootstrap, state_dir=folder)


def measure(load: Load, bootstrap: str, folder: Path, checkout: Path) -> tuple[float, float, float]:
    """The mean number of calls in flight, records per second, and CPU µs for a record."""
    name = f"calls-{uuid4().hex[:8]}"
    for topic in name, f"{name}-out":
        create = ["topics", "create", topic, "--partitions", str(load.partitions), "-b", bootstrap]
        subprocess.run([sys.executable, "-m", "flowlog", *create], check=True, capture_output=True)
    producer = Producer({"bootstrap.servers": bootstrap})
    for number in range(load.record_count):
        producer.produce(name, str(number), str(number))
    assert producer.flush(PATIENCE_S) == 0
    fields = json.dumps(astuple(load))
    command = [
        sys.executable,
        "-P",
        __file__,
        "--work",
        fields,
        name,
        bootstrap,
        str(folder / name),
    ]
    environment = {**os.environ, "PYTHONPATH": str(checkout)}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as worker:
        try:
            assert worker.stdout is not None
            in_flight, rate, cpu_us = json.loads(worker.stdout.readline())
            _check_output(load, f"{name}-out", bootstrap)
        finally:
            worker.terminate()
    return in_flight, rate, cpu_us


def _check_output(load: Load, topic: str, bootstrap: str) -> None:
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": topic})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(load.partitions)])
    numbers: list[int] = []
    end_s = time.monotonic() + PATIENCE_S
    while len(numbers) < load.record_count and time.monotonic() < end_s:
        numbers += (int(message.value() or b"") for message in consumer.consume(10_000, 0.2))
    consumer.close()
    if sorted(numbers) != list(range(load.record_count)):
        raise SystemExit(f"{topic} does not have each record once")


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a table in Markdown."""
    from flowlog.testing.broker_process import BrokerProcess

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--baseline", type=Path, metavar="FOLDER")
    parser.add_argument("--only", choices=LOADS, action="append")
    parser.add_argument("--quick", action="store_true", help="a hundredth of the records")
    options = parser.parse_args(arguments)
    checkouts = {"this": ROOT} | ({"baseline": options.baseline} if options.baseline else {})
    print(
        "| load | flowlog | calls in flight | records/s | CPU µs a record |\n|---|---|---|---|---|"
    )
    with tempfile.TemporaryDirectory() as name, BrokerProcess(Path(name, "data")) as broker:
        for title in options.only or LOADS:
            for label, checkout in checkouts.items():
                load = LOADS[title]
                if options.quick:
                    load = replace(load, record_count=load.record_count // 100)
                in_flight, rate, cpu_us = measure(load, broker.bootstrap, Path(name), checkout)
                print(
                    f"| {title} | {label} | {in_flight:.1f} of {load.concurrency} | {rate:,.0f} | {cpu_us:.0f} |",
                    flush=True,
                )


if __name__ == "__main__":
    if sys.argv[1:2] == ["--work"]:
        work(Load(*json.loads(sys.argv[2])), *sys.argv[3:])
    else:
        main()
