"""Brokers that join a cluster, and what a data folder remembers of it."""

from __future__ import annotations

import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from kio.schema.errors import ErrorCode

from flowlog.base.ports import free_ports
from flowlog.broker.controller.metadata_log import TOPIC_ID
from flowlog.broker.storage.directory_files import SHUTDOWN_EPOCH, START_ANEW, VOTERS
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import REPLICATED, ClusterProcess
from flowlog.wire import messages
from tests.backup.site import Site, numbered
from tests.conformance.connection import RawConnection
from tests.e2e.kill.faults import METADATA
from tests.e2e.kill.load import create_topic
from tests.e2e.kill.scene import PROBES, PRODUCE, PRODUCE_VERSION, produce_request
from tests.process import Process
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e
JOIN = "controller.quorum.bootstrap.servers"


def admin_of(broker: BrokerProcess) -> closing[ClusterAdmin]:
    return closing(ClusterAdmin(ClientSettings(bootstrap=broker.bootstrap, timeout_s=30)))


@pytest.mark.thorough
def test_a_broker_joins_and_stays_a_member_without_being_told_again(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path) as cluster:
        settings = {**REPLICATED, "node.id": "4", JOIN: cluster.brokers[1].bootstrap}
        with BrokerProcess(tmp_path / "4", settings) as joined:
            with admin_of(joined) as admin:
                assert [broker.node_id for broker in admin.describe().brokers] == [1, 2, 3, 4]
                members = {member.node_id: member.is_voter for member in admin.quorum().members}
                assert members == {1: True, 2: True, 3: True, 4: False}

                leader = admin.quorum().leader
                cluster.brokers[leader].kill()
                wait_until(lambda: admin.quorum().leader != leader, what="led by another node")
                wait_until(lambda: not admin.describe().brokers[3].is_away, what="following it")
            joined.stop()
            del joined.properties[JOIN]
            joined.start()
            with admin_of(joined) as admin:
                assert not admin.describe().brokers[3].is_away


@pytest.mark.thorough
def test_a_broker_that_was_alone_can_get_others(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "1", {"node.id": "1"}) as first:
        with admin_of(first) as admin:
            cluster_id = admin.describe().cluster_id
        second = BrokerProcess(tmp_path / "2", {"node.id": "2", JOIN: first.bootstrap})
        with second, admin_of(second) as admin:
            state = admin.describe()
            assert [broker.node_id for broker in state.brokers] == [1, 2]
            assert state.cluster_id == cluster_id
    assert first.exit_code == 0
    assert "and 3 once the cluster has three voters" in str(second.lines)


@pytest.mark.thorough
def test_an_old_copy_with_an_only_replica_is_not_called_up_to_date(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path) as cluster:
        first, _, third = cluster.brokers.values()
        admin = AdminClient({"bootstrap.servers": first.bootstrap})
        admin.create_topics([NewTopic("only", 1, replica_assignment=[[3]])])["only"].result(30)
        site = Site(first.bootstrap, tmp_path)
        site.send("only", numbered(0, 1))
        third.stop()
        copy = shutil.copytree(third.data_dir, tmp_path / "copy")
        third.start()
        site.send("only", numbered(1, 2))
        third.stop()
        shutil.rmtree(third.data_dir)
        shutil.copytree(copy, third.data_dir)
        third.start()
        wait_until(lambda: "such as only-0, lack" in str(third.lines), what="told of the loss")
        assert "folder is up to date" not in str(third.lines)


@pytest.mark.thorough
def test_a_broker_that_advertises_a_wrong_address_is_a_health_problem(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path, count=1) as cluster, admin_of(cluster.brokers[1]) as admin:
        assert admin.problems(now_ms=0) == []
        wrong = {"node.id": "2", JOIN: cluster.bootstrap, "advertised.listeners": "127.0.0.1:1"}
        with BrokerProcess(tmp_path / "2", wrong):
            assert [one[:2] for one in admin.problems(now_ms=0)] == [("unreachable", "broker 2")]


@pytest.mark.thorough
def test_a_broker_that_cannot_join_leaves_a_standalone_one_as_it_is(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "used", {"node.id": "2"}):
        pass
    with BrokerProcess(tmp_path / "1", {"node.id": "1", "durability": "replicated"}) as first:
        fitting = {"node.id": "2", "durability": "replicated", JOIN: first.bootstrap}
        for folder, settings, error in (
            ("new", {"node.id": "2", JOIN: first.bootstrap}, "runs with -X durability=replicated"),
            ("new", {**fitting, "node.id": "1"}, "has node id 1, too"),
            ("new", {**fitting, "cluster.id": "A" * 22}, "has cluster.id="),
            ("used", fitting, "was used before"),
        ):
            with (
                pytest.raises(FlowlogError, match=error),
                BrokerProcess(tmp_path / folder, settings),
            ):
                pass
    assert VOTERS not in (first.data_dir / "meta.properties").read_text()


@pytest.mark.thorough
def test_a_standalone_broker_that_cannot_reopen_says_why_and_serves_on(tmp_path: Path) -> None:
    def check(first: BrokerProcess, reason: str) -> None:
        with first:
            second = BrokerProcess(tmp_path / "2", {"node.id": "2", JOIN: first.bootstrap})
            with pytest.raises(FlowlogError, match=f"--voters 1@.*:{first.port}"), second:
                pass
        assert first.exit_code == 0
        assert any(reason in line for line in first.lines)

    check(BrokerProcess(tmp_path / "1", {START_ANEW: "true"}), "for one start only")
    wildcard = {"advertised.listeners": "0.0.0.0:0"}
    check(BrokerProcess(tmp_path / "1", wildcard), "has no --advertise")
    shutil.copytree(tmp_path / "1", tmp_path / "copy")
    check(BrokerProcess(tmp_path / "copy"), "may be an old backup")


@pytest.mark.thorough
def test_a_member_s_fetch_does_not_make_a_standalone_broker_lead(tmp_path: Path) -> None:
    """That broker may run from a disk snapshot, taken before its cluster grew."""
    m = messages.fetch.request
    row = m.FetchPartition(
        partition=0, current_leader_epoch=0, fetch_offset=0, partition_max_bytes=1
    )
    with BrokerProcess(tmp_path) as first, admin_of(first) as admin:
        request = m.FetchRequest(
            cluster_id=admin.describe().cluster_id,
            replica_state=m.ReplicaState(replica_id=2, replica_epoch=-1),
            max_wait_ms=0,
            min_bytes=0,
            topics=(m.FetchTopic(topic_id=TOPIC_ID, partitions=(row,)),),
            forgotten_topics_data=(),
        )
        with RawConnection(first.bootstrap, 30) as connection:
            assert connection.call(1, 18, request).error_code == ErrorCode.invalid_request
    assert VOTERS not in (tmp_path / "meta.properties").read_text()


@pytest.mark.thorough
def test_an_only_voter_that_lost_its_metadata_does_not_start_with_join(tmp_path: Path) -> None:
    """Nobody answers, so it falls back on the voters that it remembers."""
    alone = {"default.replication.factor": "1"}
    with ClusterProcess(tmp_path, alone, count=1) as cluster:
        [first] = cluster.brokers.values()
        with RawConnection(first.bootstrap, 30) as connection:
            create_topic(first.bootstrap, PROBES)
            connection.call(PRODUCE, PRODUCE_VERSION, produce_request(0, acks=1))
    for segment in (first.data_dir / METADATA).glob("*.log"):
        segment.write_bytes(b"")
    del first.properties[VOTERS]
    first.properties[JOIN] = first.bootstrap
    with pytest.raises(FlowlogError, match="metadata log is damaged or empty"), first:
        pass


@pytest.mark.thorough
def test_a_broker_that_waits_for_the_others_can_be_stopped(tmp_path: Path) -> None:
    ports = free_ports(3)
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in enumerate(ports, 1))
    stop_while_waiting(tmp_path, ports[0], voters)
    assert not (tmp_path / SHUTDOWN_EPOCH).exists()


@pytest.mark.thorough
def test_a_clean_shutdown_still_counts_after_a_start_that_only_waited(tmp_path: Path) -> None:
    """Otherwise its partitions would have no leader until the others are back."""
    with ClusterProcess(tmp_path) as cluster:
        broker = cluster.brokers[1]
        broker.stop()
        cluster.kill()
    epoch = (broker.data_dir / SHUTDOWN_EPOCH).read_text().split()[-2]
    stop_while_waiting(broker.data_dir, broker.port, broker.properties["controller.quorum.voters"])
    assert (broker.data_dir / SHUTDOWN_EPOCH).read_text().split()[-2] == epoch


def stop_while_waiting(data_dir: Path, port: int, voters: str) -> None:
    command = [sys.executable, "-m", "flowlog", "broker", "--data-dir", str(data_dir)]
    command += ["--listen", f"127.0.0.1:{port}", "--voters", voters]
    with Process(command, stderr=subprocess.PIPE, text=True) as broker:
        assert broker.stderr is not None
        assert any("waiting for a majority" in line for line in broker.stderr)
        broker.terminate()
        assert broker.wait(20) == 0


@pytest.mark.thorough
def test_a_listed_voter_that_is_replaced_at_another_address_can_vote(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path) as cluster:
        cluster.brokers[3].kill()
        settings = {**REPLICATED, "node.id": "3", JOIN: cluster.brokers[1].bootstrap}
        with BrokerProcess(tmp_path / "new", settings) as new, admin_of(new) as admin:
            files = [cluster.brokers[node].data_dir / "meta.properties" for node in (1, 2)]
            wait_until(lambda: all(new.bootstrap in f.read_text() for f in files), what="updated")
            leader = admin.quorum().leader
            cluster.brokers[leader].kill()
            wait_until(lambda: admin.quorum().leader != leader, what="led by another node")


@pytest.mark.thorough
def test_a_new_broker_needs_the_retention_of_the_others(tmp_path: Path) -> None:
    with ClusterProcess(tmp_path, {"log.retention.hours": "-1"}, count=1) as cluster:
        joined = BrokerProcess(tmp_path / "2", {"node.id": "2", JOIN: cluster.bootstrap})
        with pytest.raises(FlowlogError, match=r"runs with -X log\.retention\.ms=-1"), joined:
            pass
        joined.properties["log.retention.ms"] = "-1"
        with joined:
            pass
