"""`flowlog cluster` does not report more than has happened; the cluster is a stand-in."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from unittest.mock import Mock

import pytest

from flowlog.base.clock import SystemClock
from flowlog.cli.cluster import cluster
from flowlog.client.admin import cluster_admin
from flowlog.client.admin.cluster_admin import (
    Broker,
    ClusterState,
    Move,
    PartitionState,
    QuorumMember,
    QuorumState,
)
from flowlog.client.admin.cut_links import Links
from flowlog.client.errors import ClientError
from flowlog.client.settings import Address

Run = Callable[..., tuple[int, str, str]]

MOVE = Move("t", 0, adding=(2,), removing=())


def state(replicas: tuple[int, ...] = (1,), *, away: int = 0) -> ClusterState:
    """Two brokers and a partition that is in sync on broker 1 only."""
    brokers = tuple(Broker(node, Address("host", node), None, node == away) for node in (1, 2))
    partition = PartitionState("t", 0, 1, replicas, (1,))
    return ClusterState("id", QuorumState(1, 1, 0, ()), brokers, (partition,), ())


@pytest.fixture
def admin(monkeypatch: pytest.MonkeyPatch) -> Mock:
    admin = Mock(cluster_admin.ClusterAdmin)
    admin.stalled_moves.return_value, admin.links.return_value = [], Links()
    monkeypatch.setattr(cluster_admin, "ClusterAdmin", lambda _: admin)
    for name, seconds in {"METADATA_LAG_S": -1, "POLL_S": 0, "PROGRESS_INTERVAL_S": 0}.items():
        monkeypatch.setattr(cluster, name, seconds)
    return admin


@pytest.mark.parametrize(("replicas", "exit_code"), [((1, 2), 0), ((1,), 1)])
def test_a_waiting_reassignment_names_an_absent_broker_and_fails_if_it_was_cancelled(
    run: Run, admin: Mock, replicas: tuple[int, ...], exit_code: int
) -> None:
    admin.describe.side_effect = [state(), state((1, 2), away=2), state(replicas)]
    admin.moves.side_effect = [[MOVE], [], []]
    code, _, err = run("cluster", "reassign", "--copies", "2", "--apply")
    assert (code, "error[NOT_MOVED]" in err) == (exit_code, bool(exit_code))
    assert "waiting for broker 2" in err


def test_a_refused_cancel_says_how_many_reassignments_go_on(run: Run, admin: Mock) -> None:
    admin.moves.side_effect = [[MOVE, MOVE._replace(partition=1)], [MOVE]]
    admin.reassign.side_effect = ClientError("no", code="INVALID_REPLICA_ASSIGNMENT")
    code, _, err = run("cluster", "reassign", "--cancel")
    assert (code, "1 of 2 reassignments not cancelled" in err) == (1, True)


def test_a_dry_run_does_not_promise_a_leader_that_is_out_of_sync(run: Run, admin: Mock) -> None:
    admin.describe.return_value = state((2, 1), away=2)
    [row] = json.loads(run("cluster", "leaders", "--dry-run", "-o", "json")[1])
    assert (row["new_leader"], row["refused"]) == (1, "broker 2 is not in sync")


def test_no_broker_is_called_up_without_a_controller(run: Run, admin: Mock) -> None:
    admin.describe.return_value = replace(state(), quorum=None)
    brokers = json.loads(run("cluster", "info", "-o", "json")[1])["brokers"]
    assert {row["state"] for row in brokers} == {"unknown"}


@pytest.mark.parametrize("skew_ms", [-3_600_000, 3_600_000])
def test_voters_are_judged_by_their_leaders_clock(
    run: Run, monkeypatch: pytest.MonkeyPatch, skew_ms: int
) -> None:
    now_ms = SystemClock().now_ms() + skew_ms
    times = {1: now_ms, 2: now_ms - 500, 3: now_ms - 60_000}
    members = tuple(QuorumMember(node, True, 0, ms, ms, None) for node, ms in times.items())
    quorum = QuorumState(1, 1, 0, members)
    described = ClusterState("id", quorum, (), (), ())
    monkeypatch.setattr(cluster_admin.ClusterAdmin, "describe", lambda _: described)
    monkeypatch.setattr(cluster_admin.ClusterAdmin, "quorum", lambda _: quorum)

    code, out, _ = run("cluster", "health", "-o", "json")
    assert (code, [row["subject"] for row in json.loads(out or "[]")]) == (6, ["node 3"])
    assert json.loads(run("cluster", "info", "-o", "json")[1])["problems"] == json.loads(out)
    rows = json.loads(run("cluster", "quorum", "-o", "json")[1])["members"]
    for name in "silent_seconds", "behind_seconds":
        assert [row[name] for row in rows] == [0, 0.5, 60]
