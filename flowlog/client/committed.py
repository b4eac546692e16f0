"""A group's committed offsets, fetched through a consumer.

The admin client's `list_consumer_group_offsets` is avoided: librdkafka segfaults when the
coordinator returns NOT_COORDINATOR, as every coordinator briefly does on a new cluster
(confluentinc/librdkafka#5040).
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import closing
from typing import Any, Final

from .cluster import Cluster
from .errors import NOT_ALLOWED, client_error, code_of
from .permissions import Permission
from .settings import new_client

_FIRST_WAIT_S: Final = 0.5


def committed_entries(cluster: Cluster, group_id: str) -> list[Any]:
    """confluent-kafka's TopicPartition, with offset and metadata, for each committed partition.

    Raises:
        ClientError: the request timed out or was refused.
    """
    topics = cluster.metadata().topics
    partitions = [(name, number) for name, topic in topics.items() for number in topic.partitions]
    if not partitions:
        return []
    with closing(OffsetReader(cluster, group_id)) as reader:
        return reader.entries(partitions)


class OffsetReader:
    """Reads a group's offsets again and again on one connection. It does not join the group."""

    def __init__(self, cluster: Cluster, group_id: str) -> None:
        from confluent_kafka import Consumer

        self._cluster = cluster
        self._group_id = group_id
        own = {
            "group.id": group_id,
            "enable.auto.commit": False,
            # Do not wait for the pending offsets of open transactions.
            "isolation.level": "read_uncommitted",
        }
        self._consumer: Any = new_client(Consumer, cluster.settings.librdkafka(own))

    def entries(self, partitions: Collection[tuple[str, int]]) -> list[Any]:
        """Like `committed_entries`, for these topics and partitions."""
        found = self._cluster.retry(lambda: self._fetch(partitions))
        return [entry for entry in found if entry.offset >= 0]

    def close(self) -> None:
        """Close the connection."""
        self._consumer.close()

    def _fetch(self, partitions: Collection[tuple[str, int]]) -> list[Any]:
        from confluent_kafka import KafkaException, TopicPartition

        action = f"read the offsets of group {self._group_id!r}"
        needs = [Permission("Describe", "group", self._group_id)]
        wanted = [TopicPartition(*partition) for partition in partitions]
        try:
            found: list[Any] = self._committed(wanted)
        except KafkaException as error:
            raise client_error(error.args[0], action, needs=needs) from None
        for entry in found:
            if entry.error is not None:
                raise client_error(
                    entry.error,
                    action,
                    needs=[*needs, Permission("Describe", "topic", entry.topic)],
                )
        return found

    def _committed(self, wanted: list[Any]) -> list[Any]:
        """A denied group shows only in `poll`, while the call times out. So short waits come first."""
        from confluent_kafka import KafkaException

        left_s, wait_s = self._cluster.timeout_s, _FIRST_WAIT_S
        while True:
            is_last = left_s - wait_s < self._cluster.timeout_s / 2
            try:
                return list(self._consumer.committed(wanted, timeout=left_s if is_last else wait_s))
            except KafkaException as error:
                while (event := self._consumer.poll(0)) is not None:
                    if code_of(event.error()) == NOT_ALLOWED:
                        raise KafkaException(event.error()) from None
                if is_last or error.args[0].name() != "_TIMED_OUT":
                    raise
            left_s, wait_s = left_s - wait_s, 2 * wait_s
