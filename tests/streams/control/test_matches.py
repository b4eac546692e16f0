"""Workers that see the matching topics at different moments."""

from __future__ import annotations

from typing import Any

import pytest

import flowlog as fl
from flowlog.client.errors import NOT_ALLOWED, TIMED_OUT, ClientError
from flowlog.client.topics import TopicIdentity
from flowlog.streams.control.logs.matches import MatchWatch, with_current_matches
from flowlog.streams.control.planning.change_plan import doubts
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.ports import CommitRefusedError
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import Match
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.cluster import MemoryCluster
from flowlog.streams.transports.memory.transport import MemoryTransport


class FakeCluster(MemoryAdmin):
    """The test sets `topics`, beside which the log of matches exists."""

    def __init__(self) -> None:
        super().__init__(MemoryCluster())
        self.topics = {"c-us": TopicIdentity("us", 1)}
        self.error: ClientError | None = None

    @property
    def log(self) -> list[Any]:
        return self._cluster.read("app.matches") if self._cluster.topics else []

    def partition_counts(self) -> dict[str, int]:
        if self.error is not None:
            raise self.error
        return super().partition_counts() | {n: t.partition_count for n, t in self.topics.items()}

    def describe_topics(self, names: set[str]) -> dict[str, TopicIdentity]:
        return super().describe_topics(names) | {n: t for n, t in self.topics.items() if n in names}

    def watch(self, pattern: str = "c-.*") -> MatchWatch:
        app = fl.App("app")
        app.topics_matching(pattern, value=int).to("out")
        watch = MatchWatch(MemoryTransport(self._cluster), self, app.topology())
        watch.start()
        return watch


@pytest.fixture
def cluster() -> FakeCluster:
    return FakeCluster()


def test_a_later_worker_gives_partitions_the_same_places(cluster: FakeCluster) -> None:
    first = cluster.watch()
    cluster.topics["c-eu"] = TopicIdentity("eu", 1)
    expected = Match("c-us", "us", 0), Match("c-eu", "eu", 0)
    assert cluster.watch().start().matches == expected
    assert first.refresh()
    first.check_commit()
    assert first.start().matches == expected
    assert not first.refresh()


def test_no_task_starts_before_its_worker_knows_all_writers(cluster: FakeCluster) -> None:
    watch = cluster.watch()
    assert watch.startable([("c-us", 0), ("c-us", 1), ("named", 1)]) == [("c-us", 0), ("named", 1)]
    cluster.topics["c-us"] = TopicIdentity("us", 2)
    assert watch.startable([("c-us", 0), ("named", 1)]) == []


@pytest.mark.parametrize("now", [{}, {"c-us": TopicIdentity("new", 1)}], ids=["gone", "anew"])
def test_offsets_of_a_deleted_topic_are_not_committed(cluster: FakeCluster, now: Any) -> None:
    watch = cluster.watch()
    cluster.topics = now
    assert watch.refresh()
    with pytest.raises(CommitRefusedError):
        watch.check_commit()
    assert watch.start().source_topics() == tuple(now)
    watch.check_commit()


def test_workers_with_different_patterns_do_not_undo_each_other(cluster: FakeCluster) -> None:
    cluster.topics["d-us"] = TopicIdentity("d", 1)
    old, new = cluster.watch(), cluster.watch("d-.*")
    assert old.start().source_topics() == ("c-us",)
    assert (old.refresh(), new.refresh(), len(cluster.log)) == (False, False, 2)


def test_a_deleted_log_is_written_again(cluster: FakeCluster) -> None:
    watch = cluster.watch()
    cluster.delete_topic("app.matches")
    assert (watch.refresh(), len(cluster.log)) == (False, 1)


def test_only_an_error_that_will_not_pass_stops_the_tasks(cluster: FakeCluster) -> None:
    watch = cluster.watch()
    cluster.error = ClientError("no response", code=TIMED_OUT)
    assert not watch.refresh()
    cluster.error = ClientError("denied", code=NOT_ALLOWED)
    assert watch.refresh()
    with pytest.raises(ClientError):
        watch.start()


def test_commands_and_start_checks_know_the_matching_topics(cluster: Any) -> None:
    app = fl.App("app")
    app.topics_matching("c-.*", value=int).repartition(name="by-key").count(name="counts")
    topology = with_current_matches(cluster, app.topology())
    inventory = Inventory("app", {("c-us", 0): TaskPosition()}, {"c-us": 1}, (), ())
    [doubt] = doubts(topology, inventory)
    assert doubt.startswith("counts is new, and lacks the records of c-us")
    assert cluster.log == []
