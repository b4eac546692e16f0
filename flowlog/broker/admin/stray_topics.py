"""Recreates topics and partitions from their logs on disk, when the metadata has lost them.

A *stray* log is one that the broker keeps but does not serve, because its topic is unknown.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Final
from uuid import UUID

from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    TopicRecord,
)

from .topics import NAME_LENGTH_MAX, NewTopic, new_partition

KEEP_ALL: Final = {"retention.ms": "-1", "retention.bytes": "-1"}
"""The topic's settings are lost, so retention is off until an operator sets it."""


def decide_restored_topics(
    image: MetadataImage,
    strays: Mapping[tuple[UUID, int], str],
    internal: Iterable[NewTopic],
    node_id: int,
) -> list[MetadataRecord]:
    """The records that recreate the missing topics of stray logs.

    Args:
        strays: the topic's name, as its folder has it, by topic id and partition.
        internal: the definitions of the internal topics. Their partition count determines which
            partition holds a group.

    A name in use gets the suffix `.restored-` and part of the topic id. Partitions are restored up
    to the last one that had records, because the original count is unknown.
    """
    own = {topic.name: topic for topic in internal}
    taken = set(image.topics)
    records: list[MetadataRecord] = []
    for topic_id, keys in groupby(sorted(strays), key=lambda key: key[0]):
        if topic_id in image.topics_by_id:
            continue
        last = max(index for _, index in keys)
        name = next(name for key, name in strays.items() if key[0] == topic_id)
        topic = own.get(name, NewTopic(name, partition_count=1, configs=KEEP_ALL))
        if name in taken:
            suffix = f".restored-{topic_id.hex[:8]}"
            topic = NewTopic(
                name[: NAME_LENGTH_MAX - len(suffix)] + suffix, partition_count=1, configs=KEEP_ALL
            )
        taken.add(topic.name)
        records.append(TopicRecord(topic.name, topic_id))
        records += [
            new_partition(image, topic_id, index, (node_id,))
            for index in range(max(last + 1, topic.partition_count))
        ]
        records += [
            ConfigRecord(ResourceType.TOPIC, topic.name, key, value)
            for key, value in topic.configs.items()
        ]
    return records


def decide_restored_partitions(
    image: MetadataImage, logs: Iterable[tuple[UUID, int]], node_id: int
) -> list[PartitionRecord]:
    """Records for partitions of known topics that have logs but are missing from stale metadata."""
    last_indexes = dict(sorted(logs))
    return [
        new_partition(image, topic_id, index, (node_id,))
        for topic_id, last in last_indexes.items()
        if (topic := image.topics_by_id.get(topic_id)) is not None
        for index in range(len(topic.partitions), last + 1)
    ]
