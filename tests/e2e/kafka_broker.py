"""`KafkaNode` and `MixedCluster`: Apache Kafka and flowlog as brokers of one cluster, for tests.

FLOWLOG_KAFKA_SCRIPT names a program that, called with `path FOLDER`, puts a Kafka distribution there:
`bin/kafka-run-class.sh` is what counts. `fetched_distribution` needs only Java and Maven.
"""

from __future__ import annotations

import os
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flowlog.base.ports import free_ports
from flowlog.base.processes import ChildProcess
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import REPLICATED, ClusterProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.conformance.connection import ClosedError
from tests.conformance.running import served_versions
from tests.e2e.clients import cache
from tests.external_broker import ExternalBroker
from tests.suite.second_try import first_start
from tests.waiting import Deadline

NEWEST: Final = "4.3.0"
OLDER: Final = os.environ.get("FLOWLOG_TEST_OLDER_KAFKA", "3.9.1")
CLUSTER_ID: Final = "AAAAAAAAQACAAAAAAAAAAA"
CONTROLLER_ID: Final = 100
START_S: Final = 180.0
STOP_S: Final = 60.0
SETTINGS: Final[Mapping[str, str]] = {
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    "num.network.threads": "2",
    "num.io.threads": "2",
}

QUICK_START: Final = {**os.environ, "KAFKA_OPTS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}


def distribution(script: Path, folder: Path) -> Path:
    """What looks like an unpacked Apache Kafka."""
    subprocess.run([str(script), "path", str(folder)], check=True, stdout=subprocess.DEVNULL)
    return folder


def fetched_distribution(version: str = NEWEST) -> Path:
    """A distribution with the broker and the scripts that set it up, which Maven fetches once.

    Raises:
        UnavailableError: there is no Java or Maven, or the jars cannot be fetched.
    """
    sources = Path(__file__).parent / "kafka"

    def fetch(folder: Path) -> None:
        shutil.copytree(sources, folder / "bin")
        command = ["mvn", "-B", "-q", "dependency:copy-dependencies", "-DincludeScope=runtime"]
        command.append(f"-Dkafka.version={version}")
        cache.run([*command, "-DoutputDirectory=../libs"], folder / "bin", timeout_s=600)

    cache.require("java", "mvn")
    return cache.made(f"apache-kafka-{version}", sources.iterdir(), fetch)


class KafkaNode(BrokerProcess):
    """As `BrokerProcess`, and its program is Apache Kafka."""

    def __init__(self, data_dir: Path, properties: Mapping[str, str], kafka: Path) -> None:
        super().__init__(data_dir, properties)
        self._run_class = str(kafka / "bin" / "kafka-run-class.sh")
        self.log = data_dir / "kafka.log"
        self.cluster_id = CLUSTER_ID
        self.first_voters = ""
        """ID@HOST:PORT:DIRECTORY,... for the nodes that begin a cluster whose voters can change."""
        self.format_arguments: list[str] = []
        self.authority = ""
        """The file with the certificate's authority, if `port` has TLS."""

    def start(self) -> None:
        assert not self.is_running, "it runs already"
        settings = self.data_dir / "server.properties"
        self._write_settings(settings)
        if not (self.data_dir / "data" / "meta.properties").exists():
            self._format(settings)
        with self.log.open("ab") as log:
            command = [self._run_class, "kafka.Kafka", str(settings)]
            keys_url = self.properties.get("sasl.oauthbearer.jwks.endpoint.url", "")
            allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keys_url}"
            variables = {"KAFKA_OPTS": f"{QUICK_START['KAFKA_OPTS']} {allowed}"}
            self._process = ChildProcess(command, output=log, errors=log, variables=variables)
        self._wait_until_it_answers()

    def stop(self) -> int:
        process = self._process
        if process is None:
            return 0
        process.terminate()
        code = process.wait(STOP_S)
        self.kill()
        return code

    def complaints(self) -> list[str]:
        """The warnings and errors in its log."""
        lines = self.log.read_text().splitlines()
        return [line for line in lines if "] WARN " in line or "] ERROR " in line]

    def _write_settings(self, path: Path) -> None:
        self.data_dir.mkdir(parents=True, exist_ok=True)
        name = "CONTROLLER" if self.properties["process.roles"] == "controller" else "PLAINTEXT"
        own = {"listeners": f"{name}://{self.bootstrap}", "log.dirs": f"{self.data_dir}/data"}
        settings = {**SETTINGS, **own, **self.properties}
        path.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))

    def _format(self, settings: Path) -> None:
        command = [self._run_class, "kafka.tools.StorageTool", "format"]
        command += [f"--cluster-id={self.cluster_id}", "-c", str(settings), *self.format_arguments]
        if self.first_voters:
            command += ["--initial-controllers", self.first_voters]
        elif "controller.quorum.voters" not in self.properties:
            command.append("--no-initial-controllers")
        done = subprocess.run(command, check=False, capture_output=True, env=QUICK_START, text=True)
        if done.returncode:
            raise FlowlogError(f"Kafka cannot format its folder:\n{done.stdout}{done.stderr}")

    def _wait_until_it_answers(self) -> None:
        deadline = Deadline(START_S)
        while not deadline.has_passed() and self._process is not None:
            if self._process.poll() is not None:
                break
            try:
                self._ask()
            except OSError, ClosedError:
                time.sleep(0.1)
            else:
                return
        self.kill()
        raise FlowlogError("Kafka did not start:\n" + "\n".join(self.complaints()[-20:]))

    def _ask(self) -> None:
        if not self.authority:
            served_versions(self.bootstrap)
            return
        context = ssl.create_default_context(cafile=self.authority)
        with socket.create_connection(("127.0.0.1", self.port), timeout=5) as plain:
            context.wrap_socket(plain, server_hostname="127.0.0.1").close()


def _both_roles(node_id: int, port: int, controller_port: int, voters: str) -> dict[str, str]:
    return {
        "node.id": str(node_id),
        "process.roles": "broker,controller",
        "controller.quorum.voters": voters,
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}",
    }


def single_node(folder: Path, properties: Mapping[str, str], version: str = NEWEST) -> KafkaNode:
    """A Kafka that is its own controller. It is not started yet."""
    port, controller_port = free_ports(2)
    own = _both_roles(1, port, controller_port, f"1@127.0.0.1:{controller_port}")
    for topic in "offsets.topic", "transaction.state.log", "share.coordinator.state.topic":
        own |= {
            f"{topic}.{name}": "1" for name in ("num.partitions", "replication.factor", "min.isr")
        }
    node = KafkaNode(folder, own | dict(properties), fetched_distribution(version))
    node.port = port
    return node


@contextmanager
def running_kafka(folder: Path, version: str) -> Iterator[ExternalBroker]:
    """A single node with the settings of the tests' own broker."""
    node = single_node(folder, BROKER_PROPERTIES, version)
    with first_start("Apache Kafka"):
        node.start()
    try:
        yield ExternalBroker(node.bootstrap)
    finally:
        node.kill()


class KafkaCluster(ClusterProcess):
    """Three nodes of Apache Kafka, each a broker and a controller."""

    def __init__(self, folder: Path, properties: Mapping[str, str]) -> None:
        super().__init__(folder, count=0)
        free = iter(free_ports(6))
        ports = {node_id: (next(free), next(free)) for node_id in (1, 2, 3)}
        voters = ",".join(f"{node_id}@127.0.0.1:{pair[1]}" for node_id, pair in ports.items())
        for node_id, pair in ports.items():
            own = {**REPLICATED, **properties, **_both_roles(node_id, *pair, voters)}
            node = KafkaNode(folder / str(node_id), own, fetched_distribution())
            node.port, self.brokers[node_id] = pair[0], node


class MixedCluster(ClusterProcess):
    """flowlog's brokers have ids from 1 on, Kafka's those behind them."""

    def __init__(
        self,
        folder: Path,
        kafka: Path,
        properties: Mapping[str, str] | None = None,
        *,
        flowlog_count: int = 3,
        kafka_count: int = 1,
        kafka_controls: bool = False,
    ) -> None:
        """`kafka_controls`: the metadata is kept by a Kafka, and not by flowlog's brokers."""
        common = {**REPLICATED, **(properties or {}), "cluster.id": CLUSTER_ID}
        super().__init__(folder, common, count=flowlog_count)
        self.kafka: dict[int, KafkaNode] = {}
        self.controller: KafkaNode | None = None
        voters = self.brokers[1].properties["controller.quorum.voters"]
        if kafka_controls:
            [port] = free_ports(1)
            voters = f"{CONTROLLER_ID}@127.0.0.1:{port}"
            self.controller = self._node(folder, kafka, common, voters, CONTROLLER_ID, port)
            for broker in self.brokers.values():
                broker.properties["controller.quorum.voters"] = voters
        for number, port in enumerate(free_ports(kafka_count), flowlog_count + 1):
            self.kafka[number] = self._node(folder, kafka, common, voters, number, port)
        self.brokers |= self.kafka

    def _node(
        self,
        folder: Path,
        kafka: Path,
        common: Mapping[str, str],
        voters: str,
        node_id: int,
        port: int,
    ) -> KafkaNode:
        own = {
            "node.id": str(node_id),
            "process.roles": "controller" if node_id == CONTROLLER_ID else "broker",
            "controller.quorum.voters": voters,
        }
        settings = {name: value for name, value in common.items() if name != "cluster.id"}
        node = KafkaNode(folder / str(node_id), {**settings, **own}, kafka)
        node.port = port
        return node

    def start(self) -> None:
        if self.controller is not None and not self.controller.is_running:
            self.controller.start()
        super().start()

    def kill(self) -> None:
        super().kill()
        if self.controller is not None:
            self.controller.kill()
