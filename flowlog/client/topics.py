"""Topics: list, describe, create, add partitions, trim, delete."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from flowlog.wire import messages

from .cluster import Cluster
from .direct.brokers import ANY
from .direct.connection import Range
from .direct.rows import topic_rows
from .errors import TOPIC_NOT_FOUND, ClientError, topic_not_found
from .offsets import OffsetRange, Partition, available_ranges, offset_ranges
from .permissions import Permission
from .polling import TopicPart
from .wire_client import without_errors


@dataclass(frozen=True, slots=True)
class TopicSummary:
    """A topic as the metadata shows it; `replication_factor` is the least of its partitions."""

    name: str
    partition_count: int
    replication_factor: int
    is_internal: bool


@dataclass(frozen=True, slots=True)
class PartitionDetail:
    """One partition; `leader` and `range` are None while it has no leader."""

    number: int
    leader: int | None
    replicas: tuple[int, ...]
    in_sync: tuple[int, ...]
    range: OffsetRange | None


@dataclass(frozen=True, slots=True)
class TopicDetail:
    """A topic with its id and partitions; `topic_id` is "" where the broker has no ids."""

    name: str
    topic_id: str
    is_internal: bool
    partitions: tuple[PartitionDetail, ...]


@dataclass(frozen=True, slots=True)
class TopicIdentity:
    """A topic's id and partition count, which tell a recreated topic from its predecessor.

    `topic_id` is as in `TopicDetail`.
    """

    topic_id: str
    partition_count: int


@dataclass(frozen=True, slots=True)
class NewTopic:
    """A topic to create; -1 means the broker's default."""

    name: str
    partition_count: int = -1
    replication_factor: int = -1
    settings: Mapping[str, str] = field(default_factory=dict)


def list_topics(cluster: Cluster, *, internal: bool = False) -> tuple[TopicSummary, ...]:
    """The topics by name; those that begin with two underscores only when `internal`."""
    summaries = []
    for name, topic in sorted(cluster.metadata().topics.items()):
        is_internal = name.startswith("__")
        if is_internal and not internal:
            continue
        copies = min((len(p.replicas) for p in topic.partitions.values()), default=0)
        summaries.append(TopicSummary(name, len(topic.partitions), copies, is_internal))
    return tuple(summaries)


def describe_topic(cluster: Cluster, name: str, *, partial: bool = False) -> TopicDetail:
    """The topic's id, partitions, replicas and offsets; raises TOPIC_NOT_FOUND.

    With `partial`, a partition whose leader cannot tell its offsets has no `range`.
    """
    description = _descriptions(cluster, [name]).get(name)
    if description is None:
        raise topic_not_found(name, cluster.topic_names())
    rows = {Partition(name, row.partition_index): row for row in description.partitions}
    led = [partition for partition, row in rows.items() if row.leader_id >= 0]
    ranges = available_ranges(cluster, led) if partial else offset_ranges(cluster, led)
    partitions = tuple(
        PartitionDetail(
            number=partition.number,
            leader=row.leader_id if row.leader_id >= 0 else None,
            replicas=tuple(row.replica_nodes),
            in_sync=tuple(row.isr_nodes),
            range=ranges.get(partition),
        )
        for partition, row in sorted(rows.items())
    )
    return TopicDetail(name, id_of(description), bool(description.is_internal), partitions)


def topic_ids(cluster: Cluster, names: Iterable[str]) -> dict[str, str]:
    """The ids of topics; "" where the broker has none. Raises TOPIC_NOT_FOUND."""
    wanted = list(names)
    found = describe_topics(cluster, wanted)
    for name in wanted:
        if name not in found:
            raise topic_not_found(name, cluster.topic_names())
    return {name: found[name].topic_id for name in wanted}


def describe_topics(cluster: Cluster, names: Iterable[str]) -> dict[str, TopicIdentity]:
    """The identities of the named topics; missing topics are omitted."""
    found = _descriptions(cluster, list(names))
    return {name: TopicIdentity(id_of(row), len(row.partitions)) for name, row in found.items()}


def _descriptions(cluster: Cluster, names: list[str]) -> dict[str, Any]:
    """The Metadata row of each topic that exists."""

    def fetch() -> dict[str, Any]:
        found = cluster.describe(names).items()
        return without_errors(
            {n: row for n, row in found if getattr(row, "code", "") != TOPIC_NOT_FOUND}
        )

    return cluster.retry(fetch)


def id_of(description: Any) -> str:
    """The id in a Metadata row; "" for none. Apps store it, in librdkafka's alphabet: with + and /."""
    topic_id = description.topic_id
    return known_id(b64encode(topic_id.bytes).decode().rstrip("=")) if topic_id else ""


def known_id(topic_id: str) -> str:
    """Released versions have stored the zero id, or its start, as if it were one. It becomes ""."""
    return topic_id if topic_id.strip("A") else ""  # "A" is zero in base 64.


def ids_differ(first: str, second: str) -> bool:
    """Whether two ids prove that a topic was recreated. A cluster may get ids only in an upgrade."""
    return first != second and bool(known_id(first) and known_id(second))


def create_topic(cluster: Cluster, topic: NewTopic, *, validate_only: bool = False) -> None:
    """Create the topic, or only check that it could be created.

    Raises:
        ClientError: TOPIC_ALREADY_EXISTS, INVALID_TOPIC, INVALID_CONFIG and so on.
    """
    _create(cluster, topic, validate_only=validate_only)


def default_replica_count(cluster: Cluster, name: str) -> int | None:
    """How many replicas a new topic of this name would get; None if the cluster does not say.

    It takes the right to create the topic, and none on the cluster.
    """
    response = _create(cluster, NewTopic(name, 1), validate_only=True)
    counts = [row.replication_factor for row in getattr(response, "topics", ())]
    return counts[0] if counts and counts[0] > 0 else None


def _create(cluster: Cluster, topic: NewTopic, *, validate_only: bool) -> Any:
    m = messages.create_topics.request
    row = m.CreatableTopic(
        name=topic.name,
        num_partitions=topic.partition_count,
        replication_factor=topic.replication_factor,
        configs=[m.CreatableTopicConfig(name=n, value=str(v)) for n, v in topic.settings.items()],
    )
    request = m.CreateTopicsRequest(topics=[row], validate_only=validate_only)
    lowest = 4 if -1 in (topic.partition_count, topic.replication_factor) else 2  # KIP-464
    needed = Permission("Create", "topic", topic.name)
    return _change(cluster, request, (lowest, 7), "create", needed)


def _change(cluster: Cluster, request: Any, versions: Range, verb: str, needed: Permission) -> Any:
    request.timeout_ms = cluster.timeout_ms
    action = f"{verb} topic {needed.name!r}"
    return cluster.wire.ask(ANY, request, versions, action, needed, is_repeatable=False)


def with_new_topic[T](cluster: Cluster, call: Callable[[], T]) -> T:
    """Like `Cluster.retry`, also after TOPIC_NOT_FOUND: some brokers may not know the topic yet."""
    return cluster.wire.retry(call, also_after=[TOPIC_NOT_FOUND])


def add_partitions(
    cluster: Cluster, name: str, *, total_count: int, validate_only: bool = False
) -> None:
    """Grow the topic to `total_count` partitions; keys may map to other ones from then on."""
    cluster.partitions_of(name)
    m = messages.create_partitions.request
    row = m.CreatePartitionsTopic(name=name, count=total_count, assignments=None)
    request = m.CreatePartitionsRequest(topics=[row], validate_only=validate_only)
    _change(cluster, request, (0, 3), "add partitions to", Permission("Alter", "topic", name))


def describe_deletable(cluster: Cluster, name: str) -> TopicDetail:
    """Like `describe_topic`; raises INTERNAL_TOPIC for a topic that the brokers need."""
    detail = describe_topic(cluster, name)
    if detail.is_internal:
        raise ClientError(
            f"{name} has the offsets, transactions or progress of every client",
            code="INTERNAL_TOPIC",
            hint="delete a group instead: flowlog groups delete GROUP",
        )
    return detail


def delete_topic(cluster: Cluster, name: str) -> None:
    """Delete the topic and its records; raises TOPIC_NOT_FOUND."""
    cluster.partitions_of(name)
    request = messages.delete_topics.DeleteTopicsRequest(topic_names=[name])
    _change(cluster, request, (1, 5), "delete", Permission("Delete", "topic", name))


def delete_records(cluster: Cluster, before: Mapping[Partition, int]) -> dict[Partition, int]:
    """Drop the records below each offset; return the new log start offsets.

    An offset of -1 means all records up to the high watermark.
    """
    m = messages.delete_records
    offsets = {(p.topic, p.number): at for p, at in before.items()}

    def request(parts: list[TopicPart]) -> Any:
        rows = (
            (t, m.DeleteRecordsPartition(partition_index=n, offset=offsets[t, n])) for t, n in parts
        )
        topics = topic_rows(m.DeleteRecordsTopic, rows)
        return m.DeleteRecordsRequest(topics=topics, timeout_ms=cluster.timeout_ms)

    found = cluster.wire.ask_leaders(offsets, request, (0, 2), "trim", "Delete")
    rows = without_errors({Partition(*part): found[part] for part in offsets})
    return {part: row.low_watermark for part, row in rows.items()}
