"""Checks that a task's topics are co-partitioned.

Java clients and flowlog partition by murmur2; librdkafka defaults to CRC-32. If a join mixes the
two, most records silently find no match. If both write to one topic, a key lands in two partitions
and appears twice in a table.
"""

from __future__ import annotations

import logging
from binascii import crc32
from collections.abc import Mapping, Sequence
from typing import Any, Final

from flowlog.streams.errors import StateError
from flowlog.streams.runtime.kafka.partitioner import partition_of
from flowlog.streams.topology.rekeying import leads_to_state
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.tasks")

SAMPLE: Final = 20
"""The number of keys that must match murmur2 to rule out chance."""

FEW: Final = 10
"""The number of keys unique to each of the two partitioners that rules out manual placement."""

KEYS_MAX: Final = 5_000
KEYS_OF_BATCH: Final = 16
HASHES_OF_BATCH: Final = 2


class PlacementCheck:
    """Warns once per topic if its producers put one key into several partitions.

    The tasks of a worker share one check.
    """

    def __init__(self, topology: Topology, partition_counts: Mapping[str, int]) -> None:
        self._samples = {
            source.topic.name: KeySample(partition_counts[source.topic.name])
            for sub_topology in topology.sub_topologies
            for source in sub_topology.sources
            if not source.is_repartition and leads_to_state(source.node)
        }

    def sample(self, topic: str, partition: int, messages: Sequence[Any]) -> None:
        """Sample a batch."""
        sample = self._samples.get(topic)
        if sample and (problem := sample.find_problem(partition, messages)):
            del self._samples[topic]
            log.warning(
                "%s has %s, so tables have such keys twice. Have all producers use one partitioner"
                " (librdkafka: partitioner=murmur2_random), or read the topic through by= or"
                ' .repartition(name="...")',
                topic,
                problem,
            )


class KeySample:
    """Some keys of one topic, and where they were found."""

    def __init__(self, partition_count: int) -> None:
        self._count = partition_count
        self._partitions: dict[bytes, int] = {}
        self._only_by: tuple[set[bytes], set[bytes]] = set(), set()
        """Keys whose partition fits only murmur2, and only CRC-32."""
        self._is_custom = False

    def find_problem(self, partition: int, messages: Sequence[Any]) -> str | None:
        """Add a few keys of a batch; describe the problem if the sample now shows one."""
        if len(self._partitions) > KEYS_MAX:
            self._partitions.clear()
        sampled = messages[:: len(messages) // KEYS_OF_BATCH + 1]
        keys = [key for message in sampled if (key := message.key()) is not None]
        for key in keys:
            if (other := self._partitions.setdefault(key, partition)) != partition:
                text = key.decode(errors="replace")
                return f"the key {text!r:.80} in partitions {other} and {partition}"
        # The other partition of a key may belong to another worker.
        for key in keys[:HASHES_OF_BATCH]:
            self._note_partitioner(key, partition)
        if min(map(len, self._only_by)) >= FEW:
            return "keys in two partitions (some producers use murmur2, some CRC-32)"
        return None

    def _note_partitioner(self, key: bytes, partition: int) -> None:
        by_crc32 = crc32(key) % self._count == partition
        if self._is_custom or len(self._only_by[by_crc32]) >= FEW:
            return  # nothing new, and murmur2 takes time
        by_murmur2 = partition_of(key, self._count) == partition
        self._is_custom = not by_murmur2 and not by_crc32
        if by_murmur2 != by_crc32:
            self._only_by[by_crc32].add(key)


class CopartitionCheck:
    """Checks the partitioner of the first keys in each of a task's topics."""

    def __init__(self, partition: int, partition_count: int, topics: Sequence[str]) -> None:
        """`topics`: the external topics; internal ones always use murmur2."""
        self._partition = partition
        self._count = partition_count
        self._left = dict.fromkeys(topics, SAMPLE)
        self._by_murmur2: list[str] = []
        self._otherwise: list[str] = []

    def sample(self, topic: str, messages: Sequence[Any], *, own_topics: Sequence[str]) -> None:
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
