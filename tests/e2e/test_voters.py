"""A broker grows into a cluster while it serves, and then dies; a dead node is replaced by a new one."""

from __future__ import annotations

import io
import logging
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition

from flowlog.base.ports import free_ports
from flowlog.broker.storage.directory_files import START_ANEW
from flowlog.broker.storage.directory_survey import RESTORE
from flowlog.cli.main import main
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kill.faults import METADATA
from tests.e2e.waiting import ask_committed
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e
JOIN = "controller.quorum.bootstrap.servers"
VOTERS = "controller.quorum.voters"


class SteadyProducer:
    """Writes numbers without end; `acknowledged` has those that all replicas in sync had."""

    def __init__(self, bootstrap: str) -> None:
        settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "reconnect.backoff.max.ms": 500,
            "topic.metadata.refresh.interval.ms": 500,  # Else it hears of new brokers in 5 minutes.
        }
        self._producer = Producer(settings)
        self._has_ended = threading.Event()
        self.acknowledged: set[int] = set()

    @contextmanager
    def running(self) -> Iterator[None]:
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield
        finally:
            self._has_ended.set()
            thread.join()

    def _run(self) -> None:
        number = 0
        while not self._has_ended.wait(0.02):
            number += 1
            self._producer.produce("t", str(number), on_delivery=self._note)
            self._producer.poll(0)
        self._producer.flush(60)

    def _note(self, error: KafkaError | None, message: Message) -> None:
        if error is None:
            self.acknowledged.add(int(message.value() or b""))

    def wait_for_more(self) -> None:
        """Return when something new was acknowledged."""
        before = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > before + 10, what="writing on")


def numbers_in(bootstrap: str) -> list[int]:
    """Everything in the topic."""
    consumer = Consumer(
        {"bootstrap.servers": bootstrap, "group.id": "g", "enable.partition.eof": True}
    )
    consumer.assign([TopicPartition("t", 0, 0)])
    found = []
    with closing(consumer):
        while True:
            message = consumer.poll(30)
            assert message is not None, "the topic cannot be read"
            if message.error() is not None:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                return found
            found.append(int(message.value() or b""))


def flowlog(broker: BrokerProcess, *arguments: str) -> str:
    """What a command prints that succeeds."""
    root, printed = logging.getLogger(), io.StringIO()
    handlers, level = root.handlers[:], root.level
    with redirect_stdout(printed), redirect_stderr(printed):
        code = main([*arguments, "-b", broker.bootstrap, "--timeout", "60"])
    root.handlers[:], root.level = handlers, level
    assert code == 0, f"{arguments}: {printed.getvalue()}"
    return printed.getvalue()


def voters(broker: BrokerProcess) -> set[int]:
    with closing(ClusterAdmin(ClientSettings(bootstrap=broker.bootstrap, timeout_s=30))) as admin:
        return {member.node_id for member in admin.quorum().members if member.is_voter}


@pytest.mark.thorough
@pytest.mark.real_starts
def test_one_broker_becomes_three_and_dies_and_is_replaced(tmp_path: Path) -> None:
    [port] = free_ports(1)
    common = {JOIN: f"127.0.0.1:{port}", "offsets.topic.num.partitions": "4"}
    brokers = {
        node: BrokerProcess(tmp_path / str(node), {"node.id": str(node), **common})
        for node in (1, 2, 3, 4)
    }
    first, second, third, fourth = brokers.values()
    first.port = port
    del first.properties[JOIN]
    with ExitStack() as stack:
        stack.enter_context(first)
        flowlog(first, "topics", "create", "t", "-p", "1")
        producer = SteadyProducer(first.bootstrap)
        with producer.running():
            producer.wait_for_more()
            for broker in (second, third):
                stack.enter_context(broker)
            flowlog(first, "cluster", "quorum", "add", "2")
            assert voters(first) == {1}, "a plan changes nothing"
            flowlog(first, "cluster", "quorum", "add", "2", "--apply")
            flowlog(second, "cluster", "quorum", "add", "3", "--apply")
            assert voters(third) == {1, 2, 3}
            flowlog(first, "cluster", "reassign", "--copies", "3", "--apply")
            flowlog(second, "topics", "create", "later")
            with closing(Consumer({"bootstrap.servers": first.bootstrap, "group.id": "g"})) as one:
                ask_committed(one, [TopicPartition("t", 0)])
            with closing(ClusterAdmin(ClientSettings(bootstrap=first.bootstrap))) as admin:
                factors = {one.topic: len(one.replicas) for one in admin.describe().partitions}
            assert factors == {"t": 3, "later": 3, "__consumer_offsets": 3}
            producer.wait_for_more()

            first.kill()
            producer.wait_for_more()

            flowlog(second, "cluster", "quorum", "remove", "1", "--apply")
            fourth.properties[JOIN] = second.bootstrap
            stack.enter_context(fourth)
            flowlog(second, "cluster", "quorum", "add", "4", "--apply")
            assert voters(fourth) == {2, 3, 4}
            flowlog(second, "cluster", "drain", "1")
            flowlog(second, "cluster", "unregister", "1", "--yes")
            second.kill()
            producer.wait_for_more()
        found = numbers_in(third.bootstrap)
        assert producer.acknowledged <= set(found), "an acknowledged record is gone"
        assert found == list(range(1, len(found) + 1)), "a write has failed"


@pytest.mark.thorough
def test_voters_that_listen_elsewhere_are_found_again(tmp_path: Path) -> None:
    """The first one was alone before, at a third address."""
    first = BrokerProcess(tmp_path / "1", {"node.id": "1"})
    second = BrokerProcess(tmp_path / "2", {"node.id": "2"})
    with first:
        pass
    [first.port, second.port, later] = free_ports(3)
    first.properties[VOTERS] = f"1@{first.bootstrap}"
    second.properties[JOIN] = first.bootstrap

    def remembered(broker: BrokerProcess) -> str:
        lines = (broker.data_dir / "meta.properties").read_text().splitlines()
        return next(line.partition("=")[2] for line in lines if line.startswith(VOTERS))

    with first, second:
        flowlog(first, "cluster", "quorum", "add", "2", "--apply")
        second.stop()
        second.port = later
        second.start()
        there = f"1@{first.bootstrap},2@{second.bootstrap}"
        wait_until(lambda: remembered(first) == there, what="told where node 2 is")
        first.stop()
        del first.properties[VOTERS]
        first.start()
        flowlog(first, "topics", "create", "t", "-r", "2")


@pytest.mark.thorough
def test_a_voter_with_an_empty_disk_gets_its_vote_anew(flowlog_cluster: ClusterProcess) -> None:
    """Once voters have changed, the list names their folders, and another folder is another voter."""
    first, _, third = flowlog_cluster.brokers.values()
    third.kill()
    flowlog(first, "cluster", "quorum", "remove", "3", "--apply")
    del third.properties[VOTERS]
    third.properties[JOIN] = first.bootstrap
    for _ in range(2):  # The second time it is still a voter, with the folder that it had.
        shutil.rmtree(third.data_dir)
        third.start()
        flowlog(first, "cluster", "quorum", "add", "3", "--apply")
        assert "3 is already a voter" in flowlog(first, "cluster", "quorum", "add", "3")
        third.kill()
    third.start()
    [state] = third.data_dir.rglob("quorum-state")
    wait_until(lambda: "isNew" not in state.read_text(), what="told by both others, and a voter")
    first.kill()
    flowlog(third, "topics", "create", "t")


@pytest.mark.thorough
def test_a_changed_quorum_starts_when_all_addresses_are_new(
    flowlog_cluster: ClusterProcess,
) -> None:
    first, second, third = flowlog_cluster.brokers.values()
    third.kill()
    flowlog(first, "cluster", "quorum", "remove", "3", "--apply")
    first.port, second.port, third.port = free_ports(3)
    flowlog_cluster.kill()
    for broker in (first, second, third):
        broker.properties[VOTERS] = f"1@{first.bootstrap},2@{second.bootstrap},3@{third.bootstrap}"
    flowlog_cluster.start()
    flowlog(third, "topics", "create", "t")


@pytest.mark.thorough
def test_an_empty_folder_is_refused_for_the_only_replica_of_a_partition(
    flowlog_cluster: ClusterProcess,
) -> None:
    third = flowlog_cluster.brokers[3]
    flowlog(third, "topics", "create", "t", "-p", "3", "-r", "1")
    third.stop()
    shutil.rmtree(third.data_dir)
    for _ in range(2):
        with pytest.raises(FlowlogError, match="had the only complete replica of 1 partition"):
            third.start()
    flowlog(flowlog_cluster.brokers[1], "cluster", "unregister", "3", "--yes")
    with pytest.raises(FlowlogError, match="had the only complete replica of 1 partition"):
        third.start()
    third.properties[START_ANEW] = "true"
    third.start()


@pytest.mark.thorough
def test_a_voter_without_its_metadata_folder_gets_advice_that_works(
    flowlog_cluster: ClusterProcess,
) -> None:
    first, _, third = flowlog_cluster.brokers.values()
    flowlog(first, "topics", "create", "t", "-p", "1")
    producer = SteadyProducer(first.bootstrap)
    with producer.running():
        producer.wait_for_more()
    third.kill()
    shutil.rmtree(third.data_dir / METADATA)
    with pytest.raises(FlowlogError, match=f"add -X {START_ANEW}=true for one start"):
        third.start()
    third.properties |= {START_ANEW: "true", RESTORE: "true"}
    with pytest.raises(FlowlogError, match="works only on a single broker"):
        third.start()
    assert not list(third.data_dir.glob("*-stray"))
    del third.properties[RESTORE]
    third.start()
    flowlog(first, "cluster", "health", "--watch", "--exit-when-healthy", "--within", "60")
    first.kill()
    assert set(numbers_in(third.bootstrap)) == producer.acknowledged


@pytest.mark.thorough
def test_a_voter_does_not_start_as_a_quorum_of_its_own(flowlog_cluster: ClusterProcess) -> None:
    third = flowlog_cluster.brokers[3]
    third.kill()
    third.properties[VOTERS] = f"3@{third.bootstrap}"
    with pytest.raises(FlowlogError, match="could split the cluster"):
        third.start()
    del third.properties[VOTERS]
    third.start()


@pytest.mark.thorough
def test_a_live_voter_is_not_removed_just_after_another_has_died(
    flowlog_cluster: ClusterProcess,
) -> None:
    with closing(ClusterAdmin(ClientSettings(bootstrap=flowlog_cluster.bootstrap))) as admin:
        quorum = admin.quorum()
        dead, live = (
            one for one in quorum.members if one.is_voter and one.node_id != quorum.leader
        )
        flowlog_cluster.brokers[dead.node_id].kill()
        with pytest.raises(FlowlogError, match=r"too few voters|is offline"):
            admin.remove_voter(live)


@pytest.mark.thorough
def test_a_broker_that_waits_for_the_others_is_not_reported_as_absent(
    flowlog_cluster: ClusterProcess,
) -> None:
    first, second, _ = flowlog_cluster.brokers.values()
    flowlog_cluster.kill()
    settings = ClientSettings(f"{first.bootstrap},{second.bootstrap}")

    def is_reported_as_waiting() -> bool:
        with closing(ClusterAdmin(settings)) as admin, pytest.raises(FlowlogError) as raised:
            admin.describe()
        return "waiting for other brokers" in raised.value.hint

    assert not is_reported_as_waiting()
    with ThreadPoolExecutor(1) as threads:
        starting = threads.submit(first.start)
        try:
            wait_until(is_reported_as_waiting, what="reported as waiting")
        finally:
            second.start()
        starting.result()
    first.stop()
    assert main(["log", "verify", str(first.data_dir)]) == 0, "the quorum's files are known"
