"""For how long a worker may answer queries from the tasks that it runs."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries import owners as module
from flowlog.streams.queries import remote
from flowlog.streams.queries.local import ReadOptions
from flowlog.streams.queries.owners import LEASE_S, Owners
from flowlog.streams.queries.query import Page, Query
from flowlog.streams.queries.remote import Forwarded, RoutedTables
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import TaskId

TASK = TaskId(0, 0)
AWAY = ClientError("no broker responds", code=TIMED_OUT)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The clock, the cluster's commits, and a worker whose task knows of commit 5."""
    app = fl.App("shop")
    app.topic("clicks", value=str).count(name="counts")
    world = SimpleNamespace(now_s=100.0, positions=Mock(return_value={}))
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: world.now_s))
    monkeypatch.setattr(RoutedTables, "_read_here", lambda *_: Page([]))
    world.owners = Owners(Mock(positions=world.positions), "shop", app.topology())
    task = Mock(committed_position=TaskPosition(commit_number=5))
    worker = Mock(topology=app.topology(), owners=world.owners, running=lambda: {TASK: task})
    worker.configure_mock(member_id=lambda: "me", topic_id=lambda _: "", standby_of=lambda *_: None)
    world.ask = lambda **options: RoutedTables(worker).answer(
        Forwarded("shop", "", 0, Query("counts"), 1, **options)
    )
    world.worker = worker
    return world


@pytest.mark.parametrize(
    ("member", "number", "is_own"), [("me", 6, True), ("earlier", 5, True), ("heir", 6, False)]
)
def test_a_task_is_lost_when_another_member_has_a_later_commit(
    world: Any, member: str, number: int, is_own: bool
) -> None:
    position = TaskPosition(commit_number=number, member=member)
    world.positions.return_value = {("clicks", 0): position}
    assert world.owners.is_own(TASK, "me", 5) is is_own


@pytest.mark.parametrize("proof", ["commit", "lookup"])
def test_a_worker_that_is_cut_off_stops_answering_unless_stale_is_ok(
    world: Any, proof: str
) -> None:
    if proof == "commit":
        world.owners.renew_lease(world.now_s)
    else:
        world.ask()
    world.positions.side_effect = AWAY
    world.now_s += LEASE_S / 2
    assert world.ask().lag is None
    world.now_s += LEASE_S / 2
    with pytest.raises(NotHereError, match="may have moved: no broker responds"):
        world.ask()
    assert world.ask(stale_ok=True).lag == 0
    world.positions.side_effect = None
    world.now_s += 1
    assert world.ask().lag is None


@pytest.mark.parametrize("former", ["here:1", "dead:1", ""])
def test_a_query_that_does_not_wait_finds_a_task_that_has_moved(world, monkeypatch, former):
    page = Page([])
    monkeypatch.setattr(remote, "query_worker", lambda _, to, *__: page if to == "heir:1" else "no")
    world.worker.configure_mock(running=dict, own_address="here:1")
    world.positions.return_value = {("clicks", 0): TaskPosition(owner=former)}
    world.owners.refresh()
    world.positions.return_value = {("clicks", 0): TaskPosition(owner="heir:1")}
    world.now_s += 1
    world.worker.partition_count.return_value = 1
    read = RoutedTables(world.worker)._reader(ReadOptions(wait_s=0), "counts")
    assert read(Query("counts"), 0) is page
