"""Apache Kafka joins a recovered cluster whose quorum shares a named inter-broker listener."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from flowlog.base.ports import free_ports
from flowlog.cli.main import main
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaNode, fetched_distribution
from tests.waiting import wait_until

pytestmark = pytest.mark.kafka


def test_kafka_registers_with_a_recovered_voter(tmp_path):
    distribution = fetched_distribution()
    free = iter(free_ports(6))
    ports = {node: (next(free), next(free)) for node in (1, 2, 3)}

    def settings(node):
        return {
            "node.id": str(node),
            "listeners": "CLIENTS://127.0.0.1:{},NODES://127.0.0.1:{}".format(*ports[node]),
            "listener.security.protocol.map": "CLIENTS:PLAINTEXT,NODES:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "inter.broker.listener.name": "NODES",
            "controller.quorum.voters": f"1@127.0.0.1:{ports[1][1]},2@127.0.0.1:{ports[2][1]}",
        }

    def describe():
        with closing(ClusterAdmin(ClientSettings(survivor.bootstrap, timeout_s=60))) as admin:
            return admin.describe()

    survivor, lost = (BrokerProcess(tmp_path / str(node), settings(node)) for node in (1, 2))
    kafka = KafkaNode(tmp_path / "3", settings(3) | {"process.roles": "broker"}, distribution)
    with ExitStack() as stack:
        for process in survivor, lost, kafka:
            stack.callback(process.kill)
        with ThreadPoolExecutor() as threads:
            list(threads.map(BrokerProcess.start, (survivor, lost)))
        lost.kill()
        survivor.kill()
        assert main(["cluster", "recover", str(survivor.data_dir), "--apply", "--yes"]) == 0
        survivor.start()

        kafka.port, kafka.cluster_id = ports[3][0], describe().cluster_id
        kafka.start()
        wait_until(
            lambda: [one.node_id for one in describe().brokers if not one.is_away] == [1, 3],
            what="registered",
        )
