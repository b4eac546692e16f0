"""One seed: faults and commands in turn, with writes between them. Then the cluster must recover."""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, Final

from flowlog.broker.controller.image import NO_LEADER, PartitionImage
from flowlog.broker.controller.reassignment import is_moving
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.wire import messages
from tests.fakes.simulated_cluster import SimulatedBroker, simulated_cluster
from tests.fakes.simulation import World
from tests.simulation.full.client import TOPIC, Client
from tests.simulation.full.scenario import logs_of
from tests.simulation.full.workload import CREATE_TOPICS, fetch_committed

from . import disks
from .clients import Clients
from .ledger import Ledger
from .machines import Machines

STEPS: Final = (
    *("outage", "change", "outage", "reaction", "loss", "repair"),
    *("outage", "change", "outage", "outage", "reaction", "loss", "repair"),
)
"""The usual order of steps. By chance alone, a command would seldom meet the fault that matters."""
PLAN_COUNT: Final = 1_000_000
"""Seeds that are this far apart have the same plan, and other delays."""
PARTITION_COUNT: Final = 8
DEADLINE_S: Final = 90.0
NOTICE_S: Final = 4.0
PROPERTIES: Final = {"broker.session.timeout.ms": "3000"}

Actions = dict[Callable[[], bool], float]

logger = logging.getLogger("flowlog.simulation")


def run_seed(seed: int, *, is_verbose: bool = False) -> int:
    """Return the number of steps. Raises the first broken promise."""
    world, plan = World(seed), Random(f"plan {seed % PLAN_COUNT}")
    properties = {**PROPERTIES, "min.insync.replicas": plan.choice("1222")}
    properties["durability"] = "fsync" if plan.random() < 0.2 else "replicated"
    if plan.random() < 0.3:
        properties["metadata.log.max.record.bytes.between.snapshots"] = "4096"
    count, voter_count = plan.choice(((4, 1), (4, 1), (4, 1), (5, 1), (4, 3), (5, 3)))
    with (
        logs_of(world, is_verbose=is_verbose),
        simulated_cluster(world, properties, count=count, voter_count=voter_count) as brokers,
    ):
        logger.info("%d brokers, %d voters, %s", count, voter_count, properties)
        Scenario(world, plan, brokers).run()
        return world.step_count


class Scenario:
    def __init__(self, world: World, plan: Random, brokers: list[SimulatedBroker]) -> None:
        """`plan` is not the network's generator, so most of a story outlives changes to the broker."""
        self._world, self._random, self._brokers = world, plan, brokers
        self._node_ids = [broker.node_id for broker in brokers]
        self._ledger = Ledger(brokers)
        self._clients = Clients(world, plan, brokers, self._ledger)
        self._machines = Machines(world, plan, brokers, self._ledger, self._clients)

    def run(self) -> None:
        self._wait(lambda: all(broker.is_ready for broker in self._brokers), "start")
        self._result_of(self._create_topic())
        self._write()
        kinds = self._actions()
        everything = {action: weight for kind in kinds.values() for action, weight in kind.items()}
        for kind, step_seed in [(kind, self._random.random()) for kind in STEPS]:
            self._random.seed(step_seed)
            self._step(kinds[kind] if self._random.random() < 0.75 else everything)
        logger.info("all is repaired")
        self._wait(self._is_in_sync, "get back in sync and finish its moves")
        self._give_up_missing_folders()
        self._check_outcome()

    def _give_up_missing_folders(self) -> None:
        """An earlier disk may lack the folder of a sole replica, which then stays offline."""

        def leaders() -> set[int]:
            sole = (one for one in self._ledger.partitions if one.replicas == (one.leader,))
            return {one.leader for one in sole if self._log_of_leader(one) is None}

        if lacking := leaders():
            self._world.run(5.0)  # The leader may not have heard of its election yet.
            for node_id in sorted(lacking & leaders()):
                self._machines.start_anew(self._brokers[node_id - 1])
            self._wait(self._is_in_sync, "get back in sync")

    def _actions(self) -> dict[str, Actions]:
        """By kind, with their weights. Each seed favours some."""
        clients, machines = self._clients, self._machines
        usual: dict[str, Actions] = {
            "outage": {
                machines.fault_stop: 4,
                machines.fault_kill: 2,
                machines.fault_pause: 0.4,
                machines.fault_isolate: 0.4,
            },
            "change": {
                clients.command_reassign: 8,
                clients.command_add_partitions: 0.5,
                clients.command_delete_records: 1,
                clients.command_elect_preferred: 0.5,
                clients.command_add_voter: 0.7,
                clients.command_remove_voter: 0.7,
            },
            "reaction": {
                clients.command_cancel: 6,
                clients.command_set_min_isr: 2,
                clients.command_unregister: 1.5,
                clients.command_elect_unclean: 1,
            },
            "loss": {
                machines.fault_empty_folder: 3,
                machines.fault_earlier_disk: 2,
                machines.fault_power_cut: 1.5,
            },
            "repair": {machines.repair_all: 3, machines.repair_one: 2},
        }
        return {
            name: {one: weight * self._random.choice((0.2, 1, 2)) for one, weight in kind.items()}
            for name, kind in usual.items()
        }

    def _step(self, actions: Actions) -> None:
        for action in self._random.choices(list(actions), list(actions.values()), k=20):
            if action():
                logger.info("that was %s", action.__name__)
                break
        if self._random.random() < 0.2:  # The next step meets this one half done.
            self._world.run(0.02 * self._random.random() ** 2)
            return
        self._world.run(0.03)
        deadline_s = self._world.now_s + NOTICE_S
        while not self._has_noticed() and self._world.now_s < deadline_s:
            self._world.run(0.05)
        self._world.run(self._random.choice((0.03, 0.15, 0.4)))
        self._check_moves_finish()
        self._ledger.forget_repaired_losses()
        if self._random.random() < 0.5:
            self._machines.save_a_disk()
        if self._random.random() < 0.6:
            self._write()

    def _has_noticed(self) -> bool:
        """Whether the metadata says which brokers run; or cannot, because it has no controller."""
        unfenced = self._ledger.unfenced
        for broker in self._brokers:
            if broker.is_ready and not self._machines.is_away(broker):
                continue
            if broker.node_id in unfenced or not self._machines.is_away(broker):
                return not self._machines.has_quorum()
        return True

    def _check_moves_finish(self) -> None:
        """A move does not wait for the brokers that it leaves."""
        deadline_s = self._world.now_s + NOTICE_S
        while self._machines.has_quorum() and self._clients.voters():
            complete = [
                one
                for one in self._ledger.partitions
                if one.removing_replicas and set(one.replicas) <= {*one.isr, *one.removing_replicas}
            ]
            if not complete:
                return
            assert self._world.now_s < deadline_s, f"a complete move stays open: {complete[0]}"
            self._world.run(0.05)

    def _write(self) -> None:
        self._clients.write()
        self._world.run(0.02)

    def _wait(self, is_done: Callable[[], bool], what: str) -> None:
        deadline_s = self._world.now_s + DEADLINE_S
        while not is_done():
            assert self._world.now_s < deadline_s, f"a healthy cluster does not {what}"
            self._machines.repair_all()
            self._world.run(0.05)

    def _result_of[T](self, call: Coroutine[Any, Any, T]) -> T:
        task = self._clients.process.create_task(call)
        self._wait(task.done, "respond")
        result: T = task.result()
        return result

    def _is_in_sync(self) -> bool:
        return all(b.is_ready and not self._machines.is_away(b) for b in self._brokers) and all(
            set(one.isr) == set(one.replicas) and not is_moving(one) for one in self._undamaged()
        )

    async def _create_topic(self) -> None:
        m, factor = messages.create_topics, self._random.choice((1, 2, 2, 3))
        rows = tuple(
            m.CreatableReplicaAssignment(
                partition_index=index, broker_ids=tuple(self._random.sample(self._node_ids, factor))
            )
            for index in range(PARTITION_COUNT)
        )
        topic = m.CreatableTopic(
            name=TOPIC,
            num_partitions=-1,
            replication_factor=-1,
            assignments=rows,
            configs=(m.CreatableTopicConfig(name="retention.ms", value="-1"),),
        )
        request = m.CreateTopicsRequest(topics=(topic,))
        row = await Client(self._node_ids).call(None, CREATE_TOPICS, request, lambda r: r.topics[0])
        assert not row.error_code, row

    def _check_outcome(self) -> None:
        """Each partition takes a write, and a consumer reads up to it. Held logs get settled."""
        ledger, first = self._ledger, len(self._ledger.sent)

        def has_written() -> bool:
            self._write()
            written = {sent.partition for sent in ledger.sent[first:] if sent.offset is not None}
            return all(one.index in written for one in self._undamaged())

        self._wait(has_written, "take writes")
        self._wait(lambda: not self._holds_logs(), "settle the logs that it holds")
        self._result_of(self._read_all())
        ledger.check_disks()

    def _holds_logs(self) -> bool:
        nodes = filter(None, (broker.node for broker in self._brokers))
        held = {a.partition for node in nodes for a in node.directory.aside() if not a.is_reported}
        return any(one.index in held for one in self._undamaged())

    async def _read_all(self) -> None:
        client = Client(self._node_ids)
        for one in self._ledger.partitions:
            log = self._log_of_leader(one)
            assert log is not None, f"partition {one.index} has lost its leader"
            intact = disks.by_offset(self._brokers[one.leader - 1].files, log.directory)
            offsets = range(log.log_start_offset, log.log_end_offset)
            # After a clean stop, a broker knows of a hole only once somebody reads it.
            if log.has_damage or any(offset not in intact for offset in offsets):
                self._ledger.check_leader(one.leader, log)
            else:
                records, _ = await fetch_committed(client, one.index, log.log_start_offset)
                self._ledger.check_served(one.index, {at: n for (_, at), n in records.items()})

    def _log_of_leader(self, partition: PartitionImage) -> PartitionLog | None:
        node = None if partition.leader == NO_LEADER else self._brokers[partition.leader - 1].node
        led = node.partitions.of_topic(TOPIC).get(partition.index) if node else None
        return led.log if led else None

    def _undamaged(self) -> list[PartitionImage]:
        """Nobody can follow a leader past a hole in its log, until an operator salvages that."""
        logs = ((one, self._log_of_leader(one)) for one in self._ledger.partitions)
        return [one for one, log in logs if log is None or not log.has_damage]
