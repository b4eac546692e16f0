"""When stream time waits for an upstream task, and the warning about it."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.progress import inputs
from flowlog.streams.progress.watermarks import BUSY, HOLDING, IDLE, pack_watermark
from flowlog.streams.runtime.timekeeper import log_alerts
from flowlog.streams.topology.topology import TaskId
from tests.streams.sandbox import Sandbox


@pytest.mark.parametrize(
    ("state", "time_ms", "hint", "counts"),
    [
        (HOLDING, 5, "idle_close=", [0, 0, 1, 1, 2]),
        (BUSY, 5, "producers lag", [0, 0, 1, 1, 2]),
        (BUSY, -1, "producers lag", [0, 0, 1, 1, 1]),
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
            for watermark in pack_watermark(0, ahead_ms, BUSY), pack_watermark(1, time_ms, state):
                sandbox.write(task.topics[0], (None, watermark, 0, None, None))
            sandbox.process(task, limit=2)
            task.progress.check(now_s, may_idle=False, is_draining=False)
            log_alerts(task)
            found.append(len(caplog.messages))
    assert found == counts
    assert all("wait for task 0_1" in line and hint in line for line in caplog.messages)


def joined():
    app = fl.App("app")
    orders, customers = app.topic("orders", value=str), app.table("customers", value=str)
    app.join(orders.by(str.lower, name="by-customer"), customers, name="pack")(lambda a, b: a + b)
    return app


def test_writers_far_ahead_wait_while_too_much_of_theirs_is_held_back(monkeypatch):
    monkeypatch.setattr(inputs, "MANY_MESSAGES", 10)
    with closing(Sandbox(joined().topology(), partitions=2, now_ms=0)) as sandbox:
        for number in range(20):
            sandbox.write("orders", (None, b'"a"', 1_000 + number, None, None), partition=0)
            sandbox.write("orders", (None, b'"a"', number, None, None), partition=1)
        sandbox.start()

        def hasty():
            return {
                one for task in sandbox.running().values() for one in task.progress.writers_ahead()
            }

        sandbox.work(12)
        sandbox.commit()
        assert hasty() == set()
        sandbox.work(1)
        assert hasty() == {TaskId(sandbox.topology.sub_topology_of("orders").number, 0)}
        sandbox.run()
        assert hasty() == set()


def test_an_idle_task_commits_the_markers_that_end_its_topics_once():
    with closing(Sandbox(joined().topology(), partitions=1, now_ms=0)) as sandbox:
        sandbox.start()
        sandbox.run()
        [reader] = [one for one in sandbox.running().values() if one.progress.upstream.writers]
        [topic] = reader.progress.upstream.writers
        end_offset = reader.next_offsets[topic] + 1
        for is_new in True, False:
            reader.note_end(topic, end_offset)
            assert reader.is_dirty == is_new
            sandbox.commit()
            assert reader.committed_offsets[topic] == end_offset
