"""One seed: faults of the store and of brokers under load, and then one way of deleting records.

Every fourth seed has unclean elections instead. They lose records, so it has weaker promises.
"""

from __future__ import annotations

import asyncio
import errno
import random
from collections.abc import Coroutine, Iterator, Sequence
from typing import Any, Final

from flowlog.broker.node import Node
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.tiering.segment_objects import DATA
from flowlog.records.batch import RecordBatchView
from tests.fakes.object_store import FAULTS, SimulatedStore
from tests.fakes.simulated_cluster import SimulatedBroker
from tests.fakes.simulation import World
from tests.simulation.full.backups import Site
from tests.simulation.full.client import PARTITIONS, TOPIC, TRIMMED, Client
from tests.simulation.full.invariants import Invariants
from tests.simulation.full.last_copy import log_of, partition_of
from tests.simulation.full.scenario import Scenario, logger, logs_of
from tests.simulation.full.workload import Workload, fetch_committed

from .audit import Audit, folder_of
from .setting import OFF, ON, SMALL, configure, delete_topic, tiered_cluster

FAULT_COUNT: Final = 3
RETENTION_BYTES: Final = 600


def run_seed(seed: int, *, is_verbose: bool = False) -> int:
    """Return the number of steps. Raises the first broken promise."""
    world = World(seed)
    with logs_of(world, is_verbose=is_verbose):
        if seed % 4 == 3:
            with tiered_cluster(world, {}, count=4, voter_count=1) as (brokers, store):
                run_unclean_elections(Site(world, brokers), store)
        else:
            with tiered_cluster(world, {"broker.session.timeout.ms": "2000"}) as (brokers, store):
                TieredScenario(world, brokers, store).run()
    return world.step_count


def disturb(store: SimulatedStore, rng: random.Random) -> None:
    """Give the store new faults."""
    rate, hang_rate = rng.choice((0, 0.1, 0.1, 0.3, 1)), rng.choice((0, 0, 0.02, 0.2))
    logger.info("the store fails %.0f%% and hangs %.0f%% of calls", 100 * rate, 100 * hang_rate)
    if rng.random() < 0.6:
        store.heal()
    store.fault_of = lambda *_: rng.choice(FAULTS) if rng.random() < rate else None
    store.hangs = lambda _: rng.random() < hang_rate
    store.delay_max_s = rng.choice((0.01, 0.1, 1))


class TieredWorkload(Workload):
    def _jobs(self) -> Sequence[Coroutine[Any, Any, None]]:
        return *map(self._produce, PARTITIONS), self._transact(), self._trim(20), self._reread()

    async def _reread(self) -> None:
        client = Client(self._node_ids)
        while await self._pause():
            place = random.choice([(0, 0), *self._acknowledged])
            records, next_offset = await fetch_committed(client, *place)
            self._note_seen(records)
            is_passed = next_offset > place[1] and place in self._acknowledged
            assert place in records or not is_passed, f"a reader skips {place}"


class TieredInvariants(Invariants):
    """To save time, it checks only the starts of tiered logs, and only every few steps."""

    def __init__(self, audit: Audit) -> None:
        super().__init__()
        self.keeps_all = True
        self._step_count = 0
        self._audit = audit
        self._starts: dict[PartitionLog, tuple[int, int]] = {}

    def check(self, node: Node | None) -> None:
        self._step_count += 1
        if node is None or not self.keeps_all or self._step_count % 16:
            return
        for replica in node.partitions.local_replicas():
            log = replica.log
            if replica.topic == TOPIC:
                starts = log.log_start_offset, log.segments[0].base_offset
                if self._starts.get(log) != starts:
                    self._starts[log] = starts
                    self._check_starts(log)

    def _check_starts(self, log: PartitionLog) -> None:
        assert log.partition == TRIMMED or not log.log_start_offset, f"the start of {log} has moved"
        head = self._audit.head(folder_of(log))
        is_covered = log.local_start_offset <= max(head.end_offset, head.deleted_below)
        assert is_covered or not log.has_remote_part, f"{log} has deleted what is not in the store"


class TieredScenario(Scenario):
    skews_ms = (0, 0, 2_000)  # With a day, records would not expire within a seed.
    _invariants: TieredInvariants

    def __init__(self, world: World, brokers: list[SimulatedBroker], store: SimulatedStore) -> None:
        super().__init__(world, brokers, syncs=False)
        self._store, self._audit = store, Audit(store)
        self._invariants = TieredInvariants(self._audit)
        self._is_turned_on_later = self._random.random() < 0.25
        local = self._random.choice(
            ({}, {"local.retention.bytes": "400"}, {"local.retention.ms": "500"})
        )
        settings = {**SMALL, **local, **({} if self._is_turned_on_later else ON)}
        self._workload = TieredWorkload(self._node_ids, settings)

    def run(self) -> None:
        self._wait(lambda: all(broker.is_ready for broker in self._brokers), "start")
        work = self._spawn(self._workload.run())
        self._wait(lambda: self._workload.progress.total() > 15, "serve")
        if self._is_turned_on_later:
            self._call(configure(Client(self._node_ids), ON))
        self._inject(FAULT_COUNT)
        self._workload.is_stopping = True
        self._wait(work.done, "serve all records")
        self._settle()
        assert self._audit.recorded, "nothing was uploaded"
        self._invariants.keeps_all = False
        endings = self._end_by_size, self._end_by_age, self._turn_off, self._delete_topic
        disturb(self._store, self._random)
        self._random.choice(endings)()

    def _inject(self, count: int) -> None:
        faults = (
            *(self.fault_kill, self.fault_stop, self.fault_power_cut, self.fault_kill_all),
            *(self.fault_new_disk, self.fault_new_disk, self.fault_old_backup),
            *(self.fault_isolate, self.fault_disk_errors, self._pause, self._die_on_disk),
        )
        for fault in self._random.choices(faults, k=count):
            disturb(self._store, self._random)
            self._world.run(self._random.random())
            broker = self._random.choice(self._brokers)
            logger.info("%s, broker %d", fault.__name__, broker.node_id)
            if self._unreliable.is_ready and not self._backups:
                self._backups.append(self._unreliable.back_up())
            fault(broker)
            self._world.run(4 * self._random.random() ** 2)
            self._heal()
            self._start_all()
        self._world.run(self._random.random())
        self._store.heal()

    def _pause(self, broker: SimulatedBroker) -> None:
        broker.process.paused_until_s = self._world.now_s + self._random.uniform(2, 4)

    def _die_on_disk(self, broker: SimulatedBroker) -> None:
        """The disk takes a few more changes of names, so the broker dies in the middle of its work."""
        left = self._random.randrange(20)

        def decide(operation: str, _: str) -> OSError | None:
            nonlocal left
            left -= operation in ("rename", "remove")
            if left >= 0:
                return None
            if broker.process is process:
                broker.kill()
            return OSError(errno.EIO, "the broker is dead")

        self._failed_disks.append(process := broker.process)
        broker.files.fail_when(decide)

    def _spawn(self, call: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._clients.create_task(call)
        task.add_done_callback(asyncio.Task.result)
        return task

    def _call(self, call: Coroutine[Any, Any, None]) -> None:
        self._wait(self._spawn(call).done, "respond")

    def _logs(self, index: int | None = None) -> list[PartitionLog]:
        nodes = filter(None, (broker.node for broker in self._brokers))
        replicas = (one for node in nodes for one in node.partitions.local_replicas())
        return [one.log for one in replicas if one.topic == TOPIC and index in (None, one.index)]

    def _settle(self) -> None:
        self._wait(lambda: not self._store.late_count, "get its late requests")
        self._wait(self._is_in_sync, "get back in sync")
        self._wait(lambda: all(map(self._is_tidy, self._logs())), "upload and delete segments")
        self._wait(lambda: not self._audit.strays(), "delete stray objects")
        for index in range(TRIMMED + 1):
            logs = self._logs(index)
            assert not self._audit.aside(folder_of(logs[0])), "set aside after clean elections"
            if self._invariants.keeps_all and index != TRIMMED:
                check_replicas(logs, self._audit)

    def _is_tidy(self, log: PartitionLog) -> bool:
        entries = self._audit.entries(folder_of(log))
        if not log.config.remote_storage_enable:
            return not entries and not log.is_tiered
        start_offset = min(one.log_start_offset for one in self._logs(log.partition))
        is_trimmed = not entries or entries[0].end_offset > start_offset
        return is_trimmed and log.size_bytes <= 400 + 2 * log.config.segment_bytes

    # Endings

    def _end_by_size(self) -> None:
        def sizes() -> Iterator[int]:
            for index in PARTITIONS:
                log = min(self._logs(index), key=lambda one: one.log_start_offset)
                yield sum(batch.size_bytes for batch in self._audit.batches(log))

        before = list(sizes())
        self._call(configure(Client(self._node_ids), {"retention.bytes": str(RETENTION_BYTES)}))
        self._inject(1)
        self._settle()
        self._wait(lambda: max(sizes()) < RETENTION_BYTES + 220, "apply retention.bytes")
        self._settle()
        for size, old in zip(sizes(), before, strict=True):
            assert size >= min(old, RETENTION_BYTES), f"retention has left only {size} bytes"

    def _end_by_age(self) -> None:
        self._call(configure(Client(self._node_ids), {"retention.ms": "500"}))
        self._inject(1)
        self._settle()
        self._wait(
            lambda: not any("." in path for path in self._store.objects), "apply retention.ms"
        )

    def _turn_off(self) -> None:
        self._call(configure(Client(self._node_ids), OFF))
        self._inject(1)
        if self._random.random() < 0.5:
            self._call(configure(Client(self._node_ids), ON))
        self._settle()
        self._wait(self._leaders_are_whole, "serve all records from the log start")

    def _leaders_are_whole(self) -> bool:
        nodes = filter(None, (broker.node for broker in self._brokers))
        logs = [one.log for node in nodes for one in node.partitions.of_topic(TOPIC).values()]
        return len(logs) > TRIMMED and all(_is_whole(log, self._audit.batches(log)) for log in logs)

    def _delete_topic(self) -> None:
        store = self._store
        store.after_change = bool
        self._call(delete_topic(Client(self._node_ids)))
        self._inject(1)
        self._world.run(0.1)  # The calls that hung arrive.
        self._wait(lambda: not store.late_count and len(store.objects) == 1, "delete the objects")


def _is_whole(log: PartitionLog, batches: list[RecordBatchView]) -> bool:
    offsets = [batch.base_offset for batch in batches]
    return offsets == list(range(log.log_start_offset, log.log_end_offset))


def check_replicas(logs: Sequence[PartitionLog], audit: Audit) -> None:
    """Each replica has every offset once, and the same epochs and producers as the others."""
    states = set()
    for log in logs:
        batches = audit.batches(log)
        assert _is_whole(log, batches), f"{log} has a gap"
        for batch in batches:
            epoch = log.epochs.epoch_for_offset(batch.base_offset)
            assert batch.leader_epoch == epoch, f"{log} has another epoch at {batch.base_offset}"
        producers = {one.producer_id for one in log.producers}
        assert producers >= {one.producer_id for one in batches} - {-1}, f"{log} lacks a producer"
        states.add(tuple(batch.crc for batch in batches))
    longest = max(states, key=len)
    assert all(one == longest[: len(one)] for one in states), "the replicas differ"


def run_unclean_elections(site: Site, store: SimulatedStore) -> None:
    """Replicas lead in turn without hearing of each other. One history results, and no object is lost."""
    rng, audit, replicas = site.world.random, Audit(store), site.brokers[1:]
    site.start(*site.brokers)
    unclean = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    local = rng.choice(({}, {"local.retention.ms": "300"}))
    site.create_topic(2, 3, 4, settings={**SMALL, **ON, **unclean, **local})
    for turn in range(5):
        stopped = [broker for broker in replicas if not broker.process.is_alive]
        running = [rng.choice(stopped or replicas)] if turn else replicas
        if turn and rng.random() < 0.25:
            running = rng.sample(replicas, 2)
        logger.info("only brokers %s run", [broker.node_id for broker in running])
        for broker in replicas:
            if broker not in running and broker.process.is_alive:
                site.stop(broker)
        site.start(*running)
        disturb(store, rng) if rng.random() < 0.4 else store.heal()
        for _ in range(rng.randrange(12)):
            site.write()
            site.world.run(0.4 * rng.random() ** 4)
        site.world.run(1.5 * rng.random())
    store.heal()
    site.start(*replicas)
    site.write()
    site.wait(lambda: len(partition_of(site).isr) == 3, "get back in sync")
    site.world.run(1)
    site.wait(lambda: not store.late_count and not audit.strays(), "delete stray objects")
    logs = [log_of(broker) for broker in replicas]
    assert not any(log.log_start_offset for log in logs), "the log start has moved"
    check_replicas(logs, audit)
    assert all(stem + DATA in store.objects for stem in audit.recorded), "records are destroyed"
