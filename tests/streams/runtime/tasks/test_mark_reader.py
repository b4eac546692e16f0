"""The warning that stream time waits for one upstream task."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.runtime.sandbox import Sandbox
from flowlog.streams.topology.stream_time import BEHIND, HOLDING, IDLE, pack_mark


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
            task.note_held(now_s, is_restoring=False)
            found.append(len(caplog.messages))
    assert found == counts
    assert all("wait for task 0_1" in line and hint in line for line in caplog.messages)
