"""When stream time waits for an upstream task, and the warning about it."""

from contextlib import closing
from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.progress.marks import BEHIND, HOLDING, IDLE, pack_mark
from flowlog.streams.runtime.timekeeper import log_alerts
from tests.streams.sandbox import Sandbox


@pytest.mark.parametrize(
    ("state", "time_ms", "hint", "counts"),
    [
        (HOLDING, 5, "idle_close=", [0, 0, 1, 1, 2]),
        (BEHIND, 5, "filtered out", [0, 0, 1, 1, 2]),
        (BEHIND, -1, "filtered out", [0, 0, 1, 1, 1]),
        (IDLE, 5, "", [0, 0, 0, 0, 0]),
    ],
)
def test_a_writer_that_stalls_windows_is_named(
    caplog: pytest.LogCaptureFixture, state: int, time_ms: int, hint: str, counts: list[int]
) -> None:
    app = fl.App("app")
    lines = app.topic("lines", value=str).by(len, name="by-length", partitions=1)
    lines.count(name="counts", window=fl.tumbling(100))
    found = []
    with closing(Sandbox(app.topology(), partitions=2, now_ms=0)) as sandbox:
        sandbox.start()
        [task] = [task for task in sandbox.running().values() if task.stores]
        for now_s, ahead_ms in (0, 500), (29, 500), (31, 500), (70, 900), (110, 2_000):
            for mark in pack_mark(0, ahead_ms, BEHIND), pack_mark(1, time_ms, state):
                sandbox.write(task.topics[0], (None, mark, 0, None, None))
            sandbox.process(task, limit=2)
            task.progress.note_time(now_s, is_restoring=False)
            log_alerts(task)
            found.append(len(caplog.messages))
    assert found == counts
    assert all("wait for task 0_1" in line and hint in line for line in caplog.messages)


def error_counts(**options: Any) -> Sandbox:
    app = fl.App("app")
    errors = app.topic("lines", value=str).filter(lambda line: line == "error")
    by_length = errors.by(len, name="by-length", partitions=1)
    by_length.count(name="counts", window=fl.tumbling(100), emit="close", **options).to("closed")
    sandbox = Sandbox(app.topology(), partitions=2, now_ms=0)
    sandbox.start()
    return sandbox


def work_without_idling(sandbox: Sandbox, now_s: float) -> None:
    for _ in range(2):
        sandbox.run(commit=False)
        for task in sandbox.running().values():
            task.progress.note_time(now_s, is_restoring=False)
        sandbox.commit()


@pytest.mark.parametrize(
    ("line", "keeps_up", "closes"),
    [(b"fine", True, True), (b"fine", False, False), (b"error", True, False)],
    ids=["filtered out", "filtered out on a backlog", "sends old records"],
)
def test_windows_do_not_wait_for_a_busy_partition_that_sends_nothing(
    line: bytes, keeps_up: bool, closes: bool
) -> None:
    with closing(error_counts()) as sandbox:
        for task in sandbox.running().values():
            task.progress.marks.is_recent = keeps_up
        for now_s in range(15):
            sandbox.write("lines", (None, b"error", 1_000 * now_s, None, None), 0)
            sandbox.write("lines", (None, line, 1, None, None), 1)
            work_without_idling(sandbox, now_s)
            assert now_s >= 10 or not any(sandbox.topic("closed"))
        assert any(sandbox.topic("closed")) == closes


def test_idle_close_waits_for_a_writer_that_died_while_it_was_busy() -> None:
    with closing(error_counts(idle_close="1s")) as sandbox:
        sandbox.write("lines", (None, b"error", 5, None, None), 0)
        work_without_idling(sandbox, 0)
        sandbox.advance(5_000)
        sandbox.write("lines", (None, b"error", 6, None, None), 0)
        sandbox.run()
        sandbox.advance(5_000)
        sandbox.run()
        assert [one.value() for log in sandbox.topic("closed") for one in log] == [b"2"]
