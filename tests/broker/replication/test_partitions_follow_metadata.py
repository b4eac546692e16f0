"""A broker's partitions are those that the metadata gives it, whatever came before.

Topics come, change their leaders, replicas and settings, go, and come again under their names, while
records are written. After each step, and after a restart, everything is as the image says it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any
from uuid import UUID

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from kio.schema.errors import ErrorCode

from flowlog.base.clock import SystemClock
from flowlog.broker.controller.image import (
    NO_LEADER,
    MetadataImage,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from flowlog.broker.controller.metadata_log import TOPIC, TOPIC_ID
from flowlog.broker.controller.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from flowlog.broker.replication.partition import FetchWaiter
from flowlog.broker.replication.partitions import Partitions, reconcile_logs
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.errors import KafkaError
from flowlog.records.builder import build_batch
from flowlog.records.record import Record
from tests.fakes.files import MemoryFiles

from .world import run_at_once

ME = 1
BATCH = build_batch([Record(None, b"v", (), 1)])
Key = tuple[UUID, int]
names = st.sampled_from(["clicks", "orders"])
some_replicas = st.sampled_from([(1,), (1, 2), (1, 2, 3), (2, 1), (2, 3)])
"""The first leads."""


class PartitionsOfABroker(RuleBasedStateMachine):
    """`written` has the number of records in each log that this broker should have.

    `waiting` are fetches: each with its partition, and as what this broker had it when they came.
    """

    @initialize()
    def begin(self) -> None:
        self.image = MetadataImage()
        self.files, self.clock = MemoryFiles(), SystemClock()
        self.written: dict[Key, int] = {}
        self.waiting: list[tuple[Key, object, FetchWaiter]] = []
        self.topic_count = self.life = 0
        self.open()
        metadata = self.directories.create(TOPIC, TOPIC_ID, 0, LogConfig())
        metadata.append_as_leader(BATCH, leader_epoch=0, now_ms=1)
        self.create("clicks", (1, 2), 2)
        self.create("orders", (1,), 1)
        self.register(is_this_life=True)

    def open(self) -> None:
        self.life += 1
        self.is_known = False
        """Whether the controller has heard of this life, which leads nothing before."""
        self.waiting.clear()
        self.directories = LogManager.open(
            ("/data",), node_id=ME, files=self.files, clock=self.clock
        )
        self.partitions = Partitions(
            self.image,
            self.directories,
            GroupCommit(),
            self.config_of,
            node_id=ME,
            clock=self.clock,
            min_isr=self.min_isr_of,
        )
        self.partitions.may_lead = False
        self.partitions.incarnation_id = UUID(int=self.life)
        reconcile_logs(self.image, self.directories)
        self.partitions.open_all()

    def config_of(self, topic: str) -> LogConfig:
        value = self.image.overrides(ResourceType.TOPIC, topic).get("retention.ms", "-1")
        return LogConfig(retention_ms=int(value))

    def min_isr_of(self, topic: str) -> int:
        for resource in ((ResourceType.TOPIC, topic), (ResourceType.BROKER, "")):
            if value := self.image.overrides(*resource).get("min.insync.replicas"):
                return int(value)
        return 1

    def change(self, *records: MetadataRecord) -> None:
        applied = [one for record in records for one in self.image.apply(record)]
        run_at_once(self.partitions.on_metadata(applied))

    # What can happen

    @precondition(lambda self: len(self.image.topics) < 2)
    @rule(name=names, replicas=some_replicas, count=st.integers(1, 2))
    def create(self, name: str, replicas: tuple[int, ...], count: int) -> None:
        if name in self.image.topics:
            return
        self.topic_count += 1
        topic_id = UUID(int=700 + self.topic_count)
        self.change(
            TopicRecord(name, topic_id),
            *(
                PartitionRecord(
                    partition_id=index,
                    topic_id=topic_id,
                    replicas=replicas,
                    isr=replicas,
                    leader=replicas[0],
                    leader_epoch=0,
                )
                for index in range(count)
            ),
        )

    @rule(data=st.data(), replicas=some_replicas, isr_size=st.integers(1, 3), leads=st.booleans())
    def lead(
        self, data: st.DataObject, replicas: tuple[int, ...], isr_size: int, leads: bool
    ) -> None:
        """Other replicas, another ISR, another leader, or none."""
        topic, partition = self.draw(data)
        self.change(
            PartitionChangeRecord(
                partition.index,
                topic.topic_id,
                replicas=replicas,
                isr=replicas[:isr_size],
                leader=replicas[0] if leads else NO_LEADER,
            )
        )

    @rule(data=st.data(), replicas=some_replicas, isr_size=st.integers(1, 3))
    def lead_on(self, data: st.DataObject, replicas: tuple[int, ...], isr_size: int) -> None:
        """Other replicas and another ISR, in the same leader epoch."""
        topic, partition = self.draw(data)
        if partition.leader in replicas:
            isr = sorted(replicas, key=lambda node: node != partition.leader)[:isr_size]
            self.change(
                PartitionChangeRecord(
                    partition.index, topic.topic_id, replicas=replicas, isr=tuple(isr)
                )
            )

    @rule(data=st.data())
    def write(self, data: st.DataObject) -> None:
        topic, partition = self.draw(data)
        with suppress(KafkaError):
            led = self.partitions.find(topic.name, partition.index)
            led.append(BATCH, now_ms=1)
            self.written[topic.topic_id, partition.index] += 1

    @precondition(lambda self: len(self.image.topics) == 2)
    @rule(name=names)
    def delete(self, name: str) -> None:
        if name in self.image.topics:
            self.change(RemoveTopicRecord(self.image.topics[name].topic_id))

    @rule(name=names, value=st.sampled_from([None, "5", "7"]))
    def configure(self, name: str, value: str | None) -> None:
        if name in self.image.topics:
            self.change(ConfigRecord(ResourceType.TOPIC, name, "retention.ms", value))

    @rule(name=names | st.just(""), value=st.sampled_from([None, "1", "2", "3"]))
    def require(self, name: str, value: str | None) -> None:
        """Of a topic, or of all that do not say."""
        if not name or name in self.image.topics:
            kind = ResourceType.TOPIC if name else ResourceType.BROKER
            self.change(ConfigRecord(kind, name, "min.insync.replicas", value))

    @precondition(lambda self: not self.is_known)
    @rule(is_this_life=st.booleans())
    def register(self, is_this_life: bool) -> None:
        """Records of earlier lives may come late."""
        self.is_known = self.is_known or is_this_life
        incarnation_id = UUID(int=self.life - (not is_this_life))
        self.change(
            RegisterBrokerRecord(
                broker_id=ME, incarnation_id=incarnation_id, broker_epoch=0, end_points=()
            )
        )
        for topic in self.image.topics.values():  # Whoever comes anew gets new leader epochs.
            for partition in topic.partitions:
                self.change(
                    PartitionChangeRecord(partition.index, topic.topic_id, leader=partition.leader)
                )

    @rule(is_known=st.booleans())
    def restart(self, is_known: bool) -> None:
        self.directories.close()
        self.written = {key: count for key, count in self.written.items() if count}
        self.open()
        if is_known:
            self.register(is_this_life=True)

    @rule(data=st.data())
    def fetch(self, data: st.DataObject) -> None:
        """A consumer waits for more than there will ever be."""
        topic, partition = self.draw(data)
        waiter = FetchWaiter(1 << 40)
        try:
            if self.leads(partition):
                found = self.partitions.find(topic.name, partition.index)
            else:
                found = self.partitions.follower_replica(topic.name, None, partition.index)
        except KafkaError:
            return
        if not self.leads(partition):
            by_id = self.partitions.follower_replica(None, topic.topic_id, partition.index)
            assert by_id is found
        found.watch(waiter)
        key = topic.topic_id, partition.index
        self.waiting.append((key, self.role_in(*key), waiter))

    def leads(self, partition: PartitionImage) -> bool:
        return partition.leader == ME and self.is_known

    def role_in(self, topic_id: UUID, index: int) -> object:
        """A copy is another one with each leader epoch."""
        topic = self.image.topics_by_id.get(topic_id)
        if topic is None or ME not in topic.partitions[index].replicas:
            return None
        partition = topic.partitions[index]
        return "leader" if self.leads(partition) else partition.leader_epoch

    def draw(self, data: st.DataObject) -> tuple[TopicImage, PartitionImage]:
        topic = data.draw(st.sampled_from(list(self.image.topics.values())))
        return topic, data.draw(st.sampled_from(topic.partitions))

    # What must hold

    @invariant()
    def everything_is_as_the_image_says(self) -> None:
        led, followed = {}, {}
        for topic in self.image.topics.values():
            for partition in topic.partitions:
                key = topic.topic_id, partition.index
                if ME not in partition.replicas:
                    self.written.pop(key, None)
                    continue
                self.written.setdefault(key, 0)
                (led if self.leads(partition) else followed)[key] = topic, partition
        self.written = {k: n for k, n in self.written.items() if k[0] in self.image.topics_by_id}
        assert {(one.topic_id, one.index) for one in self.partitions} == led.keys()
        assert self.partitions.followed.keys() == followed.keys()
        for name, topic_id in (("nobodys", None), (None, UUID(int=5)), (None, None)):
            with pytest.raises(KafkaError):
                self.partitions.follower_replica(name, topic_id, 0)
        assert set(self.directories.log_keys()) - {(TOPIC_ID, 0)} == self.written.keys()
        for topic, partition in led.values():
            self.check_led(topic, partition)
        for topic, partition in followed.values():
            self.check_followed(topic, partition)
        for key, count in self.written.items():
            log = self.directories.get(*key)
            assert log is not None
            assert log.log_end_offset == count

    @invariant()
    def fetches_wait_as_long_as_they_are_at_the_right_place(self) -> None:
        for key, role, waiter in self.waiting:
            assert waiter.is_awake == (self.role_in(*key) != role)
        self.waiting = [one for one in self.waiting if not one[2].is_awake]

    def check_led(self, topic: TopicImage, partition: PartitionImage) -> None:
        found = self.partitions.find(topic.name, partition.index)
        assert self.partitions.find_by_id(topic.topic_id, partition.index) is found
        assert self.partitions.of_topic(topic.name)[partition.index] is found
        assert self.partitions.replica_log(topic.name, partition.index) is found.log
        assert (found.topic, found.leader_epoch) == (topic.name, partition.leader_epoch)
        assert found.log.config == self.config_of(topic.name)
        assert (found.replicas is None) == (len(partition.replicas) == 1)
        needed = min(self.min_isr_of(topic.name), len(partition.replicas))
        assert found.lacks_replicas == (len(partition.isr) < needed)
        if found.replicas is None:
            assert found.high_watermark == found.log.log_end_offset
        else:
            assert found.replicas.isr == set(partition.isr)
            assert found.replicas.partition_epoch == partition.partition_epoch
            if partition.isr == (ME,) and not found.lacks_replicas:
                assert found.high_watermark == found.log.log_end_offset, "nobody else is waited for"
            assert found.end_offset_for(partition.leader_epoch)[0] == found.log.epochs.latest_epoch
            assert [node for node in (1, 2, 3) if found.replicas.has(node)] == sorted(
                set(partition.replicas) - {ME}
            )

    def check_followed(self, topic: TopicImage, partition: PartitionImage) -> None:
        found = self.partitions.followed[topic.topic_id, partition.index]
        leader = NO_LEADER if partition.leader == ME else partition.leader
        assert (found.leader, found.leader_epoch) == (leader, partition.leader_epoch)
        assert found.log.config == self.config_of(topic.name)
        assert self.partitions.replica_log(topic.name, partition.index) is found.log
        with pytest.raises(KafkaError) as refused:
            self.partitions.find(topic.name, partition.index)
        assert refused.value.error_code is ErrorCode.not_leader_or_follower
        with pytest.raises(KafkaError) as refused:
            self.partitions.find_by_id(topic.topic_id, partition.index)
        assert refused.value.error_code is ErrorCode.not_leader_or_follower


@pytest.mark.thorough
def test_a_broker_has_the_partitions_that_the_metadata_gives_it() -> None:
    quick = settings(
        max_examples=50,
        stateful_step_count=20,
        deadline=None,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(PartitionsOfABroker, settings=quick)


class InTurn(PartitionsOfABroker):
    """What happens, happens to one partition, until another one has its `turn`."""

    turn = 0

    def draw(self, data: object) -> tuple[TopicImage, PartitionImage]:
        every = [(topic, one) for topic in self.image.topics.values() for one in topic.partitions]
        return every[self.turn % len(every)]


def broker_in_turn() -> tuple[Any, list[Callable[[], None]]]:
    """A broker, and all that can happen to it."""
    broker: Any = InTurn()
    broker.begin()
    moves = [((1, 2, 3), 2), ((2, 1), 1), ((2, 3), 2), ((1,), 1), ((1, 2), 1), ((2, 1), 2)]
    return broker, [
        *(partial(broker.lead, None, *move, leads) for leads in (True, False) for move in moves),
        partial(broker.configure, "clicks", "5"),
        partial(broker.configure, "clicks", None),
        *(partial(broker.require, name, value) for name in ("", "clicks") for value in "31"),
        *(partial(broker.lead_on, None, *move) for move in moves),
        partial(broker.write, None),
        partial(broker.fetch, None),
        partial(broker.restart, is_known=True),
    ]


def test_each_thing_that_can_happen() -> None:
    """The same in a moment, and always in this order."""
    broker, steps = broker_in_turn()
    for step in steps:
        broker.turn += 1
        step()
        broker.everything_is_as_the_image_says()
        broker.fetches_wait_as_long_as_they_are_at_the_right_place()


@pytest.mark.thorough
def test_each_thing_that_can_happen_after_each_other_one() -> None:
    broker, steps = broker_in_turn()
    for first in steps:
        for second in steps:
            broker.turn += 1
            for step in (first, partial(broker.fetch, None), second):
                step()
                broker.everything_is_as_the_image_says()
                broker.fetches_wait_as_long_as_they_are_at_the_right_place()
        for name in ("clicks", "orders"):
            broker.delete(name)
            broker.everything_is_as_the_image_says()
            broker.create(name, (1, 2), 2)
            broker.everything_is_as_the_image_says()
