"""Joins of what an app has missed: each order meets the customer as of its own time."""

from __future__ import annotations

import random
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from tests.e2e.joined_backlog import Backlog, make_app
from tests.e2e.running_worker import RunningWorker
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until


@pytest.mark.parametrize(
    ("is_table_behind_by", "worker_count"),
    [
        pytest.param(False, 1, id="stream by=-1"),
        pytest.param(False, 2, id="stream by=-2", marks=pytest.mark.slow),
        pytest.param(True, 1, id="table by=-1", marks=pytest.mark.slow),
        pytest.param(True, 2, id="table by=-2"),
    ],
)
@pytest.mark.thorough
def test_an_order_of_a_backlog_meets_the_customer_as_of_its_time(
    flowlog_broker: Any,
    tmp_path: Path,
    request: pytest.FixtureRequest,
    is_table_behind_by: bool,
    worker_count: int,
) -> None:
    bootstrap, name = str(flowlog_broker.bootstrap), f"app-{uuid4().hex[:8]}"
    backlog = Backlog(bootstrap, name, order_count=15_000, is_table_behind_by=is_table_behind_by)
    request.addfinalizer(backlog.close)

    def run(number: int = 0) -> RunningWorker:
        app = make_app(name, is_table_behind_by=is_table_behind_by)
        return RunningWorker(app, bootstrap, tmp_path / str(number))

    backlog.write_first()
    with run() as running:
        running.wait_until(lambda: backlog.is_joined, "at work")
    backlog.write_rest()
    with ExitStack() as workers:
        for number in range(worker_count):
            running = workers.enter_context(run(number))
        running.wait_until(lambda: backlog.is_joined, "joined")
    assert backlog.differences() == [[], []]


@pytest.mark.slow
def test_workers_that_are_killed_on_a_backlog_join_each_order_once(
    flowlog_broker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What is done is not all that lies before some offset: the commits know of the rest."""
    bootstrap, name = str(flowlog_broker.bootstrap), f"app-{uuid4().hex[:8]}"
    monkeypatch.setenv("JOINED_BACKLOG", name)
    backlog = Backlog(bootstrap, name, order_count=50_000, is_table_behind_by=False)
    backlog.write_first()
    rng = random.Random(7)
    workers = [
        WorkerProcess("tests.e2e.joined_backlog:app", bootstrap, tmp_path, f"worker-{n}", {})
        for n in range(2)
    ]
    try:
        workers[0].start()
        wait_until(lambda: backlog.is_joined, what="at work")
        workers[0].kill()
        backlog.write_rest()
        for worker in workers:
            worker.start()
        for turn in range(1, 5):
            enough = turn * 10_000
            wait_until(partial(backlog.has_joined, enough), what=f"at {enough}", deadline_s=120)
            worker = rng.choice(workers)
            worker.kill()
            worker.start()
        wait_until(lambda: backlog.is_joined, what="joined", deadline_s=120)
    finally:
        for worker in workers:
            worker.close()
        backlog.close()
    assert backlog.differences() == [[], []]
