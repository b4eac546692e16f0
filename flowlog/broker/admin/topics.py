"""Create topics, add partitions and delete topics.

The `decide_…` functions are pure: they turn an image and a request into metadata records, or raise
`KafkaError`. `TopicAdmin` passes them to the controller. Topics in one request fail independently.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final
from uuid import UUID, uuid4

from kio.schema.errors import ErrorCode

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.keys import find_key
from flowlog.broker.config.layers import BrokerLayers, topic_values
from flowlog.broker.config.tiering_keys import SYSTEM_ENABLE, TOPIC_ENABLE, check_tiered_topic
from flowlog.broker.config.topic_keys import TOPIC_KEYS
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.image import (
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    ResourceType,
    TopicImage,
    metric_name,
)
from flowlog.broker.controller.leadership import can_lead
from flowlog.broker.controller.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from flowlog.broker.controller.tiered_topics import check_all_have_stores
from flowlog.errors import ConfigError, KafkaError

logger = logging.getLogger(__name__)

NAME_LENGTH_MAX: Final = 249
PARTITIONS_MAX: Final = 10_000
OFFSETS_TOPIC: Final = "__consumer_offsets"
TRANSACTIONS_TOPIC: Final = "__transaction_state"
SHARE_STATE_TOPIC: Final = "__share_group_state"
METADATA_TOPIC: Final = "__cluster_metadata"  # the name of Kafka's metadata log; never a topic
INTERNAL_TOPICS: Final = frozenset({OFFSETS_TOPIC, TRANSACTIONS_TOPIC, SHARE_STATE_TOPIC})
REQUIRED_SETTINGS: Final[Mapping[str, Mapping[str, str]]] = {
    OFFSETS_TOPIC: {"cleanup.policy": "compact"},
    TRANSACTIONS_TOPIC: {"cleanup.policy": "compact"},
    SHARE_STATE_TOPIC: {
        "cleanup.policy": "delete",
        "retention.bytes": "-1",
        "retention.ms": "-1",
    },
}
"""Required settings of internal topics: other values would delete records still needed."""
DEFAULT: Final = -1

_NAME = re.compile(r"[a-zA-Z0-9._-]+")

Admit = Callable[[int], None]
"""Gets the number of partitions that a valid change would create; may raise KafkaError."""


@dataclass(frozen=True, slots=True)
class NewTopic:
    """A topic to create; DEFAULT counts come from the broker's settings.

    `assignments` gives (partition, replicas) pairs by hand, and excludes the two counts.
    """

    name: str
    partition_count: int = DEFAULT
    replication_factor: int = DEFAULT
    assignments: tuple[tuple[int, tuple[int, ...]], ...] = ()
    configs: Mapping[str, str | None] = field(default_factory=dict)
    is_internal: bool = False
    """Created by the broker for its own use; clients may not create it."""


@dataclass(frozen=True, slots=True)
class TopicDefaults:
    """The partition count and replication factor for a new topic whose request specifies none."""

    partition_count: int
    replication_factor: int


@dataclass(frozen=True, slots=True)
class CreatedTopic:
    """A topic that was created, or would be without `validate_only`."""

    name: str
    topic_id: UUID
    partition_count: int
    replication_factor: int


def check_name(name: str) -> None:
    """Reject a name that is not valid for a folder, a metric or a Kafka topic.

    Raises:
        KafkaError: INVALID_TOPIC_EXCEPTION.
    """
    if name in ("", ".", ".."):
        problem = f"{name!r} is not a topic name"
    elif len(name) > NAME_LENGTH_MAX:
        problem = f"the topic name is {len(name)} characters long, above {NAME_LENGTH_MAX}"
    elif not _NAME.fullmatch(name):
        problem = f"topic name {name!r} has characters other than letters, digits, '.', '_', '-'"
    else:
        return
    raise KafkaError(ErrorCode.invalid_topic_exception, problem)


def check_configs(configs: Mapping[str, str | None]) -> None:
    """Reject unknown topic settings and invalid values.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    for name, text in configs.items():
        try:
            key = find_key(TOPIC_KEYS, name)
            if text is None:
                raise ConfigError(f"{name}: null is not a value")
            key.validate(text)
        except ConfigError as error:
            raise invalid_config(error) from None


def check_tiering(
    image: MetadataImage, given: BrokerConfig, topic: str, changes: Mapping[str, str | None]
) -> None:
    """Reject valid settings that do not fit together in a tiered topic. None resets a setting.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    before = image.overrides(ResourceType.TOPIC, topic)
    if TOPIC_ENABLE not in before and TOPIC_ENABLE not in changes:
        return
    after = {name: text for name, text in {**before, **changes}.items() if text is not None}
    broker = BrokerLayers({}, image.overrides(ResourceType.BROKER, ""), given)
    values = topic_values(after, broker)
    try:
        if values[TOPIC_ENABLE] and topic in INTERNAL_TOPICS:
            raise ConfigError(f"{topic} cannot be tiered: the broker keeps its state there")
        was_tiered = topic_values(before, broker)[TOPIC_ENABLE] is True
        check_tiered_topic(values, was_tiered=was_tiered, has_store=given.boolean(SYSTEM_ENABLE))
        if values[TOPIC_ENABLE] and not was_tiered:
            check_all_have_stores(image)
    except ConfigError as error:
        raise invalid_config(error) from None


def invalid_config(error: ConfigError) -> KafkaError:
    """Convert a `ConfigError` to INVALID_CONFIG for the client."""
    return KafkaError(
        ErrorCode.invalid_config, f"{error}; {error.hint}" if error.hint else str(error)
    )


def check_required_setting(topic: str, name: str, text: str | None) -> None:
    """Reject a change to a required setting of an internal topic; None means reset to default.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    needed = REQUIRED_SETTINGS.get(topic, {}).get(name)
    if needed is not None and (text is None or text.strip() != needed):
        raise KafkaError(
            ErrorCode.invalid_config,
            f"{topic} needs {name}={needed}: the broker keeps its state there and would lose it",
        )


def decide_topic(
    image: MetadataImage, new: NewTopic, defaults: TopicDefaults, topic_id: UUID
) -> list[MetadataRecord]:
    """The records that create the topic.

    Raises:
        KafkaError: the name is invalid or taken, or a count, assignment or setting is invalid.
    """
    check_name(new.name)
    if new.name == METADATA_TOPIC:
        raise KafkaError(
            ErrorCode.invalid_request,
            f"Creation of internal topic {METADATA_TOPIC} is prohibited.",
        )
    if new.name in image.topics:
        raise KafkaError(ErrorCode.topic_already_exists, f"topic {new.name!r} already exists")
    if new.name in INTERNAL_TOPICS and not new.is_internal:
        raise KafkaError(
            ErrorCode.invalid_topic_exception,
            f"{new.name} is an internal topic: it is created on first use",
        )
    if other := image.colliding_topic(new.name):
        raise _collision(new.name, other)
    check_configs(new.configs)
    replicas = _assignments(image, new, defaults, topic_id)
    records: list[MetadataRecord] = [TopicRecord(new.name, topic_id)]
    records += _partition_records(image, topic_id, 0, replicas)
    records += [
        ConfigRecord(ResourceType.TOPIC, new.name, key, value) for key, value in new.configs.items()
    ]
    return records


def decide_more_partitions(
    image: MetadataImage, name: str, count: int, assignments: Sequence[tuple[int, ...]] | None
) -> list[MetadataRecord]:
    """The records that grow a topic to `count` partitions.

    Raises:
        KafkaError: the topic is unknown or internal, `count` is not an increase, or an assignment
            is invalid.
    """
    topic = image.topic(name)
    if topic is None:
        raise KafkaError(ErrorCode.unknown_topic_or_partition, f"no topic {name!r}")
    if name in INTERNAL_TOPICS:
        raise KafkaError(
            ErrorCode.invalid_topic_exception,
            f"{name} cannot get more partitions: the partition count determines where a group's or"
            " transaction's state is stored, so existing state would not be found",
        )
    now = len(topic.partitions)
    if count <= now:
        raise KafkaError(
            ErrorCode.invalid_partitions,
            f"topic {name!r} has {now} partitions; it cannot go to {count}",
        )
    _check_partition_count(count)
    if assignments is None:
        first = topic.partitions[0]
        factor = len(first.replicas) - len(first.removing_replicas)
        replicas = [_place(image, topic.topic_id, index, factor) for index in range(now, count)]
    elif len(assignments) != count - now:
        raise KafkaError(
            ErrorCode.invalid_replica_assignment,
            f"{len(assignments)} assignments for {count - now} new partitions",
        )
    else:
        replicas = [_checked_replicas(image, given) for given in assignments]
    return [*_partition_records(image, topic.topic_id, now, replicas)]


def _collision(name: str, other: str) -> KafkaError:
    return KafkaError(
        ErrorCode.invalid_topic_exception,
        f"topic {name!r} collides with {other!r}: metrics cannot tell '.' from '_'",
    )


def _assignments(
    image: MetadataImage, new: NewTopic, defaults: TopicDefaults, topic_id: UUID
) -> list[tuple[int, ...]]:
    if new.assignments:
        if new.partition_count != DEFAULT or new.replication_factor != DEFAULT:
            raise KafkaError(
                ErrorCode.invalid_request, "give either counts or assignments, not both"
            )
        given = sorted(new.assignments)
        if [index for index, _ in given] != list(range(len(given))):
            raise KafkaError(
                ErrorCode.invalid_replica_assignment, "partitions must count from 0 without gaps"
            )
        return [_checked_replicas(image, replicas) for _, replicas in given]
    count = defaults.partition_count if new.partition_count == DEFAULT else new.partition_count
    _check_partition_count(count)
    factor = (
        defaults.replication_factor if new.replication_factor == DEFAULT else new.replication_factor
    )
    if factor < 1 or factor > len(image.brokers):
        raise KafkaError(
            ErrorCode.invalid_replication_factor,
            f"replication factor {factor} with {len(image.brokers)} broker(s)",
        )
    return [_place(image, topic_id, index, factor) for index in range(count)]


def _check_partition_count(count: int) -> None:
    if not 1 <= count <= PARTITIONS_MAX:
        raise KafkaError(
            ErrorCode.invalid_partitions,
            f"{count} partitions; a topic has between 1 and {PARTITIONS_MAX}",
        )


def _place(image: MetadataImage, topic_id: UUID, index: int, factor: int) -> tuple[int, ...]:
    """Place replicas round-robin, across racks first, so leaders and followers spread evenly.

    The starting broker varies by topic, or one broker would lead all single-partition topics.
    Unavailable brokers are used only if there are too few others.
    """
    nodes = [node for node in sorted(image.brokers) if can_lead(image, node)]
    if len(nodes) < factor:
        nodes = sorted(image.brokers)
    start = (topic_id.int + index) % len(nodes)
    in_turn = nodes[start:] + nodes[:start]
    seen: Counter[object] = Counter()
    rounds = {}
    for node in in_turn:
        rack = image.brokers[node].rack or node
        rounds[node] = seen[rack]
        seen[rack] += 1
    return tuple(sorted(in_turn, key=rounds.__getitem__)[:factor])


def _checked_replicas(image: MetadataImage, replicas: tuple[int, ...]) -> tuple[int, ...]:
    unknown = [node for node in replicas if node not in image.brokers]
    if not replicas or unknown or len(set(replicas)) != len(replicas):
        raise KafkaError(
            ErrorCode.invalid_replica_assignment, f"{list(replicas)} is not a set of live brokers"
        )
    return replicas


def _partition_records(
    image: MetadataImage, topic_id: UUID, first: int, replicas: Sequence[tuple[int, ...]]
) -> list[PartitionRecord]:
    return [
        new_partition(image, topic_id, index, nodes) for index, nodes in enumerate(replicas, first)
    ]


def new_partition(
    image: MetadataImage, topic_id: UUID, index: int, nodes: tuple[int, ...]
) -> PartitionRecord:
    """The record of a new partition on these brokers; the first available one is the leader."""
    live = tuple(node for node in nodes if can_lead(image, node)) or nodes
    return PartitionRecord(
        partition_id=index,
        topic_id=topic_id,
        replicas=nodes,
        isr=live,
        leader=live[0],
        leader_epoch=0,
        directories=tuple(
            image.brokers[node].new_directory if node in image.brokers else UNASSIGNED_DIRECTORY
            for node in nodes
        ),
    )


class TopicAdmin:
    """The broker's service that creates, grows and deletes topics.

    It returns when every partition has a leader.
    """

    def __init__(self, controller: Controller, config: BrokerConfig) -> None:
        self._controller = controller
        self._config = config

    @property
    def config(self) -> BrokerConfig:
        """The broker settings from which new topics get their defaults."""
        return self._config

    async def create(
        self,
        new_topics: Sequence[NewTopic],
        *,
        validate_only: bool = False,
        admit: Admit | None = None,
    ) -> list[CreatedTopic | KafkaError]:
        """Return one outcome per topic, in order."""
        outcomes: list[CreatedTopic | KafkaError] = []
        defaults = TopicDefaults(
            partition_count=self.config.integer("num.partitions"),
            replication_factor=self.config.integer("default.replication.factor"),
        )

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            records: list[MetadataRecord] = []
            times = Counter(new_topic.name for new_topic in new_topics)
            taken: dict[str, str] = {}
            partition_count = 0
            for new_topic in new_topics:
                try:
                    if times[new_topic.name] > 1:
                        raise KafkaError(
                            ErrorCode.invalid_request, f"topic {new_topic.name!r} appears twice"
                        )
                    if other := taken.get(metric_name(new_topic.name)):
                        raise _collision(new_topic.name, other)
                    made = decide_topic(image, new_topic, defaults, uuid4())
                    check_tiering(image, self._config, new_topic.name, new_topic.configs)
                    created = _describe(new_topic.name, made)
                    is_counted = not (validate_only or new_topic.is_internal)
                    if admit is not None and is_counted:
                        admit(created.partition_count)
                except KafkaError as error:
                    outcomes.append(error)
                else:
                    outcomes.append(created)
                    taken[metric_name(new_topic.name)] = new_topic.name
                    records += made
                    partition_count += created.partition_count
                if partition_count > PARTITIONS_MAX:
                    raise KafkaError(
                        ErrorCode.policy_violation,
                        f"more than {PARTITIONS_MAX} partitions in one request: split it into "
                        "several requests",
                    )
            return [] if validate_only else records

        try:
            await self._controller.change_for_client(decide)
        except KafkaError as error:
            outcomes += [error] * (len(new_topics) - len(outcomes))
            return [result if isinstance(result, KafkaError) else error for result in outcomes]
        made = [outcome.name for outcome in outcomes if isinstance(outcome, CreatedTopic)]
        if made and not validate_only:
            logger.info("created %d topic(s): %.200s", len(made), ", ".join(made))
        return outcomes

    async def grow(
        self,
        name: str,
        count: int,
        assignments: Sequence[tuple[int, ...]] | None,
        *,
        validate_only: bool = False,
        admit: Admit | None = None,
    ) -> None:
        """Give the topic `count` partitions in all.

        Raises:
            KafkaError: it already has that many, or the request is invalid.
        """

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            records = decide_more_partitions(image, name, count, assignments)
            if admit is not None and not validate_only:
                admit(len(records))
            return [] if validate_only else records

        await self._controller.change_for_client(decide)

    async def delete(self, find: Callable[[MetadataImage], TopicImage]) -> None:
        """Delete the topic that `find` returns.

        Raises:
            KafkaError: what `find` raises when there is no such topic.
        """

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            topic = find(image)
            return [RemoveTopicRecord(topic.topic_id)]

        await self._controller.change_for_client(decide)


def _describe(name: str, records: Sequence[MetadataRecord]) -> CreatedTopic:
    [topic_id] = [record.topic_id for record in records if isinstance(record, TopicRecord)]
    partitions = [record for record in records if isinstance(record, PartitionRecord)]
    return CreatedTopic(name, topic_id, len(partitions), len(partitions[0].replicas))
