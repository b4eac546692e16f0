"""What a worker does around a commit, without a cluster."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest

import flowlog as fl
from flowlog.streams.runtime.intake import Intake
from flowlog.streams.runtime.kafka.group_reader import Polled
from flowlog.streams.runtime.kafka.sender import CommitRefusedError
from flowlog.streams.runtime.sandbox import Message, Sandbox
from flowlog.streams.runtime.worker import IDLE_POLL_S, JOIN_BATCH_RECORDS, Worker
from flowlog.streams.state.store import StorePosition


class RefusedSender:
    """Takes everything and commits nothing."""

    transactional_id = ""

    def is_expiring(self) -> bool:
        return False

    def send(self, topic: str, rows: Any) -> Any:
        return ()

    def send_to(self, topic: str, partition: int, rows: Any) -> None:
        pass

    def commit(self, offsets: Any, reader: Any, give_up: Any) -> bool:
        assert [(part.topic, part.offset) for part in offsets] == [("lines", 1)]
        raise CommitRefusedError("fenced")


def test_stores_are_not_written_before_the_offsets_are_committed() -> None:
    """Else what is read again after a refusal counts twice."""
    app = fl.App("app")
    app.topic("lines", value=str).count(name="lines-seen")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    sandbox.write("lines", (b"k", b'"a"', 5, None, None))
    sandbox.run(commit=False)
    worker: Any = Worker(app, bootstrap="127.0.0.1:1")
    worker._tasks = SimpleNamespace(running=sandbox.running())
    worker._watchdog = MagicMock()
    worker._topics = SimpleNamespace(ids={}, check_before_commit=bool)
    worker._sender = worker._outlet = RefusedSender()
    worker._reader, worker._commit_check = SimpleNamespace(member_id=str), Mock()
    [task] = sandbox.running().values()
    with pytest.raises(CommitRefusedError):
        worker._commit()
    [store] = task.stores.values()
    assert list(store.scan(b"", None)) == []
    assert store.position() == StorePosition()
    assert task.committed_offsets == {}
    sandbox.close()


def test_calls_of_a_slow_async_step_still_run_at_the_same_time() -> None:
    """Slow steps get few records at a time: so few that their calls ran one after the other."""
    app = fl.App("app")
    numbers = app.topic("numbers", value=int)
    together = asyncio.Barrier(3)
    done = []

    @app.stream(numbers, concurrency=3)
    async def slow(number: int) -> None:
        async with asyncio.timeout(30):
            await together.wait()
        done.append(number)

    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    task.add("numbers", [Message("numbers", 0, n, (None, b"1", n, None, None)) for n in range(3)])
    worker: Any = Worker(app, bootstrap="127.0.0.1:1")
    worker._tasks = SimpleNamespace(running=sandbox.running(), restoring_jobs=list)
    worker._sender = worker._outlet = RefusedSender()
    worker._intake = worker._watchdog = MagicMock()
    worker._pace.note(task.id, 1, 1_000.0)
    worker._pace.note(task.id, 1, 0.05)
    assert worker._pace.limit(task.id) == 1
    worker._work()
    assert done == [1, 1, 1]
    sandbox.close()


def test_a_worker_does_not_spin_while_all_that_waits_does_so_for_others() -> None:
    app = fl.App("app")
    left, right = app.topic("left", value=int), app.topic("right", value=int)

    @app.join(left, right, within="1s")
    def both(one: int, other: int) -> int:
        return one + other

    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    [task] = sandbox.running().values()
    polls: list[tuple[float, int]] = []

    def poll(timeout_s: float, *, limit: int) -> Polled:
        polls.append((timeout_s, limit))
        if len(polls) > 1:
            return Polled()
        row = None, b"1", 5, None, None
        return Polled({("left", 0): [Message("left", 0, n, row) for n in range(2_000)]})

    worker: Any = Worker(app, bootstrap="127.0.0.1:1")
    worker._idle_writers = worker._watchdog = MagicMock()
    worker._tasks = SimpleNamespace(
        running=sandbox.running(),
        restoring_jobs=list,
        take_restored=list,
        task_id_of=lambda *_: task.id,
    )
    worker._topics = SimpleNamespace(maybe_check=bool, take_growth=bool)
    worker._reader = SimpleNamespace(poll=poll, seen_ends=lambda _: {})
    worker._restorer = SimpleNamespace()
    worker._guard = SimpleNamespace(
        poll=lambda: None,
        admit=lambda polled, _: polled,
        may_idle=lambda _: False,
        held_count=lambda _: 0,
        drain_request=0,
        role=None,
    )
    worker._sender = worker._outlet = RefusedSender()
    parts = worker._reader, worker._tasks, worker._guard, worker._freshness, worker._idleness
    worker._intake = Intake(
        *parts, Mock(), Mock(find_cut_off=lambda *_: ()), on_repeat=lambda: None
    )
    for _ in range(2):
        worker._step()
    assert task.inputs.waiting("left") == 2_000, "right may still have something earlier"
    assert polls[1] == (IDLE_POLL_S, JOIN_BATCH_RECORDS)
    sandbox.close()


@pytest.mark.parametrize(
    ("since_s", "is_behind", "is_due"),
    [(0.05, False, False), (0.2, False, True), (0.9, True, False), (1.1, True, True)],
)
def test_commits_are_further_apart_only_while_there_is_a_backlog(
    monkeypatch: pytest.MonkeyPatch, since_s: float, is_behind: bool, is_due: bool
) -> None:
    worker: Any = Worker(fl.App("app"), bootstrap="127.0.0.1:1")
    commits: list[None] = []
    worker._tasks = SimpleNamespace(running={})
    worker._commit = lambda: commits.append(None)
    worker._last_commit_s = 0.0
    clock = SimpleNamespace(monotonic=lambda: since_s)
    monkeypatch.setattr("flowlog.streams.runtime.worker.time", clock)
    worker._maybe_commit(is_behind=is_behind)
    assert bool(commits) == is_due


def test_backlogs_are_checked_again_after_a_rollback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Recreated tasks would trust old idle marks, and run ahead of writers with a backlog."""
    check = MagicMock()
    monkeypatch.setattr("flowlog.streams.runtime.worker.detect_backlogs", check)
    worker: Any = Worker(fl.App("app"), bootstrap="127.0.0.1:1")
    for part in "_tasks", "_topics", "_reader", "_restorer", "_guard", "_sender", "_intake":
        setattr(worker, part, MagicMock())
    worker._commit_check = worker._watchdog = Mock()
    worker._step()
    check.assert_not_called()
    worker._roll_back(CommitRefusedError("fenced"))
    worker._step()
    check.assert_called_once()
