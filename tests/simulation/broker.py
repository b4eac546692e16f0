"""`SimulatedBroker`: one life of a broker in the simulated cluster.

The real cores and the real `Partitions` on files in memory; what their shells do with sockets and tasks
is a few lines here. The metadata log is the world's own.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.broker.controller.brokers import (
    BrokerSessions,
    Heartbeat,
    Registration,
    decide_heartbeat,
    decide_registration,
    fence,
)
from flowlog.broker.controller.control_records import KRaftVoters
from flowlog.broker.controller.image import FEATURES, MetadataImage, ResourceType, newest_levels
from flowlog.broker.controller.leadership import (
    MIN_ISR,
    IsrRequest,
    can_lead,
    candidates_of,
    decide_isr,
    headless,
    lead_with_longest,
    prefer_first_replicas,
)
from flowlog.broker.controller.metadata_log import TOPIC as METADATA
from flowlog.broker.controller.metadata_log import TOPIC_ID as METADATA_ID
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    ConfigRecord,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    TopicRecord,
)
from flowlog.broker.handlers.common.replica_fetch import fetch_for_follower
from flowlog.broker.raft.machine import Position, RaftMachine
from flowlog.broker.replication.fetcher import ReplicaFetcher
from flowlog.broker.replication.partition import Partition
from flowlog.broker.replication.partitions import Followed, Partitions, reconcile_logs
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from flowlog.wire.fetch import FetchPartition, FetchRequest, FetchTopic
from tests.fakes.faulty_files import FaultyFiles
from tests.fakes.files import MemoryFiles

if TYPE_CHECKING:
    from tests.simulation.cluster import ClusterWorld

TOPIC: Final = "numbers"
TOPIC_ID: Final = UUID(int=1 << 70)
REPLICAS: Final = ((1, 2, 3), (2, 3, 1))
MIN_IN_SYNC: Final = 2
SESSION_MS: Final = 1_500
LAG_MAX_MS: Final = 1_000
HEARTBEAT_MS: Final = 300
DAY_MS: Final = 86_400_000
PRODUCER_ID: Final = 7
TICK_MS: Final = 100
CALL_MS: Final = 1_000
"""After that an answer is not waited for any more."""

Answer = Callable[[ErrorCode], None]
Decide = Callable[[MetadataImage], Sequence[MetadataRecord]]
GROUP_COMMIT: Final = GroupCommit()
FEATURE_RANGES: Final = tuple(
    FeatureRange(f.name, f.min_level, f.max_level) for f in FEATURES.values()
)


def finish(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run what does not wait here, though it could."""
    try:
        coroutine.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("it waits")


def ignore(error: ErrorCode) -> None:
    """Nobody wants to know."""


@dataclass(slots=True)
class Produced:
    """A record that a client waits for."""

    partition: Partition
    offset: int
    value: bytes
    sequence: int


class SkewedClock:
    """Runs at its node's rate. The wall clock is off by up to a day."""

    def __init__(self, world: ClusterWorld, node_id: int) -> None:
        self._world, self._node = world, world.nodes[node_id]
        self._start_ms = 1_700_000_000_000 + world.random.randint(-DAY_MS, DAY_MS)

    def now_ms(self) -> int:
        return self._start_ms + self.monotonic_ms()

    def monotonic_ms(self) -> int:
        return int(self._world.time_of(self._node))


class SimulatedBroker:
    """Made at each start; `is_running` until it dies."""

    def __init__(self, world: ClusterWorld, node_id: int, files: MemoryFiles) -> None:
        self.world, self.node_id, self.files = world, node_id, files
        self.disk = FaultyFiles(files)
        self.clock = SkewedClock(world, node_id)
        self.image = MetadataImage()
        self.applied = 0
        self.is_open = False
        """The metadata has been read up to the present leader's epoch."""
        self.epoch = -1
        self.incarnation_id = UUID(int=world.random.getrandbits(120))
        self.directory = LogManager.open(
            ["/data"], node_id=node_id, cluster_id="c", files=self.disk, clock=self.clock
        )
        metadata = self.directory.get(METADATA_ID, 0) or self.directory.create(
            METADATA, METADATA_ID, 0
        )
        metadata.segments.active.log.ensure_created()  # A folder without one is refused.
        metadata.flush()
        self.partitions = Partitions(
            self.image,
            self.directory,
            GROUP_COMMIT,
            lambda _: LogConfig(),
            node_id=node_id,
            clock=self.clock,
            min_isr=lambda _: MIN_IN_SYNC,
        )
        self.partitions.may_lead = False
        self.partitions.incarnation_id = self.incarnation_id
        self.fetcher = ReplicaFetcher(
            node_id,
            self.partitions,
            broker_epoch=lambda: self.epoch,
            address_of=lambda _: None,
            group_commit=GROUP_COMMIT,
            clock=self.clock,
        )
        self.waiting: list[Produced] = []
        self._busy_until_ms: dict[str, float] = {}
        self._fetches: dict[int, FetchRequest] = {}
        self._changes: deque[tuple[Decide, Answer]] = deque()
        self._writing: tuple[int, Answer] | None = None
        self._sessions = BrokerSessions(SESSION_MS)
        self._led_epoch = -1
        self.balanced_ms = self.clock.monotonic_ms()

    @property
    def machine(self) -> RaftMachine:
        machine = self.world.nodes[self.node_id].machine
        assert machine is not None
        return machine

    @property
    def is_running(self) -> bool:
        return self.world.brokers.get(self.node_id) is self

    # The metadata

    def follow_metadata(self) -> None:
        """Apply what is committed; open the partitions once it is all here."""
        entries = self.world.nodes[self.node_id].log.entries
        while self.applied < self.machine.high_watermark:
            epoch, records = entries[self.applied]
            self.applied += 1
            self._apply(() if isinstance(records, KRaftVoters) else records or ())
            if not self.is_open and self.machine.has_caught_up(Position(epoch, self.applied)):
                reconcile_logs(self.image, self.directory)
                self.partitions.open_all()
                self.is_open = True
        if self._writing is not None:
            end_offset, answer = self._writing
            if self.applied >= end_offset or not self.is_active:
                self._writing = None
                answer(ErrorCode.none if self.is_active else ErrorCode.not_controller)
        if self._writing is None and self._changes:
            self.world.soon(self, self._write_next)

    def _apply(self, records: Sequence[MetadataRecord]) -> None:
        if not records:
            self.image.offset += 1
        applied = [one for record in records for one in self.image.apply(record)]
        if self.is_open and applied:
            finish(self.partitions.on_metadata(applied))
            self.world.look_at(self)

    # The active controller

    @property
    def is_active(self) -> bool:
        machine = self.machine
        return machine.is_leader and self.applied > machine.epoch_start_offset

    def change(self, decide: Decide, answer: Answer = ignore) -> None:
        """One change at a time, each decided on what the one before has made."""
        self._changes.append((decide, answer))
        if self._writing is None:
            self._write_next()

    def _write_next(self) -> None:
        while self._changes and self._writing is None:
            decide, answer = self._changes.popleft()
            if not self.is_active:
                answer(ErrorCode.not_controller)
                continue
            try:
                records = tuple(decide(self.image))
            except KafkaError as error:
                answer(error.error_code)
                continue
            if not records:
                answer(ErrorCode.none)
                continue
            node = self.world.nodes[self.node_id]
            self._writing = self.world.write(node, self.machine, records), answer

    def look_after_brokers(self) -> None:
        """What the active controller does every so often."""
        if not self.is_active:
            return
        now_ms = self.clock.monotonic_ms()
        if self._led_epoch != self.machine.epoch:
            self._led_epoch = self.machine.epoch
            self._sessions.begin(self.image, now_ms)
        self.change(_make_topic)
        for node_id in self._sessions.overdue(self.image, now_ms):
            self.change(partial(self._fence_if_overdue, node_id))
        if headless(self.image):
            self._search_leaders()
        elif now_ms - self.balanced_ms > 5_000:
            self.balanced_ms = now_ms
            self.change(prefer_first_replicas)

    def _fence_if_overdue(self, node_id: int, image: MetadataImage) -> list[MetadataRecord]:
        is_overdue = node_id in self._sessions.overdue(image, self.clock.monotonic_ms())
        return list(fence(image, node_id)) if is_overdue else []

    def _search_leaders(self) -> None:
        found = headless(self.image)
        ends: dict[int, dict[int, tuple[int, int]]] = {}

        def lead(image: MetadataImage) -> list[PartitionChangeRecord]:
            records = (
                lead_with_longest(image, TOPIC_ID, index, known) for index, known in ends.items()
            )
            return [record for record in records if record is not None]

        def ask(node_id: int) -> None:
            def hear(told: dict[int, tuple[int, int]]) -> None:
                for index, end in told.items():
                    ends.setdefault(index, {})[node_id] = end
                self.change(lead)

            self.world.call(self, node_id, lambda other, reply: reply(other.ends()), hear)

        for node_id in {
            node for _, partition in found for node in candidates_of(self.image, partition)
        }:
            if can_lead(self.image, node_id):
                ask(node_id)

    def ends(self) -> dict[int, tuple[int, int]]:
        """Where the copies here end: epoch and offset."""
        copies = {
            index: self.partitions.replica_log(TOPIC, index) for index in range(len(REPLICAS))
        }
        return {
            index: (log.epochs.latest_epoch, log.log_end_offset)
            for index, log in copies.items()
            if log is not None
        }

    def on_registration(self, wish: Registration, reply: Callable[[Any], None]) -> None:
        def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
            is_live = self._sessions.is_live(wish.node_id, self.clock.monotonic_ms())
            return decide_registration(image, wish, is_live=is_live)

        def answer(error: ErrorCode) -> None:
            if error is ErrorCode.none:
                self._sessions.touch(wish.node_id, self.clock.monotonic_ms())
                reply((error, self.image.brokers[wish.node_id].epoch))
            else:
                reply((error, -1))

        self.change(decide, answer)

    def on_heartbeat(self, heartbeat: Heartbeat, reply: Callable[[Any], None]) -> None:
        def answer(error: ErrorCode) -> None:
            if error is ErrorCode.none:
                self._sessions.touch(heartbeat.node_id, self.clock.monotonic_ms())
            reply(error)

        self.change(lambda image: decide_heartbeat(image, heartbeat)[0], answer)

    def on_proposal(
        self, index: int, request: IsrRequest, broker_epoch: int, reply: Callable[[Any], None]
    ) -> None:
        refusals = []

        def decide(image: MetadataImage) -> Sequence[MetadataRecord]:
            if image.brokers[request.leader].epoch != broker_epoch:
                raise KafkaError(ErrorCode.stale_broker_epoch)
            decided = decide_isr(image, TOPIC_ID, index, request)
            if isinstance(decided, ErrorCode):
                refusals.append(decided)
            return [decided] if isinstance(decided, PartitionChangeRecord) else []

        def answer(error: ErrorCode) -> None:
            if error is not ErrorCode.none:
                reply((error, -1))
                return
            [refusal] = refusals or [ErrorCode.none]
            reply((refusal, self.image.topics[TOPIC].partitions[index].partition_epoch))

        self.change(decide, answer)

    # One of the brokers

    def tick(self) -> None:
        """What a broker's own tasks do."""
        if not self.is_open:
            return
        if self.epoch < 0:
            self._register()
        elif self._may_call("heartbeat", HEARTBEAT_MS):
            heartbeat = Heartbeat(self.node_id, self.epoch, self.image.offset - 1)
            self._ask_controller(lambda it, reply: it.on_heartbeat(heartbeat, reply), self._on_beat)
        for partition in tuple(self.partitions):
            self._propose(partition)
        for leader in {followed.leader for followed in self.partitions.followed.values()}:
            if leader > 0 and self._may_call(f"fetch {leader}", CALL_MS):
                self._fetch(leader)

    def _may_call(self, what: str, for_ms: float) -> bool:
        now_ms = self.clock.monotonic_ms()
        if self._busy_until_ms.get(what, 0) > now_ms:
            return False
        self._busy_until_ms[what] = now_ms + for_ms
        return True

    def _ask_controller(
        self, handle: Callable[[SimulatedBroker, Any], None], hear: Callable[[Any], None]
    ) -> None:
        if self.machine.leader_id > 0:
            self.world.call(self, self.machine.leader_id, handle, hear)

    def _register(self) -> None:
        if not self._may_call("register", CALL_MS):
            return
        wish = Registration(
            self.node_id,
            "c",
            self.incarnation_id,
            (BrokerEndpoint("PLAINTEXT", "localhost", 9000 + self.node_id),),
            FEATURE_RANGES,
            None,
            self.directory.directory_ids,
            self.directory.previous_broker_epoch,
        )

        def hear(told: tuple[ErrorCode, int]) -> None:
            self._busy_until_ms["register"] = 0
            if self.epoch < 0:
                self.epoch = told[1]

        self._ask_controller(lambda it, reply: it.on_registration(wish, reply), hear)

    def _on_beat(self, error: ErrorCode) -> None:
        if error is ErrorCode.stale_broker_epoch:
            self.epoch, self.incarnation_id = -1, UUID(int=self.world.random.getrandbits(120))

    def _propose(self, partition: Partition) -> None:
        replicas = partition.replicas
        assert replicas is not None
        isr = replicas.propose(
            partition.log.log_end_offset,
            partition.high_watermark,
            self.clock.monotonic_ms(),
            lag_max_ms=LAG_MAX_MS,
            may_join=lambda node, epoch: (
                can_lead(self.image, node) and self.image.brokers[node].epoch == epoch
            ),
        )
        if isr is None:
            return
        epochs = {node: replicas.broker_epoch_of(node) for node in sorted(isr)}
        epochs[self.node_id] = broker_epoch = self.epoch
        request = IsrRequest(
            self.node_id, partition.leader_epoch, replicas.partition_epoch, tuple(epochs.items())
        )
        is_waiting = True

        def hear(told: tuple[ErrorCode, int]) -> None:
            nonlocal is_waiting
            if not is_waiting:
                return
            is_waiting = False
            error, partition_epoch = told
            if error in (ErrorCode.ineligible_replica, ErrorCode.invalid_request) or (
                error is ErrorCode.none and partition_epoch <= replicas.partition_epoch
            ):
                replicas.refused()
            elif error is not ErrorCode.none:
                replicas.unanswered()

        timeout_ms = self.world.random.randrange(CALL_MS)
        self.world.soon(self, lambda: hear((ErrorCode.request_timed_out, -1)), timeout_ms)
        self._ask_controller(
            lambda it, reply: it.on_proposal(partition.index, request, broker_epoch, reply), hear
        )

    # Copies

    def _fetch(self, leader: int) -> None:
        wanted = [one for one in self.partitions.followed.values() if one.leader == leader]
        epochs = {one.index: one.leader_epoch for one in wanted}
        request = FetchRequest(self.node_id, 0, 0, 10**6, 0, replica_epoch=self.epoch)
        rows = [
            FetchPartition(
                one.index,
                one.leader_epoch,
                one.log.log_end_offset,
                one.log.epochs.latest_epoch if one.log.epochs.entries else -1,
                one.log.log_start_offset,
                10**6,
            )
            for one in wanted
        ]

        self._fetches[leader] = request

        def hear(told: list[Any]) -> None:
            if self._fetches[leader] is not request:
                return  # It timed out, and its connection was closed.
            self._busy_until_ms[f"fetch {leader}"] = 0
            for row in told:
                followed = self.partitions.followed.get((TOPIC_ID, row.index))
                if followed is not None and followed.leader_epoch == epochs[row.index]:
                    self._take(followed, row, leader)

        self.world.call(self, leader, lambda it, reply: reply(it.on_fetch(request, rows)), hear)

    def on_fetch(self, request: FetchRequest, rows: Sequence[FetchPartition]) -> list[Any]:
        """What this leader says to a follower."""
        services = SimpleNamespace(
            metadata=self.image, clock=self.clock, partitions=self.partitions
        )
        no_throttle = SimpleNamespace(applies_to=lambda *_: False)
        client = SimpleNamespace(follower_session=None)
        context: Any = SimpleNamespace(
            services=services, client=client, cluster=SimpleNamespace(leader_throttle=no_throttle)
        )
        request.topics = [FetchTopic(None, TOPIC_ID, list(rows))]
        topics = fetch_for_follower(request, context, lambda topics, _: topics)
        client.follower_session.close()
        assert isinstance(topics, list), "it does not wait"
        answers = [row for topic in topics for row in topic.partitions]
        self.world.look_at(self)
        return answers

    def _take(self, followed: Followed, row: Any, leader: int) -> None:
        peer: Any = SimpleNamespace(call=lambda *_, **__: self._offset_of(followed, leader))
        try:
            if row.error_code == ErrorCode.offset_out_of_range:
                finish(self.fetcher.handle_out_of_range(peer, followed))
            else:
                self.fetcher.take(followed, row)
        except KafkaError, OSError:
            return

    async def _offset_of(self, followed: Followed, leader: int) -> Any:
        """Where the leader's log ends; nothing is ever deleted at its start."""
        there = self.world.brokers.get(leader)
        log = None if there is None else there.partitions.replica_log(TOPIC, followed.index)
        if log is None:
            raise KafkaError(ErrorCode.not_leader_or_follower)
        row = SimpleNamespace(error_code=0, offset=log.log_end_offset)
        return SimpleNamespace(topics=[SimpleNamespace(partitions=[row])])

    # Clients

    def produce(self, value: int) -> None:
        """Clients write to every partition that this broker thinks it leads.

        One sends each record once. An idempotent one repeats its record until it is acknowledged.
        """
        for partition in tuple(self.partitions):
            if not partition.lacks_replicas:
                self._append(partition, b"record %d" % value)
                sequence = self.world.next_sequences[partition.index]
                self._append(partition, b"sequence %d" % sequence, sequence)

    def _append(self, partition: Partition, value: bytes, sequence: int = -1) -> None:
        producer_id, epoch = (-1, -1) if sequence < 0 else (PRODUCER_ID, 0)
        records = [Record(None, value, timestamp_ms=1)]
        batch = build_batch(
            records, producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence
        )
        try:
            result = partition.append(batch, now_ms=self.clock.now_ms())
        except KafkaError, OSError:
            return
        self.waiting.append(Produced(partition, result.last_offset, value, sequence))


def _make_topic(image: MetadataImage) -> Sequence[MetadataRecord]:
    if TOPIC in image.topics or not all(can_lead(image, node) for node in (1, 2, 3)):
        return [] if image.features else newest_levels()
    return [
        ConfigRecord(ResourceType.BROKER, "", MIN_ISR, str(MIN_IN_SYNC)),
        TopicRecord(TOPIC, TOPIC_ID),
        *(
            PartitionRecord(
                partition_id=index,
                topic_id=TOPIC_ID,
                replicas=replicas,
                isr=replicas,
                leader=replicas[0],
                leader_epoch=0,
            )
            for index, replicas in enumerate(REPLICAS)
        ),
    ]
