"""The worker's loop, step by step: commits, rollbacks, rebalances, idleness and shutdown."""

from __future__ import annotations

import gc
import signal
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from math import inf
from pathlib import Path
from typing import Any
from unittest.mock import ANY, Mock, call

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.settings import DEFAULT_BOOTSTRAP
from flowlog.streams.errors import TableMovingError
from flowlog.streams.runtime import intake, process
from flowlog.streams.runtime import worker as module
from flowlog.streams.runtime.kafka.group_reader import BATCH_RECORDS, Polled
from flowlog.streams.runtime.kafka.positions import TaskPosition, encode_position
from flowlog.streams.runtime.kafka.sender import CommitRefusedError
from flowlog.streams.runtime.sandbox import Message
from flowlog.streams.runtime.tasks.mark_writer import QUIET_S
from flowlog.streams.runtime.tasks.pace import Pace
from flowlog.streams.runtime.tasks.task import TaskId
from flowlog.streams.runtime.tasks.task_set import Assigned
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.topology.stream_time import (
    AT_END,
    BEHIND,
    IDLE,
    NEAR_END,
    pack_mark,
    read_mark,
)
from tests.streams.runtime.mocked_worker import MockedWorker

FIRST, SECOND, OTHER = ("in", 0), ("in", 1), ("other", 0)
Start = Callable[..., MockedWorker]
both_protocols = pytest.mark.parametrize("is_incremental", [True, False])


def counting(**options: Any) -> fl.App:
    app = fl.App("app", **options)
    app.topic("in", value=int).count(name="seen")
    return app


def joining() -> fl.App:
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.table("other", value=int), to="out")
    def add(left: int, right: int) -> int:
        return left + right

    return app


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Start:
    """Start a worker, and run it until the tasks of these partitions have committed once."""

    def start(app: fl.App, *parts: tuple[str, int], **options: Any) -> MockedWorker:
        run = MockedWorker(monkeypatch, app, **options).start()
        if parts:
            run.assign(*parts)
            run.step()
            run.calls()
        return run

    return start


def store_of(run: MockedWorker) -> Any:
    return run.worker.running()[TaskId(0, 0)].stores["seen"]


# Commits


def test_a_restored_task_commits_its_owner_before_it_works(start: Start) -> None:
    run = start(counting())
    assert run.assign(FIRST) == [FIRST]
    finished, run.mocks.restorer.finished_jobs = run.mocks.restorer.finished_jobs, list
    run.step()
    assert run.worker.unready_reason()
    assert run.calls("commit", "resume", "guard.poll") == ["guard.poll"]
    run.mocks.restorer.finished_jobs = finished
    run.step({FIRST: 2, SECOND: 1})
    run.step()
    assert run.calls("commit", "backlogs") == ["detect_backlogs", "sender.commit"]
    run.mocks.reader.resume.assert_called_once_with([FIRST])
    position = run.position(FIRST)
    assert (position.producer, position.member, position.topic_id) == ("producer", "member", "id")
    assert (run.committed[FIRST].offset, run.worker.unready_reason()) == (0, None)


def test_a_new_task_names_its_producer_before_it_writes_marks(start: Start) -> None:
    """Nobody could end a transaction that holds marks if the worker died within it."""
    run = start(rekeying(1))
    run.assign(FIRST)
    run.step()
    first, marks, *_, second = run.calls("commit", "send_to")
    assert (first, marks, second) == ("sender.commit", "sender.send_to", "sender.commit")


def test_a_new_task_may_be_revoked_before_its_first_marks(start: Start) -> None:
    run = start(rekeying(1), is_incremental=False)
    run.assign(FIRST)
    run.worker._on_revoked([FIRST])
    assert (run.worker.running(), run.calls("send_to")) == ({}, [])


def test_changed_tasks_commit_when_the_interval_is_over(start: Start) -> None:
    run = start(counting(), FIRST, SECOND, commit_interval_ms=250)
    run.committed.clear()
    run.step({FIRST: 2})
    assert run.mocks.reader.poll.call_args == call(module.IDLE_POLL_S, limit=BATCH_RECORDS)
    run.step(after_s=0.1875)
    assert run.mocks.reader.poll.call_args.args == (0.0625,)
    assert (run.committed, store_of(run).get(b"k")) == ({}, None)
    run.step(after_s=0.0625)
    assert {part: one.offset for part, one in run.committed.items()} == {FIRST: 2}
    assert store_of(run).get(b"k").endswith(b"2")
    run.step(after_s=0.5)
    assert run.calls("send_to", "commit", "trim") == [
        "sender.send_to",
        "sender.commit",
        "trimmer.maybe_trim",
    ]


def test_many_changed_keys_force_a_commit(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "DIRTY_KEYS_MAX", 2)
    run = start(counting(), FIRST, SECOND)
    run.step({FIRST: BATCH_RECORDS}, after_s=0.5)
    assert (run.calls("commit"), run.mocks.restorer.has_busy_tasks) == ([], True)
    run.step({SECOND: BATCH_RECORDS})
    assert run.calls("commit")


def test_a_slow_step_commits_and_polls_between_batches(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "EARLY_ROWS", 1)
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def slow(number: int) -> int:
        run.now_s += 2
        return number

    run = start(app, FIRST, commit_interval_ms=10**9)
    run.step({FIRST: BATCH_RECORDS + 1})
    assert (len(run.sent), run.committed[FIRST].offset) == (1, 0)
    for done in 1, 2:
        run.step()
        assert (len(run.sent), run.committed[FIRST].offset) == (done + 1, done)
        assert run.mocks.reader.poll.call_args == call(0.0, limit=BATCH_RECORDS)
    run.stop.set()
    run.step()
    assert len(run.sent) == 3


def slow_worker(
    start: Start, patch: pytest.MonkeyPatch, record_s: float = 2
) -> tuple[MockedWorker, set[Any]]:
    """Ten records count as a full poll. Also returns what is paused."""
    patch.setattr(module, "BATCH_RECORDS", 10)
    patch.setattr(intake, "BATCH_RECORDS", 10)
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def slow(number: int) -> int:
        run.now_s += record_s
        return number

    run, paused = start(app, FIRST, SECOND), set[Any]()
    run.mocks.reader.configure_mock(pause=paused.update, resume=paused.difference_update)
    return run, paused


def test_a_slow_task_with_enough_work_makes_way_for_the_records_of_others(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, paused = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    for _ in range(5):
        run.step()
        assert paused == {FIRST}
    run.step()
    assert not paused


def test_a_paused_task_does_not_take_its_last_record_for_the_end(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, _ = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    for _step in range(10):
        run.step()
    inputs = run.worker.running()[TaskId(0, 0)].inputs
    assert (len(run.sent), inputs.is_idle) == (11, False)
    run.step({FIRST: 0})
    assert inputs.is_idle


def test_the_end_offset_from_before_a_pause_does_not_count(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, _ = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    task, paused_s = run.worker.running()[TaskId(0, 0)], run.now_s
    for _step in range(15):
        run.step(after_s=0.2)
        assert not run.worker._freshness.is_recent(task, run.now_s)
    assert task.inputs["in"].watermark.time_s < paused_s
    for _step in range(2):
        run.step({FIRST: 0}, after_s=0.2)
    assert task.inputs["in"].watermark.time_s > paused_s


@pytest.mark.parametrize(("count", "is_paused"), [(300, False), (400, True)])
def test_a_paused_partition_has_work_for_seconds(
    start: Start, monkeypatch: pytest.MonkeyPatch, count: int, is_paused: bool
) -> None:
    run, paused = slow_worker(start, monkeypatch, record_s=0.01)
    run.step({FIRST: count})
    run.step()
    assert bool(paused) == is_paused


def test_a_worker_whose_tasks_wait_is_not_behind(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, paused = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    run.worker.running()[TaskId(0, 0)].process = lambda *_, **__: 0
    run.step()
    run.step()
    assert (paused, run.mocks.restorer.has_busy_tasks) == (set(), False)


def test_restores_give_way_while_a_partition_is_paused(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, _ = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    for _step in range(3):
        run.step()
        assert run.mocks.restorer.has_busy_tasks


def test_a_slow_join_keeps_fetching_its_table(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intake, "BATCH_RECORDS", 2)
    run = start(joining(), FIRST, OTHER)
    task = run.worker.running()[TaskId(0, 0)]
    task.process = lambda *_, **__: 0
    run.step({FIRST: 3, OTHER: 3})
    run.worker._intake.share_fetches(Pace())
    run.mocks.reader.pause.assert_called_once_with([FIRST])


def test_large_records_are_enough_work_sooner(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intake, "STOCK_BYTES", 3)
    run, paused = slow_worker(start, monkeypatch)
    run.step({FIRST: 8, SECOND: 4})
    run.step()
    assert paused == {FIRST}


def test_a_pause_ends_with_its_task(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    run, paused = slow_worker(start, monkeypatch)
    run.step({FIRST: 11})
    run.step()
    assert paused == {FIRST}
    run.worker._on_revoked([FIRST])
    assert not paused


def test_slow_tasks_take_turns(start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    run, _ = slow_worker(start, monkeypatch)
    run.step({FIRST: 4, SECOND: 4})
    for _ in range(3):
        run.step()
    assert (run.committed[FIRST].offset, run.committed[SECOND].offset) == (2, 2)


@pytest.mark.parametrize("other", ["", "foreign", encode_position(TaskPosition(commit_number=1))])
def test_stores_are_flushed_with_the_changelog_end_unless_another_owner_committed(
    start: Start, other: str
) -> None:
    run = start(counting(), FIRST)
    store, flushed = store_of(run), []
    store.flush = lambda: flushed.append(store.position().changelog_offset)
    if other:
        run.mocks.reader.committed = lambda _: [Mock(topic="in", partition=0, metadata=other)]
    run.step({FIRST: 1}, after_s=module.STORE_FLUSH_S - 1)
    assert flushed == []
    run.step({FIRST: 1}, after_s=1)
    assert flushed == [0 if other else 40]


def test_a_failed_commit_rewinds_to_the_last_one(start: Start) -> None:
    run = start(counting(), FIRST)
    run.step({FIRST: 2}, after_s=1)
    run.mocks.sender.commit.side_effect = CommitRefusedError("fenced")
    run.step({FIRST: 3}, after_s=1)
    assert run.calls("check", "roll_back", "forget") == [
        "topics.check",
        "sender.roll_back",
        "guard.forget",
    ]
    run.mocks.reader.read_again.assert_called_once_with({FIRST: 2})
    run.mocks.sender.commit.side_effect = run.commit
    run.step(after_s=1)
    assert store_of(run).get(b"k").endswith(b"2")


def test_a_worker_that_lost_its_partitions_ends_its_own_failed_transaction_first(
    start: Start,
) -> None:
    run = start(counting(), FIRST)
    run.assign(SECOND)
    assert run.calls("replace_failed_producer") == [], "the running task's work would be lost"
    run.worker._on_lost()
    run.assign(FIRST)
    assert run.calls("replace_failed_producer") == ["sender.replace_failed_producer"]


def test_a_worker_waits_two_minutes_for_a_moving_table(start: Start) -> None:
    run = start(counting(), FIRST)
    run.mocks.sender.commit.side_effect = TableMovingError("moving")
    run.step({FIRST: 1}, after_s=1)
    run.step({FIRST: 1}, after_s=120)
    with pytest.raises(TableMovingError):
        run.step({FIRST: 1}, after_s=1)


@pytest.mark.parametrize(
    ("is_incremental", "is_revoked", "is_stopping", "should_give_up"),
    [
        (True, True, False, False),
        (False, True, False, True),
        (False, False, False, False),
        (True, False, True, True),
    ],
)
def test_a_commit_gives_up_only_if_all_tasks_are_leaving(
    start: Start, is_incremental: bool, is_revoked: bool, is_stopping: bool, should_give_up: bool
) -> None:
    def commit(offsets: Any, reader: Any, give_up: Callable[[], bool]) -> bool:
        run.now_s += module.STOP_WAIT_S
        assert not give_up()
        run.now_s += 100
        assert give_up() == should_give_up
        assert not run.worker.is_stuck()
        return not should_give_up

    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 1})
    store = store_of(run)
    run.mocks.sender.commit.side_effect = commit
    if is_stopping:
        run.stop.set()
    assert run.worker._commit(released=[TaskId(0, 0)] if is_revoked else []) != should_give_up
    assert (store.get(b"k") is None) == (not run.worker.running()) == should_give_up


# Rebalances


@both_protocols
def test_revoked_tasks_commit_without_an_owner(start: Start, is_incremental: bool) -> None:
    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 2, SECOND: 1}, after_s=0.5)
    store = store_of(run)
    run.worker._on_revoked([FIRST])
    owners = [(run.position(p).producer, run.position(p).member) for p in (FIRST, SECOND)]
    assert owners == [("", ""), ("producer", "member")]
    assert store.position().changelog_offset == 40
    run.mocks.guard.forget.assert_called_once_with([FIRST])
    assert list(run.worker.running()) == ([TaskId(0, 1)] if is_incremental else [])
    assert run.worker.state.has(TaskId(0, 0)) != is_incremental


@both_protocols
def test_a_failed_commit_in_a_rebalance_discards_the_work_of_all_tasks(
    start: Start, is_incremental: bool
) -> None:
    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 2, SECOND: 1})
    run.mocks.sender.commit.side_effect = CommitRefusedError("fenced")
    run.worker._on_revoked([FIRST])
    run.mocks.sender.commit.side_effect = None  # The restarted tasks commit at once.
    run.step()
    run.step()
    assert run.calls("roll_back") == ["sender.roll_back"]
    assert run.mocks.reader.read_again.mock_calls == ([call({SECOND: 0})] if is_incremental else [])


def test_a_task_that_comes_back_names_its_producer_before_it_works(start: Start) -> None:
    """If the worker dies, the next owner ends its transaction. Readers would wait for a minute."""
    run = start(counting(), FIRST, is_incremental=False)
    run.worker._on_revoked([FIRST])
    assert run.position(FIRST).producer == ""
    entry = run.committed[FIRST]
    assert run.worker._on_assigned([Assigned(*FIRST, entry.offset, entry.metadata)]) == []
    run.step({FIRST: 1})
    assert (run.position(FIRST).producer, run.committed[FIRST].offset) == ("producer", 0)


def test_lost_partitions_are_not_committed(start: Start) -> None:
    run = start(counting(), FIRST)
    run.step({FIRST: 2})
    run.worker._on_lost()
    run.step(after_s=1)
    assert run.calls("commit", "roll_back") == ["sender.roll_back"]
    run.mocks.guard.forget.assert_called_once_with([FIRST])


@pytest.mark.parametrize(
    ("previous", "ended"), [("dead", ["end_transaction_of"]), ("", []), ("producer", [])]
)
def test_the_previous_owners_transaction_is_ended(
    start: Start, previous: str, ended: list[str]
) -> None:
    run = start(counting())
    run.calls()
    run.mocks.committed_positions.return_value = {
        FIRST: TaskPosition(producer=previous),
        SECOND: TaskPosition(producer="alive"),
    }
    run.assign(FIRST)
    assert run.calls("check", "transaction_of") == ["guard.check", "topics.check", *ended]
    run.mocks.end_transaction_of.side_effect = CommitRefusedError("no response")
    with pytest.raises(ClientError):
        run.assign(SECOND)


@pytest.mark.parametrize(
    ("count", "duration_s", "sent_early"), [(1, 1, [0, 1]), (2, 1, [2, 4]), (2, 61, [2, 2])]
)
def test_results_open_a_transaction_early_only_if_they_are_many_and_there_was_no_burst(
    start: Start,
    monkeypatch: pytest.MonkeyPatch,
    count: int,
    duration_s: int,
    sent_early: list[int],
) -> None:
    monkeypatch.setattr(module, "EARLY_ROWS", 2)
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    numbers.to("copies")
    sent_before: list[int] = []

    @app.stream(numbers.count(name="counts"))
    def slow(count: int) -> None:
        sent_before.append(len(run.sent))
        run.now_s += duration_s

    run = start(app, FIRST)
    for _ in range(2):
        run.step({FIRST: count}, after_s=1)
    assert (sent_before, len(run.sent)) == (sent_early, 2 * count)


def test_changed_topics_are_noticed(start: Start) -> None:
    run = start(counting(), FIRST)
    run.step({FIRST: 2})
    assert not run.calls("check", "rejoin")
    run.mocks.topics.take_growth = lambda: True
    run.mocks.reader.poll.return_value = Polled(
        {FIRST: [Message(*FIRST, 1, (b"k", b"1", 5, None, None))]}
    )
    run.worker._step()
    assert run.calls("check", "rejoin") == ["reader.rejoin", "topics.check"]


# Waiting


def test_a_partition_is_paused_while_too_many_records_wait(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(intake, "MANY_MESSAGES", 6)
    run = start(joining(), FIRST, OTHER)
    assert run.mocks.GroupReader.call_args.kwargs["tables"] == {"other"}
    for count, calls in (6, []), (1, ["reader.pause"]), (1, []):
        run.step({FIRST: count})
        assert run.calls("pause", "resume") == calls
    assert run.worker.unready_reason(), "the table is loading"
    run.step({OTHER: 1})
    run.step(after_s=0.04)
    assert run.sent == [], "records wait a moment for rows that were written with them"
    for held, calls in (3, []), (2, ["reader.resume"]), (6, []), (7, ["reader.pause"]):
        run.mocks.guard.held_count = Mock(return_value=held)
        run.step({FIRST: 0}, after_s=0.06)
        assert run.calls("pause", "resume") == calls
    assert run.sent == [("out", b"2")] * 8


@pytest.mark.parametrize("obstacle", ["", "input", "broker error", "upgrade"])
def test_a_task_is_idle_after_a_second_without_input(start: Start, obstacle: str) -> None:
    run = start(counting(), FIRST)
    run.mocks.reader.last_error_s = run.now_s if obstacle == "broker error" else 0
    run.mocks.guard.may_idle.return_value = obstacle != "upgrade"
    run.step({FIRST: int(obstacle == "input")}, after_s=0.75)
    assert not run.position(FIRST).is_idle
    run.step(after_s=0.25)
    assert run.position(FIRST).is_idle == (not obstacle)
    run.mocks.guard.drain_request = 7
    run.step(after_s=0.75)
    assert run.position(FIRST).is_idle == (obstacle != "upgrade")
    assert run.position(FIRST).finished == 7


def test_windows_close_when_their_task_has_been_idle(start: Start) -> None:
    app = fl.App("app")
    app.topic("in", value=int).count(
        name="seen", window=fl.tumbling("1m"), emit="close", idle_close="5s"
    ).to("out")
    run = start(app, FIRST)
    run.step({FIRST: 2})
    run.step(after_s=4.75)
    assert run.sent == []
    run.step(after_s=0.25)
    assert run.sent == [("out", ANY)]


@pytest.mark.parametrize("table", ["at its end", "busy", "behind", "counted"])
def test_updates_of_a_joined_table_do_not_keep_windows_open(start: Start, table: str) -> None:
    app = fl.App("app")
    rows = app.table("other", value=int)
    sums: Any = app.join(app.topic("in", value=int), rows, name="add")(lambda left, right: left)
    if table == "counted":
        sums = sums.merge(app.stream(rows, name="changes")(lambda row: row))
    sums.count(name="seen", window=fl.tumbling("1m"), emit="close", idle_close="5s").to("out")
    run = start(app, FIRST, OTHER)
    run.step({FIRST: 1, OTHER: 1})
    run.step(after_s=0.1)
    [task] = run.worker.running().values()
    for second in range(8):
        assert run.sent == [] or second >= 4
        run.hidden[OTHER] = 100 * (table == "behind")
        if table == "busy":  # It never reports its end.
            task.inputs.note_end = Mock()
        run.step({OTHER: 1}, after_s=1)
        if table != "busy":
            run.step(after_s=0.25)
    assert len(run.sent) == (table in ("at its end", "busy"))


@pytest.mark.parametrize("obstacle", ["", "backlog", "broker", "rebalance", "freeze"])
def test_wall_clock_timers_wait_until_the_task_has_seen_its_input(
    start: Start, obstacle: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def watch(_: int, ctx: fl.Ctx, _state: fl.State[int]) -> str | None:
        ctx.timer("silent", after="1s")
        return None

    watch.on_timer("silent", wall_clock=True)(lambda: "silent")
    run = start(app, FIRST)
    run.step({FIRST: 1})
    run.step(after_s=0.9)
    [task] = run.worker.running().values()
    if obstacle == "backlog":
        task.inputs.note_more(FIRST[0])
    elif obstacle == "broker":
        run.mocks.reader.last_error_s = run.now_s
    elif obstacle == "rebalance":
        run.assign(SECOND)
    elif obstacle == "freeze":
        monkeypatch.setattr("flowlog.streams.runtime.tasks.freshness.GAP_S", 1.0)
        run.step(after_s=3)
    for _ in range(2):
        run.step(after_s=0.22)
    assert run.sent == ([] if obstacle else [("out", b"silent")])
    for _ in range(3):
        run.step({FIRST: 0}, after_s=1)
    assert run.sent == [("out", b"silent")]


def test_wall_clock_timers_follow_a_task_that_never_catches_up(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    app = fl.App("app")

    @app.stream(app.topic("in", value=int), to="out")
    def watch(_: int, ctx: fl.Ctx, _state: fl.State[int]) -> str | None:
        run.now_s += 5
        if ctx.offset == 0:
            ctx.timer("due", after="1s")
        return None

    watch.on_timer("due", wall_clock=True)(lambda: "due")
    run = start(app, FIRST)
    [task] = run.worker.running().values()
    run.mocks.reader.seen_ends = lambda parts: dict.fromkeys(parts, task.next_offsets["in"] + 10)
    run.step({FIRST: 100})
    for _ in range(40):
        run.step()
    assert (run.sent, len(task.inputs.topics[0]) > 50) == ([("out", b"due")], True)
    assert "they wait for a backlog" in caplog.text


@pytest.mark.parametrize(("end", "is_recent"), [(None, False), (0, True), (9, False)])
def test_a_writer_is_recent_if_it_reaches_the_last_known_end(
    start: Start, end: int | None, is_recent: bool
) -> None:
    app = fl.App("app")
    rekeyed = app.topic("in", value=int).by(str, name="rekeyed")
    app.join(rekeyed, app.table("other", value=int), name="add")(lambda left, right: left)
    run = start(app, FIRST)
    run.mocks.reader.seen_ends = lambda parts: {part: end for part in parts if end is not None}
    for _ in range(5):
        run.step(after_s=0.25)
    [task] = run.worker.running().values()
    assert task.marks.is_recent == is_recent


# Start, health and shutdown


@pytest.mark.parametrize("error", [None, KeyError()])
def test_only_an_orderly_stop_commits_but_any_closes_everything(
    monkeypatch: pytest.MonkeyPatch, error: Exception | None
) -> None:
    def step() -> None:
        del run.worker._step
        assert run.calls("start", "check") == [
            "guard.check",
            "check_start",
            "global_reader.start",
            "standbys.start",
            "server.start",
        ]
        run.assign(FIRST)
        run.step({FIRST: 2})
        assert store_of(run) is run.mocks.standbys.take.return_value
        assert gc.get_threshold() == process.GC_THRESHOLDS
        run.stop.set()
        if error:
            raise error

    app, thresholds = counting(), gc.get_threshold()
    for name in "collect", "freeze", "unfreeze":  # These are slow in a process full of tests.
        monkeypatch.setattr(gc, name, Mock())
    monkeypatch.setattr(app, "set_query_service", set_query_service := Mock())
    run = MockedWorker(monkeypatch, app, http="host:0", standbys=True, is_incremental=False)
    run.mocks.server.start.return_value = "host:7"
    run.mocks.standbys.take.return_value = MemoryStore()
    run.worker._step = step
    with pytest.raises(KeyError) if error else nullcontext():
        run.worker.run(run.stop)
    assert (run.committed[FIRST].offset, run.position(FIRST).owner) == (0 if error else 2, "host:7")
    assert run.mocks.sender.roll_back.called == bool(error)
    closed = "reader leaders standbys restorer sender guard runner global_reader"
    assert set(run.calls("close", "stop")) == {
        "server.stop",
        *(f"{name}.close" for name in closed.split()),
    }
    assert set_query_service.mock_calls == [call(run.mocks.tables), call(None)]
    assert not run.worker.state.has(TaskId(0, 0))
    assert run.worker._watchdog._closed.is_set()
    assert gc.get_threshold() == thresholds


@pytest.mark.parametrize(
    ("code", "failure_count", "starts"),
    [("TIMED_OUT", 2, True), ("TIMED_OUT", 9, False), ("NOT_ALLOWED", 1, False)],
)
def test_a_starting_worker_waits_a_minute_for_a_broker_that_fails(
    monkeypatch: pytest.MonkeyPatch, code: str, failure_count: int, starts: bool
) -> None:
    monkeypatch.setattr(module, "RESTART_PAUSE_S", 0)
    run = MockedWorker(monkeypatch, counting())

    def prepare_group(*_: Any) -> Mock:
        if run.mocks.prepare_group.call_count <= failure_count:
            run.now_s += 20
            raise ClientError("no", code=code)
        run.stop.set()
        return Mock()

    run.mocks.prepare_group.side_effect = prepare_group
    with nullcontext() if starts else pytest.raises(ClientError):
        run.worker._run(run.stop)
    assert run.mocks.GroupReader.called == starts


def test_a_worker_that_cannot_load_its_global_tables_closes_its_producer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = MockedWorker(monkeypatch, counting())
    run.mocks.global_reader.start.side_effect = ClientError("no", code="TIMED_OUT")
    assert run.start().calls("close") == ["sender.close"]


def test_a_worker_with_a_wrong_address_fails_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    run = MockedWorker(monkeypatch, counting())
    run.mocks.cluster.metadata.side_effect = ClientError("no", code="CANNOT_CONNECT")
    with pytest.raises(ClientError):
        run.start()
    assert not run.mocks.check_start.called


def test_options_choose_the_sender_and_where_reading_starts(start: Start) -> None:
    assert start(counting()).calls("Sender", "Standbys", "Server") == ["TransactionalSender"]
    assert start(counting(processing="at_least_once")).calls("Sender") == ["KafkaSender"]
    assert not start(counting(), FIRST, client_config={"auto.offset.reset": "latest"}).committed


@pytest.mark.parametrize(
    ("members", "is_incremental", "is_ready"),
    [("a,b", True, True), ("a,a", True, False), ("a,", True, False), ("a,b", False, False)],
)
def test_a_worker_without_partitions_is_ready_if_it_is_spare(
    start: Start, members: str, is_incremental: bool, is_ready: bool
) -> None:
    run = start(counting(), is_incremental=is_incremental)
    run.mocks.reader.is_assigned = False
    run.mocks.committed_positions.return_value = {
        ("in", n): TaskPosition(member=member) for n, member in enumerate(members.split(","))
    }
    assert (run.worker.unready_reason() is None) == is_ready
    run.mocks.committed_positions.side_effect = ClientError("down", code="TIMED_OUT")
    assert run.worker.unready_reason()


def test_a_worker_is_stuck_a_minute_after_its_last_step(start: Start) -> None:
    run = start(counting())
    for _ in range(2):
        run.now_s += 60
        assert run.worker.unready_reason() is None
        run.now_s += 1
        assert run.worker.unready_reason()
        run.step()


def test_what_a_worker_reports_about_standbys(start: Start) -> None:
    worker = start(counting()).worker
    assert (worker.standby_count(), worker.standby_lag(), worker.standby_of("seen", 0)) == (
        0,
        0,
        None,
    )
    assert (worker.now_ms(), worker.known_owner_of(TaskId(0, 0))) == (10**6, ANY)
    run = start(counting(), standbys=True)
    run.mocks.standbys.offsets.return_value = {FIRST: 33, SECOND: 45}
    assert (run.worker.standby_count(), run.worker.standby_lag()) == (2, 7)
    run.mocks.end_offsets.side_effect = ClientError("no response", code="TIMED_OUT")
    assert run.worker.standby_lag() is None


@pytest.mark.parametrize("event", ["revoked", "lost", "rolled back"])
def test_a_restarted_task_can_be_paused_again(
    start: Start, monkeypatch: pytest.MonkeyPatch, event: str
) -> None:
    monkeypatch.setattr(intake, "MANY_MESSAGES", 2)
    run = start(joining(), FIRST, OTHER)
    run.step({FIRST: 3})
    resumed: list[Any] = []
    run.mocks.reader.resume = resumed.extend
    if event == "rolled back":
        run.worker._roll_back(CommitRefusedError("fenced"))
    else:
        end = (
            run.worker._on_lost
            if event == "lost"
            else partial(run.worker._on_revoked, [FIRST, OTHER])
        )
        for _ in "running", "restoring":
            end()
            run.assign(FIRST, OTHER)
    run.calls()
    run.step({FIRST: 3})
    assert run.calls("pause") == ["reader.pause"]
    assert resumed.count(FIRST) == (1 if event == "rolled back" else 2)  # Also after the restore.


@pytest.mark.parametrize("has_state", [True, False])
def test_idle_time_counts_from_when_a_task_can_run(start: Start, has_state: bool) -> None:
    app = counting() if has_state else fl.App("app")
    if not has_state:
        app.topic("in", value=int).to("out")
    run = start(app)
    run.assign(FIRST)
    run.step({FIRST: 0}, after_s=1)
    run.step(after_s=0.25)
    assert run.position(FIRST).is_idle != has_state


def test_tasks_are_told_the_time_five_times_a_second(start: Start) -> None:
    run = start(counting(), FIRST)
    note_held = run.worker.running()[TaskId(0, 0)].note_held = Mock()
    for _ in range(3):
        run.step(after_s=0.125)
    assert note_held.mock_calls == [call(run.now_s - 0.125, is_restoring=False)]


def test_a_step_that_may_query_tables_waits_until_they_are_loaded(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "EARLY_ROWS", 1)
    app = fl.App("app")
    app.table("other", value=int).to("copy")
    app.topic("in", value=int).to("out")
    run = start(app, FIRST, OTHER)
    for task in run.worker.running().values():
        task.queries_tables = True
    run.step({FIRST: 1, OTHER: 1}, after_s=1)
    assert run.sent == [("copy", b"1")]
    run.mocks.restorer.finished_jobs = list
    run.assign(("other", 1))
    run.step()
    assert len(run.sent) == 1
    run.worker._on_revoked([("other", 1)])
    run.step()
    assert run.sent[1:] == [("out", b"1")]


@pytest.mark.parametrize(
    ("given", "variable", "bootstrap"),
    [("a:1", "b:1", "a:1"), (None, "b:1", "b:1"), (None, "", DEFAULT_BOOTSTRAP)],
)
def test_a_signal_stops_the_worker(
    monkeypatch: pytest.MonkeyPatch, given: str | None, variable: str, bootstrap: str
) -> None:
    mocks = Mock()
    for name in "Worker", "configure_logging":
        monkeypatch.setattr(module, name, getattr(mocks, name))
    mocks.Worker.return_value.run.side_effect = lambda _: signal.raise_signal(signal.SIGTERM)
    before = signal.getsignal(signal.SIGTERM)
    monkeypatch.setenv("FLOWLOG_BOOTSTRAP", variable)
    module.run_until_signal(
        counting(), bootstrap=given, state_dir="state", http=None, state_memory=None
    )
    mocks.Worker.assert_called_once_with(
        ANY, bootstrap=bootstrap, state_dir=Path("state"), http=None, state_memory=None
    )
    [stop] = mocks.Worker().run.call_args.args
    assert (stop.is_set(), mocks.configure_logging.called) == (True, False)
    assert signal.getsignal(signal.SIGTERM) == before


@pytest.mark.parametrize(
    ("options", "variable", "folder", "memory"),
    [
        ({}, "", "flowlog-state", "512MB"),
        ({}, "1GB", "flowlog-state", "1GB"),
        ({"state_dir": Path("own"), "state_memory": "2GB"}, "1GB", "own", "2GB"),
    ],
)
def test_state_options_override_the_environment(
    monkeypatch: pytest.MonkeyPatch,
    options: dict[str, Any],
    variable: str,
    folder: str,
    memory: str,
) -> None:
    monkeypatch.setenv("FLOWLOG_STATE_MEMORY", variable)
    monkeypatch.setattr(module, "StateMemory", str)
    monkeypatch.setattr(module, "rocks_opener", opener := Mock())
    module.Worker(counting(), bootstrap="a:1", **options)
    opener.assert_called_once_with(Path(folder), "app", memory)


def test_the_version_guard_learns_which_partitions_have_a_task(start: Start) -> None:
    run = start(counting(), FIRST)
    run.mocks.guard.admit = Mock(return_value=Polled())
    run.step()
    _, has_task = run.mocks.guard.admit.call_args.args
    assert (has_task(FIRST), has_task(SECOND)) == (True, False)


def test_in_a_rebuild_a_topic_waits_for_the_held_records_of_another(start: Start) -> None:
    app = fl.App("app")
    merged = app.topic(FIRST[0], value=int).merge(app.topic(OTHER[0], value=int))
    merged.count(name="counts").to(app.topic("out", value=int))
    run = start(app, FIRST, OTHER)
    for is_held, count in (True, 1), (False, 0):
        run.mocks.guard.will_admit_more = {OTHER: is_held}.get
        for new_count in (count, 0, 0):
            run.step({FIRST: new_count, OTHER: 0}, after_s=0.2)
        assert bool(run.sent) != is_held


@pytest.mark.parametrize(
    ("step_s", "state"),
    [(0, AT_END), (0.5, NEAR_END), (3, BEHIND)],
    ids=["quick", "slow", "stalls"],
)
def test_an_idle_writer_reports_new_input_before_it_starts_on_it(
    monkeypatch: pytest.MonkeyPatch, step_s: float, state: int
) -> None:
    """And its next mark says that more may have arrived while the step ran."""
    app = fl.App("app")

    @app.stream(app.topic("in", value=int))
    def slow(number: int) -> int:
        run.now_s += step_s
        return number

    slow.by(str, name="keyed").to_table(name="latest")
    run = MockedWorker(monkeypatch, app).start()
    run.assign(("in", 0))
    run.step({("in", 0): 0})
    run.step(after_s=2)
    assert last_mark_state(run) == IDLE
    run.step({("in", 0): 1}, after_s=QUIET_S)
    assert (run.sent, last_mark_state(run) == IDLE) == ([], False)
    run.step(after_s=0.2)
    assert (len(run.sent), last_mark_state(run)) == (1, state)


def test_a_writer_is_not_at_its_end_while_a_rebalance_pauses_its_partition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").to_table(name="latest")
    run = MockedWorker(monkeypatch, app).start()
    run.assign(("in", 0))
    run.step({("in", 0): 1})
    run.assign(("in", 1))
    states = []
    for _ in range(3):
        run.step(after_s=0.6)
        states.append(last_mark_state(run))
    assert states == [NEAR_END, BEHIND, IDLE]


@pytest.mark.parametrize(("end_offset", "state"), [(1, IDLE), (2, BEHIND)])
def test_a_writer_is_not_idle_while_its_input_waits_behind_a_backlog(
    monkeypatch: pytest.MonkeyPatch, end_offset: int, state: int
) -> None:
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="keyed").to_table(name="latest")
    run = MockedWorker(monkeypatch, app).start()
    run.assign(("in", 0), ("in", 1))
    run.step({("in", 0): 1})
    run.mocks.reader.seen_ends = lambda parts: dict.fromkeys(parts, end_offset)
    run.step({("in", 1): 1_000}, after_s=2)
    assert last_mark_state(run) == state


@pytest.mark.parametrize("busy", [OTHER, FIRST], ids=["table", "stream"])
def test_a_writer_that_gets_only_the_rows_of_a_table_counts_as_idle(
    start: Start, busy: tuple[str, int]
) -> None:
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.table("other", value=int), history="1d")
    def nothing(left: int, right: int) -> int | None:
        return None

    nothing.by(str, name="keyed").count(name="seen", window=fl.tumbling("1m"))
    run = start(app, FIRST, OTHER)
    for _ in range(4 * int(QUIET_S) + 4):
        run.step({FIRST: 0, OTHER: 0, busy: 1}, after_s=0.125)
        run.step(after_s=0.125)
    assert (last_mark_state(run) == IDLE) == (busy == OTHER)


@pytest.mark.parametrize("state", [IDLE, AT_END])
def test_marks_that_an_idle_writer_repeats_do_not_keep_the_next_task_busy(
    start: Start, state: int
) -> None:
    app = fl.App("app")
    first = app.topic("in", value=int).by(str, name="first").count(name="counts")

    @app.stream(first)
    def again(count: int) -> int:
        return count

    again.by(str, name="second").count(name="seen")
    part = ("app-first-repartition", 0)
    run = start(app, part)
    for offset in range(0, 16, 2):
        rows = [(None, pack_mark(writer, 5, state), 5, None, None) for writer in (0, 1)]
        marks = [Message(*part, offset + at, row) for at, row in enumerate(rows)]
        run.mocks.guard.admit = Mock(return_value=Polled({part: marks}, {part: offset + 2}))
        run.step(after_s=0.25)
    assert run.position(part).is_idle == (state == IDLE)


@pytest.mark.parametrize("part", [OTHER, FIRST], ids=["table", "stream"])
def test_a_row_that_is_only_looked_up_does_not_wake_an_idle_writer(
    start: Start, part: tuple[str, int]
) -> None:
    app = fl.App("app")

    @app.join(app.topic("in", value=int), app.table("other", value=int))
    def add(left: int, right: int) -> int:
        return left + right

    add.by(str, name="keyed").count(name="seen", window=fl.tumbling("1m"))
    run = start(app, FIRST, OTHER)
    for _ in range(4 * int(QUIET_S) + 4):
        run.step({FIRST: 0, OTHER: 0}, after_s=0.25)
    run.step({part: 1}, after_s=0.25)
    assert (last_mark_state(run) == IDLE) == (part == OTHER)


def rekeying(topic_count: int) -> fl.App:
    app = fl.App("app")
    numbers: Any = app.topic("in", value=int)
    if topic_count == 2:
        numbers = numbers.merge(app.topic("other", value=int))
    numbers.by(str, name="keyed").to_table(name="latest")
    return app


@pytest.mark.parametrize("topic_count", [1, 2])
def test_a_writer_never_claims_the_end_while_transactions_hide_records(
    start: Start, topic_count: int, caplog: pytest.LogCaptureFixture
) -> None:
    parts = [FIRST, OTHER][:topic_count]
    run = start(rekeying(topic_count), *parts)
    run.step(dict.fromkeys(parts, 0))
    for _ in range(2):
        run.step(after_s=QUIET_S)
    assert last_mark_state(run) == IDLE
    run.hidden[FIRST] = 5
    for _ in range(2):
        run.step(after_s=0.11)
    assert last_mark_state(run) == NEAR_END
    for count in (0, 0, 1) * 4:  # Each transaction ends when the next has been open for long.
        run.step({FIRST: count}, after_s=0.3)
        assert last_mark_state(run) == BEHIND
    assert (len(run.sent), caplog.text) == (4, "")
    run.step(after_s=30)
    assert "waited 33 s for the records of in-0 from offset 4" in caplog.text
    run.hidden.clear()
    run.step({FIRST: 5}, after_s=0.3)
    for _ in range(2):
        run.step(after_s=1)
    assert last_mark_state(run) == IDLE


@pytest.mark.parametrize("is_loaded", [True, False], ids=["later", "at the first start"])
def test_a_record_waits_for_the_rows_that_a_transaction_hides(
    start: Start, is_loaded: bool
) -> None:
    run = start(joining())
    run.assign(FIRST, OTHER)
    if is_loaded:
        run.step({OTHER: 0})
    run.hidden[OTHER] = 1
    run.step({FIRST: 1, OTHER: 0}, after_s=0.1)
    for _ in range(3):
        run.step(after_s=1)
    assert (run.sent, run.worker.unready_reason() is None) == ([], is_loaded)
    run.hidden.clear()
    run.step({OTHER: 1}, after_s=0.1)
    assert run.sent == [("out", b"2")]


def test_a_record_waits_for_a_table_whose_leader_is_silent(start: Start) -> None:
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1, FIRST: 0}, after_s=0.1)
    run.cut_off = {OTHER}
    for count in 1, 0, 0:
        run.step({FIRST: count}, after_s=0.2)
    assert run.sent == []
    run.cut_off = set()
    run.step(after_s=0.2)
    assert run.sent == [("out", b"2")]


@pytest.mark.parametrize("was_idle", [True, False])
def test_a_writer_whose_leader_is_silent_is_behind(start: Start, was_idle: bool) -> None:
    run = start(rekeying(1), FIRST)
    for count in [1, *[0] * (9 if was_idle else 2)]:
        run.step({FIRST: count}, after_s=0.21)
    assert last_mark_state(run) == (IDLE if was_idle else AT_END)
    run.cut_off = {FIRST}
    for _ in range(9):
        run.step(after_s=0.21)
    assert last_mark_state(run) == BEHIND
    run.cut_off = set()
    for _ in range(9):
        run.step(after_s=0.21)
    assert last_mark_state(run) == IDLE


def test_a_task_keeps_up_with_a_partition_that_gets_only_aborted_transactions(start: Start) -> None:
    run = start(rekeying(1), FIRST)
    [task] = run.worker.running().values()
    for end_offset in range(2, 20, 2):
        run.hidden[FIRST] = end_offset + 1
        run.mocks.guard.admit = Mock(return_value=Polled(ends={FIRST: end_offset}))
        run.step(after_s=0.21)
    assert task.marks.is_recent


def test_a_topic_that_was_not_fetched_yet_has_no_watermark(start: Start) -> None:
    run = start(joining())
    run.assign(FIRST, OTHER)
    run.mocks.reader.seen_ends = lambda parts: {part: 0 for part in parts if part == FIRST}
    run.step(after_s=1)
    [task] = run.worker.running().values()
    assert [one.watermark.time_s for one in task.inputs.topics] == [-inf, run.now_s]


@pytest.mark.parametrize("limit", [0, 3])
def test_in_a_rebuild_a_task_finishes_when_nothing_is_hidden_below_its_limit(
    start: Start, limit: int
) -> None:
    run = start(counting(), FIRST)
    run.mocks.guard.configure_mock(drain_request=7, limit=lambda _: limit)
    run.hidden[FIRST] = 3
    run.step({FIRST: 0}, after_s=1)
    assert run.position(FIRST).finished == (0 if limit else 7)


def test_in_a_rebuild_a_task_finishes_while_the_held_records_pause_its_partition(
    start: Start,
) -> None:
    run = start(counting(), FIRST)
    run.mocks.guard.configure_mock(drain_request=7, limit=lambda _: 3, held_count=lambda _: 10**6)
    run.hidden[FIRST] = 3
    run.step({FIRST: 0}, after_s=1)
    assert run.calls("pause")
    run.mocks.guard.limit = lambda _: 0
    run.step(after_s=1)
    assert run.position(FIRST).finished == 7


def test_after_a_rebuild_records_wait_for_what_is_hidden_beyond_the_old_limit(start: Start) -> None:
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1}, after_s=0.1)
    run.mocks.guard.limit = {FIRST: 0, OTHER: 1}.get
    run.hidden.update({FIRST: 1, OTHER: 1})
    for _ in range(3):
        run.step(after_s=0.1)
    run.mocks.guard.configure_mock(limit=lambda _: None, role="live")
    run.hidden[FIRST] = 0
    row = b"k", b"1", 5, None, None
    run.mocks.guard.admit = Mock(return_value=Polled({FIRST: [Message(*FIRST, 0, row)]}))
    run.step()
    assert run.sent == []
    run.mocks.guard.admit.return_value = Polled(ends={OTHER: 2})
    run.step(after_s=0.1)
    assert len(run.sent) == 1


def test_a_backlog_does_not_wait_for_transactions_that_began_after_it_was_written(
    start: Start,
) -> None:
    run = start(joining(), FIRST, OTHER)
    run.hidden[FIRST] = 3  # They are not fetched yet.
    run.step({OTHER: 1}, after_s=0.1)
    run.step(after_s=0.1)
    run.hidden[OTHER] = 1
    run.step(after_s=0.1)
    run.hidden[FIRST] = 0
    run.step({FIRST: 3}, after_s=0.1)
    run.step({FIRST: 1}, after_s=0.1)
    run.step(after_s=1)
    assert len(run.sent) == 3


def test_after_a_rebalance_a_record_waits_until_the_other_topic_is_fetched_again(
    start: Start,
) -> None:
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1})
    run.assign(SECOND, ("other", 1))
    run.step({FIRST: 1, SECOND: 0, ("other", 1): 1})
    run.step({SECOND: 2})
    run.step(after_s=1)
    assert len(run.sent) == 2, "the new task was not paused"
    run.step(after_s=1)
    assert len(run.sent) == 3


def last_mark_state(run: MockedWorker) -> int:
    """Of the task that reads partition 0."""
    last_rows = [call.args[2][-1] for call in run.mocks.sender.send_to.mock_calls if call.args[2]]
    marks = [read_mark(row[1]) for row in last_rows if row[0] is None]
    return int([state for writer, _, state in marks if writer == 0][-1])
