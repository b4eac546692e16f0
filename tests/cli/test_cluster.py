"""`flowlog cluster` against three brokers: who is there, what is wrong, and partitions that move."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from flowlog.testing.cluster_process import ClusterProcess
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

Run = Callable[..., tuple[int, str, str]]
UNHEALTHY = 6


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcess]:
    settings = {
        "default.replication.factor": "2",
        "offsets.topic.replication.factor": "2",
        "min.insync.replicas": "1",
    }
    with ClusterProcess(tmp_path_factory.mktemp("cluster"), settings) as cluster:
        yield cluster


@pytest.fixture
def ask(run: Run, brokers: ClusterProcess) -> Callable[..., Any]:
    """Run a command that succeeds; its JSON, if it prints any."""

    def ask(*arguments: str, exit_code: int = 0) -> Any:
        code, out, err = run(*arguments, "-b", brokers.bootstrap, "-o", "json", "--timeout", "30")
        assert code == exit_code, err
        return json.loads(out) if out else None

    return ask


@pytest.mark.thorough
def test_a_silent_bootstrap_broker_is_skipped(run: Run, brokers: ClusterProcess) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        bootstrap = f"127.0.0.1:{silent.getsockname()[1]},{brokers.bootstrap}"
        assert run("cluster", "quorum", "-b", bootstrap)[0] == 0


@pytest.mark.thorough
def test_a_drain_that_leaves_a_partition_fails_and_more_copies_raise_the_minimum(
    run: Run, flowlog_cluster: ClusterProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    def say(command: str) -> str:
        return run(*command.split(), "-b", flowlog_cluster.bootstrap, "--timeout", "30")[2]

    say("topics create t -p 3 -r 1")
    say("cluster set min.insync.replicas=1")
    with monkeypatch.context() as patch:
        patch.setattr(
            "flowlog.cli.cluster.cluster._reassign", lambda *_, **__: None
        )  # As if cancelled.
        assert "broker 3 still has 1 partition" in say("cluster drain 3")
    assert "min.insync.replicas=2" in say("cluster reassign --copies 3 --apply --no-wait")


@pytest.mark.thorough
def test_partitions_move_and_brokers_come_and_go(
    ask: Callable[..., Any], run: Run, brokers: ClusterProcess
) -> None:
    """One story, for three brokers take seconds to start."""
    ask("topics", "create", "t", "-p", "6")
    lines = [f"{number}" for number in range(300)]
    assert run("produce", "t", "-b", brokers.bootstrap, stdin="\n".join(lines))[0] == 0
    info = ask("cluster", "info")
    assert [(row["broker"], row["state"]) for row in info["brokers"]] == [
        (node, "up") for node in (1, 2, 3)
    ]
    assert sum(row["replicas"] for row in info["brokers"]) == 12
    assert ask("cluster", "health") == []
    members = ask("cluster", "quorum")["members"]
    assert sorted(row["role"] for row in members) == ["leader", "voter", "voter"]

    moved = ask("cluster", "drain", "3", "--throttle", "1MB")
    assert moved
    assert "0:3" not in str(ask("topics", "describe", "t")), "the throttle ends with the moves"
    assert all(3 not in row["new_replicas"] for row in moved)
    info = ask("cluster", "info")
    assert [row["replicas"] for row in info["brokers"]] == [6, 6, 0]
    assert info["moves"] == info["problems"] == []

    plan = ask("cluster", "reassign", "--plan")
    assert ask("cluster", "info")["brokers"] == info["brokers"], "a plan alone moves nothing"
    assert ask("cluster", "reassign", "--apply") == plan
    info = ask("cluster", "info")
    assert [(row["leads"], row["replicas"]) for row in info["brokers"]] == [(2, 4)] * 3
    assert ask("cluster", "reassign") == []

    brokers.brokers[2].kill()
    wait_until(lambda: ask("cluster", "info")["under_replicated"] == 4, what="noticed")
    problems = ask("cluster", "health", exit_code=UNHEALTHY)
    assert {"broker-away", "under-replicated"} <= {row["problem"] for row in problems}
    ask("cluster", "health", "--watch", "--within", "0", exit_code=UNHEALTHY)
    assert ask("cluster", "info")["offline"] == 0

    code, out, err = run("consume", "t", "-b", brokers.bootstrap, "--exit-at-end")
    assert code == 0, err
    assert sorted(out.split(), key=int) == lines, "records got lost on the move"

    brokers.brokers[2].start()
    watch = ("cluster", "health", "--watch", "--exit-when-healthy", "--within", "30")
    assert run(*watch, "-b", brokers.bootstrap)[0] == 0
    returned = ask("cluster", "leaders")
    assert {row["new_leader"] for row in returned} == {2}
    assert ask("cluster", "leaders") == []

    gone = brokers.brokers[1]
    gone.stop()
    assert ask("cluster", "drain", "1")
    gone.start()

    def kept() -> list[str]:
        folders = [path.name for path in gone.data_dir.iterdir() if path.is_dir()]
        return [name for name in folders if not name.endswith("-delete")]

    # They are held until their leaders have answered.
    wait_until(lambda: len(kept()) == 1, what="rid of the copies that moved while it was away")

    for node in (2, 3):
        brokers.brokers[node].kill()
    code, out, _ = run("cluster", "health", "-b", brokers.bootstrap, "--timeout", "3")
    assert code == UNHEALTHY
    assert "no-controller" in out
    code, _, err = run("cluster", "quorum", "-b", brokers.bootstrap, "--timeout", "1")
    assert code != 0
    assert "a majority of the voters must be running" in err
