"""For how long a client goes by the live version that it has read."""

from types import SimpleNamespace

import pytest

from flowlog.client.errors import NOT_ALLOWED, TIMED_OUT, ClientError
from flowlog.streams.queries import version_watch
from flowlog.streams.queries.version_watch import LEASE_S, LiveVersion, VersionWatch


@pytest.fixture
def world(monkeypatch):
    """A clock, and a client of version 2 whose version log gets entries or fails."""
    world = SimpleNamespace(now_s=100.0, read_count=0, error=None)
    monkeypatch.setattr(version_watch, "time", SimpleNamespace(monotonic=lambda: world.now_s))
    monkeypatch.setattr(version_watch, "READ_WAIT_S", 30.0)
    world.watch = VersionWatch(None, "shop.v2")
    log = world.watch._log

    def refresh():
        world.read_count += 1
        if world.error:
            raise world.error
        return log.versions

    log.refresh = refresh
    world.append = lambda **changes: log.take(0, log.versions.then(**changes))
    return world


def test_the_log_is_read_once_for_each_lease(world):
    assert [world.watch.current().app for _ in range(3)] == ["shop"] * 3
    assert world.read_count == 1
    world.append(live=2)
    world.now_s += LEASE_S + 0.01
    assert world.watch.current().app == "shop.v2"


def test_each_answer_is_checked_once_the_live_version_is_asked_to_stop(world):
    world.append(next=2, step="stopping")
    assert world.watch.current().app == "shop"
    world.append(live=2, next=0, step="")
    world.now_s += 0.001
    assert world.watch.current().app == "shop.v2"


def test_a_version_that_is_built_again_after_a_rollback_counts_as_another(world):
    world.append(live=2)
    first = world.watch.current()
    world.append(live=1)
    world.append(live=2)
    world.now_s += LEASE_S + 0.01
    assert (first, world.watch.current()) == (LiveVersion("shop.v2", 1), LiveVersion("shop.v2", 3))


def test_without_the_cluster_the_last_version_stands_with_a_warning(world, caplog):
    world.watch.current()
    world.error = ClientError("no broker responds", code=TIMED_OUT)
    world.now_s += 60
    assert world.watch.current().app == "shop"
    assert "cannot check that shop is still the live version: no broker responds" in caplog.text


@pytest.mark.parametrize("has_seen_handover", [False, True])
def test_without_the_cluster_no_version_is_guessed(world, has_seen_handover):
    if has_seen_handover:
        world.append(next=2, step="handover")
        world.watch.current()
    world.error = ClientError("no broker responds", code=TIMED_OUT)
    world.now_s += 60
    with pytest.raises(ClientError, match="no broker responds"):
        world.watch.current()


def test_a_client_that_may_not_read_the_log_keeps_to_its_own_version(world):
    world.error = ClientError("not allowed", code=NOT_ALLOWED)
    assert world.watch.current().app == "shop.v2"
