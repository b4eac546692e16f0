"""A group's committed offsets, fetched through a consumer.

The admin client's `list_consumer_group_offsets` is avoided: librdkafka segfaults when the
coordinator returns NOT_COORDINATOR, as every coordinator briefly does on a new cluster
(confluentinc/librdkafka#5040).
"""

from __future__ import annotations

from typing import Any

from .cluster import Cluster
from .errors import client_error


def committed_entries(cluster: Cluster, group_id: str) -> list[Any]:
    """confluent-kafka's TopicPartition, with offset and metadata, for each committed partition.

    Raises:
        ClientError: the request timed out or was refused.
    """
    from confluent_kafka import Consumer, TopicPartition

    topics = cluster.metadata().topics
    partitions = [
        TopicPartition(name, partition)
        for name, topic in topics.items()
        for partition in topic.partitions
    ]
    if not partitions:
        return []
    consumer = Consumer(
        cluster.settings.librdkafka(
            {
                "group.id": group_id,
                "enable.auto.commit": False,
                # Do not wait for the pending offsets of open transactions.
                "isolation.level": "read_uncommitted",
            }
        )
    )
    try:
        found = cluster.retry(
            lambda: _fetch_committed(consumer, partitions, cluster.timeout_s, group_id)
        )
    finally:
        consumer.close()
    return [entry for entry in found if entry.offset >= 0]


def _fetch_committed(
    consumer: Any, partitions: list[Any], timeout_s: float, group_id: str
) -> list[Any]:
    from confluent_kafka import KafkaException

    action = f"read the offsets of group {group_id!r}"
    try:
        found: list[Any] = consumer.committed(partitions, timeout=timeout_s)
    except KafkaException as error:
        raise client_error(error.args[0], action) from None
    for entry in found:
        if entry.error is not None:
            raise client_error(entry.error, action)
    return found
