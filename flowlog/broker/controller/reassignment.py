"""Partition reassignments and leader elections on request. Pure.

A reassignment adds the new replicas first. Once all target replicas are in sync,
`leadership.change_isr` drops the others, so there are never fewer complete replicas than before.
Source: ReplicationControlManager and PartitionReassignmentReplicas in apache/kafka; KIP-455,
KIP-460.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from uuid import UUID

from kio.schema.errors import ErrorCode

from flowlog.errors import KafkaError

from .image import NO_LEADER, UNASSIGNED_DIRECTORY, MetadataImage, PartitionImage, TopicImage
from .leadership import can_lead, change_isr, rules_of
from .records import PartitionChangeRecord


def decide_reassignment(
    image: MetadataImage,
    topic: str,
    index: int,
    replicas: Sequence[int] | None,
    *,
    may_change_factor: bool = True,
) -> PartitionChangeRecord | None:
    """The record that starts a reassignment to `replicas`, or cancels one if that is None.

    It replaces a reassignment in progress. Returns None if nothing changes.

    Raises:
        KafkaError: no such partition, no reassignment to cancel, invalid replicas, or the change
            could leave a record with too few copies.
    """
    found, partition = _find(image, topic, index)
    before = tuple(node for node in partition.replicas if node not in partition.adding_replicas)
    if replicas is None:
        if not is_moving(partition):
            raise KafkaError(
                ErrorCode.no_reassignment_in_progress, f"{topic}-{index} is not being reassigned"
            )
        target = before
    else:
        target = tuple(replicas)
        _check_replicas(image, target)
        if not may_change_factor and len(target) != len(before):
            raise KafkaError(
                ErrorCode.invalid_replication_factor,
                f"{topic}-{index} has {len(before)} replicas, and the request gives it {len(target)}",
            )
    adding = tuple(node for node in target if node not in before)
    removing = tuple(node for node in before if node not in target)
    wanted = (*target, *removing)
    isr = tuple(node for node in partition.isr if node in wanted)
    rules = rules_of(image, topic)
    needed = _needed_replicas(image, partition, len(isr), min(rules.min_isr, len(wanted)))
    if dropped := needed.difference(wanted):
        raise KafkaError(
            ErrorCode.invalid_replica_assignment,
            f"that would drop broker {min(dropped)}, whose copy of {topic}-{index} is needed: too few"
            " other replicas are in sync",
        )
    return change_isr(
        found.topic_id,
        replace(
            partition,
            replicas=wanted,
            isr=isr,
            adding_replicas=adding,
            removing_replicas=removing,
            directories=tuple(_directory(image, partition, node) for node in wanted),
        ),
        isr,
        lambda node: can_lead(image, node),
        rules,
        stored=partition,
    )


def _needed_replicas(
    image: MetadataImage, partition: PartitionImage, isr_count: int, min_isr: int
) -> set[int]:
    """The replicas that a change may not drop, if `isr_count` in-sync replicas stay."""
    if not isr_count or partition.leader == NO_LEADER:
        # The others are down and their disks may be lost, so even a partial copy counts.
        return {*partition.isr, *(node for node in partition.replicas if node in image.brokers)}
    if isr_count >= min_isr:
        return set()
    # A crash, or a new minimum, takes a replica out of the ELR although it may have every record.
    last_known = (node for node in partition.last_known_elr if node in image.brokers)
    return {*partition.isr, *partition.elr, *last_known}


def is_moving(partition: PartitionImage) -> bool:
    """Whether a reassignment of the partition is in progress."""
    return bool(partition.adding_replicas or partition.removing_replicas)


def _find(image: MetadataImage, topic: str, index: int) -> tuple[TopicImage, PartitionImage]:
    found = image.topic(topic)
    if found is None or not 0 <= index < len(found.partitions):
        raise KafkaError(ErrorCode.unknown_topic_or_partition, f"no partition {topic:.249}-{index}")
    return found, found.partitions[index]


def _check_replicas(image: MetadataImage, replicas: Sequence[int]) -> None:
    unknown = [node for node in replicas if node not in image.brokers]
    if not replicas or unknown or len(set(replicas)) != len(replicas):
        raise KafkaError(
            ErrorCode.invalid_replica_assignment, f"{list(replicas)} is not a valid replica list"
        )


def _directory(image: MetadataImage, partition: PartitionImage, node: int) -> UUID:
    if node in partition.replicas:
        return partition.directories[partition.replicas.index(node)]
    return image.brokers[node].new_directory if node in image.brokers else UNASSIGNED_DIRECTORY


def decide_election(
    image: MetadataImage, topic: str, index: int, *, is_unclean: bool
) -> PartitionChangeRecord:
    """The record that elects the preferred replica as leader.

    With `is_unclean`, only a leaderless partition holds an election, and any live replica may win,
    even if it lacks records.

    Raises:
        KafkaError: no such partition, ELECTION_NOT_NEEDED, or no replica can be elected.
    """
    found, partition = _find(image, topic, index)
    first = partition.replicas[0]
    if partition.leader == first or (is_unclean and partition.leader != NO_LEADER):
        raise KafkaError(
            ErrorCode.election_not_needed,
            f"broker {partition.leader} already leads {topic}-{index}",
        )
    if not is_unclean:
        if first not in partition.isr or not can_lead(image, first):
            raise KafkaError(
                ErrorCode.preferred_leader_not_available,
                f"broker {first} is offline, or not in the ISR of {topic}-{index}",
            )
        return PartitionChangeRecord(index, found.topic_id, leader=first)
    record = change_isr(
        found.topic_id,
        partition,
        partition.isr,
        lambda node: can_lead(image, node),
        replace(rules_of(image, topic), allows_unclean=True),
    )
    if record is None or record.leader is None:
        raise KafkaError(
            ErrorCode.eligible_leaders_not_available, f"no replica of {topic}-{index} is available"
        )
    return record
