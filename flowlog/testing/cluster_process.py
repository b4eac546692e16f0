"""`ClusterProcess`: several real brokers on this machine, as one cluster, for tests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Final, Protocol, Self

from flowlog.base.ports import free_ports
from flowlog.testing.broker_process import BrokerProcess

REPLICATED: Final[Mapping[str, str]] = {
    "default.replication.factor": "3",
    "min.insync.replicas": "2",
    "offsets.topic.replication.factor": "3",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.num.partitions": "4",
    "transaction.state.log.min.isr": "2",
    "share.coordinator.state.topic.replication.factor": "3",
    "share.coordinator.state.topic.num.partitions": "4",
    "share.coordinator.state.topic.min.isr": "2",
    "group.initial.rebalance.delay.ms": "0",
}


class BrokerNetwork(Protocol):
    """A network for brokers whose links can fail."""

    def address(self, node: int) -> str:
        """The address that the broker listens on."""
        ...

    def prefix(self, node: int) -> Sequence[str]:
        """A command prefix that execs the broker inside this network."""
        ...


class ClusterProcess:
    """A test cluster of real brokers, each in a process of its own.

    Node ids start at 1. Each broker can be killed and restarted individually.
    """

    def __init__(
        self,
        folder: Path,
        properties: Mapping[str, str] | None = None,
        *,
        count: int = 3,
        network: BrokerNetwork | None = None,
        module: str = "flowlog",
    ) -> None:
        """Prepare the brokers without starting them.

        `network`: where the brokers are, if not on loopback. `module`: see `BrokerProcess`.
        """
        ports = dict(enumerate(free_ports(count), 1))
        hosts = {node: network.address(node) if network else "127.0.0.1" for node in ports}
        voters = ",".join(f"{node}@{hosts[node]}:{port}" for node, port in ports.items())
        self.brokers: dict[int, BrokerProcess] = {}
        for node, port in ports.items():
            own = {"node.id": str(node), "controller.quorum.voters": voters}
            broker = BrokerProcess(
                folder / str(node),
                {**REPLICATED, **(properties or {}), **own},
                module=module,
                prefix=network.prefix(node) if network else (),
                host=hosts[node],
            )
            broker.port = port
            self.brokers[node] = broker

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.kill()

    @property
    def bootstrap(self) -> str:
        """The addresses of all brokers, for any Kafka client."""
        return ",".join(broker.bootstrap for broker in self.brokers.values())

    def start(self) -> None:
        """Start all brokers that do not run; return when they serve. Raises FlowlogError."""
        with ThreadPoolExecutor(len(self.brokers)) as threads:
            list(threads.map(lambda broker: broker.start(), self._stopped()))

    def _stopped(self) -> Iterator[BrokerProcess]:
        return (broker for broker in self.brokers.values() if not broker.is_running)

    def stop(self) -> None:
        """End all with SIGTERM, together."""
        with ThreadPoolExecutor(len(self.brokers)) as threads:
            list(threads.map(lambda broker: broker.stop(), self.brokers.values()))

    def kill(self) -> None:
        """End all with SIGKILL."""
        for broker in self.brokers.values():
            broker.kill()
