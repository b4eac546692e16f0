"""The marks that a task writes to its repartition topics, and how long it waits for others'."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.streams.progress.marks import (
    AT_END,
    BEHIND,
    IDLE,
    NEAR_END,
    pack_mark,
    read_mark,
)
from flowlog.streams.progress.timing import TIMING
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
    """Stream time, state and timestamp of each mark that a commit sends to partition 0."""
    sender = Mock(send=lambda *_: ())
    task.flush()
    task.outputs.drain(sender)
    task.written(task.position())
    rows = [row for call in sender.send_to.mock_calls if call.args[1] == 0 for row in call.args[2]]
    return [(*read_mark(value)[1:], timestamp_ms) for _, value, timestamp_ms in rows]


@pytest.mark.parametrize("joins", [True, False])
def test_a_mark_is_written_when_it_says_something_new(joins: bool) -> None:
    sandbox, task, _ = start(joins=joins)
    assert not task.is_dirty
    assert (commit(task), commit(task)) == ([(-1, BEHIND, 0)], [])
    task.add("in", [sandbox.write("in", (b"k", b"1", ms, None, None), 1) for ms in (9, 7)])
    task.note_end("in", 2)
    assert not task.is_dirty
    task.process(1)
    assert commit(task) == [(9, BEHIND, 9)]
    task.add("in", [sandbox.write("in", (b"k", b"1", 8, None, None), 1)])
    task.process()
    assert commit(task) == [(9, BEHIND, 8)] * joins
    for is_new in joins, False:
        task.note_end("in", 3)
        assert (task.is_dirty, commit(task)) == (is_new, [(9, AT_END, 9)] * is_new)
    for behind, is_new in ([], True), ([], False), ([task.id], True):
        task.progress.doubt(behind, {})
        task.progress.note_idle()
        assert (task.is_dirty, commit(task)) == (is_new, [(9, IDLE, 9)] * is_new)
    task.add("in", [sandbox.write("in", (b"k", b"1", 20, None, None), 1)])
    task.progress.marks.is_recent = True
    task.process()
    assert commit(task) == [(20, NEAR_END if joins else BEHIND, 20)]


@pytest.mark.parametrize(
    ("is_restoring", "is_at_end"), [(False, True), (True, True), (False, False)]
)
def test_an_idle_reader_waits_thirty_seconds_for_a_writer_with_a_backlog(
    is_restoring: bool, is_at_end: bool
) -> None:
    sandbox, writer, task = start(joins=False)
    [topic] = task.topics
    task.progress.doubt([writer.id], {topic: 2})
    marks = pack_mark(0, 500, IDLE), pack_mark(1, 5, IDLE)
    task.add(topic, [sandbox.write(topic, (None, mark, 0, None, None), 1) for mark in marks])
    task.process()
    for _ in range(2):
        task.progress.settle()
    task.written(task.position())
    if is_at_end:
        task.note_end(topic, 2)
    for now_s in 100, 129.9, 130.25:  # The last is too soon for time to move.
        task.progress.trust_idle_writers()
        task.progress.note_idle()
        task.progress.note_time(now_s, is_restoring=is_restoring)
        assert (task.stream_time_ms, task.is_dirty) == (5, False)
    task.progress.note_time(130.5, is_restoring=is_restoring)
    expected = (500, True) if is_at_end and not is_restoring else (5, False)
    assert (task.stream_time_ms, task.is_dirty) == expected
    task.progress.note_idle()
    assert task.expects_records() != expected[1]


def test_the_shorter_of_two_branches_waits_for_the_hop_that_it_lacks() -> None:
    app = fl.App("app")
    cards = app.topic("charges", value=int).by(str, name="by-card")

    @app.stream(cards)
    def checked(charge: int, state: fl.State[int]) -> int:
        return charge

    refunds = app.topic("refunds", value=int).by(str, name="short")
    checked.by(str, name="long").merge(refunds).to_table(name="latest")
    sandbox = Sandbox(app.topology(), partitions=1, now_ms=0)
    sandbox.start()
    topic = "app-short-repartition"
    reader = sandbox.running()[TaskId(sandbox.topology.sub_topology_of(topic).number, 0)]
    mark = pack_mark(0, 5, IDLE)
    rows = (b"k", b"1", 5, None, None), (None, mark, 5, None, None)
    reader.add(topic, [sandbox.write(topic, row, 0) for row in rows])
    short = reader.inputs[topic]
    for _ in range(TIMING.delay_commits + TIMING.hop_commits + 1):
        assert short.undelayed_count == 0
        reader.progress.tick(0.0, is_draining=False)
    assert short.undelayed_count == 2


def test_a_task_that_has_finished_for_a_rebuild_repeats_its_marks() -> None:
    """Else a reader that moves during the switch waits for it until the switch times out."""
    _, task, _ = start(joins=True)
    task.note_end("in", 0)
    task.progress.finish(7, 100.0)
    [mark] = commit(task)
    task.progress.finish(7, 99.9 + TIMING.repeat_s)
    assert not task.is_dirty
    task.progress.finish(7, 100.0 + TIMING.repeat_s)
    assert (task.is_dirty, commit(task)) == (True, [mark])
