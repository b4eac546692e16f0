"""Checks that a task's topics are co-partitioned.

Java clients and flowlog partition by murmur2; librdkafka defaults to CRC-32. If a join mixes the
two, most records silently find no match. If both write to one topic, a key lands in two partitions
and appears twice in a table.
"""

from __future__ import annotations

import logging
from binascii import crc32
from collections.abc import Collection, Sequence
from typing import Any, Final

from flowlog.streams.errors import StateError
from flowlog.streams.runtime.kafka.partitioner import partition_of
from flowlog.streams.topology.rekeying import leads_to_state
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.tasks")

SAMPLE: Final = 20
"""The number of keys that must match murmur2 to rule out chance."""


SAMPLE_OF_BATCH: Final = 2
FEW: Final = 10
"""The number of keys unique to each of the two partitioners that rules out manual placement."""

KEYS_MAX: Final = 5_000
KEYS_OF_BATCH: Final = 16


class SplitKeyCheck:
    """Warns of a key that two tasks of one worker get, whatever partitioners placed it."""

    def __init__(self, topology: Topology) -> None:
        self._partitions: dict[str, dict[bytes, int]] = {
            source.topic.name: {}
            for sub_topology in topology.sub_topologies
            for source in sub_topology.sources
            if not source.is_repartition and leads_to_state(source.node)
        }
        """The partitions of sampled keys, by topic."""

    def look(self, topic: str, partition: int, messages: Sequence[Any]) -> None:
        """Look at a few messages of a batch; one warning for each topic."""
        seen = self._partitions.get(topic)
        if seen is None:
            return
        if len(seen) > KEYS_MAX:
            seen.clear()
        for message in messages[:: len(messages) // KEYS_OF_BATCH + 1]:
            key = message.key()
            if key is not None and seen.setdefault(key, partition) != partition:
                log.warning(
                    "%s has the key %.80r in partitions %d and %d, so tables have it twice. Have all"
                    " producers use one partitioner (librdkafka: partitioner=murmur2_random), or read"
                    ' the topic through .repartition(name="...")',
                    topic,
                    key.decode(errors="replace"),
                    seen[key],
                    partition,
                )
                del self._partitions[topic]
                return


class PlacementCheck:
    """Samples the keys of each external topic for mixed partitioners while the task runs."""

    def __init__(self, partition: int, partition_count: int, topics: Collection[str]) -> None:
        self._partition = partition
        self._count = partition_count
        self._only_by: dict[str, tuple[set[bytes], set[bytes]]] = {
            topic: (set(), set()) for topic in topics
        }
        """By topic, keys that are here by murmur2 only, and by CRC-32 only."""

    def is_mixed(self, topic: str, messages: Sequence[Any]) -> bool:
        """Whether this batch reveals two partitioners on the topic; true at most once."""
        found = self._only_by.get(topic)
        if found is None:
            return False
        for message in messages[:SAMPLE_OF_BATCH]:
            key = message.key()
            if key is None:
                continue
            by_crc32 = crc32(key) % self._count == self._partition
            if not by_crc32 and len(found[False]) >= FEW:
                continue  # nothing new, and murmur2 takes time
            by_murmur2 = partition_of(key, self._count) == self._partition
            if not by_murmur2 and not by_crc32:  # a custom partitioner
                del self._only_by[topic]
                return False
            if by_murmur2 != by_crc32:
                found[by_crc32].add(key)
        if min(map(len, found)) < FEW:
            return False
        del self._only_by[topic]
        return True


class CopartitionCheck:
    """Checks the partitioner of the first keys in each of a task's topics."""

    def __init__(self, partition: int, partition_count: int, topics: Sequence[str]) -> None:
        """`topics`: the external topics; internal ones always use murmur2."""
        self._partition = partition
        self._count = partition_count
        self._left = dict.fromkeys(topics, SAMPLE)
        self._by_murmur2: list[str] = []
        self._otherwise: list[str] = []

    def look(self, topic: str, messages: Sequence[Any], *, own_topics: Sequence[str]) -> None:
        """Sample a topic's messages, unless its partitioner is already known.

        Raises:
            StateError: the topics place their keys differently.
        """
        left = self._left.get(topic, 0)
        if not left:
            return
        for message in messages[:left]:
            key = message.key()
            if key is None:
                continue
            if partition_of(key, self._count) != self._partition:
                self._otherwise.append(topic)
                left = 0
                break
            left -= 1
            if not left:
                self._by_murmur2.append(topic)
        self._left[topic] = left
        others = [*own_topics, *self._by_murmur2]
        if self._otherwise and others:
            raise StateError(
                f"topics {self._otherwise[0]} and {others[0]} have the same keys in different"
                " partitions: most records would not match",
                code="PARTITIONERS_DIFFER",
                hint=f"delete {self._otherwise[0]}, and have its producers rewrite it with Kafka's"
                " default partitioner (librdkafka and confluent-kafka:"
                " partitioner=murmur2_random)",
            )
