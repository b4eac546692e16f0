"""Samples input keys to check that a task's topics are co-partitioned.

Java clients and flowlog partition by murmur2; librdkafka defaults to CRC-32. If a join mixes the
two, most records silently find no match. If both write to one topic, a key lands in two partitions
and appears twice in a table.

The sampled records also feed the warnings about differently spelled keys and JSON field names.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from typing import Any, Final

from flowlog.streams.errors import StateError
from flowlog.streams.field_warnings import FieldNameCheck
from flowlog.streams.key_warnings import KeySpellings, equal_key_checks
from flowlog.streams.losses import note_loss
from flowlog.streams.partitioner import PARTITIONERS, partition_by_crc32, partition_of
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.tasks")

FEW: Final = 10
"""The number of keys unique to each of the two partitioners that rules out manual placement."""

CERTAIN: Final = 10**6
"""A partitioner is known if its keys would fit by chance less than once in so many samples."""

FIRST_KEYS: Final = 64
KEYS_MAX: Final = 5_000
KEYS_OF_BATCH: Final = 16
HASHES_OF_BATCH: Final = 2


class PlacementCheck:
    """A check of how keys are partitioned and spelled in the topics whose records reach state.

    The tasks of a worker share one check.
    """

    def __init__(self, topology: Topology, partition_counts: Mapping[str, int]) -> None:
        self._samples: dict[str, KeySample] = {}
        self._checks: dict[str, CopartitionCheck] = {}
        self._spellings = KeySpellings(topology)
        self._equal_keys = equal_key_checks(topology)
        self._field_names = {
            topic.name: FieldNameCheck(topic.name, topic.value_serde.type)
            for topic in topology.external_topics
            if topic.value_serde.format == "json"
        }
        self._commands = {aggregate.commands for aggregate in topology.aggregate_topics()}
        self._internal = {topic.name for topic in topology.internal_topics}
        self._of_aggregates: set[str] = set()
        for sub_topology in topology.sub_topologies:
            readers = (step for source in sub_topology.sources for step in source.node.children)
            if {bool(step.events) for step in readers if leads_to_state(step)} == {True}:
                # An aggregate moves each command to its key, and checks its events.
                self._of_aggregates.update(sub_topology.topics)
                continue
            sources = [source for source in sub_topology.sources if leads_to_state(source.node)]
            external = [source.topic.name for source in sources if not source.is_repartition]
            own = [source.topic.name for source in sources if source.is_repartition]
            self._samples |= {topic: KeySample(partition_counts[topic]) for topic in external}
            if len(sources) > 1 and (count := sub_topology.task_count(partition_counts)) > 1:
                self._checks |= dict.fromkeys(external, CopartitionCheck(count, external, own))

    def needs_partition_counts(self, topics: Collection[str], written: Collection[str]) -> bool:
        """Whether a task that reads and writes these topics can go wrong once an input has grown.

        An aggregate checks each key against the count of its state, and places its events by that
        count. But the commands that it forwards are placed by the producer's count.
        """
        forwards = any(topic in written for topic in self._commands.intersection(topics))
        return forwards or any(
            topic not in self._of_aggregates and topic not in self._internal for topic in topics
        )

    def sample_stored(self, topic: str, partition: int, store: Store) -> None:
        """Sample the table of a topic, whose rows may all be from before this start.

        Raises:
            StateError: topics that are read together place their keys differently.
        """
        check = self._checks.get(topic)
        if not check and not self._spellings.wants(topic):
            return
        keys = [key for key, _ in islice(store.scan(b"", None), KEYS_OF_BATCH)]
        self._spellings.sample(topic, keys)
        if check:
            check.add(topic, partition, keys)

    def sample(self, topic: str, partition: int, messages: Sequence[Any]) -> None:
        """Sample a batch. Warns once per topic if its producers put one key into several partitions.

        Raises:
            StateError: topics that are read together place their keys differently.
        """
        if field_names := self._field_names.get(topic):
            field_names.sample(message.value() for message in messages)
        if equal_keys := self._equal_keys.get(topic):
            equal_keys.sample(messages)
        sample = self._samples.get(topic)
        check = self._checks.get(topic)
        if not (sample or check or topic in self._of_aggregates or self._spellings.wants(topic)):
            return
        sampled = messages[:: len(messages) // KEYS_OF_BATCH + 1]
        keys = [key for message in sampled if (key := message.key()) is not None]
        self._spellings.sample(topic, keys)
        if check:
            check.add(topic, partition, keys)
        if sample and (problem := sample.find_problem(partition, keys)):
            del self._samples[topic]
            note_loss("keys")
            log.warning(
                "%s has %s, so tables have such keys twice. Have all producers use one partitioner"
                " (librdkafka: partitioner=murmur2_random), or read the topic through by= or"
                ' .repartition(name="...")',
                topic,
                problem,
            )


class KeySample:
    """A sample of one topic's keys, to detect producers that put a key in different partitions."""

    def __init__(self, partition_count: int) -> None:
        self._count = partition_count
        self._partitions: dict[bytes, int] = {}
        self._only_by: tuple[set[bytes], set[bytes]] = set(), set()
        """Keys whose partition fits only murmur2, and only CRC-32."""
        self._is_custom = False

    def find_problem(self, partition: int, keys: Sequence[bytes]) -> str | None:
        """Add a few keys of a batch; describe the problem if the sample now shows one."""
        if len(self._partitions) > KEYS_MAX:
            self._partitions.clear()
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
        by_crc32 = partition_by_crc32(key, self._count) == partition
        if self._is_custom or len(self._only_by[by_crc32]) >= FEW:
            return  # nothing new, and murmur2 takes time
        by_murmur2 = partition_of(key, self._count) == partition
        self._is_custom = not by_murmur2 and not by_crc32
        if by_murmur2 != by_crc32:
            self._only_by[by_crc32].add(key)


class FirstKeys:
    """The first different keys of one topic, and the partitioners that they fit."""

    def __init__(self, partition_count: int, *, is_own: bool) -> None:
        """`is_own`: the app writes the topic itself, by murmur2."""
        self.partitions: dict[bytes, int] = {}
        self.partitioners = [partition_of] if is_own else list(PARTITIONERS)
        self._count = partition_count
        self._is_own = is_own

    def add(self, partition: int, keys: Sequence[bytes]) -> bool:
        """Add keys of a partition; return whether any was new."""
        before = len(self.partitions)
        for key in keys:
            if len(self.partitions) < FIRST_KEYS and key not in self.partitions:
                self.partitions[key] = partition
                fitting = (
                    partitioner
                    for partitioner in self.partitioners
                    if partitioner(key, self._count) == partition
                )
                self.partitioners = list(fitting)
        return len(self.partitions) > before

    def partition_of(self, key: bytes) -> int | None:
        """Where the topic has the key, or would have it; None if that is not known."""
        is_known = self._is_own or self._count ** len(self.partitions) >= CERTAIN
        if is_known and len(self.partitioners) == 1:
            return self.partitioners[0](key, self._count)
        return self.partitions.get(key)

    def contradicts(self, other: FirstKeys) -> bool:
        """Whether this topic has more than a quarter of the other's keys in other partitions."""
        places = [(self.partition_of(key), there) for key, there in other.partitions.items()]
        differ = [here != there for here, there in places if here is not None]
        return 4 * sum(differ) > len(differ)


class CopartitionCheck:
    """A check that compares the first keys of the topics that a sub-topology reads."""

    def __init__(self, partition_count: int, external: Sequence[str], own: Sequence[str]) -> None:
        self._topics = {
            topic: FirstKeys(partition_count, is_own=topic in own) for topic in (*own, *external)
        }

    def add(self, topic: str, partition: int, keys: Sequence[bytes]) -> None:
        """Add keys that were found in this partition, and compare the topics.

        Raises:
            StateError: the topics place their keys differently.
        """
        first_keys = self._topics[topic]
        if not first_keys.add(partition, keys):
            return
        for name, other in self._topics.items():
            if name != topic and (first_keys.contradicts(other) or other.contradicts(first_keys)):
                odd, usual = (
                    (name, topic) if partition_of in first_keys.partitioners else (topic, name)
                )
                raise StateError(
                    f"topics {odd} and {usual} have the same keys in different partitions: most"
                    " records would not match",
                    code="PARTITIONERS_DIFFER",
                    hint=f"delete {odd}, and have its producers rewrite it with Kafka's default"
                    " partitioner (librdkafka and confluent-kafka: partitioner=murmur2_random)."
                    ' A stream can be read through .repartition(name="...") instead',
                )
