"""One seed: two groups fall behind while leaders and coordinators move, and then a disk runs short.

In every fourth seed a hold begins while a broker is cut off instead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from flowlog.broker.admin.topics import OFFSETS_TOPIC
from flowlog.broker.storage.partition_log import PartitionLog
from tests.fakes.simulated_cluster import SimulatedBroker
from tests.fakes.simulation import World
from tests.simulation.full.scenario import Scenario, logger, logs_of

from .invariants import HoldInvariants, offsets_in
from .setting import BOUND_BYTES, FLOOR_BYTES, holding_cluster
from .workload import FREE, HELD, SEGMENT_RECORDS, TABLE, TOPICS, HoldingWorkload

FAULT_COUNT: Final = 3
RETENTION_S: Final = 2
LONG_RETENTION_S: Final = 12
"""Longer than a broker needs to notice that it is cut off."""
APP, OTHER = "app", "other"


def run_seed(seed: int, *, is_verbose: bool = False) -> int:
    """Return the number of steps. Raises the first broken promise."""
    world = World(seed)
    is_cut_off = seed % 4 == 3
    retention_s = LONG_RETENTION_S if is_cut_off else RETENTION_S
    with (
        logs_of(world, is_verbose=is_verbose),
        holding_cluster(world, retention_s * 1000) as brokers,
    ):
        scenario = HoldScenario(world, brokers, retention_s)
        if is_cut_off:
            scenario.hold_while_cut_off()
        else:
            scenario.run()
    return world.step_count


class HoldScenario(Scenario):
    def __init__(self, world: World, brokers: list[SimulatedBroker], retention_s: int) -> None:
        super().__init__(world, brokers, syncs=False)
        self._retention_s = retention_s
        self._work = HoldingWorkload(self._node_ids)
        self._holds = HoldInvariants(world, self._work, retention_s)
        self._capacities: dict[SimulatedBroker, int] = {}
        """The bytes that a broker with a small disk has for the topics."""

    def run(self) -> None:
        self._begin()
        self._call(self._work.hold(APP, HELD, TABLE))
        self._call(self._work.hold(OTHER, HELD))
        writing = self._write()
        self._world.run(self._retention_s + 1)
        for _ in range(FAULT_COUNT):
            self._call(self._work.read_some(APP))
            self._call(self._work.read_some(OTHER))
            self._move(self._random.choice((HELD, TABLE, OFFSETS_TOPIC, OFFSETS_TOPIC)))
        self._stop(writing)
        self._wait(self._has_only_unread, "delete and compact what was read, or is not held")
        self._run_short()
        self._call(self._work.delete_group(APP))
        self._call(self._work.delete_group(OTHER))
        self._wait(lambda: self._has_expired(HELD), "release the holds of deleted groups")

    def hold_while_cut_off(self) -> None:
        self._begin()
        writing = self._write()
        self._world.run(1)
        self._stop(writing)
        self._wait(self._is_in_sync, "get in sync")
        self.fault_isolate(self._random.choice(self._brokers))
        self._wait(lambda: not self._is_in_sync(), "go on without a broker")
        self._call(self._work.hold(APP, HELD))
        self._world.run(self._retention_s)
        self._heal()
        self._wait(lambda: self._has_expired(FREE), "delete what is not held")

    def _begin(self) -> None:
        self._wait(lambda: all(broker.is_ready for broker in self._brokers), "start")
        self._call(self._work.create_topics())

    def _move(self, topic: str) -> None:
        """Take a topic's leader away for longer than the retention, or replace a disk."""
        broker = self._leader_of(topic)
        fault = self._random.choice(
            (
                *(self.fault_kill, self.fault_stop, self.fault_isolate, self.fault_pause),
                *(self.fault_kill_all, self.fault_power_cut, self.fault_new_disk),
            )
        )
        logger.info("%s, broker %d, which leads %s", fault.__name__, broker.node_id, topic)
        fault(broker)
        self._world.run(self._retention_s + self._random.uniform(0, 2))
        self._heal()
        self._wait(self._is_in_sync, "get back in sync")

    def _run_short(self) -> None:
        """Leave one broker, a leader or not, room for a few more records only."""
        broker = self._random.choice(self._brokers)
        logger.info("the disk of broker %d is small", broker.node_id)
        self._capacities[broker] = _used_bytes(broker) + BOUND_BYTES + 500
        first_unread = self._work.first_unread(HELD)
        writing = self._write()
        self._wait(
            lambda: all(log.log_start_offset > first_unread for log in self._logs(HELD)),
            "release a hold",
        )
        self._wait(lambda: any(topic == HELD for _, topic in _releases(broker)), "count a release")
        self._world.run(3)
        self._stop(writing)
        self._capacities.clear()
        broker.files.free = broker.files.total

    def _has_only_unread(self) -> bool:
        held, table = self._work.first_unread(HELD), self._work.first_unread(TABLE)
        return (
            self._has_expired(FREE)
            and all(log.log_start_offset > held - SEGMENT_RECORDS for log in self._logs(HELD))
            and all(_is_compacted_below(log, table) for log in self._logs(TABLE))
        )

    def _has_expired(self, topic: str) -> bool:
        end_offset = self._work.end_of(topic)
        return all(log.segments[0].base_offset >= end_offset for log in self._logs(topic))

    def _logs(self, topic: str) -> list[PartitionLog]:
        nodes = (broker.node for broker in self._brokers)
        logs = [log for node in nodes if node and (log := node.partitions.replica_log(topic, 0))]
        assert len(logs) == len(self._brokers), f"a replica of {topic} is missing"
        return logs

    def _leader_of(self, topic: str) -> SimulatedBroker:
        leaders = (one for one in self._brokers if one.node and one.node.partitions.of_topic(topic))
        return next(leaders, self._brokers[0])

    def _write(self) -> asyncio.Task[None]:
        self._work.is_writing = True
        return self._spawn(self._work.write())

    def _stop(self, writing: asyncio.Task[None]) -> None:
        self._work.is_writing = False
        self._wait(writing.done, "take all writes")

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._clients.create_task(work)
        task.add_done_callback(asyncio.Task.result)
        return task

    def _call(self, work: Coroutine[Any, Any, None]) -> None:
        self._wait(self._spawn(work).done, "respond")

    def _start(self, broker: SimulatedBroker) -> None:
        if broker.exit_error is not None:
            raise broker.exit_error
        logger.info("broker %d starts", broker.node_id)
        broker.start()
        broker.process.after_step = self._checker(broker)

    def _checker(self, broker: SimulatedBroker) -> Callable[[], None]:
        def check() -> None:
            broker.files.now_ms = broker.process.now_ms()
            if (node := broker.node) is None:
                return
            self._holds.check(node)
            if broker in self._capacities:
                free = broker.files.free = self._capacities[broker] - _used_bytes(broker)
                self._holds.was_bound_reached |= free < BOUND_BYTES
                assert free > FLOOR_BYTES + 200, f"broker {broker.node_id} has to refuse writes"

        return check


def _used_bytes(broker: SimulatedBroker) -> int:
    assert broker.node is not None
    replicas = broker.node.partitions.local_replicas()
    return sum(replica.log.size_bytes for replica in replicas if replica.topic in TOPICS)


def _releases(broker: SimulatedBroker) -> list[tuple[str, str]]:
    return [] if broker.node is None else list(broker.node.holds.release_counts)


def _is_compacted_below(log: PartitionLog, first_unread: float) -> bool:
    """Whether no more is left of the records that were read than the cleaner's ratio allows."""
    return sum(offset < first_unread for offset in offsets_in(log)) <= 3 * SEGMENT_RECORDS
