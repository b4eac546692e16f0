"""`Scene`: the cluster as a fault sees it: whom to hit, and how soon writes succeed again."""

from __future__ import annotations

import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.client.admin.cluster_admin import ClusterAdmin, PartitionState
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.cluster_process import ClusterProcess
from flowlog.wire import messages
from tests.conformance.connection import ClosedError, RawConnection
from tests.e2e.kill.load import PARTITION_COUNT
from tests.e2e.kill.network import Network
from tests.e2e.routing import Leader, Router
from tests.waiting import Deadline, wait_until

DEADLINE_S: Final = 90.0
PRODUCE, PRODUCE_VERSION = 0, 9
METADATA, METADATA_VERSION = 3, 12
PROBES: Final = "probes"
"""The topic for the writes that are timed. Before a timed fault each broker leads a partition."""
PROBE_TIMEOUT_S: Final = 3.0
FIRST_WRITE: Final = "first write"


@dataclass
class Scene:
    cluster: ClusterProcess
    random: random.Random
    network: Network | None = None
    time_scale: float = 1.0
    """Shortens the faults. Each still lasts until the failover that it waits for."""
    fault: str = ""
    """The name of the current one."""
    times_s: dict[tuple[str, str], list[float]] = field(default_factory=lambda: defaultdict(list))
    """By fault and what was measured."""

    @property
    def some_broker(self) -> BrokerProcess:
        return self.random.choice(list(self.cluster.brokers.values()))

    @property
    def nodes(self) -> dict[int, BrokerProcess]:
        """The brokers, and Kafka's controller if a mixed cluster has one."""
        controller = getattr(self.cluster, "controller", None)
        others = {int(controller.properties["node.id"]): controller} if controller else {}
        return self.cluster.brokers | others

    def admin[R](self, call: Callable[[ClusterAdmin], R]) -> R:
        """Retry an admin call until it succeeds."""
        deadline = Deadline(DEADLINE_S)
        while True:
            with closing(ClusterAdmin(ClientSettings(bootstrap=self.cluster.bootstrap))) as admin:
                try:
                    return call(admin)
                except ClientError:
                    if deadline.has_passed():
                        raise
            time.sleep(0.1)

    def partitions(self) -> list[PartitionState]:
        """Those that are replicated."""
        return [p for p in self.admin(ClusterAdmin.describe).partitions if len(p.replicas) > 1]

    def wait_for_all(self, holds: Callable[[PartitionState], bool], what: str) -> None:
        deadline = Deadline(DEADLINE_S)
        while others := [p for p in self.partitions() if not holds(p)]:
            deadline.check(f"not {what}: {others[:3]}")
            time.sleep(0.2)

    def wait_for_brokers(self) -> None:
        """Kafka's brokers answer before the controller has unfenced them."""

        def count() -> int:
            return sum(not one.is_away for one in self.admin(ClusterAdmin.describe).brokers)

        wait_until(lambda: count() == len(self.cluster.brokers), what="all unfenced")

    def is_in_sync(self) -> bool:
        return all(len(p.in_sync) == len(p.replicas) for p in self.partitions())

    def wait_in_sync(self) -> None:
        self.wait_for_all(lambda p: len(p.in_sync) == len(p.replicas), "in sync")

    def leader_epochs(self) -> list[int]:
        """Of the partitions of `PROBES`."""
        m = messages.metadata
        request = m.MetadataRequest(topics=(m.MetadataRequestTopic(name=PROBES),))
        with RawConnection(self.some_broker.bootstrap, DEADLINE_S) as connection:
            [topic] = connection.call(METADATA, METADATA_VERSION, request).topics
        return [p.leader_epoch for p in sorted(topic.partitions, key=lambda p: p.partition_index)]

    def balance(self) -> None:
        """Wait until all replicas are in sync, and have the preferred ones lead."""
        self.wait_in_sync()
        keys = [(p.topic, p.partition) for p in self.partitions()]
        self.admin(lambda admin: admin.elect_preferred_leaders(keys))
        self.wait_for_writes()

    def choose_leader(self) -> int:
        """A broker that leads its share of the partitions."""
        self.balance()
        return self.random.choice(list(self.cluster.brokers))

    def choose_controller(self) -> int:
        """The active controller; as a broker it leads its share of the partitions."""
        self.balance()
        return self.admin(ClusterAdmin.quorum).leader

    def set_voter(self, node_id: int, *, is_voter: bool) -> None:
        [address] = ClientSettings(self.cluster.brokers[node_id].bootstrap).addresses()
        self.admin(lambda admin: admin.set_voter(node_id, address if is_voter else None))
        members = self.admin(ClusterAdmin.quorum).members
        assert any(one.is_voter and one.node_id == node_id for one in members) == is_voter, members

    def has_quorum_without(self, node_id: int) -> bool:
        """Mixed clusters may have fewer than three voters."""
        voters = self.cluster.brokers[1].properties["controller.quorum.voters"].split(",")
        return len(voters) >= 3 or not any(one.startswith(f"{node_id}@") for one in voters)

    def hold(self, duration_s: float) -> None:
        """Let the fault last."""
        time.sleep(duration_s * self.time_scale)

    @contextmanager
    def timed(self, what: str) -> Iterator[None]:
        start_s = time.monotonic()
        yield
        self.times_s[self.fault, what].append(time.monotonic() - start_s)

    def time_writes(self, what: str, connection: RawConnection, duration_s: float) -> None:
        """Note the p99 of writes with acks=all, one after the other, to what a broker leads."""
        request, waits_s = produce_request(*range(PARTITION_COUNT)), []
        until_s = time.monotonic() + duration_s
        while (start_s := time.monotonic()) < until_s:
            assert _is_acknowledged(connection.call(PRODUCE, PRODUCE_VERSION, request)), what
            waits_s.append(time.monotonic() - start_s)
        self.times_s[self.fault, what].append(sorted(waits_s)[len(waits_s) * 99 // 100])

    def time_failover(self, victim: int) -> None:
        """A broker has failed just now: wait until the others acknowledge writes without it."""
        if self.has_quorum_without(victim):
            with self.timed(FIRST_WRITE):
                self.wait_for_writes(without=victim)

    def wait_for_writes(self, without: int | None = None) -> None:
        """Return once each partition has acknowledged a new record with acks=all."""
        alive = [one.bootstrap for node, one in self.cluster.brokers.items() if node != without]
        deadline = Deadline(DEADLINE_S)
        with closing(Router(",".join(alive), PROBE_TIMEOUT_S)) as router:
            for partition in range(PARTITION_COUNT):
                while not _leader_acknowledges(router, partition, alive):
                    deadline.check("no write")
                    router.refresh()
                    time.sleep(0.02)

    def write_errors(self) -> set[str]:
        """The errors of an impatient new client: 300 KB to each partition, 0.5 s, no retry."""
        errors = set()
        with closing(Router(self.cluster.bootstrap, DEADLINE_S)) as router:
            for index in range(PARTITION_COUNT):
                request = produce_request(index, value=bytes(300_000), timeout_s=0.5)
                try:
                    router.address_of(Leader(PROBES, index))
                    time.sleep(0.15)  # A starved broker that has just responded still runs.
                    response = router.call(Leader(PROBES, index), PRODUCE, PRODUCE_VERSION, request)
                    errors.add(response.responses[0].partition_responses[0].error_code.name)
                except ClosedError:
                    errors.add("closed")
        return errors - {"none"}

    def acknowledges(self, node_id: int, timeout_s: float) -> bool:
        """Whether this broker acknowledges a write to any partition."""
        address = self.cluster.brokers[node_id].bootstrap
        with RawConnection(address, timeout_s) as connection, suppress(ClosedError):
            request = produce_request(*range(PARTITION_COUNT))
            return _is_acknowledged(connection.call(PRODUCE, PRODUCE_VERSION, request))
        return False


def _leader_acknowledges(router: Router, partition: int, alive: list[str]) -> bool:
    leader = Leader(PROBES, partition)
    try:
        return router.address_of(leader) in alive and _is_acknowledged(
            router.call(leader, PRODUCE, PRODUCE_VERSION, produce_request(partition))
        )
    except ClosedError:
        return False


def produce_request(
    *partitions: int,
    topic: str = PROBES,
    acks: int = -1,
    value: bytes = b"probe",
    timeout_s: float = PROBE_TIMEOUT_S,
) -> Any:
    m = messages.produce
    batch = build_batch([Record(None, value, timestamp_ms=int(time.time() * 1000))])
    rows = tuple(m.PartitionProduceData(index=index, records=batch) for index in partitions)
    return m.ProduceRequest(
        acks=acks,
        timeout_ms=int(timeout_s * 1000),
        topic_data=(m.TopicProduceData(name=topic, partition_data=rows),),
    )


def _is_acknowledged(response: Any) -> bool:
    return any(not row.error_code for row in response.responses[0].partition_responses)
