"""One seed: start a cluster, inject faults under load, heal, and require that it converges."""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest.mock import patch

from flowlog.broker.maintenance import housekeeping
from flowlog.broker.storage import recovery_point
from flowlog.wire import messages
from tests.fakes.simulated_cluster import PORT, Backup, SimulatedBroker, simulated_cluster
from tests.fakes.simulation import Process, World

from .client import PARTITIONS, TOPIC, Api, Client
from .invariants import Invariants
from .workload import Workload

REASSIGN, ADD_VOTER, REMOVE_VOTER = (45, 0), (80, 0), (81, 0)
FAULT_COUNT: Final = 14
DEADLINE_S: Final = 90.0
DAY_MS: Final = 86_400_000
PROPERTIES: Final = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "group.consumer.min.session.timeout.ms": "6000",
    "group.consumer.session.timeout.ms": "6000",
    "leader.imbalance.check.interval.seconds": "5",
}

logger = logging.getLogger("flowlog.simulation")


def run_seed(seed: int, *, is_verbose: bool = False) -> int:
    """Return the number of steps. Raises the first broken promise."""
    world = World(seed)
    syncs = world.random.random() < 0.3
    properties = {**PROPERTIES, "durability": "fsync" if syncs else "replicated"}
    if world.random.random() < 0.5:
        properties["metadata.log.max.record.bytes.between.snapshots"] = "4096"
    with (
        logs_of(world, is_verbose=is_verbose),
        patch.multiple(recovery_point, DUE_BATCHES=4, DUE_BYTES=1),  # These logs are short.
        patch.object(housekeeping, "POINT_INTERVAL_MS", 2_000),
        simulated_cluster(world, properties, count=world.random.choice((3, 3, 4))) as brokers,
    ):
        Scenario(world, brokers, syncs=syncs).run()
        return world.step_count


class Scenario:
    skews_ms: tuple[int, ...] = (0, 0, 0, 2_000, DAY_MS, -DAY_MS)

    def __init__(self, world: World, brokers: list[SimulatedBroker], *, syncs: bool) -> None:
        self._world, self._random, self._brokers = world, world.random, brokers
        self._node_ids = [broker.node_id for broker in brokers]
        self._syncs = syncs
        self._unreliable = world.random.choice(brokers)
        """The only broker that loses records which it has acknowledged."""
        self._backups: list[Backup] = []
        self._failed_disks: list[Process] = []
        """The processes that may exit with an error."""
        self._invariants = Invariants()
        self._workload = Workload(self._node_ids)
        self._clients = Process(world, "clients")

    def run(self) -> None:
        self._wait(lambda: all(broker.is_ready for broker in self._brokers), "start")
        work = self._clients.create_task(self._workload.run())
        work.add_done_callback(asyncio.Task.result)
        self._wait_for_progress()
        faults = [value for name, value in vars(Scenario).items() if name.startswith("fault_")]
        for fault in self._random.choices(faults, k=FAULT_COUNT):
            broker = self._random.choice(self._brokers)
            logger.info("%s, broker %d", fault.__name__, broker.node_id)
            fault(self, broker)
            if self._unreliable.is_ready:
                self._backups.append(self._unreliable.back_up())
            self._world.run(6 * self._random.random() ** 3)
            if self._random.random() < 0.6:
                self._start_all()
            if self._random.random() < 0.3:
                self._heal()
            self._world.run(3 * self._random.random() ** 2)
        self._heal()
        self._wait(self._is_in_sync, "get back in sync")
        self._wait_for_progress()
        self._workload.is_stopping = True
        self._wait(work.done, "finish its transactions")
        for node in filter(None, (broker.node for broker in self._brokers)):
            for replica in node.partitions.followed.values():
                self._invariants.check_batches(replica.log, 0, replica.high_watermark)

    def _wait(self, is_done: Callable[[], bool], what: str) -> None:
        deadline_s = self._world.now_s + DEADLINE_S
        while not is_done():
            assert self._world.now_s < deadline_s, f"a healthy cluster does not {what}"
            self._start_all()
            self._world.run(0.2)

    def _wait_for_progress(self) -> None:
        self._workload.progress.clear()
        self._wait(lambda: len(self._workload.progress) == 3 + len(PARTITIONS), "serve all clients")

    def _is_in_sync(self) -> bool:
        return all(broker.is_ready for broker in self._brokers) and all(
            set(partition.isr) == set(partition.replicas)
            for node in filter(None, (broker.node for broker in self._brokers))
            for topic in node.controller.image.topics.values()
            for partition in topic.partitions
        )

    def _start_all(self) -> None:
        for broker in self._brokers:
            if not broker.process.is_alive:
                self._start(broker)

    def _start(self, broker: SimulatedBroker) -> None:
        if broker.exit_error is not None and broker.process not in self._failed_disks:
            raise broker.exit_error
        logger.info("broker %d starts", broker.node_id)
        skew_ms = self._random.choice(self.skews_ms)
        broker.start(skew_ms=skew_ms, rate=self._random.uniform(0.95, 1.05))
        broker.process.after_step = lambda: self._invariants.check(broker.node)

    def _heal(self) -> None:
        logger.info("the network and the disks are healed")
        self._world.cuts.clear()
        self._world.delay_max_s = self._world.sync_max_s = 0.002
        for broker in self._brokers:
            broker.files.heal()

    def fault_kill(self, broker: SimulatedBroker) -> None:
        broker.kill()

    def fault_stop(self, broker: SimulatedBroker) -> None:
        broker.request_stop()

    def fault_pause(self, broker: SimulatedBroker) -> None:
        broker.process.paused_until_s = self._world.now_s + self._random.uniform(0, 10)

    def fault_power_cut(self, broker: SimulatedBroker) -> None:
        (broker if self._syncs else self._unreliable).lose_power()

    def fault_kill_all(self, _: SimulatedBroker) -> None:
        for broker in self._brokers:
            broker.kill()
            self.fault_power_cut(broker)

    def fault_new_disk(self, _: SimulatedBroker) -> None:
        if len(self._brokers) == 3:  # Once voters have changed, a new disk is no voter.
            self._unreliable.lose_disk()

    def fault_old_backup(self, _: SimulatedBroker) -> None:
        if len(self._brokers) == 3 and self._backups:  # A copy may not know of later voters.
            self._unreliable.restore(self._random.choice(self._backups))

    def fault_disk_errors(self, broker: SimulatedBroker) -> None:
        failing = self._random.choice(("write", "sync"))
        code = self._random.choice((errno.EIO, errno.ENOSPC))
        self._failed_disks.append(broker.process)
        broker.files.fail_when(lambda op, _: OSError(code, "injected") if op == failing else None)

    def fault_isolate(self, broker: SimulatedBroker) -> None:
        for other in self._brokers:
            if other is not broker:
                self._world.cuts |= {(broker.host, other.host), (other.host, broker.host)}

    def fault_cut_one_way(self, _: SimulatedBroker) -> None:
        sender, receiver = self._random.sample(list(self._world.hosts), 2)
        self._world.cuts.add((sender, receiver))

    def fault_reset_connections(self, broker: SimulatedBroker) -> None:
        for socket in list(broker.process.sockets):
            if self._random.random() < 0.5:
                socket.abort()

    def fault_slow_network(self, _: SimulatedBroker) -> None:
        self._world.delay_max_s = self._random.choice((0.1, 0.5, 3))

    def fault_slow_disks(self, _: SimulatedBroker) -> None:
        self._world.sync_max_s = self._random.choice((0.1, 0.5))

    def fault_reassign(self, _: SimulatedBroker) -> None:
        m = messages.alter_partition_reassignments
        name = self._random.choice((TOPIC, "__consumer_offsets", "__transaction_state"))
        replicas = tuple(self._random.sample(self._node_ids, 3))
        rows = (m.ReassignablePartition(partition_index=0, replicas=replicas),)
        topics = (m.ReassignableTopic(name=name, partitions=rows),)
        self._administer(REASSIGN, m.AlterPartitionReassignmentsRequest(topics=topics))

    def fault_change_voters(self, broker: SimulatedBroker) -> None:
        if len(self._brokers) == 3 or broker.node is None or broker.node.quorum is None:
            return
        quorum, m = broker.node.quorum, messages.add_raft_voter.request
        voter = {"cluster_id": None, "voter_id": broker.node_id, "voter_directory_id": quorum.me[1]}
        if quorum.machine.is_voter:
            self._administer(
                REMOVE_VOTER, messages.remove_raft_voter.RemoveRaftVoterRequest(**voter)
            )
        else:
            listeners = (m.Listener(name="CONTROLLER", host=broker.host, port=PORT),)
            self._administer(ADD_VOTER, m.AddRaftVoterRequest(listeners=listeners, **voter))

    def _administer(self, api: Api, request: Any) -> None:
        call = self._clients.create_task(Client(self._node_ids).call(None, api, request))
        call.add_done_callback(lambda _: logger.info("%s: %s", request, call.result()))


@contextmanager
def logs_of(world: World, *, is_verbose: bool) -> Iterator[None]:
    """A logged traceback is a failure."""

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            process: Any = asyncio._get_running_loop()
            if process is not None and not process.is_alive:
                return
            if is_verbose:
                print(f"{world.now_s:7.3f} {process.host if process else '*'}", self.format(record))
            if record.exc_info and record.exc_info[1] is not None:
                world.errors.append(record.exc_info[1])

    root, handler = logging.getLogger("flowlog"), Handler()
    level = root.level
    root.addHandler(handler)
    root.setLevel(logging.INFO if is_verbose else logging.ERROR)
    try:
        yield
    finally:
        root.removeHandler(handler)
        root.setLevel(level)
