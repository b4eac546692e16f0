"""What a task that starts knows of those that send it something."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.progress import inputs
from flowlog.streams.progress.polls import Recency
from flowlog.streams.runtime.tasks.backlogs import IdleWriters, detect_backlogs, tasks_behind
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.topology import TaskId
from tests.streams.sandbox import Sandbox

COUNTS = {"orders": 2, "customers": 2, "app-by-customer-repartition": 2}


def joined() -> fl.App:
    app = fl.App("app")
    orders, customers = app.topic("orders", value=str), app.table("customers", value=str)

    @app.join(orders.by(str.lower, name="by-customer"), customers, to="out")
    def pack(order: str, customer: str) -> str:
        return order + customer

    return app


def test_those_behind_a_task_with_more_to_read_are_behind_too() -> None:
    topology = joined().topology()
    writer, reader = (topology.sub_topology_of(topic).number for topic in ("orders", "customers"))

    def behind(*more: tuple[str, int]) -> set[TaskId]:
        return tasks_behind(topology, COUNTS, lambda *part: part in more)

    assert behind() == set()
    assert behind(("customers", 1)) == {TaskId(reader, 1)}
    assert behind(("orders", 1)) == {TaskId(writer, 1), TaskId(reader, 0), TaskId(reader, 1)}


@pytest.mark.parametrize(
    ("committed", "is_held"),
    [
        pytest.param(5, False, id="all is read"),
        pytest.param(4, True, id="there is more"),
        pytest.param(None, True, id="the cluster does not say"),
    ],
)
def test_marks_from_before_a_backlog_are_not_trusted(committed: int | None, is_held: bool) -> None:
    """A worker that died could not take back that there was nothing more."""

    def ends(partitions: Iterable[Partition]) -> dict[Partition, int]:
        return {part: 5 * (part.topic == "orders") for part in partitions}

    def entries(_group: str, _parts: Any) -> list[Any]:
        if committed is None:
            raise ClientError("no answer", code=TIMED_OUT)
        return [SimpleNamespace(topic="orders", partition=p, offset=committed) for p in range(2)]

    sandbox = Sandbox(joined().topology(), partitions=2, now_ms=0)
    sandbox.start()
    sandbox.run()  # all say that they have nothing more
    sandbox.write("customers", (b"ada", b'"Ada"', 7, None, None), partition=1)
    admin = Mock(stable_offsets=ends, end_offsets=ends, commits=entries)
    detect_backlogs(admin, sandbox.topology, COUNTS, sandbox.running())
    sandbox.run(commit=False)
    assert any(one.inputs.is_held for one in sandbox.running().values()) == is_held
    sandbox.close()


def test_a_task_is_recent_while_it_gets_to_where_its_topics_ended_a_moment_ago() -> None:
    recency = Recency()

    def poll(read_to: dict[str, int], ends: dict[str, int], now_s: float) -> bool:
        recency.poll(read_to, ends, now_s)
        return recency.is_recent(now_s)

    assert not poll({"orders": 0}, {"orders": 100}, 10.0), "nobody knows yet"
    assert not poll({"orders": 90}, {"orders": 150}, 10.2)
    assert poll({"orders": 110}, {"orders": 170}, 10.4), "it was at 100 after 0.4 s"
    assert poll({"orders": 120}, {"orders": 999}, 10.8)
    assert not poll({"orders": 160}, {"orders": 9_999}, 11.5), "it falls behind"
    assert not poll({"orders": 170}, {}, 99.0), "it slept"
    assert poll({"orders": 170}, {}, 99.2), "and is at the end"


def test_writers_far_ahead_wait_while_too_much_of_theirs_is_held_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inputs, "MANY_MESSAGES", 10)
    sandbox = Sandbox(joined().topology(), partitions=2, now_ms=0)
    for number in range(20):
        sandbox.write("orders", (None, b'"a"', 1_000 + number, None, None), partition=0)
        sandbox.write("orders", (None, b'"a"', number, None, None), partition=1)
    sandbox.start()

    def hasty() -> list[set[TaskId]]:
        return [
            one.progress.upstream.writers_ahead(topic)
            for one in sandbox.running().values()
            for topic in one.inputs.crowded()
        ]

    sandbox.work(12)
    sandbox.commit()
    assert hasty() == []
    sandbox.work(1)
    writer = sandbox.topology.sub_topology_of("orders").number
    assert hasty() == [{TaskId(writer, 0)}]
    sandbox.run()
    assert hasty() == []
    sandbox.close()


def test_an_idle_task_commits_once_what_ends_its_topics() -> None:
    """Markers of transactions, which no message tells of."""
    sandbox = Sandbox(joined().topology(), partitions=2, now_ms=0)
    sandbox.start()
    sandbox.run()
    [reader] = [
        one
        for one in sandbox.running().values()
        if one.progress.upstream.topics and not one.partition
    ]
    [topic] = reader.progress.upstream.topics
    end_offset = reader.next_offsets[topic] + 1
    reader.note_end(topic, end_offset)
    reader.progress.note_idle()
    assert reader.is_dirty
    sandbox.commit()
    assert reader.committed_offsets[topic] == end_offset
    reader.progress.note_idle()
    assert not reader.is_dirty
    sandbox.close()


def test_a_task_goes_on_without_a_writer_that_says_nothing_and_warns() -> None:
    sandbox = Sandbox(joined().topology(), partitions=2, now_ms=0)
    sandbox.start()
    sandbox.run()
    sandbox.write("customers", (b"ada", b'"Ada"', 7, None, None), partition=1)
    reader = sandbox.topology.sub_topology_of("customers").number
    writer = sandbox.topology.sub_topology_of("orders").number
    held = sandbox.running()[TaskId(reader, 1)]
    held.progress.doubt({TaskId(writer, 0)}, dict.fromkeys(held.progress.upstream.topics, 10**6))
    sandbox.run(commit=False)
    assert held.inputs.is_held
    for now_s, is_restoring in [(0.0, False), (31.0, True), (32.0, False), (61.0, False)]:
        held.progress.note_time(now_s, is_restoring=is_restoring)
    assert held.progress.alerts == [], "its tables may have to be restored first"
    held.progress.note_time(62.0, is_restoring=False)
    [said] = map(str, held.progress.alerts)
    assert f"stops waiting for task {writer}_0, " in said
    sandbox.run()
    assert not held.inputs.waiting("customers")
    sandbox.close()


@pytest.mark.parametrize(
    ("end", "is_idle", "is_local", "waits"),
    [
        pytest.param(1, True, False, True, id="its worker has died"),
        pytest.param(0, True, False, False, id="it has no input"),
        pytest.param(1, False, False, False, id="it filters everything out"),
        pytest.param(1, True, True, False, id="it runs here"),
    ],
)
def test_time_does_not_pass_an_idle_writer_that_has_input(
    end: int, is_idle: bool, is_local: bool, waits: bool
) -> None:
    app = fl.App("app")
    app.topic("in", value=int).by(str, name="rekeyed").count(name="n", window=fl.tumbling(10))
    metadata = encode_position(TaskPosition(is_idle=is_idle))
    entry = SimpleNamespace(topic="in", partition=1, offset=0, metadata=metadata)
    view = Mock(commits=lambda *_: [entry], stable_offsets=lambda parts: dict.fromkeys(parts, end))
    with closing(Sandbox(app.topology(), partitions=2, now_ms=0)) as sandbox:
        sandbox.start()
        sandbox.run()  # Both writers say that they are idle.
        here = {k: v for k, v in sandbox.running().items() if is_local or k != TaskId(0, 1)}
        reader = here[TaskId(1, 0)]
        sandbox.write("in", (b"k", b"1", 500, None, None), partition=0)
        sandbox.process(here[TaskId(0, 0)], limit=1)
        sandbox.commit()
        sandbox.process(reader, limit=100)
        IdleWriters(view, sandbox.topology).maybe_check(here, 0.0)
        for _ in range(2):
            reader.progress.settle()
        assert reader.stream_time_ms == (-1 if waits else 500)
