"""What can be killed: flowlog's broker, or an Apache Kafka through a start script."""

from __future__ import annotations

import itertools
import os
import random
import signal
import subprocess
import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, Protocol

from flowlog.broker.node import SNAPSHOT_BYTES
from flowlog.errors import FlowlogError
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from tests.e2e.kafka_broker import MixedCluster, distribution
from tests.e2e.kill.faults import FAULTS, KILLS, NEED_A_SET_UP, NETWORK, POWER, WITH_FOUR_BROKERS
from tests.e2e.kill.load import create_topic
from tests.e2e.kill.network import Network
from tests.e2e.kill.scene import PROBES, Scene

DISK_MB: Final = 400
"""Of the broker whose disk is to be full now and then."""


class KillableBroker(Protocol):
    """A broker that can die and come back on the same address and data."""

    @property
    def bootstrap(self) -> str: ...

    def start(self) -> None: ...

    def kill(self) -> None: ...

    def stop(self) -> object: ...


def flowlog_broker(data_dir: Path) -> KillableBroker:
    """flowlog's own, without a pause before the first rebalance, so that rounds are short."""
    return BrokerProcess(
        data_dir,
        {"group.initial.rebalance.delay.ms": "0", "offsets.topic.num.partitions": "8"},
    )


class KillableCluster:
    """Three brokers of flowlog's; `kill` begins the next of the faults, `start` ends it."""

    def __init__(
        self,
        folder: Path,
        seed: int,
        properties: Mapping[str, str] | None = None,
        *,
        faults: Sequence[str] = tuple(KILLS),
        cluster: ClusterProcess | None = None,
        module: str = "flowlog",
    ) -> None:
        """`cluster`: of other brokers. `module`: what the brokers run, unless a fault needs another."""
        if cluster is not None and (impossible := NEED_A_SET_UP.intersection(faults)):
            raise ValueError(f"{', '.join(sorted(impossible))}: not possible in a mixed cluster")
        if POWER.keys() & faults and "slow-disks" in faults:
            raise ValueError("slow-disks cannot be combined with power cuts")
        self._random = random.Random(seed)
        self._faults = itertools.cycle(self._random.sample(faults, len(faults)))
        self._is_harmed = False
        self._harm = ExitStack()
        self._outside = ExitStack()
        """What is to be taken away in the end."""
        self._disk = folder / "3" if "disk-full" in faults else None
        count = 4 if WITH_FOUR_BROKERS.keys() & faults else 3
        self._network = Network(range(1, count + 1)) if NETWORK.keys() & faults else None
        module = "tests.e2e.kill.power" if POWER.keys() & faults else module
        module = "tests.e2e.kill.slow_syncs" if "slow-disks" in faults else module
        if "metadata-corrupted" in faults:
            properties = {**(properties or {}), SNAPSHOT_BYTES: "32768"}
        self._cluster = cluster or ClusterProcess(
            folder, properties, count=count, network=self._network, module=module
        )
        self.scene = Scene(self._cluster, self._random, self._network)
        self._folder = folder
        for broker in self._cluster.brokers.values():
            broker.lines = deque()  # All of them.

    @property
    def bootstrap(self) -> str:
        return self._cluster.bootstrap

    def start(self) -> None:
        """Start the brokers, or end what `kill` began."""
        if self._is_harmed:
            self._harm.close()
            self._is_harmed = False
            return
        if self._network is not None:
            self._outside.callback(self._network.close)
            self._network.open()
        if self._disk is not None:
            self._disk.mkdir(parents=True)
            options = ("-o", f"size={DISK_MB}m", "flowlog-test", str(self._disk))
            subprocess.run(["mount", "-t", "tmpfs", *options], check=True)
            self._outside.callback(
                subprocess.run, ["umount", "--lazy", str(self._disk)], check=True
            )
        self._cluster.start()
        self.scene.wait_for_brokers()
        create_topic(self.bootstrap, PROBES)

    def kill(self) -> None:
        """Nothing more happens while a fault lasts: what is promised is to survive one of them."""
        if self._is_harmed:
            return
        self._is_harmed = True
        name = self.scene.fault = next(self._faults)
        print(f"{time.strftime('%H:%M:%S')} {name}", flush=True)
        self._harm.enter_context(FAULTS[name](self.scene))

    def stop(self) -> None:
        self._cluster.kill()
        self._outside.close()
        for node_id, broker in self._cluster.brokers.items():
            (self._folder / f"broker-{node_id}.log").write_text("\n".join(broker.lines))

    def crashes(self) -> Iterator[str]:
        """After `stop`. No fault is an excuse for one."""
        for node_id, broker in self._cluster.brokers.items():
            if any("Traceback" in line for line in broker.lines):
                yield f"traceback in the log of broker {node_id}"
            if broker.exit_code != -signal.SIGKILL:
                yield f"broker {node_id} exited with {broker.exit_code}"


def mixed_cluster(
    folder: Path,
    seed: int,
    properties: Mapping[str, str] | None = None,
    kafka_controls: bool = False,
    *,
    counts: Sequence[int] = (3, 1),
    faults: Sequence[str] = tuple(KILLS),
) -> KillableCluster:
    """`counts`: how many brokers are flowlog's and Kafka's. Kafka is from FLOWLOG_KAFKA_SCRIPT."""
    kafka = distribution(Path(os.environ["FLOWLOG_KAFKA_SCRIPT"]), folder / "kafka")
    cluster = MixedCluster(
        folder,
        kafka,
        properties,
        flowlog_count=counts[0],
        kafka_count=counts[1],
        kafka_controls=kafka_controls,
    )
    return KillableCluster(folder, seed, faults=faults, cluster=cluster)


class ApacheKafka:
    """A Kafka whose script takes `start`, `kill N` and `wipe`, with its port in PORT.

    What the checker finds here is the test's fault: the same load, on a broker known to be good.
    """

    def __init__(self, script: Path, port: int) -> None:
        self._script = script
        self._port = port

    @property
    def bootstrap(self) -> str:
        return f"127.0.0.1:{self._port}"

    def start(self) -> None:
        self._run("start")

    def kill(self) -> None:
        self._run("kill", "1", check=False)

    def stop(self) -> None:
        self._run("wipe")

    def _run(self, *arguments: str, check: bool = True) -> None:
        environment = {**os.environ, "PORT": str(self._port)}
        command = [str(self._script), *arguments]
        done = subprocess.run(command, check=False, env=environment, stdout=subprocess.DEVNULL)
        if check and done.returncode:
            raise FlowlogError(f"{' '.join(command)} ended with {done.returncode}")
