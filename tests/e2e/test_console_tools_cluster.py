"""Kafka's own tools for clusters, unchanged, on three brokers."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from uuid import UUID

import pytest

from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.clients.java import JavaClient
from tests.waiting import wait_until

from .test_console_tools import FEATURES, QUORUM, TOOLS, TOPICS

REASSIGN = f"{TOOLS}.reassign.ReassignPartitionsCommand"
ELECT = f"{TOOLS}.LeaderElectionCommand"
CLUSTER = f"{TOOLS}.ClusterTool"
DUMP = f"{TOOLS}.DumpLogSegments"


@pytest.mark.thorough
def test_kafkas_tools_move_partitions_elect_leaders_and_forget_brokers(
    client_factory: Callable[[str], JavaClient], flowlog_cluster: ClusterProcess, tmp_path: Path
) -> None:
    java, cluster = client_factory("java"), flowlog_cluster
    server = ("--bootstrap-server", cluster.bootstrap)

    def tool(main: str, *arguments: str) -> str:
        result = java.tool(main, *arguments)
        assert result.exit_code == 0, f"{main} {arguments}:\n{result.out}\n{result.err}"
        return result.out

    tool(TOPICS, *server, "--create", "--topic", "t", "--replica-assignment", "1:2,2:3")
    wanted = [{"topic": "t", "partition": 0, "replicas": [3, 1]}]
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": wanted}))
    arguments = (*server, "--reassignment-json-file", str(plan))
    assert "Successfully started" in tool(REASSIGN, *arguments, "--execute")
    wait_until(
        lambda: "is completed" in tool(REASSIGN, *arguments, "--verify"), what="moved to 3 and 1"
    )
    tool(ELECT, *server, "--election-type", "preferred", "--all-topic-partitions")
    described = tool(TOPICS, *server, "--describe", "--topic", "t")
    assert "Leader: 3\tReplicas: 3,1" in described

    status = tool(QUORUM, *server, "describe", "--replication")
    assert status.count("Follower") == 2, status
    cluster.brokers[2].stop()
    assert "no longer registered" in tool(CLUSTER, "unregister", *server, "--id", "2")


@pytest.mark.thorough
def test_kafkas_tool_takes_a_voter_out_and_in_again(
    client_factory: Callable[[str], JavaClient], flowlog_cluster: ClusterProcess, tmp_path: Path
) -> None:
    """Also the first change of a cluster whose voters are a fixed list."""
    java, cluster = client_factory("java"), flowlog_cluster
    server, third = ("--bootstrap-server", cluster.bootstrap), cluster.brokers[3]

    def tool(*arguments: str) -> str:
        result = java.tool(QUORUM, *server, *arguments)
        assert result.exit_code == 0, f"{arguments}:\n{result.out}\n{result.err}"
        return result.out

    def voters() -> str:
        status = tool("describe", "--status")
        return next(line for line in status.splitlines() if line.startswith("CurrentVoters"))

    identity = (third.data_dir / "meta.properties").read_text().splitlines()
    [directory] = [line[13:] for line in identity if line.startswith("directory.id=")]
    assert directory in voters()
    tool("remove-controller", "--controller-id", "3", "--controller-directory-id", directory)
    assert directory not in voters()

    settings = tmp_path / "controller.properties"
    lines = [
        "node.id=3",
        "process.roles=controller",
        "controller.listener.names=CONTROLLER",
        f"listeners=CONTROLLER://{third.bootstrap}",
        f"log.dirs={third.data_dir}",
    ]
    settings.write_text("\n".join(lines))

    def is_caught_up() -> bool:
        """If node 3 was the leader, it first has to find its successor."""
        rows = map(str.split, tool("describe", "--replication").splitlines())
        return any(row[:1] == ["3"] and row[-1] == "Observer" and row[-2] != "-1" for row in rows)

    wait_until(is_caught_up, what="node 3 caught up as an observer")
    tool("--command-config", str(settings), "add-controller")
    assert directory in voters()
    assert third.bootstrap in voters()


@pytest.mark.slow
def test_kafkas_tools_change_a_feature_and_decode_the_metadata_log_and_its_snapshots(
    client_factory: Callable[[str], JavaClient], tmp_path: Path
) -> None:
    java = client_factory("java")

    def tool(main: str, *arguments: str) -> str:
        result = java.tool(main, *arguments)
        assert result.exit_code == 0, result
        return result.out

    often = {"metadata.log.max.record.bytes.between.snapshots": "3000"}
    snapshots = f"*/{UUID(int=1)}-0/*.checkpoint"
    with ClusterProcess(tmp_path, often) as cluster:
        server = ("--bootstrap-server", cluster.bootstrap)
        for verb, level in (("downgrade", 1), ("upgrade", 2)):
            tool(FEATURES, *server, verb, "--feature", f"transaction.version={level}")
            line = re.compile(rf"transaction\.version.*FinalizedVersionLevel: {level}")
            wait_until(
                lambda line=line: bool(line.search(tool(FEATURES, *server, "describe"))), what=verb
            )
        tool(TOPICS, *server, "--create", "--topic", "t", "--partitions", "20")
        # Of any node: a leader whose disk lags takes its snapshot only with the next record.
        wait_until(lambda: any(tmp_path.glob(snapshots)), what="a snapshot")
    folder = min(tmp_path.glob(snapshots)).parent
    for pattern in ("*.log", "*.checkpoint"):
        files = ",".join(map(str, sorted(folder.glob(pattern))))
        dump = tool(DUMP, "--cluster-metadata-decoder", "--files", files)
        assert dump.count('"type":"PARTITION_RECORD"') == 20
        assert dump.count('"type":"REGISTER_BROKER_RECORD"') == 3
        assert not re.search("Error at|isvalid: false|invalid bytes", dump), dump
    assert "SnapshotFooter" in dump
