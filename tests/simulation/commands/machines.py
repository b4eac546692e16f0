"""Faults of processes, links and disks, and the operator who starts brokers again."""

from __future__ import annotations

import itertools
import logging
from collections import defaultdict
from collections.abc import Sequence
from random import Random
from typing import Final

from flowlog.broker.cluster.joining import JOIN
from flowlog.broker.storage.directory_files import VOTERS
from flowlog.errors import ConfigError
from tests.fakes.files import MemoryFiles
from tests.fakes.simulated_cluster import PORT, Backup, SimulatedBroker
from tests.fakes.simulation import Process, World

from .clients import Clients
from .ledger import Ledger, Loss

ANEW: Final = "log.dirs.start.anew"
REFUSAL: Final = "had the only complete replica"

logger = logging.getLogger("flowlog.simulation")


class Machines:
    """A `fault_` method returns whether it had something to do.

    Any number of brokers may lose partitions, but the metadata always survives.
    """

    def __init__(
        self,
        world: World,
        plan: Random,
        brokers: Sequence[SimulatedBroker],
        ledger: Ledger,
        clients: Clients,
    ) -> None:
        self._world, self._random, self._brokers = world, plan, brokers
        self._ledger, self._clients = ledger, clients
        self._earlier: dict[int, list[MemoryFiles | Backup]] = defaultdict(list)
        """By broker: snapshots of its disk, and copies of its folder."""
        self._unmounted: dict[int, MemoryFiles] = {}
        self._isolated: set[str] = set()
        self._stopping: set[Process] = set()

    def start(self, broker: SimulatedBroker) -> None:
        """If it has refused an empty folder, mount the old one again, or confirm the loss."""
        node_id, error = broker.node_id, broker.exit_error
        while isinstance(error, ExceptionGroup) and len(error.exceptions) == 1:
            error = error.exceptions[0]
        if error is not None:
            if not (isinstance(error, ConfigError) and REFUSAL in str(error)):
                raise error
            if node_id in self._unmounted and self._random.random() < 0.3:
                logger.info("broker %d gets its disk back", node_id)
                with self._ledger.changing_disk(broker, Loss.WENT_BACK):
                    broker.files = self._unmounted.pop(node_id)
            else:
                broker.properties[ANEW] = "true"
                self._ledger.confirm_empty_folder(node_id)
        logger.info("broker %d starts%s", node_id, " anew" if ANEW in broker.properties else "")
        broker.start()
        broker.process.after_step = lambda: self._watch(broker)

    def start_anew(self, broker: SimulatedBroker) -> None:
        """What its log advises if a partition's folder is lost for good."""
        broker.kill()
        broker.properties[ANEW] = "true"
        self._ledger.confirm_empty_folder(broker.node_id)
        self.start(broker)

    def _watch(self, broker: SimulatedBroker) -> None:
        self._ledger.watch(broker.node)
        if broker.is_ready:
            broker.properties.pop(ANEW, None)
            self._unmounted.pop(broker.node_id, None)

    def repair_all(self) -> bool:
        away = [broker for broker in self._brokers if self.is_away(broker)]
        for broker in away:
            self.repair(broker)
        return bool(away)

    def repair_one(self) -> bool:
        away = [broker for broker in self._brokers if self.is_away(broker)]
        if away:
            self.repair(self._random.choice(away))
        return bool(away)

    def repair(self, broker: SimulatedBroker) -> None:
        self._isolate(self._isolated - {broker.host})
        if broker.process in self._stopping:
            broker.kill()  # It may be waiting for a controller.
        if not broker.process.is_alive:
            self.start(broker)

    def is_away(self, broker: SimulatedBroker) -> bool:
        is_cut = broker.host in self._isolated
        is_paused = broker.process.paused_until_s > self._world.now_s
        return (
            is_cut or is_paused or broker.process in self._stopping or not broker.process.is_alive
        )

    def has_quorum(self) -> bool:
        """Whether most voters run, as any running broker knows them."""
        running = {broker.node_id for broker in self._brokers if not self.is_away(broker)}
        nodes = (self._brokers[node_id - 1].node for node_id in running)
        known = [node.quorum.machine.voters.keys() for node in nodes if node and node.quorum]
        return not known or any(2 * len(running & voters) > len(voters) for voters in known)

    def save_a_disk(self) -> None:
        """Take a snapshot of one broker's disk, or a copy of its folder."""
        broker = self._random.choice(self._brokers)
        if (node := broker.node) is not None and broker.is_ready:
            if self._random.random() < 0.5:
                for replica in node.partitions.local_replicas():
                    replica.log.flush()
            is_copy = self._random.random() < 0.25
            saved = broker.back_up() if is_copy else broker.files.crash_clone(self._own_random())
            self._earlier[broker.node_id].append(saved)

    # Processes and links

    def fault_kill(self) -> bool:
        if broker := self._victim():
            broker.kill()
        return bool(broker)

    def fault_stop(self) -> bool:
        if broker := self._victim():
            broker.request_stop()
            self._stopping.add(broker.process)
            self._world.run(0.1)
        return bool(broker)

    def fault_pause(self) -> bool:
        if broker := self._victim():
            broker.process.paused_until_s = self._world.now_s + self._random.uniform(1, 6)
        return bool(broker)

    def fault_isolate(self) -> bool:
        if broker := self._victim():
            self._isolate(self._isolated | {broker.host})
        return bool(broker)

    def _isolate(self, hosts: set[str]) -> None:
        """From the other brokers; clients still reach them."""
        self._isolated = hosts
        links = itertools.permutations((broker.host for broker in self._brokers), 2)
        self._world.cuts = {link for link in links if not hosts.isdisjoint(link)}

    def _victim(self) -> SimulatedBroker | None:
        """Mostly one that the controller can do without, since commands need a controller."""
        running = [broker for broker in self._brokers if not self.is_away(broker)]
        voters = self._clients.voters()
        spare_count = sum(b.node_id in voters for b in running) - len(voters) // 2 - 1
        if spare_count <= 0 and self._random.random() < 0.9:
            running = [broker for broker in running if voters and broker.node_id not in voters]
        return self._choose(running)

    def _choose(self, brokers: Sequence[SimulatedBroker]) -> SimulatedBroker | None:
        """Most likely one on which many partitions depend."""
        if not brokers:
            return None
        last = [one.isr or one.elr or one.last_known_elr for one in self._ledger.partitions]
        weights = [1 + 2 * last.count((broker.node_id,)) for broker in brokers]
        [broker] = self._random.choices(brokers, weights)
        logger.info("the fault hits broker %d", broker.node_id)
        return broker

    # Disks

    def fault_power_cut(self) -> bool:
        down = [broker for broker in self._brokers if not broker.process.is_alive]
        if broker := self._choose(down) if down and self._random.random() < 0.3 else self._victim():
            with self._ledger.changing_disk(broker, Loss.WENT_BACK):
                broker.kill()
                broker.files = broker.files.crash_clone(self._own_random())
        return bool(broker)

    def fault_empty_folder(self) -> bool:
        if broker := self._choose(self._replaceable()):
            self._unmounted.setdefault(broker.node_id, broker.files)
            with self._ledger.changing_disk(broker, Loss.EMPTIED):
                broker.lose_disk()
            self._earlier.pop(broker.node_id, None)
            broker.exit_error = None
            broker.properties.pop(ANEW, None)
            if self._clients.has_changed_voters:  # As the guide says: with --join.
                others = (f"{other.host}:{PORT}" for other in self._brokers if other is not broker)
                broker.properties.pop(VOTERS, None)
                broker.properties[JOIN] = ",".join(others)
        return bool(broker)

    def fault_earlier_disk(self) -> bool:
        if self._clients.has_changed_voters:  # Its voters of then may elect another leader.
            return False
        if broker := self._choose([b for b in self._replaceable() if self._earlier[b.node_id]]):
            saved = self._random.choice(self._earlier[broker.node_id])
            with self._ledger.changing_disk(broker, Loss.WENT_BACK):
                if isinstance(saved, MemoryFiles):
                    broker.kill()
                    broker.files = saved.crash_clone(self._own_random())
                else:
                    broker.restore(saved)
        return bool(broker)

    def _own_random(self) -> Random:
        """For what draws more or fewer numbers when the broker writes another file."""
        return Random(self._random.random())

    def _replaceable(self) -> list[SimulatedBroker]:
        """The brokers whose metadata is not needed; often only those of them that are down."""
        if self._clients.is_changing_voters:
            return []
        voters = self._clients.voters()
        ends: dict[int, int] = {}
        for broker in self._brokers:
            quorum = broker.node.quorum if broker.node and broker.is_ready else None
            if quorum and quorum.machine.is_voter and not self.is_away(broker):
                state = quorum.machine.state
                if broker.node_id in voters and not (state.is_new or state.is_copy):
                    ends[broker.node_id] = quorum.log.log_end_offset

        def is_spare(node_id: int) -> bool:
            others = [ends.get(other) for other in voters if other != node_id]
            is_whole = len(others) >= 2 and set(others) == {max(ends.values(), default=0)}
            return node_id not in voters or is_whole

        found = [broker for broker in self._brokers if voters and is_spare(broker.node_id)]
        down = [broker for broker in found if self.is_away(broker)]
        return down if down and self._random.random() < 0.5 else found
