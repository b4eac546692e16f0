"""A worker is killed: questions are answered by copies, or once its tables have moved, or refused."""

from __future__ import annotations

import runpy
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

import anyio
import pytest

import flowlog as fl
from flowlog.streams.errors import TableMovingError
from flowlog.streams.runtime.restoring import standbys
from tests.e2e.running_worker import RunningWorker, producing
from tests.e2e.worker_process import WorkerProcess

pytestmark = pytest.mark.e2e

KEYS = [f"key-{number:05}" for number in range(3_000)]
APP = """
import flowlog as fl

app = fl.App("{name}", partitions=2)
words = app.topic("{name}-words", value=str)
counts = words.count(name="counts")
hourly = words.count(name="hourly", window=fl.tumbling("1h"))
"""


@dataclass
class Pair:
    """A worker in this process, and one that can be killed; both have some of the keys."""

    here: RunningWorker
    other: WorkerProcess
    tables: dict[str, Any]

    def theirs(self) -> str:
        """A key that the other worker has."""
        mine = {key for key, _ in self.tables["counts"].local.items()}
        return next(key for key in KEYS if key not in mine)


def has_counted_all(worker: RunningWorker) -> bool:
    pages = [worker.ask(f"/v1/tables/{table}?limit=5000&wait=0s") for table in ("counts", "hourly")]
    return all(isinstance(page, dict) and len(page["entries"]) == len(KEYS) for page in pages)


@pytest.fixture
def pair(flowlog_broker: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(standbys, "POLL_INTERVAL_S", 0.2)
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    file = tmp_path / "counting.py"
    file.write_text(APP.format(name=name))
    tables = runpy.run_path(str(file))
    other = WorkerProcess(str(file), bootstrap, tmp_path, "other", {})
    with RunningWorker(tables["app"], bootstrap, tmp_path / "here", standbys=True) as here:
        with producing(bootstrap) as producer:
            for key in KEYS:
                producer.produce(f"{name}-words", "x", key=key)
        try:
            other.start()
            here.wait_until(lambda: other.ask("/readyz") is not None, "ready")
            here.wait_until(lambda: len(here.worker.running()) == 1 and here.is_ready(), "shared")
            here.wait_until(lambda: has_counted_all(here), "all keys counted")
            here.wait_until(lambda: here.worker.standby_count() == 2, "copies")
            [task] = here.worker.running()
            copies = [(table, 1 - task.partition) for table in ("counts", "hourly")]
            here.wait_until(
                lambda: all((here.worker.standby_of(*copy) or (0, 1))[1] == 0 for copy in copies),
                "copies that have all",
            )
            yield Pair(here, other, tables)
        finally:
            other.close()


@pytest.mark.thorough
def test_copies_answer_at_once_and_the_heir_later(pair: Pair) -> None:
    counts, key = pair.tables["counts"], pair.theirs()
    answer = anyio.run(counts.ask, key)
    assert (answer.value, answer.lag) == (1, None)
    pair.other.kill()

    async def ask(**arguments: Any) -> Any:
        return await counts.ask(key, **arguments)

    async def scan(table: str) -> tuple[list[str], int | None]:
        rows = pair.tables[table].scan(stale_ok=True, wait=0)
        return [key async for key, _ in rows], rows.lag

    with pytest.raises(TableMovingError, match=f"its worker {pair.other.http} does not respond"):
        anyio.run(lambda: ask(wait=0))
    assert pair.here.ask(f"/v1/tables/counts/{key}?wait=0s") == 503
    assert pair.here.ask("/v1/tables/counts?wait=0s") == 503

    stale = anyio.run(lambda: ask(stale_ok=True, wait=0))
    assert (stale.value, stale.lag, stale.position) == (1, 0, answer.position)
    found = pair.here.ask(f"/v1/tables/counts/{key}?stale_ok=true&wait=0s")
    assert (found["value"], found["role"], found["lag"]) == (1, "standby", 0)
    for table in ("counts", "hourly"):
        assert anyio.run(scan, table) == (KEYS, 0)
        found = pair.here.ask(f"/v1/tables/{table}?limit=5000&stale_ok=true&wait=0s")
        assert [entry["key"] for entry in found["entries"]] == KEYS
        assert [copy["lag"] for copy in found["copies"]] == [0]

    again = anyio.run(lambda: ask(wait="60s"))
    assert (again.value, again.lag) == (1, None)


@pytest.mark.thorough
def test_a_scan_during_which_a_worker_is_killed_leaves_nothing_out(pair: Pair) -> None:
    async def scan() -> list[str]:
        found = []
        async for key, _ in pair.tables["hourly"].scan(wait="60s"):
            found.append(key)
            if len(found) == 100:
                pair.other.kill()
        return found

    assert anyio.run(scan) == KEYS


@pytest.mark.thorough
def test_a_worker_that_hangs_does_not_answer_for_the_task_that_it_has_lost(
    flowlog_broker: Any, tmp_path: Path
) -> None:
    bootstrap, name = flowlog_broker.bootstrap, f"app-{uuid4().hex[:8]}"
    release = threading.Event()
    tables: list[Any] = []

    def worker(disk: str, *, hangs: bool) -> RunningWorker:
        app = fl.App(name, partitions=1)

        @app.table(app.topic(name, value=int))
        def total(state: int, number: int) -> int:
            if hangs and state:
                release.wait()
            return state + number

        tables.append(total)
        config: Any = {"max.poll.interval.ms": "3000"}
        return RunningWorker(app, bootstrap, tmp_path / disk, **config)

    with worker("first", hangs=True) as first:
        try:
            with producing(bootstrap) as producer:
                producer.produce(name, "1", "key")
                first.wait_until(lambda: first.table("total") == {"key": 1}, "committed")
                producer.produce(name, "1", "key")
            with worker("second", hangs=False) as second:
                second.wait_until(lambda: second.table("total") == {"key": 2}, "taken over")
                first.wait_until(
                    lambda: first.ask("/v1/tables/total/key")["value"] == 2, "forwarded"
                )
                assert anyio.run(tables[0].get, "key") == 2
                assert first.table("total") == {"key": 1}, "it still has its old store"
        finally:
            release.set()
