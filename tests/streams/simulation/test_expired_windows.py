"""Wherever a table's store is, it knows whether one of its windows has expired."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.queries.query import Query, read_page
from flowlog.streams.runtime.steps import store_writer
from tests.streams.simulation.test_repartition import Story

HOUR_MS = 3_600_000


def hourly(partitions=2):
    app = fl.App("a", partitions=partitions)
    app.topic("in", key=str, value=int).count(name="n", window=fl.tumbling("1h", retention="5h"))
    return app


@pytest.fixture
def story():
    with closing(Story(hourly())) as story:
        story.simulation._keeps_standbys = True
        story.start_ms = story.cluster.clock.now_ms() // HOUR_MS * HOUR_MS - 24 * HOUR_MS
        story.send(2, time_ms=story.start_ms)
        yield story


def send_at(story, hour, partition_count=2):
    """The second commit deletes what has expired at the first."""
    for _ in range(2):
        story.send(partition_count, time_ms=story.start_ms + hour * HOUR_MS)
        story.simulation.settle(quiet_s=1)


def complete_since(story, *, of_standbys=False):
    """What the partitions answer, in hours after the first record; None for a complete one."""
    _, node = story.app.topology().store("n")
    sessions = story.simulation.sessions()
    if of_standbys:
        story.simulation.run_for(7)
        found = (one.standbys.standby_of("n", number) for one in sessions for number in range(4))
        stores = [standby[0] for standby in found if standby]
    else:
        stores = [
            task.stores["n"]
            for one in sessions
            for task in one.tasks.running.values()
            if task.stores
        ]
    times = (read_page(store, node, Query("n")).complete_since_ms for store in stores)
    return {(time_ms - story.start_ms) // HOUR_MS if time_ms else None for time_ms in times}


def test_a_standby_and_the_next_owner_know_what_the_owner_knows(story):
    story.settle()
    send_at(story, 2)
    assert complete_since(story) == complete_since(story, of_standbys=True) == {None}
    send_at(story, 6)
    assert complete_since(story) == complete_since(story, of_standbys=True) == {2}
    story.simulation._stop(story.simulation._slots[0])
    story.simulation.settle(quiet_s=1)
    assert complete_since(story) == {2}


def test_a_repartitioning_hides_no_expiry(story):
    story.settle()
    send_at(story, 6)
    story.grow(4)
    story.repartition(4)
    story.settle()
    assert complete_since(story) == complete_since(story, of_standbys=True) == {2}


def test_a_commit_of_an_earlier_release_may_have_deleted_windows(story, monkeypatch):
    story.settle()
    with monkeypatch.context() as earlier:
        earlier.setattr(store_writer.StoreWriter, "_expiry_ms", lambda *_: None)
        send_at(story, 6)
        assert complete_since(story) == {2}
        story.simulation._stop(story.simulation._slots[0])
        story.simulation.settle(quiet_s=1)
        assert complete_since(story) == {2}
    send_at(story, 6)
    assert complete_since(story) == {2}
