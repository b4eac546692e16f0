"""The watermarks that a task writes to its repartition topics."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.watermarks import (
    BUSY,
    IDLE,
    read_watermark,
)
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.topology import TaskId
from tests.streams.sandbox import Sandbox


def start(*, joins: bool) -> tuple[Sandbox, Task, Task]:
    """One of the two writers of a repartition topic, and one of its two readers."""
    app = fl.App("app")
    rekeyed = app.topic("in", value=int).by(str, name="rekeyed")
    if joins:
        app.join(rekeyed, app.table("other", value=int), name="left")(lambda left, right: left)
    else:
        rekeyed.count(name="counts")
    sandbox = Sandbox(app.topology(), partitions=2, now_ms=0)
    sandbox.start()
    writer, reader = (
        sandbox.running()[TaskId(sandbox.topology.sub_topology_of(topic).number, 1)]
        for topic in ("in", "app-rekeyed-repartition")
    )
    return sandbox, writer, reader


def commit(task: Task) -> list[tuple[int, int, int]]:
    """Stream time, state and timestamp of each watermark that a commit sends to partition 0."""
    sender = Mock(send=lambda *_: ())
    task.flush()
    task.outputs.drain(sender)
    task.written(task.position())
    rows = [row for call in sender.send_to.mock_calls if call.args[1] == 0 for row in call.args[2]]
    return [(*read_watermark(value)[1:], timestamp_ms) for _, value, timestamp_ms in rows]


@pytest.mark.parametrize("joins", [True, False])
def test_a_watermark_is_written_when_it_says_something_new(joins: bool) -> None:
    sandbox, task, _ = start(joins=joins)
    assert not task.is_dirty
    assert (commit(task), commit(task)) == ([(-1, BUSY, 0)], [])
    task.add("in", [sandbox.write("in", (b"k", b"1", ms, None, None), 1) for ms in (9, 7)])
    assert not task.is_dirty
    task.process(1)
    assert commit(task) == [(9, BUSY, 9)]
    task.add("in", [sandbox.write("in", (b"k", b"1", 8, None, None), 1)])
    task.process()
    assert commit(task) == [(9, BUSY, 8)] * joins
    task.note_end("in", 3)
    task.progress.inputs["in"].sample(3, 99.0, 99.0)
    for is_new in True, False:
        task.progress.note_silence()
        assert (task.is_dirty, commit(task)) == (is_new, [(9, IDLE, 9)] * is_new)


def test_a_task_that_has_finished_for_a_rebuild_repeats_its_watermarks() -> None:
    """Else a reader that moves during the switch waits for it until the switch times out."""
    _, task, _ = start(joins=True)
    task.note_end("in", 0)
    task.progress.finish(7, 100.0)
    [watermark] = commit(task)
    task.progress.finish(7, 99.9 + TIMING.repeat_s)
    assert not task.is_dirty
    task.progress.finish(7, 100.0 + TIMING.repeat_s)
    assert (task.is_dirty, commit(task)) == (True, [watermark])
