"""`MigratingCluster`: replaces all nodes by others, with the commands of docs/operating/migrate.md."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

from flowlog.base.ports import free_ports
from flowlog.broker.storage.files.text_formats import encode_topic_id
from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.settings import ClientSettings
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import REPLICATED, ClusterProcess
from tests.e2e.exactly_once.rounds import PROPERTIES
from tests.e2e.kafka_broker import CLUSTER_ID, QUICK_START, KafkaNode
from tests.waiting import wait_until

COMMAND_S: Final = 300


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)


class MigratingCluster:
    """Has `count` nodes of one kind, except during a move. Every node is broker and controller."""

    def __init__(self, folder: Path, kafka: Path, count: int) -> None:
        self._folder, self._kafka, self._count = folder, kafka, count
        self._settings = {**REPLICATED, **PROPERTIES, "broker.session.timeout.ms": "9000"}
        self._settings |= {name: str(count) for name in REPLICATED if name.endswith(".factor")}
        minimums = (name for name in REPLICATED if name.endswith((".isr", ".insync.replicas")))
        self._settings |= dict.fromkeys(minimums, str((count + 1) // 2))
        self._serving: Mapping[int, BrokerProcess] = {}
        self._all: dict[int, BrokerProcess] = {}

    @property
    def bootstrap(self) -> str:
        """The nodes that serve now."""
        return ",".join(node.bootstrap for node in self._serving.values())

    def start_as_flowlog(self) -> None:
        settings = {**self._settings, "cluster.id": CLUSTER_ID}
        cluster = ClusterProcess(self._folder, settings, count=self._count)
        self._serving, self._all = cluster.brokers, dict(cluster.brokers)
        cluster.start()

    def start_as_kafka(self) -> None:
        nodes, controllers = self._kafka_nodes()
        voters = (f"{n}@{at}:{encode_topic_id(uuid4())}" for n, at in controllers.items())
        first_voters = ",".join(voters)
        for node in nodes.values():
            node.first_voters = first_voters
        self._serving, self._all = nodes, dict(nodes)
        self._start_together()

    def kill(self) -> None:
        """End every process, and keep what flowlog's nodes logged last."""
        for number, node in self._all.items():
            node.kill()
            if node.lines:
                (self._folder / f"{number}.log").write_text("\n".join(node.lines))

    def move_to_kafka(self) -> None:
        tool = [str(self._kafka / "bin" / "kafka-features.sh"), "--bootstrap-server"]
        _run(*tool, self.bootstrap, "upgrade", "--feature", "kraft.version=1")
        self._replace_by(*self._kafka_nodes())

    def _kafka_nodes(self) -> tuple[dict[int, KafkaNode], dict[int, str]]:
        """New nodes, and the addresses of their controller listeners."""
        ports = free_ports(2 * self._count)
        controllers = {number: f"127.0.0.1:{ports.pop()}" for number in self._next_ids()}
        known = [*(node.bootstrap for node in self._serving.values()), *controllers.values()]
        nodes = {}
        for number, port in zip(controllers, ports, strict=True):
            own = {
                "node.id": str(number),
                "process.roles": "broker,controller",
                "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://{controllers[number]}",
                "controller.quorum.bootstrap.servers": ",".join(known),
            }
            nodes[number] = KafkaNode(self._folder / str(number), self._settings | own, self._kafka)
            nodes[number].port = port
        return nodes, controllers

    def move_to_flowlog(self) -> None:
        nodes = {
            number: BrokerProcess(
                self._folder / str(number),
                {**self._settings, "node.id": str(number)},
                arguments=("--join", self.bootstrap),
            )
            for number in self._next_ids()
        }
        self._replace_by(nodes, {})

    def crash(self) -> None:
        """Kill all nodes and start them again: they must not need those that are gone."""
        say("all nodes are killed and restarted")
        for node in self._serving.values():
            node.kill()
        self._start_together()

    def _start_together(self) -> None:
        with ThreadPoolExecutor(self._count) as threads:
            list(threads.map(lambda node: node.start(), self._serving.values()))
        self._command("health", "--watch", "--exit-when-healthy")

    def _next_ids(self) -> range:
        return range(len(self._all) + 1, len(self._all) + 1 + self._count)

    def _replace_by(self, new: Mapping[int, BrokerProcess], controllers: Mapping[int, str]) -> None:
        """`controllers`: the addresses of nodes that have a listener of their own for that."""
        old = self._serving
        self._all |= new
        for number, node in new.items():
            say(f"node {number} starts")
            node.start()
        self._serving = new
        self._command("drain", *old, "--throttle", "1MB")
        for number in new:
            address = ("--address", controllers[number]) if controllers else ()
            self._command("quorum", "add", number, *address, "--apply")
        for number, node in old.items():
            self._command("quorum", "remove", number, "--apply")
            if isinstance(node, KafkaNode):
                node.kill()  # It would wait for a controller among the addresses in its settings.
            node.stop()
            shutil.rmtree(node.data_dir / "data" if isinstance(node, KafkaNode) else node.data_dir)
        for number in old:
            wait_until(partial(self._is_fenced, number), what="fenced")
            self._command("unregister", number, "--yes")
        self._command("health", "--watch", "--exit-when-healthy")

    def _is_fenced(self, number: int) -> bool:
        with closing(ClusterAdmin(ClientSettings(self.bootstrap))) as admin:
            return any(one.node_id == number and one.is_away for one in admin.describe().brokers)

    def _command(self, *arguments: object) -> None:
        words = ["flowlog", "cluster", *map(str, arguments)]
        say(" ".join(words))
        _run(sys.executable, "-m", *words, "-b", self.bootstrap, "--timeout", "60")


def _run(*command: str) -> None:
    subprocess.run(
        command, check=True, env=QUICK_START, stdout=subprocess.DEVNULL, timeout=COMMAND_S
    )
