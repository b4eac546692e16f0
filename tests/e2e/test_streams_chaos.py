"""Workers and the broker die under load, and within commits: results equal the batch answer.

Longer: `python -m tests.e2e.streams_chaos`.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.streams_chaos.app import CUSTOMERS, customer_name
from tests.e2e.streams_chaos.checker import differences
from tests.e2e.streams_chaos.history import Results, SentOrder, batch_answer
from tests.e2e.streams_chaos.load import OrderLoad, region_of
from tests.e2e.streams_chaos.rounds import (
    APP,
    BROKER,
    WORKER,
    compare,
    kill_under_load,
    send_customers,
    wait_until_at_work,
)
from tests.e2e.transports import DIRECT, on_both_transports
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import wait_until


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[BrokerProcess]:
    broker = BrokerProcess(tmp_path / "broker", BROKER)
    broker.start()
    try:
        yield broker
    finally:
        broker.kill()


@pytest.mark.thorough
@on_both_transports()
@pytest.mark.real_starts
def test_nothing_is_missing_or_twice_when_workers_and_broker_are_killed(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    seed = int(os.environ.get("FLOWLOG_KILL_SEED") or random.randrange(10**6))
    print(f"seed {seed}: FLOWLOG_KILL_SEED={seed} draws the same times")
    kills = {"worker_kills": 1, "broker_kills": 1, "pauses": 1}
    assert kill_under_load(broker, tmp_path, seed=seed, **kills) == []


@pytest.mark.thorough
@on_both_transports(slow=DIRECT)
def test_a_worker_that_dies_within_a_commit_changes_nothing(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It dies at each point in turn; what any of the deaths loses or repeats shows in the end."""
    dying = WorkerProcess(
        "tests.e2e.streams_chaos.dying:app", broker.bootstrap, tmp_path, "one", WORKER
    )
    heir = WorkerProcess(APP, broker.bootstrap, tmp_path, "one", WORKER)  # with its state
    try:
        monkeypatch.setenv("CHAOS_DIES", "committed")
        dying.start()
        wait_until_at_work([dying])
        load = OrderLoad(broker.bootstrap, seed=1)
        send_customers(load, [dying])
        with load.running():
            dying.wait_for_death()
            for point in ("flushed", "offsets"):
                monkeypatch.setenv("CHAOS_DIES", point)
                dying.start()
                dying.wait_for_death()
            heir.start()
        assert compare(broker.bootstrap, tmp_path, [heir], load, print) == []
    finally:
        dying.close()
        heir.close()


@pytest.mark.thorough
def test_queries_are_answered_once_the_tasks_of_a_killed_worker_have_moved(
    broker: BrokerProcess, tmp_path: Path
) -> None:
    workers = [
        WorkerProcess(APP, broker.bootstrap, tmp_path, f"worker-{number}", WORKER)
        for number in range(3)
    ]
    try:
        for worker in workers:
            worker.start()
        wait_until(
            lambda: all((worker.ask("/v1/tasks") or {}).get("tasks") for worker in workers),
            what="shared",
        )
        wait_until_at_work(workers)
        send_customers(OrderLoad(broker.bootstrap, seed=1), workers)
        one, _, victim = workers
        paths = {
            f"/v1/tables/customers/{customer_name(number)}": region_of(number)
            for number in range(CUSTOMERS)
        }
        victim.kill()
        wait_until_at_work(workers[:2])
        answers = {path: one.ask(path) for path in paths}
        assert {path: a and a["value"]["region"] for path, a in answers.items()} == paths
    finally:
        for worker in workers:
            worker.close()


ORDERS = [SentOrder(n, "north", 10, at=n * 400) for n in range(10)]
ANSWER = batch_answer(ORDERS, closed_until_ms=3_000)


def results(**changes: object) -> Results:
    found = batch_answer(ORDERS, closed_until_ms=3_000)
    found.totals = {"a worker": found.totals["batch"]}
    for name, value in changes.items():
        setattr(found, name, value)
    return found


def test_the_checker_is_content_with_the_batch_answer() -> None:
    assert differences(ANSWER, results()) == []


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        pytest.param({"sales": ANSWER.sales[1:]}, "sale is missing", id="a lost sale"),
        pytest.param({"sales": [*ANSWER.sales, (3, "north")]}, "sale is too much", id="twice"),
        pytest.param({"closed": ANSWER.closed[1:]}, "closed window is missing", id="no window"),
        pytest.param({"closed": ANSWER.closed * 2}, "closed window is too much", id="two of each"),
        pytest.param({"totals": {"x": {"north": (9, 90)}}}, "totals in x", id="a wrong total"),
        pytest.param({"late": 1}, "late", id="a sale said to be late"),
    ],
)
def test_the_checker_notices(changes: dict[str, object], said: str) -> None:
    [line] = differences(ANSWER, results(**changes))
    assert said in line
