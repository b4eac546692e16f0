"""Partition leader election and ISR changes, decided by the controller as brokers come and go.

The leader is the first replica, in assignment order, that is alive and in sync. A replica that left
the ISR while the ISR was at its minimum still has every committed record, and may lead when no
in-sync replica can (eligible leader replicas, KIP-966). All functions are pure and return minimal
records. Source: PartitionChangeBuilder and ReplicationControlManager in apache/kafka.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple
from uuid import UUID

from kio.schema.errors import ErrorCode
from msgspec import structs

from .image import (
    ELR_VERSION,
    NO_LEADER,
    BrokerRegistration,
    MetadataImage,
    PartitionImage,
    ResourceType,
    TopicImage,
    level,
)
from .records import PartitionChangeRecord

RECOVERING: Final = 1
MIN_ISR: Final = "min.insync.replicas"
UNCLEAN: Final = "unclean.leader.election.enable"
PREFERRED_AT_ONCE: Final = 1_000


@dataclass(frozen=True, slots=True)
class Rules:
    """The ISR and election settings of one topic."""

    min_isr: int
    keeps_elr: bool
    allows_unclean: bool


def rules_of(image: MetadataImage, topic: str) -> Rules:
    """The rules from the topic's settings, or else from the cluster-wide defaults."""

    def setting(name: str, default: str) -> str:
        for kind, resource in ((ResourceType.TOPIC, topic), (ResourceType.BROKER, "")):
            if (value := image.overrides(kind, resource).get(name)) is not None:
                return value
        return default

    return Rules(
        min_isr=int(setting(MIN_ISR, "1")),
        keeps_elr=level(image, ELR_VERSION) > 0,
        allows_unclean=setting(UNCLEAN, "false").strip().lower() == "true",
    )


def can_lead(image: MetadataImage, node_id: int) -> bool:
    """Whether the broker may be made a leader: registered, not fenced, not about to stop."""
    broker = image.brokers.get(node_id)
    return broker is not None and not (broker.is_fenced or broker.is_in_controlled_shutdown)


class Target(NamedTuple):
    """A partition's desired state, from which the minimal change record is derived."""

    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    elr: tuple[int, ...]
    last_known_elr: tuple[int, ...]
    leader: int
    recovery_state: int


def change_isr(
    topic_id: UUID,
    partition: PartitionImage,
    isr: Collection[int],
    may_lead: Callable[[int], bool],
    rules: Rules,
    *,
    lost: Collection[int] = (),
    is_recovered: bool = False,
    stored: PartitionImage | None = None,
) -> PartitionChangeRecord | None:
    """The record for a partition whose ISR becomes `isr`, with a new leader if it needs one.

    `lost`: replicas that may have lost records, such as after an unclean stop; they cannot lead.
    `is_recovered`: the leader of an unclean election says that it is done. `stored`: the partition as
    the metadata has it, where `partition` has other replicas already. None: nothing changes.
    """
    stored = stored or partition
    replicas = partition.replicas
    adding = partition.adding_replicas
    removing = partition.removing_replicas
    if (adding or removing) and _is_moved(partition, isr):
        replicas = tuple(node for node in replicas if node not in removing)
        isr = [node for node in isr if node not in removing]
        adding = removing = ()
    target = _elect(partition, replicas, isr, may_lead, rules, lost)
    if is_recovered:
        target = target._replace(recovery_state=0)
    leaves = not set(stored.replicas) <= set(replicas)
    leader = target.leader if target.leader != stored.leader or leaves else None
    record = PartitionChangeRecord(
        stored.index,
        topic_id,
        isr=_if_new(target.isr, stored.isr),
        leader=leader,
        replicas=_if_new(replicas, stored.replicas),
        removing_replicas=_if_new(removing, stored.removing_replicas),
        adding_replicas=_if_new(adding, stored.adding_replicas),
        leader_recovery_state=_if_new(target.recovery_state, stored.recovery_state),
        eligible_leader_replicas=_if_new(target.elr, stored.elr),
        last_known_elr=_if_new(target.last_known_elr, stored.last_known_elr),
        directories=(
            None
            if replicas == stored.replicas
            else tuple(partition.directories[partition.replicas.index(node)] for node in replicas)
        ),
    )
    return None if record == PartitionChangeRecord(partition.index, topic_id) else record


def _is_moved(partition: PartitionImage, isr: Collection[int]) -> bool:
    """Whether a reassignment is complete: all target replicas are in the ISR."""
    staying = [node for node in partition.replicas if node not in partition.removing_replicas]
    return bool(staying) and all(node in isr for node in staying)


def _elect(
    partition: PartitionImage,
    replicas: Sequence[int],
    isr: Collection[int],
    may_lead: Callable[[int], bool],
    rules: Rules,
    lost: Collection[int],
) -> Target:
    """Settle ISR, eligible replicas and leader."""
    in_sync = tuple(node for node in (*partition.isr, *isr) if node in isr)
    in_sync = tuple(dict.fromkeys(in_sync))
    if not in_sync and not rules.keeps_elr:
        in_sync = tuple(node for node in partition.isr if node not in lost) or partition.isr
    elr: tuple[int, ...] = ()
    last_known: tuple[int, ...] = ()
    if rules.keeps_elr and len(in_sync) < min(rules.min_isr, len(replicas)):
        before = dict.fromkeys((*partition.elr, *partition.isr))
        elr = tuple(
            replica
            for replica in before
            if replica in replicas and replica not in in_sync and replica not in lost
        )
        last_known = _with_new(
            partition.last_known_elr, [replica for replica in before if replica in lost]
        )
    recovery = partition.recovery_state
    leader = _choose(partition, replicas, in_sync, may_lead)
    if leader == NO_LEADER and not in_sync:
        leader = next((node for node in replicas if node in elr and may_lead(node)), NO_LEADER)
        if leader != NO_LEADER:
            elr = tuple(node for node in elr if node != leader)
            in_sync = (leader,)
    if leader == NO_LEADER:
        candidates = () if in_sync or elr else last_known
        leader = _choose_unclean(replicas, candidates, may_lead, rules)
        if leader != NO_LEADER:
            in_sync = (leader,)
            elr = ()
            recovery = RECOVERING
    if leader == NO_LEADER and not in_sync and partition.leader != NO_LEADER:
        last_known = _with_new(last_known, (partition.leader,))
    elif leader != NO_LEADER and len(in_sync) >= min(rules.min_isr, len(replicas)):
        elr = last_known = ()
    # Removed replicas delete their logs.
    last_known = tuple(node for node in last_known if node in replicas)
    return Target(tuple(replicas), in_sync, elr, last_known, leader, recovery)


def _choose(
    partition: PartitionImage,
    replicas: Sequence[int],
    in_sync: Collection[int],
    may_lead: Callable[[int], bool],
) -> int:
    """The current leader if it can still lead, or the first replica that can."""
    if partition.leader in in_sync and may_lead(partition.leader):
        return partition.leader
    return next((node for node in replicas if node in in_sync and may_lead(node)), NO_LEADER)


def _choose_unclean(
    replicas: Sequence[int],
    last_known: Sequence[int],
    may_lead: Callable[[int], bool],
    rules: Rules,
) -> int:
    """Choose a leader that may lack committed records.

    That is the only replica that had all of them before it crashed, or any replica if unclean
    election is allowed. If several had them, the longest log wins; see `headless`.
    """
    if len(last_known) == 1 and last_known[0] in replicas and may_lead(last_known[0]):
        return last_known[0]
    if rules.allows_unclean:
        return next((node for node in replicas if may_lead(node)), NO_LEADER)
    return NO_LEADER


def _with_new(known: tuple[int, ...], nodes: Collection[int]) -> tuple[int, ...]:
    return tuple(dict.fromkeys((*known, *nodes)))


def _if_new[V](new: V, old: V) -> V | None:
    return None if new == old else new


def clear_elr(
    image: MetadataImage, topic_name: str | None, min_isr: str | None
) -> list[PartitionChangeRecord]:
    """Clear the ELR when the minimum ISR changes, since leaders may commit with fewer replicas.

    `topic_name` is None for the cluster's default, and `min_isr` is None if the setting is deleted.
    Where the ISR stays too small, those replicas still count if the leader crashes and logs are
    compared. A partition without a leader keeps its eligible replicas, because it needs one of them.
    """
    if topic_name is None:
        names = [
            candidate
            for candidate in image.topics
            if MIN_ISR not in image.overrides(ResourceType.TOPIC, candidate)
        ]
    else:
        names = [topic_name] if topic_name in image.topics else []
        min_isr = min_isr or image.overrides(ResourceType.BROKER, "").get(MIN_ISR)
    records = []
    for topic in (image.topics[name] for name in names):
        for partition in topic.partitions:
            if partition.leader != NO_LEADER and (partition.elr or partition.last_known_elr):
                count = len(partition.replicas) - len(partition.adding_replicas)
                commits = len(partition.isr) >= min(int(min_isr or 1), count)
                last_known = () if commits else _with_new(partition.last_known_elr, partition.elr)
                records.append(
                    PartitionChangeRecord(
                        partition.index,
                        topic.topic_id,
                        eligible_leader_replicas=(),
                        last_known_elr=last_known,
                    )
                )
    return records


# Brokers come and go


def leave_all(
    image: MetadataImage, node_id: int, *, is_unclean: bool = False, is_emptied: bool = False
) -> Iterator[PartitionChangeRecord]:
    """The broker stops or is gone: others lead its partitions, and it is in no ISR.

    `is_unclean`: it has come back and may have lost what it had not written to its disks.
    `is_emptied`: it has come back with other disks, or with an old copy of its own.
    """

    def may_lead(node: int) -> bool:
        return node != node_id and can_lead(image, node)

    lost = (node_id,) if is_unclean else ()
    for topic, partition in _with(image, node_id):
        if not (
            node_id in partition.isr
            or (is_unclean and node_id in partition.elr)
            or (is_emptied and node_id in partition.last_known_elr)
        ):
            continue
        isr = [node for node in partition.isr if node != node_id]
        known = partition
        if is_emptied and not isr and not set(partition.elr) - {node_id}:
            # Only this replica had all records. The others' partial logs are better than its empty
            # or old one: see `headless`.
            known = replace(partition, last_known_elr=partition.replicas)
        rules = rules_of(image, topic.name)
        record = change_isr(
            topic.topic_id, known, isr, may_lead, rules, lost=lost, stored=partition
        )
        if record is not None:
            yield record


def lead_again(image: MetadataImage, node_id: int) -> Iterator[PartitionChangeRecord]:
    """Elect leaders for the leaderless partitions of a broker that has returned."""

    def may_lead(node: int) -> bool:
        return node == node_id or can_lead(image, node)

    for topic, partition in _with(image, node_id):
        if partition.leader == NO_LEADER:
            rules = rules_of(image, topic.name)
            record = change_isr(topic.topic_id, partition, partition.isr, may_lead, rules)
            if record is not None:
                yield record


def _with(image: MetadataImage, node_id: int) -> Iterator[tuple[TopicImage, PartitionImage]]:
    for topic in image.topics.values():
        for partition in topic.partitions:
            if node_id in partition.replicas:
                yield topic, partition


def can_do_without(image: MetadataImage, node_id: int) -> bool:
    """Whether each of a broker's partitions has another replica in sync, and enough to take writes."""
    return all(
        any(node != node_id for node in partition.isr)
        and len(partition.replicas) > rules_of(image, topic.name).min_isr
        for topic, partition in _with(image, node_id)
    )


def leads_any(image: MetadataImage, node_id: int) -> bool:
    """Whether the broker leads a partition."""
    return any(partition.leader == node_id for _, partition in _with(image, node_id))


def prefer_first_replicas(image: MetadataImage) -> list[PartitionChangeRecord]:
    """Rebalance leadership: elect each partition's preferred replica if it is in sync."""
    records = []
    for topic in image.topics.values():
        for partition in topic.partitions:
            first = partition.replicas[0]
            if partition.leader in (first, NO_LEADER) or first not in partition.isr:
                continue
            if can_lead(image, first):
                records.append(PartitionChangeRecord(partition.index, topic.topic_id, leader=first))
                if len(records) == PREFERRED_AT_ONCE:
                    return records
    return records


def give_up_absent_replicas(image: MetadataImage) -> list[PartitionChangeRecord]:
    """Where unclean elections are allowed, have the running replicas compare their logs."""
    return [
        PartitionChangeRecord(
            partition.index,
            topic.topic_id,
            eligible_leader_replicas=(),
            last_known_elr=partition.replicas,
        )
        for topic in image.topics.values()
        if rules_of(image, topic.name).allows_unclean
        for partition in topic.partitions
        if not partition.isr
        and len(partition.replicas) > 1
        and not _is_headless(partition)
        and any(can_lead(image, node) for node in partition.replicas)
    ]


def finish_moves(image: MetadataImage) -> list[PartitionChangeRecord]:
    """Finish the reassignments whose only target replica got into the ISR by an election."""
    may_lead = partial(can_lead, image)
    records = (
        change_isr(topic.topic_id, partition, partition.isr, may_lead, rules_of(image, topic.name))
        for topic in image.topics.values()
        for partition in topic.partitions
        if partition.removing_replicas
        and partition.leader != NO_LEADER
        and _is_moved(partition, partition.isr)
    )
    return [record for record in records if record is not None]


# All replicas have crashed


def headless(image: MetadataImage) -> list[tuple[TopicImage, PartitionImage]]:
    """Partitions whose replicas all crashed, two or more of them with every committed record.

    They are unlikely to have all lost records, so the longest log should lead (KIP-966).
    """
    return [
        (topic, partition)
        for topic in image.topics.values()
        for partition in topic.partitions
        if _is_headless(partition)
    ]


def _is_headless(partition: PartitionImage) -> bool:
    return not (partition.isr or partition.elr) and len(partition.last_known_elr) > 1


def candidates_of(image: MetadataImage, partition: PartitionImage) -> tuple[int, ...]:
    """The replicas whose logs are compared.

    Normally those that had all records. Once one of them is unregistered, all replicas: the others
    may have lost their disks, so one that left the ISR earlier may have the longest log.
    """
    if all(node in image.brokers for node in partition.last_known_elr):
        return partition.last_known_elr
    return partition.replicas


def awaited_brokers(image: MetadataImage, topic: str, partition: PartitionImage) -> list[int]:
    """The offline candidates that the election waits for: they may have the only copy of a record.

    The operator ends the wait by unregistering them, or by enabling unclean elections.
    """
    if rules_of(image, topic).allows_unclean:
        return []
    candidates = candidates_of(image, partition)
    return [node for node in candidates if node in image.brokers and not can_lead(image, node)]


def awaited_eligible(image: MetadataImage) -> Iterator[tuple[int, str]]:
    """Each absent eligible replica that a partition waits for, with that partition's name.

    Only where unregistering them ends the wait: a replica that had all records before it crashed
    is running.
    """
    for topic in image.topics.values():
        for partition in topic.partitions:
            is_offline = partition.leader == NO_LEADER
            if is_offline and any(can_lead(image, node) for node in partition.last_known_elr):
                yield from ((node, f"{topic.name}-{partition.index}") for node in partition.elr)


def lead_with_longest(
    image: MetadataImage,
    topic_id: UUID,
    index: int,
    ends: Mapping[int, tuple[int, int]],
) -> PartitionChangeRecord | None:
    """Elect the replica with the longest log; None while a candidate is still missing.

    `ends` maps each replica to its last epoch and log end offset.
    """
    topic = image.topics_by_id.get(topic_id)
    if topic is None or not _is_headless(found := topic.partitions[index]):
        return None
    here = [node for node in candidates_of(image, found) if can_lead(image, node)]
    if not here or set(here) - ends.keys() or awaited_brokers(image, topic.name, found):
        return None
    leader = max(here, key=ends.__getitem__)
    # Until the leader can commit, the others stay candidates, in case it crashes again.
    commits_alone = rules_of(image, topic.name).min_isr == 1
    return PartitionChangeRecord(
        index,
        topic_id,
        isr=(leader,),
        leader=leader,
        leader_recovery_state=_if_new(RECOVERING, found.recovery_state),
        last_known_elr=() if commits_alone else tuple(node for node in here if node != leader),
    )


# Requests from leaders


class IsrRequest(NamedTuple):
    """A leader's proposal of a partition's new in-sync replicas (ISR).

    Each comes with the broker epoch that the leader knows; -1 is not checked.
    """

    leader: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[tuple[int, int], ...]
    recovery_state: int = 0


def decide_isr(
    image: MetadataImage, topic_id: UUID, index: int, request: IsrRequest
) -> PartitionChangeRecord | ErrorCode | None:
    """The record for the proposal, the error it is refused with, or None: nothing changes.

    A leader resigns by proposing the current ISR without itself, which Kafka's controller rejects.
    Its log may be damaged, so it does not stay an eligible leader.
    """
    topic = image.topics_by_id.get(topic_id)
    if topic is None:
        return ErrorCode.unknown_topic_id
    if not 0 <= index < len(topic.partitions):
        return ErrorCode.unknown_topic_or_partition
    partition = topic.partitions[index]
    if (
        request.leader_epoch > partition.leader_epoch
        or request.partition_epoch > partition.partition_epoch
    ):
        return ErrorCode.not_controller
    if request.leader_epoch < partition.leader_epoch:
        return ErrorCode.fenced_leader_epoch
    if request.leader != partition.leader:
        return ErrorCode.invalid_request
    if request.partition_epoch < partition.partition_epoch:
        return ErrorCode.invalid_update_version
    isr = [node for node, _ in request.isr]
    is_recovering = request.recovery_state == RECOVERING
    resigns = bool(isr) and set(isr) == set(partition.isr) - {request.leader}
    if (
        (request.leader not in isr and not resigns)
        or not set(isr) <= set(partition.replicas)
        or (is_recovering and (partition.recovery_state != RECOVERING or len(isr) > 1))
    ):
        return ErrorCode.invalid_request
    for node, epoch in request.isr:
        broker = image.brokers.get(node)
        if broker is None or not can_lead(image, node) or epoch not in (-1, broker.epoch):
            return ErrorCode.ineligible_replica
    return change_isr(
        topic_id,
        partition,
        isr,
        lambda node: can_lead(image, node),
        rules_of(image, topic.name),
        lost=(request.leader,) if resigns else (),
        is_recovered=partition.recovery_state == RECOVERING and not is_recovering,
    )


def decide_directory(
    image: MetadataImage, topic_id: UUID, index: int, broker: BrokerRegistration, directory: UUID
) -> PartitionChangeRecord | ErrorCode | None:
    """The record that assigns a replica to a directory, an error, or None if nothing changes.

    A directory that the broker did not name when it registered is offline: the replica is in no ISR then.
    """
    topic = image.topics_by_id.get(topic_id)
    if topic is None:
        return ErrorCode.unknown_topic_id
    if not 0 <= index < len(topic.partitions):
        return ErrorCode.unknown_topic_or_partition
    partition = topic.partitions[index]
    node_id = broker.node_id
    if node_id not in partition.replicas:
        return ErrorCode.not_leader_or_follower
    directories = tuple(
        directory if node == node_id else before
        for node, before in zip(partition.replicas, partition.directories, strict=True)
    )
    if directories == partition.directories:
        return None
    record = None
    if directory not in broker.directories and node_id in partition.isr:
        record = change_isr(
            topic_id,
            partition,
            [node for node in partition.isr if node != node_id],
            lambda node: node != node_id and can_lead(image, node),
            rules_of(image, topic.name),
        )
    return structs.replace(
        record or PartitionChangeRecord(index, topic_id), directories=directories
    )
