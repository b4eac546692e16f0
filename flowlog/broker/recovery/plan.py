"""Plans a new cluster from the surviving brokers of one that has lost its metadata quorum.

From *surveys*, which describe each survivor's data folder, it chooses the metadata, the only voter,
and each partition's leader and replicas.

Pure, so every machine finds the same plan.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final
from uuid import NAMESPACE_URL, UUID, uuid5

import msgspec

from flowlog.broker.admin.stray_topics import decide_restored_partitions, decide_restored_topics
from flowlog.broker.admin.topics import INTERNAL_TOPICS, TRANSACTIONS_TOPIC
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.listeners import CONTROLLER
from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.image import (
    METADATA_VERSION,
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    PartitionImage,
    TopicImage,
    newest_levels,
)
from flowlog.broker.controller.producer_ids import next_block
from flowlog.broker.controller.records import PartitionRecord, RegisterBrokerRecord
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, image_records
from flowlog.broker.coordinator_topics import COORDINATOR_TOPICS
from flowlog.broker.node import SILENT_PRODUCERS
from flowlog.broker.raft.succession import successor_id
from flowlog.broker.storage.directory_files import VOTERS
from flowlog.errors import ConfigError, FlowlogError

from .survey import UNREADABLE, Copy, OpenTransaction, Survey

UNSEEN_EPOCHS: Final = 100_000
"""Leader epochs to skip: the lost brokers may have held elections that no survivor saw."""

Key = tuple[UUID, int]


class State(StrEnum):
    """A partition's condition after the loss, judged by the newest surviving metadata."""

    IN_SYNC = "in-sync"
    BEHIND = "behind"
    LOST = "lost"
    DAMAGED = "damaged"
    UNKNOWN = "unknown"
    """The metadata does not know it."""


@dataclass(frozen=True, slots=True)
class PartitionPlan:
    """A partition in the new cluster."""

    topic: str
    topic_id: UUID
    index: int
    state: State
    copies: Mapping[int, Copy]
    """By node, the best first. A survivor without one gets no replica, unless none has one."""
    leader: int
    leader_epoch: int

    @property
    def kept(self) -> Copy:
        return self.copies.get(self.leader) or Copy(self.topic, self.topic_id, self.index, 0)


@dataclass(frozen=True, slots=True)
class Plan:
    """The plan for the recovered cluster: all that is needed to apply it, and to show it to the operator."""

    surveys: tuple[Survey, ...]
    cluster_id: str
    voter: Voter
    snapshot: Snapshot
    partitions: tuple[PartitionPlan, ...]
    lost_nodes: tuple[int, ...]
    source: Survey
    """The one with the newest metadata."""

    def commits(self, partition: PartitionPlan, transaction: OpenTransaction) -> bool:
        """Whether an open transaction is one whose commit was decided. All others are aborted."""
        for coordinator in self.partitions:
            for commit in coordinator.kept.commits:
                # Without epoch bumps, a log that is behind may show another of its transactions.
                is_current = commit.bumps_epochs or (
                    coordinator.state is State.IN_SYNC and partition.state is State.IN_SYNC
                )
                epoch = commit.producer_epoch - commit.bumps_epochs
                if (
                    is_current
                    and coordinator.topic == TRANSACTIONS_TOPIC
                    and transaction == OpenTransaction(commit.producer_id, epoch)
                    and (partition.topic, partition.index) in commit.partitions
                ):
                    return True
        return False


def make_plan(given: Sequence[Survey]) -> Plan:
    """Decide the new cluster; the order of the surveys does not matter.

    Raises:
        ConfigError: the surveys do not fit together, or something has to be settled first.
        FlowlogError: QUORUM_NOT_LOST.
    """
    surveys = tuple(sorted(given, key=lambda survivor: survivor.node_id))
    _check_one_cluster(surveys)
    source = max(
        surveys, key=lambda survivor: (survivor.metadata.epoch, survivor.metadata.end_offset)
    )
    old = source.metadata.snapshot()
    voters = _old_voters(source, old)
    _check_quorum_is_lost(surveys, voters)
    image = old.image()
    cluster_id = successor_id(source.cluster_id, msgspec.json.encode(surveys))
    now_ms = max(survivor.taken_ms for survivor in surveys)
    first = min(surveys, key=lambda survivor: survivor.node_id not in voters)
    voter = _new_voter(first, voters, image)
    known = {
        (old_topic.topic_id, old_partition.index)
        for old_topic in image.topics.values()
        for old_partition in old_topic.partitions
    }
    lost_nodes = sorted({*image.brokers, *voters} - {survivor.node_id for survivor in surveys})
    unwritten = _add_topics(image, surveys, voter.node_id, cluster_id)
    copies: dict[Key, dict[int, Copy]] = {}
    for survey in surveys:
        for copy in survey.copies:
            copies.setdefault((copy.topic_id, copy.partition), {})[survey.node_id] = copy
    nodes = [first.node_id, *(survivor.node_id for survivor in surveys if survivor is not first)]
    with_disks = {
        survivor.node_id for survivor in surveys if _is_registered_folder(survivor, image)
    }
    partitions = tuple(
        _plan_partition(
            topic,
            partition,
            copies.get((topic.topic_id, partition.index), {}),
            nodes,
            with_disks=set(nodes) if topic.topic_id in unwritten else with_disks,
            is_known=(topic.topic_id, partition.index) in known or topic.topic_id in unwritten,
            now_ms=now_ms,
        )
        for _, topic in sorted(image.topics.items())
        for partition in topic.partitions
    )
    _check_coordinators(partitions)
    snapshot_id = SnapshotId(
        max(survivor.metadata.end_offset for survivor in surveys) + 1, source.metadata.epoch + 1
    )
    _rewrite(image, surveys, partitions, now_ms)
    snapshot = Snapshot(snapshot_id, list(image_records(image)), (voter,), last_timestamp_ms=now_ms)
    return Plan(surveys, cluster_id, voter, snapshot, partitions, tuple(lost_nodes), source)


def _check_one_cluster(surveys: Sequence[Survey]) -> None:
    nodes = [survey.node_id for survey in surveys]
    for survey in surveys:
        if survey.cluster_id != surveys[0].cluster_id:
            raise ConfigError(
                f"node {survey.node_id} belongs to cluster {survey.cluster_id},"
                f" but node {nodes[0]} to {surveys[0].cluster_id}"
            )
        if nodes.count(survey.node_id) > 1:
            raise ConfigError(
                f"there are two surveys of node {survey.node_id}", hint="give only its latest"
            )


def _old_voters(source: Survey, old: Snapshot) -> dict[int, Voter]:
    """The old cluster's voters, by node id. A static list names no directories."""
    listed = BrokerConfig({VOTERS: source.voters}).voters
    static = [
        Voter(node, UNASSIGNED_DIRECTORY, (VoterEndpoint(CONTROLLER, *at),))
        for node, at in listed.items()
    ]
    return {voter.node_id: voter for voter in old.voters or static}


def _check_quorum_is_lost(surveys: Sequence[Survey], voters: Mapping[int, Voter]) -> None:
    if not any(survey.voters for survey in surveys):
        raise FlowlogError(
            f"node {surveys[0].node_id} is a single broker, which has no quorum to lose",
            code="QUORUM_NOT_LOST",
            hint="start it: if something is missing, it says what to do",
        )
    able = [
        survey
        for survey in surveys
        if survey.node_id in voters
        and survey.metadata.is_intact
        and voters[survey.node_id].directory_id in (UNASSIGNED_DIRECTORY, *survey.directory_ids)
    ]
    # Copies vote only once all voters have answered.
    if 2 * sum(not survey.is_copy for survey in able) > len(voters) or len(able) == len(voters) > 0:
        raise FlowlogError(
            f"the nodes {[survey.node_id for survey in able]} are a majority"
            f" of the voters {sorted(voters)}",
            code="QUORUM_NOT_LOST",
            hint="start them, and replace the dead machines",
        )


def _new_voter(survey: Survey, voters: Mapping[int, Voter], image: MetadataImage) -> Voter:
    """The new cluster's voter, with its last known address, which it corrects when it runs."""
    node_id = survey.node_id
    endpoints = voters[node_id].endpoints if node_id in voters else ()
    if not endpoints and node_id in image.brokers:
        registered = image.brokers[node_id].endpoints.values()
        endpoints = tuple(VoterEndpoint(*endpoint[:3]) for endpoint in registered)
    unknown = (VoterEndpoint(CONTROLLER, "127.0.0.1", 9092),)
    return Voter(node_id, survey.directory_ids[0], endpoints or unknown)


def _add_topics(
    image: MetadataImage, surveys: Sequence[Survey], node_id: int, cluster_id: str
) -> set[UUID]:
    """Add the topics and partitions that only the disks know; return the ids of new, empty ones.

    Those are the internal topics that were never used. A broker could not create them before
    there are enough brokers for their replication factor.
    """
    settings = {name: text for survivor in surveys for name, text in survivor.settings.items()}
    logs = {
        (copy.topic_id, copy.partition): copy.topic
        for survey in surveys
        for copy in survey.copies
        if copy.topic_id not in image.removed_topics
    }
    for topic in COORDINATOR_TOPICS:
        count = f"{topic.prefix}.num.partitions"
        if topic.name not in image.topics and topic.name in logs.values() and count not in settings:
            raise ConfigError(
                f"the surviving metadata does not say how many partitions {topic.name} has",
                hint=f"add -X {count}=N with the brokers' value, by default"
                f" {topic.partition_count(BrokerConfig())}. A wrong one hides what it holds",
            )
    present = {*image.topics, *logs.values()}
    unwritten = {
        (uuid5(NAMESPACE_URL, f"flowlog://{cluster_id}/{topic.name}"), 0): topic.name
        for topic in COORDINATOR_TOPICS
        if topic.name not in present
    }
    internal = [topic.as_new(BrokerConfig(settings)) for topic in COORDINATOR_TOPICS]
    for record in decide_restored_topics(image, logs | unwritten, internal, node_id):
        image.apply(record)
    for record in decide_restored_partitions(image, logs, node_id):
        image.apply(record)
    return {topic_id for topic_id, _ in unwritten}


def _is_registered_folder(survey: Survey, image: MetadataImage) -> bool:
    """Whether the surveyed folder may be the one with which the node was registered.

    False for a node that was started on a new disk: the metadata describes its old one.
    """
    before = image.brokers.get(survey.node_id)
    known = set(before.directories if before else ())
    return not known or not known.isdisjoint(survey.directory_ids)


def _plan_partition(
    topic: TopicImage,
    old: PartitionImage,
    copies: Mapping[int, Copy],
    nodes: Sequence[int],
    *,
    with_disks: set[int],
    is_known: bool,
    now_ms: int,
) -> PartitionPlan:
    """The log that ends in the latest epoch, and then the longest, leads."""

    def rank(node: int) -> tuple[int, int, bool]:
        return copies[node].leader_epoch, copies[node].end_offset, not copies[node].has_damage

    ranked = {node: copies[node] for node in sorted(copies, key=rank, reverse=True)}
    replicas = [node for node in old.replicas if node in nodes]  # An empty log has no folder.
    leader = next(iter((*ranked, *replicas, *nodes)))
    unreadable = {node for node, copy in copies.items() if copy.end_offset == UNREADABLE}
    complete = {*old.isr, *old.elr} & with_disks
    if leader in unreadable or (leader in copies and copies[leader].has_damage):
        state = State.DAMAGED
    elif not is_known:
        state = State.UNKNOWN
    elif complete - unreadable:
        state = State.IN_SYNC
    else:
        state = State.BEHIND if ranked else State.LOST
    seen = max([old.leader_epoch, *(copy.leader_epoch for copy in copies.values())])
    # The time covers an earlier recovery or start after a loss, which took the time too.
    leader_epoch = max(seen, now_ms // 60_000) + UNSEEN_EPOCHS
    return PartitionPlan(topic.name, topic.topic_id, old.index, state, ranked, leader, leader_epoch)


def _check_coordinators(partitions: Sequence[PartitionPlan]) -> None:
    for partition in partitions:
        if partition.topic in INTERNAL_TOPICS and partition.kept.has_damage:
            raise ConfigError(
                f"the best log of {partition.topic}-{partition.index}, on node {partition.leader},"
                " is damaged",
                hint="run flowlog log salvage DATA_DIR --execute there, and begin again",
            )


def _rewrite(
    image: MetadataImage,
    surveys: Sequence[Survey],
    partitions: Sequence[PartitionPlan],
    now_ms: int,
) -> None:
    """Leave only the survivors in the image, as if they had all crashed."""
    if METADATA_VERSION not in image.features:
        for level in newest_levels():
            image.apply(level)
    registrations = list(_registrations(image, surveys))
    image.brokers.clear()
    image.controllers.clear()
    for registration in registrations:
        image.apply(registration)
    for partition in partitions:
        replicas = tuple(partition.copies) or (partition.leader,)
        old = image.topics_by_id[partition.topic_id].partitions[partition.index]
        record = PartitionRecord(
            partition_id=partition.index,
            topic_id=partition.topic_id,
            replicas=replicas,
            isr=(partition.leader,),
            leader=partition.leader,
            leader_epoch=partition.leader_epoch,
            partition_epoch=old.partition_epoch + 1,
            directories=tuple(image.brokers[node].new_directory for node in replicas),
        )
        image.apply(record)
    used = max(next_block(image, now_ms).stop, *(survey.last_producer_id + 1 for survey in surveys))
    image.next_producer_id = used + SILENT_PRODUCERS


def _registrations(
    image: MetadataImage, surveys: Sequence[Survey]
) -> Iterator[RegisterBrokerRecord]:
    """The survivors' registrations.

    They are fenced, so that elections wait for a survivor that has not started yet.
    """
    for survey in surveys:
        before = image.brokers.get(survey.node_id)
        yield RegisterBrokerRecord(
            broker_id=survey.node_id,
            incarnation_id=survey.directory_ids[0],
            broker_epoch=before.epoch if before else 1,
            end_points=tuple(before.endpoints.values()) if before else (),
            features=tuple(before.features.values()) if before else (),
            rack=before.rack if before else None,
            log_dirs=survey.directory_ids,
        )
