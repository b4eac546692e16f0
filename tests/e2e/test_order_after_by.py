"""After `by`, a fold gets each key's records in timestamp order, from whichever partition."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

import flowlog as fl
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.progress.watermarks import EVERYTHING
from tests.e2e.running_worker import RunningWorker, producing
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until

PARTITIONS = 4
KEYS = 5


def make_app(name: str, *, has_fold: bool = True) -> fl.App:
    app = fl.App(name, partitions=PARTITIONS)
    numbers = app.topic(f"{name}-numbers", value=int, ts=lambda number: number)
    keyed = numbers.by(lambda number: str(number % KEYS), name="keyed")
    app.table(keyed, name="sums", agg=fl.agg(total=fl.sum(lambda number: number)))
    if has_fold:

        @app.table(keyed, init=lambda: [0, 0, 0])
        def seen(state: list[int], number: int) -> list[int]:
            """The count, how many came out of order, and the last number."""
            return [state[0] + 1, state[1] + (number < state[2]), number]

    return app


app = make_app(os.environ.get("ORDERED_APP", "ordered"))
"""For `flowlog worker`."""


@pytest.fixture
def name(monkeypatch: pytest.MonkeyPatch) -> str:
    name = f"app-{uuid4().hex[:8]}"
    monkeypatch.setenv("ORDERED_APP", name)
    return name


def sending(bootstrap: str, name: str, numbers: range) -> Iterator[int]:
    """Send the numbers one by one; the last partition gets most of them."""
    with producing(bootstrap) as producer:
        for number in numbers:
            partition = min(number % 7, PARTITIONS - 1)
            producer.produce(f"{name}-numbers", str(number), partition=partition)
            yield number


def totals(worker: WorkerProcess | RunningWorker) -> tuple[int, int]:
    """How many records the fold has seen, and how many of them out of order."""
    answer = worker.ask("/v1/tables/seen")
    states = [row["value"] for row in answer["entries"]] if isinstance(answer, dict) else []
    return sum(state[0] for state in states), sum(state[1] for state in states)


@pytest.mark.parametrize("worker_count", [1, 2])
@pytest.mark.thorough
def test_a_backlog_is_folded_in_order(
    flowlog_broker: Any, name: str, tmp_path: Path, worker_count: int
) -> None:
    bootstrap = str(flowlog_broker.bootstrap)
    with RunningWorker(make_app(name), bootstrap, tmp_path / "0"):
        pass
    list(sending(bootstrap, name, range(50_000)))
    with ExitStack() as workers:
        for number in range(worker_count):
            worker = RunningWorker(make_app(name), bootstrap, tmp_path / str(number))
            workers.enter_context(worker)
        worker.wait_until(lambda: totals(worker)[0] == 50_000, "folded")
        assert totals(worker) == (50_000, 0)


@pytest.mark.slow
def test_live_records_are_folded_in_order_while_a_worker_dies(
    flowlog_broker: Any, name: str, tmp_path: Path
) -> None:
    bootstrap = str(flowlog_broker.bootstrap)
    workers = [
        WorkerProcess("tests.e2e.test_order_after_by:app", bootstrap, tmp_path, n, {}) for n in "ab"
    ]
    with ExitStack() as stack:
        for worker in workers:
            stack.callback(worker.close)
            worker.start()
        wait_until(lambda: any(" 4 tasks" in one.log() for one in workers), what="shared")
        for number in sending(bootstrap, name, range(5_000)):
            time.sleep(0.002)  # The rate of the load.
            if number == 2_000:
                workers[1].kill()
        wait_until(lambda: totals(workers[0])[0] == 5_000, what="folded")
        assert totals(workers[0]) == (5_000, 0)


@pytest.mark.thorough
def test_a_topic_stays_sorted_when_the_fold_is_removed_with_records_in_flight(
    flowlog_broker: Any, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bootstrap = str(flowlog_broker.bootstrap)
    with monkeypatch.context() as patch:
        patch.setattr(MergedInput, "until_ms", lambda *_: -EVERYTHING)
        with RunningWorker(make_app(name), bootstrap, tmp_path) as old:
            list(sending(bootstrap, name, range(100)))
            writers = [
                task for task in old.worker.running().values() if task.progress.watermarks.sent
            ]
            old.wait_until(lambda: sum(task.record_count for task in writers) == 100, "sent on")
    with RunningWorker(make_app(name, has_fold=False), bootstrap, tmp_path) as new:
        new.wait_until(
            lambda: sum(row["total"] for row in new.table("sums").values()) == 4950, "summed"
        )
