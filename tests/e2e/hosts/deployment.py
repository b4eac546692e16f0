"""Three brokers, two workers and PostgreSQL, each on a host of its own, all with default timeouts."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

import psycopg

from flowlog.client.admin.cluster_admin import ClusterAdmin
from flowlog.client.cluster import Cluster
from flowlog.client.groups import describe_group
from flowlog.client.settings import ClientSettings
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.hosts.app import DATABASE_HOST, NAME
from tests.e2e.kill.brokers import KillableCluster
from tests.e2e.kill.network import RoutedNetwork
from tests.e2e.routing import GROUP_KEY
from tests.e2e.worker_process import WorkerProcess
from tests.servers.postgres import PostgresServer

BROKERS: Final = 1, 2, 3
WORKERS: Final = 11, 12
DATABASE, DATABASE_ELSEWHERE = 21, 22
"""The nodes of the network. The last is a second address of the database."""
APP: Final = "tests.e2e.hosts.app:app"


class Deployment:
    """It mounts over `/etc/hosts`, so it is only for the namespaces of `isolation.py`."""

    def __init__(self, data: Path, logs: Path) -> None:
        self._data = data
        self.network = RoutedNetwork([*BROKERS, *WORKERS, DATABASE])
        cluster = ClusterProcess(data, network=self.network)
        for broker in cluster.brokers.values():
            del broker.properties["group.initial.rebalance.delay.ms"]
        self.brokers, self.bootstrap = cluster.brokers, cluster.bootstrap
        self._cluster = cluster
        self.killable = KillableCluster(logs, 0, faults=(), cluster=cluster)
        self.workers: dict[int, WorkerProcess] = {}
        for node in WORKERS:
            host, name = self.network.address(node), f"worker-{node}"
            self.workers[node] = WorkerProcess(APP, self.bootstrap, data, name, {}, host=host)
            (data / f"{name}.log").symlink_to(logs / f"{name}.log")
        self._logs = logs

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run all but the workers, which `start_stopped` starts."""
        with ExitStack() as stack:
            stack.callback(self.network.close)
            self.network.open()
            self.network.add_address(DATABASE, DATABASE_ELSEWHERE)
            stack.enter_context(self._running_database())
            stack.callback(self.killable.stop)
            self.killable.start()
            for worker in self.workers.values():
                stack.callback(worker.close)
            yield

    @contextmanager
    def _running_database(self) -> Iterator[None]:
        access, names = self._data / "pg_hba.conf", self._data / "hosts"
        access.write_text("host all all all trust\n")
        names.touch()
        subprocess.run(["mount", "--bind", names, "/etc/hosts"], check=True)
        self.name_database(DATABASE)
        self._postgres = PostgresServer({"listen_addresses": "0.0.0.0", "hba_file": str(access)})
        os.environ["PGPORT"] = str(self._postgres.port)
        with ExitStack() as stack:
            with self.network.entered(DATABASE):
                stack.enter_context(self._postgres)
            stack.callback(lambda: (self._logs / "postgres.log").write_text(self._postgres.log()))
            yield

    def name_database(self, node: int) -> None:
        """From now on, the database's name stands for the address of this node."""
        line = f"{self.network.address(node)} {DATABASE_HOST}\n"
        (self._data / "hosts").write_text(f"127.0.0.1 localhost\n{line}")

    def connect_to_database(self) -> psycopg.Connection[Any]:
        """On the database's own host, so that no fault affects the connection."""
        with self.network.entered(DATABASE):
            return psycopg.connect(self._postgres.url, autocommit=True)

    def vanish(self, *nodes: int) -> None:
        """Their processes die, and nobody learns of it."""
        self.network.isolate(*nodes)
        for node in nodes:
            (self.brokers | self.workers)[node].kill()

    def start_stopped(self) -> None:
        self._cluster.start()
        for node, worker in self.workers.items():
            if not worker.is_running:
                with self.network.entered(node):
                    worker.start()

    def cluster_problems(self, now_ms: int) -> list[Any]:
        return self.killable.scene.admin(lambda admin: admin.problems(now_ms))

    def controller(self) -> int:
        return self.killable.scene.admin(ClusterAdmin.quorum).leader

    def coordinator(self) -> int:
        """Of the app's group."""
        return self._client().coordinator_id(GROUP_KEY, NAME)

    def input_leaders(self) -> dict[int, int]:
        """The broker that leads each partition of the orders."""
        partitions = self.killable.scene.partitions()
        return {one.partition: one.leader for one in partitions if one.topic == "orders"}

    def input_readers(self) -> dict[int, int]:
        """The worker that reads each partition of the orders."""
        return {
            one.number: self.worker_at(member.host)
            for member in describe_group(self._client(), NAME).members
            for one in member.partitions
            if one.topic == "orders"
        }

    def worker_at(self, address: str) -> int:
        return next(node for node in WORKERS if self.network.address(node) == address)

    def _client(self) -> Cluster:
        return Cluster(ClientSettings(bootstrap=self.bootstrap))
