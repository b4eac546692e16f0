"""`ClusterWorld`: brokers that crash, lose power and disks, and a network that fails.

The quorum's world, with four brokers on top: voters come and go, and partitions are reassigned. `look_at`
has the invariants. One broker at a time may lose records, and only once all replicas are in sync: that
is what is promised to be survived.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any, Final

from flowlog.broker.controller.image import MetadataImage
from flowlog.broker.controller.reassignment import decide_reassignment
from flowlog.broker.raft.machine import RaftMachine
from flowlog.broker.replication.partition import Partition
from flowlog.records.batch import RecordBatchView, iter_batches
from tests.broker.raft.world import Node, World
from tests.fakes.files import MemoryFiles
from tests.simulation.broker import REPLICAS, TICK_MS, TOPIC, TOPIC_ID, Produced, SimulatedBroker

STEPS: Final = 30
NODES: Final = (1, 2, 3, 4)


class ClusterWorld(World):
    """`tell` is a whole story: faults, and then none."""

    def __init__(self, seed: int, *, machine: type[RaftMachine] = RaftMachine) -> None:
        self.image = MetadataImage()
        """All metadata that is committed."""
        self._applied = 0
        self._partition_leaders: dict[tuple[int, int], int] = {}
        self.next_sequences = [0 for _ in REPLICAS]
        """By partition: the idempotent producer's first that is not acknowledged."""
        self._committed_sequences = [0 for _ in REPLICAS]
        self.brokers: dict[int, SimulatedBroker] = {}
        self._files = {node_id: MemoryFiles() for node_id in NODES}
        self._lost: set[int] = set()
        """Who has lost records, until the controller knows that it has restarted."""
        self.committed: list[list[bytes]] = [[] for _ in REPLICAS]
        """By partition: every record that a leader called committed, by offset."""
        self._seen: dict[Partition, int] = {}
        self.acknowledged = 0
        super().__init__(seed, node_count=len(NODES), voter_count=3, machine=machine)

    # Brokers

    def start(self, node_id: int) -> None:
        if self.now_ms >= self.nodes[node_id].not_before_ms:
            self.nodes[node_id].clock_rate = self.random.uniform(0.8, 1.25)
            self.brokers[node_id] = SimulatedBroker(self, node_id, self._files[node_id])
            self._keep_busy(self.brokers[node_id])
        super().start(node_id)

    def crash(self, node_id: int) -> None:
        """The process ends; what it wrote is in the files."""
        super().crash(node_id)
        broker = self.brokers.pop(node_id, None)
        if broker is not None:
            left = MemoryFiles()
            left._root = broker.files._root
            self._files[node_id] = left

    def stop(self, node_id: int) -> None:
        """A clean shutdown that the controller does not hear of. The machine may be switched off."""
        broker = self.brokers.get(node_id)
        if broker is not None and broker.is_open:
            broker.directory.close(broker_epoch=broker.epoch)
            self.crash(node_id)
            if not any(status.is_offline for status in broker.directory.statuses()):
                self._files[node_id] = self._files[node_id].crash_clone(self.random)

    def lose_power(self, node_id: int) -> None:
        """The machine ends, and with it what was not synced."""
        if self._may_lose(node_id):
            self.crash(node_id)
            self._files[node_id] = self._files[node_id].crash_clone(self.random)

    def wipe(self, node_id: int) -> None:
        if not self._has_lost_any() and self._may_lose(node_id):
            super().wipe(node_id)
            self._files[node_id] = MemoryFiles()

    def _may_lose(self, node_id: int) -> bool:
        """Whether all copies are in sync, and nobody is still getting over a loss."""
        image = self.image
        if TOPIC not in image.topics or node_id not in image.brokers:
            return False
        has_all = all(len(p.isr) == len(p.replicas) for p in image.topics[TOPIC].partitions)
        if not has_all or self._lost:
            return False
        self._lost = {node_id}
        return True

    def fail_disk(self, broker: SimulatedBroker) -> None:
        """Writes to segments get half way and fail. A full disk heals; another error needs a restart."""
        code = self.random.choice((errno.ENOSPC, errno.EIO))

        def decide(operation: str, path: str) -> OSError | None:
            fails = operation == "write" and path.endswith(".log")
            return OSError(code, errno.errorcode[code]) if fails else None

        def restart() -> None:
            self.crash(broker.node_id)
            self.start(broker.node_id)

        broker.disk.fail_when(decide)
        repair = broker.disk.heal if code == errno.ENOSPC else restart
        self.soon(broker, repair, self.random.randrange(3_000))

    def reassign(self) -> None:
        index, replicas = self.random.randrange(len(REPLICAS)), self.random.sample(NODES, 3)

        def decide(image: MetadataImage) -> list[Any]:
            record = decide_reassignment(image, TOPIC, index, replicas)
            return [] if record is None else [record]

        for broker in self._awake():
            broker.change(decide)

    def _awake(self) -> list[SimulatedBroker]:
        return [b for n, b in self.brokers.items() if self.nodes[n].paused_until_ms <= self.now_ms]

    def _keep_busy(self, broker: SimulatedBroker) -> None:
        def tick() -> None:
            broker.tick()
            broker.look_after_brokers()
            self.look_at(broker)
            self._keep_busy(broker)

        self.soon(broker, tick, TICK_MS * (0.5 + self.random.random()))

    def soon(self, broker: SimulatedBroker, act: Callable[[], None], delay_ms: float = 0) -> None:
        """Do something later, unless the broker has died by then."""
        self._later(
            delay_ms, lambda: act() if broker.is_running else None, self.nodes[broker.node_id]
        )

    def call(
        self,
        broker: SimulatedBroker,
        receiver: int,
        handle: Callable[[SimulatedBroker, Callable[[Any], None]], None],
        hear: Callable[[Any], None],
    ) -> None:
        """A request to another broker, or to itself; either way may get lost. One answer is read."""
        is_answered = False

        def reply_to(answer: Any) -> None:
            def arrive() -> None:
                nonlocal is_answered
                if broker.is_running and not is_answered:
                    is_answered = True
                    hear(answer)

            self._carry(receiver, broker.node_id, arrive)

        def deliver() -> None:
            handle(self.brokers[receiver], reply_to)

        self._carry(broker.node_id, receiver, deliver)

    def _after(self, node: Node) -> None:
        super()._after(node)
        self._follow_truth()
        if node.machine is not None and (broker := self.brokers.get(node.key.node_id)):
            broker.follow_metadata()
            self.look_at(broker)

    # What must hold

    def _follow_truth(self) -> None:
        for _, records in self.truth[self._applied :]:
            self._applied += 1
            for record in records if type(records) is tuple else ():
                self.image.apply(record)
            self._lost = {node_id for node_id in self._lost if not self._is_registered(node_id)}
            self._check_candidates()

    def _is_registered(self, node_id: int) -> bool:
        broker = self.brokers.get(node_id)
        registered = self.image.brokers[node_id].incarnation_id
        return broker is not None and broker.incarnation_id == registered

    def _check_candidates(self) -> None:
        """Whoever may be elected has every committed record."""
        for state in self.image.topics[TOPIC].partitions if TOPIC in self.image.topics else ():
            assert not any(self.image.brokers[n].is_fenced for n in state.isr), (
                "fenced, and in sync"
            )
            assert set(state.last_known_elr) <= set(state.replicas), "waits for a former replica"
            for node_id in ({*state.isr, *state.elr} - self._lost) & self.brokers.keys():
                log = self.brokers[node_id].directory.get(TOPIC_ID, state.index)
                end_offset = 0 if log is None else log.log_end_offset
                assert end_offset >= len(self.committed[state.index]), (
                    f"broker {node_id} may lead partition {state.index}, and lacks committed records"
                )

    def look_at(self, broker: SimulatedBroker) -> None:
        """Compare what the broker calls committed with what anybody ever did."""
        for partition in broker.partitions:
            self._check_leader(broker.node_id, partition)
            seen = self._seen.get(partition, 0)
            assert partition.high_watermark >= seen, f"{partition}: the high watermark went back"
            if partition.high_watermark > seen:
                try:
                    self._compare(partition, seen)
                except OSError:
                    broker.waiting.clear()
                    return  # Its disk has failed: the next leader is compared.
                self._seen[partition] = partition.high_watermark
                self._check_candidates()
        waiting, broker.waiting = broker.waiting, []
        for one in waiting:
            if one.partition.is_committed(one.offset + 1):
                self._acknowledge(one)
            elif one.partition.is_led_here:
                broker.waiting.append(one)

    def _check_leader(self, node_id: int, partition: Partition) -> None:
        first = self._partition_leaders.setdefault(
            (partition.index, partition.leader_epoch), node_id
        )
        assert first == node_id, f"{partition} has two leaders in one epoch"
        state, replicas = self.image.topics[TOPIC].partitions[partition.index], partition.replicas
        if state.leader_epoch == partition.leader_epoch and replicas is not None:
            awaited = replicas.isr.union(replicas.proposed or ())
            assert awaited.issuperset(state.isr), f"{partition}: the controller's ISR is larger"

    def _acknowledge(self, one: Produced) -> None:
        index = one.partition.index
        batch = b"".join(self.committed[index][one.offset : one.offset + 1])
        assert batch[:-1].endswith(one.value), f"{one.partition}: acknowledged, and not committed"
        self.next_sequences[index] = max(self.next_sequences[index], one.sequence + 1)
        self.acknowledged += 1

    def _compare(self, partition: Partition, start: int) -> None:
        end, known = partition.high_watermark, self.committed[partition.index]
        found = self.values(partition, start, end)
        assert len(found) == end - start, f"{partition} has a hole"
        shared = known[start:end]
        assert found[: len(shared)] == shared, f"{partition}: a committed record has changed"
        for batch in found[len(shared) :]:
            known.append(batch)
            if (sequence := RecordBatchView(batch).base_sequence) >= 0:
                expected = self._committed_sequences[partition.index]
                assert sequence == expected, f"{partition}: sequence {sequence}, not {expected}"
                self._committed_sequences[partition.index] += 1

    @staticmethod
    def values(partition: Partition, start: int, end: int) -> list[bytes]:
        """The records of some offsets. A read ends with its segment."""
        found: list[bytes] = []
        reader = partition.log.reader
        while start < end and (data := reader.read(start, end_offset=end, max_bytes=10**9)):
            for batch in iter_batches(data):
                found.append(bytes(batch.encoded))
                start = batch.next_offset
        return found

    # A story

    def tell(self) -> None:
        """Faults under load, then none: everything has to come together again."""
        self.run(4_000)
        for _ in range(STEPS):
            for _ in range(self.random.choice((1, 1, 2, 3))):
                self.disturb()
                self.run(self.random.randrange(50))
            for _ in range(self.random.randrange(8)):
                self.produce()
                self.run(self.random.randrange(200))
            self.run(self.random.randrange(2_000))
        self.heal()
        self.run(19_000)
        for broker in self.brokers.values():  # A preferred election would fail the next write.
            broker.balanced_ms = broker.clock.monotonic_ms()
        self.run(1_000)
        before = self.acknowledged
        self.produce()
        self.run(2_000)
        assert self.acknowledged >= before + 2 * len(REPLICAS), "a healed cluster does not go on"
        for state in self.image.topics[TOPIC].partitions:
            assert len(state.isr) == len(state.replicas) == 3, f"not in sync: {state}"
            for node_id in state.replicas:
                log = self.brokers[node_id].partitions.replica_log(TOPIC, state.index)
                assert log is not None
                batches = [bytes(batch.encoded) for batch in log.reader.batches()]
                assert batches == self.committed[state.index], f"the replica on {node_id} differs"

    def produce(self) -> None:
        for broker in self._awake():
            broker.produce(next(self.appended))
            self.look_at(broker)

    def disturb(self) -> None:
        match self.random.randrange(16):
            case 0:
                self.lose_power(self.random.choice(NODES))
            case 1:
                self.lose_power(self.random.choice(NODES))
                for node_id in NODES:
                    self.crash(node_id)
            case 2:  # A new disk, and then another broker goes.
                self.wipe(self.random.choice(NODES))
                self.run(self.random.randrange(2_000))
                self.crash(self.random.choice(NODES))
            case 3:
                for node_id in NODES:
                    if self.nodes[node_id].machine is None:
                        self.start(node_id)
            case 4 | 5:
                for _ in range(self.random.randrange(1, 4)):
                    self.change_voters()
                    self.run(self.random.choice((1, 20, 500)))
            case 6:
                self.duplication = self.random.choice((0, 0.1, 0.3))
            case 7:
                node = self.nodes[self.random.choice(NODES)]
                node.paused_until_ms = self.now_ms + self.random.randrange(5_000)
            case 8 if self.brokers:
                self.fail_disk(self.random.choice(list(self.brokers.values())))
            case 9:
                self.reassign()
            case 10:
                for node_id in self.random.sample(NODES, self.random.randint(1, len(NODES))):
                    self.stop(node_id)
            case _:
                super().disturb()
