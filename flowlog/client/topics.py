"""Topics: list, describe, create, add partitions, trim, delete."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, TypeVar

from .cluster import Cluster
from .errors import TOPIC_NOT_FOUND, ClientError, topic_not_found
from .offsets import OffsetRange, Partition, available_ranges, offset_ranges
from .permissions import Permission

T = TypeVar("T")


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
    """Distinguishes a recreated topic from its predecessor; `topic_id` as in `TopicDetail`."""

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
    led = [Partition(name, p.id) for p in description.partitions if _node_id(p.leader) is not None]
    ranges = available_ranges(cluster, led) if partial else offset_ranges(cluster, led)
    partitions = tuple(
        PartitionDetail(
            number=p.id,
            leader=_node_id(p.leader),
            replicas=tuple(node.id for node in p.replicas),
            in_sync=tuple(node.id for node in p.isr),
            range=ranges.get(Partition(name, p.id)),
        )
        for p in sorted(description.partitions, key=lambda p: p.id)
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
    return {name: TopicIdentity(id_of(one), len(one.partitions)) for name, one in found.items()}


def _descriptions(cluster: Cluster, names: list[str]) -> dict[str, Any]:
    """confluent-kafka's TopicDescription of each topic that exists."""

    def fetch() -> dict[str, Any]:
        found = {}
        for name, future in request_descriptions(cluster, names).items():
            try:
                found[name] = cluster.wait(
                    future, f"describe topic {name!r}", Permission("Describe", "topic", name)
                )
            except ClientError as error:
                if error.code != TOPIC_NOT_FOUND:
                    raise
        return found

    return cluster.retry(fetch)


def request_descriptions(cluster: Cluster, names: list[str]) -> dict[str, Future[Any]]:
    """Ask for confluent-kafka's TopicDescription of each topic, without waiting for the response."""
    from confluent_kafka import TopicCollection

    if not names:
        return {}
    topics = TopicCollection(names)
    return dict(cluster.admin.describe_topics(topics, request_timeout=cluster.timeout_s))


def id_of(description: Any) -> str:
    """The id in confluent-kafka's TopicDescription; "" for the zero id, which means none."""
    return known_id(str(description.topic_id or ""))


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
    from confluent_kafka import admin

    request = admin.NewTopic(
        topic.name, topic.partition_count, topic.replication_factor, config=dict(topic.settings)
    )
    futures = cluster.admin.create_topics(
        [request],
        operation_timeout=cluster.timeout_s,
        request_timeout=cluster.timeout_s,
        validate_only=validate_only,
    )
    cluster.wait(
        futures[topic.name],
        f"create topic {topic.name!r}",
        Permission("Create", "topic", topic.name),
    )


def with_new_topic(cluster: Cluster, call: Callable[[], T]) -> T:
    """Like `Cluster.retry`, also after TOPIC_NOT_FOUND: some brokers may not know the topic yet."""

    def attempt() -> T:
        try:
            return call()
        except ClientError as error:
            error.retriable |= error.code == TOPIC_NOT_FOUND
            raise

    return cluster.retry(attempt)


def add_partitions(
    cluster: Cluster, name: str, *, total_count: int, validate_only: bool = False
) -> None:
    """Grow the topic to `total_count` partitions; keys may map to other ones from then on."""
    from confluent_kafka.admin import NewPartitions

    cluster.partitions_of(name)
    futures = cluster.admin.create_partitions(
        [NewPartitions(name, total_count)],
        operation_timeout=cluster.timeout_s,
        request_timeout=cluster.timeout_s,
        validate_only=validate_only,
    )
    cluster.wait(
        futures[name], f"add partitions to topic {name!r}", Permission("Alter", "topic", name)
    )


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
    futures = cluster.admin.delete_topics(
        [name], operation_timeout=cluster.timeout_s, request_timeout=cluster.timeout_s
    )
    cluster.wait(futures[name], f"delete topic {name!r}", Permission("Delete", "topic", name))


def delete_records(cluster: Cluster, before: Mapping[Partition, int]) -> dict[Partition, int]:
    """Drop the records below each offset; return the new log start offsets.

    An offset of -1 means all records up to the high watermark.
    """
    return {
        partition: int(
            cluster.wait(
                future, f"trim {partition}", Permission("Delete", "topic", partition.topic)
            ).low_watermark
        )
        for partition, future in request_deletion(cluster, before).items()
    }


def request_deletion(
    cluster: Cluster, before: Mapping[Partition, int]
) -> dict[Partition, Future[Any]]:
    """Like `delete_records`, without waiting for the response."""
    from confluent_kafka import TopicPartition

    futures = cluster.admin.delete_records(
        [TopicPartition(p.topic, p.number, offset) for p, offset in before.items()],
        operation_timeout=cluster.timeout_s,
        request_timeout=cluster.timeout_s,
    )
    return {Partition(key.topic, key.partition): future for key, future in futures.items()}


def _node_id(node: object) -> int | None:
    node_id = getattr(node, "id", None)
    return node_id if isinstance(node_id, int) and node_id >= 0 else None
