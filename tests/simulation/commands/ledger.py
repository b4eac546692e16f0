"""The acknowledged records, what has happened to them, and the two rules.

1. A record that a disk still has is not destroyed, unless DeleteRecords asked for that.
   It may be set aside.
2. A record stays in the log that its partition's leader serves, unless `Ledger._is_excused`.
"""

from __future__ import annotations

import enum
import logging
import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from uuid import UUID

from flowlog.broker.controller.image import NO_LEADER, MetadataImage, PartitionImage
from flowlog.broker.controller.leadership import rules_of
from flowlog.broker.node import Node
from flowlog.broker.storage.partition_log import PartitionLog
from tests.fakes.simulated_cluster import SimulatedBroker
from tests.simulation.full.client import TOPIC

from . import disks

logger = logging.getLogger("flowlog.simulation")


class Loss(enum.Enum):
    """How a replica came to lack a record, or not to count."""

    EMPTIED = "an empty folder, which the controller can see"
    WENT_BACK = "a power cut, or an earlier state of the disk"
    UNREGISTERED = "the operator gave the broker up"


@dataclass
class Sent:
    """One attempt to write a record. It is never sent again."""

    partition: int
    leader_epoch: int
    copy_count: int
    """The fewest copies that the settings have promised since."""
    offset: int | None = None
    """Once it is acknowledged."""
    losses: dict[int, Loss] = field(default_factory=dict)
    """By broker, since the record last had its copies."""
    is_given_up: bool = False
    """Whether the operator has confirmed an empty folder that caused one of them."""


@dataclass
class Permit:
    """A command's leave to drop records. It holds until the response, so for ever if none comes."""

    partition: int
    end_offset: float = math.inf
    end_number: float = math.inf
    end_epoch: float = math.inf

    def covers(self, number: int, sent: Sent) -> bool:
        is_before = sent.offset is not None and sent.offset < self.end_offset
        is_earlier = number < self.end_number and sent.leader_epoch < self.end_epoch
        return sent.partition == self.partition and is_before and is_earlier


class Ledger:
    def __init__(self, brokers: Sequence[SimulatedBroker]) -> None:
        self.sent: list[Sent] = []
        """By the record's number."""
        self.deletions: list[Permit] = []
        self.unclean_elections: list[Permit] = []
        self.partitions: list[PartitionImage] = []
        """As in the newest metadata that any broker has seen."""
        self.registered: set[int] = set()
        self.unfenced: set[int] = set()
        self._brokers = {broker.node_id: broker for broker in brokers}
        self._topic_id = UUID(int=0)
        self._metadata_offset = -1
        self._min_isr = 1
        self._vanished: set[int] = set()
        """The records whose last copy a fault has taken."""
        self._excused: set[int] = set()
        self._checked_epochs: dict[int, int] = defaultdict(lambda: -1)
        self._when_offline: dict[int, dict[int, set[int]]] = {}
        """By partition and broker: what its replicas had when it lost its leader, and still should."""

    # Events

    def note_sent(self, leader: Node, partition: int) -> int:
        """Return the record's number. The leader may have older settings than the controller."""
        image = leader.controller.image
        own = _promised(image.topics[TOPIC].partitions[partition], rules_of(image, TOPIC).min_isr)
        newest = _promised(self.partitions[partition], self._min_isr)
        self.sent.append(
            Sent(partition, leader.partitions.find(TOPIC, partition).leader_epoch, min(own, newest))
        )
        return len(self.sent) - 1

    @contextmanager
    def changing_disk(self, broker: SimulatedBroker, loss: Loss) -> Iterator[None]:
        """Around a fault that replaces the broker's files."""
        on_disks, had = self.check_disks(), self._in_replicas(broker.node_id)
        yield
        left = self._on_disks()
        self._vanished = (self._vanished | on_disks) - left
        kept = self._in_replicas(broker.node_id) - disks.behind_holes(broker.files, self._topic_id)
        self._note_loss(broker.node_id, had - kept, loss)

    def _note_loss(self, node_id: int, numbers: set[int], loss: Loss) -> None:
        for number, sent in enumerate(self.sent):
            if number in numbers or (node_id in sent.losses and loss is Loss.WENT_BACK):
                sent.losses[node_id] = loss
        for replicas in self._when_offline.values():
            replicas.get(node_id, set()).difference_update(numbers)

    def confirm_empty_folder(self, node_id: int) -> None:
        for sent in self.sent:
            sent.is_given_up |= node_id in sent.losses

    def watch(self, node: Node | None) -> None:
        """After every pass of a broker's event loop."""
        if node is None:
            return
        if node.controller.image.offset > self._metadata_offset:
            self._follow(node.controller.image)
        for index, led in node.partitions.of_topic(TOPIC).items():
            if led.leader_epoch > self._checked_epochs[index]:
                self._checked_epochs[index] = led.leader_epoch
                self.check_leader(node.node_id, led.log)

    def _follow(self, image: MetadataImage) -> None:
        self._metadata_offset = image.offset
        for node_id in self.registered - image.brokers.keys():
            self._note_loss(node_id, self._in_replicas(node_id), Loss.UNREGISTERED)
        self.registered = set(image.brokers)
        self.unfenced = {broker.node_id for broker in image.live_brokers()}
        if (topic := image.topic(TOPIC)) is None:
            return
        self._topic_id, self._min_isr = topic.topic_id, rules_of(image, TOPIC).min_isr
        for old, new in zip(self.partitions, topic.partitions, strict=False):
            if old != new:
                logger.info("%s", _describe(new))
            if new.leader == NO_LEADER != old.leader:
                is_one_change = new.partition_epoch == old.partition_epoch + 1
                replicas = self.registered.intersection((old if is_one_change else new).replicas)
                self._when_offline[new.index] = {n: self._in_replicas(n) for n in replicas}
        for new in topic.partitions[len(self.partitions) :]:
            logger.info("%s", _describe(new))
            if self.partitions:
                firsts = self.partitions[0], topic.partitions[0]
                factors = {len(one.replicas) - len(one.removing_replicas) for one in firsts}
                assert len(new.replicas) in factors or new.partition_epoch, f"wrong factor: {new}"
        self.partitions = list(topic.partitions)
        promised = [_promised(one, self._min_isr) for one in self.partitions]
        for sent in self.sent:
            sent.copy_count = min(sent.copy_count, promised[sent.partition])

    def forget_repaired_losses(self) -> None:
        """A loss excuses nothing once enough running replicas are in sync, and have the record."""
        held = {n: self._in_replicas(n) for n, broker in self._brokers.items() if broker.is_ready}
        for number, sent in enumerate(self.sent):
            one = self.partitions[sent.partition]
            lacking = {n for n in one.replicas if number not in held.get(n, ())}
            if len(one.isr) >= sent.copy_count and lacking.isdisjoint(one.isr):
                sent.losses = {n: loss for n, loss in sent.losses.items() if n in lacking}
                sent.is_given_up &= bool(sent.losses)

    # The rules

    def check_disks(self) -> set[int]:
        """Rule 1. Returns the records that some disk has."""
        found = self._on_disks()
        for number, sent in self._acknowledged():
            is_there = number in found or number in self._vanished
            assert is_there or self._is_deleted(number), f"destroyed: record {number}, {sent}"
        return found

    def check_leader(self, node_id: int, log: PartitionLog) -> None:
        found = disks.by_offset(self._brokers[node_id].files, log.directory).items()
        self.check_served(log.partition, {at: n for at, n in found if at >= log.log_start_offset})

    def check_served(self, partition: int, served: dict[int, int]) -> None:
        """Rule 2, for the numbers that the newest leader has, by offset."""
        for number, sent in self._acknowledged():
            is_missing = sent.partition == partition and served.get(sent.offset or 0) != number
            if is_missing and number not in self._excused:
                assert self._is_excused(number), f"no longer served: record {number}, {sent}"
                self._excused.add(number)

    def _is_excused(self, number: int) -> bool:
        sent = self.sent[number]
        if self._is_deleted(number) or any(p.covers(number, sent) for p in self.unclean_elections):
            return True
        if len(sent.losses) < sent.copy_count:
            return False
        if set(sent.losses.values()) != {Loss.EMPTIED}:
            return True
        # The controller saw each loss, so it had to turn to the other replicas, or to ask.
        if any(number in had for had in self._when_offline.get(sent.partition, {}).values()):
            return False
        return len(sent.losses) > 1 or sent.is_given_up

    def _is_deleted(self, number: int) -> bool:
        return any(permit.covers(number, self.sent[number]) for permit in self.deletions)

    def _acknowledged(self) -> Iterator[tuple[int, Sent]]:
        return ((n, sent) for n, sent in enumerate(self.sent) if sent.offset is not None)

    def _in_replicas(self, node_id: int) -> set[int]:
        return disks.in_replicas(self._brokers[node_id].files, self._topic_id)

    def _on_disks(self) -> set[int]:
        brokers = self._brokers.values()
        return set().union(*(disks.anywhere(one.files, self._topic_id) for one in brokers))


def _promised(partition: PartitionImage, min_isr: int) -> int:
    return min(min_isr, len(partition.replicas) - len(partition.adding_replicas))


def _describe(one: PartitionImage) -> str:
    return (
        f"partition {one.index}: leader {one.leader} in epoch {one.leader_epoch}, replicas"
        f" {one.replicas} +{one.adding_replicas} -{one.removing_replicas}, ISR {one.isr},"
        f" ELR {one.elr}, last known {one.last_known_elr}"
    )
