"""How a worker sees the topics, offsets and versions of a cluster in memory."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.topics import TopicIdentity
from flowlog.streams.control.start_checks import check_partition_counts
from flowlog.streams.ports import CommitRefusedError, Committed, TopicPart
from flowlog.streams.refusals import replaced
from flowlog.streams.stored.positions import TaskPosition, decode_position
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.definition import Definition, define
from flowlog.streams.topology.patterns import pattern_of, with_changes, with_matches
from flowlog.streams.topology.topology import Matches, Topology

from .cluster import MemoryCluster
from .machine import Machine
from .readers import MemoryReader


class MemoryView:
    """See `ClusterView`."""

    def __init__(self, cluster: MemoryCluster, machine: Machine) -> None:
        self._cluster = cluster
        self._machine = machine

    def topic_names(self) -> Collection[str]:
        return self._cluster.topics.keys()

    def describe_topics(self, names: Collection[str]) -> Mapping[str, TopicIdentity]:
        topics, ids = self._cluster.topics, self._cluster.topic_ids
        return {name: TopicIdentity(ids[name], len(topics[name])) for name in names if name in ids}

    def offset_ranges(self, parts: Collection[Partition]) -> dict[Partition, OffsetRange]:
        logs = {part: self._cluster.log(part.topic, part.number) for part in parts}
        return {part: OffsetRange(log.start_offset, log.end_offset) for part, log in logs.items()}

    def end_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return {part: self._cluster.log(part.topic, part.number).end_offset for part in parts}

    def stable_offsets(self, parts: Collection[Partition]) -> dict[Partition, int]:
        return {part: self._cluster.log(part.topic, part.number).stable_offset for part in parts}

    def commits(self, group: str, parts: Collection[TopicPart]) -> Sequence[Committed]:
        offsets = self._cluster.group(group).offsets
        return [offsets[part] for part in parts if part in offsets]

    def positions(self, group: str) -> dict[TopicPart, TaskPosition]:
        return {
            part: position
            for part, entry in self._cluster.group(group).offsets.items()
            if (position := decode_position(entry.metadata, entry.offset)) is not None
        }

    def open_reader(self, *, is_strict: bool = False) -> MemoryReader:
        return MemoryReader(self._cluster, self._machine)

    def close(self) -> None:
        """It has no connections."""


def create_topics(cluster: MemoryCluster, topology: Topology, partitions: int) -> None:
    """Create those of an app's topics that are missing; `partitions` for those that name no count."""
    counts = dict.fromkeys(sorted(topology.dead_letter_topics), partitions)
    counts |= {topic.name: topic.partitions or partitions for topic in topology.external_topics}
    counts |= cluster.partition_counts()
    patterns = {pattern.name: partitions for pattern in topology.patterns}
    for name, count in (counts | check_partition_counts(topology, counts | patterns)).items():
        if name not in cluster.topics:
            cluster.create_topic(name, count)


class MemoryTopics:
    """See `AppTopics`."""

    def __init__(self, view: MemoryView, cluster: MemoryCluster, topology: Topology) -> None:
        positions = view.positions(topology.app).values()
        sorted_before = frozenset(topic for position in positions for topic in position.done)
        self.topology = dataclasses.replace(topology, sorted_before=sorted_before)
        self.counts = cluster.partition_counts() | topology.matched_counts()
        self.ids: Mapping[str, str] = dict(cluster.topic_ids)
        self.cluster_id = ""
        self._cluster = cluster
        self._named = set(topology.source_topics()) - topology.matched_counts().keys()
        definition = define(topology, self.ids)
        self.definition_id = definition.id
        cluster.definitions[definition.id] = definition

    def find_definition(self, definition_id: str) -> Definition | None:
        return self._cluster.definitions.get(definition_id)

    def check(self) -> None:
        for name in self._named:
            if self._cluster.topic_ids.get(name) != self.ids[name]:
                raise replaced(self.topology.app, name, "")

    def maybe_check(self) -> None:
        """Topics change only when a test changes them; then the next `check` says so."""

    def check_before_commit(self) -> None:
        """Topics do not grow."""

    def take_growth(self) -> bool:
        return False

    def check_gap(self, part: TopicPart, offset: int, messages: Sequence[Any]) -> None:
        """Topics are not compacted."""

    def maybe_trim(self, tasks: Sequence[Any]) -> None:
        """Repartition topics keep their records, so that tests can read them."""


class MemoryMatches:
    """See `TopicMatches`."""

    def __init__(self, view: MemoryView, cluster: MemoryCluster, topology: Topology) -> None:
        self._view = view
        self._cluster = cluster
        self._topology = topology
        self._started: Matches = ()

    @property
    def has_changed(self) -> bool:
        return bool(self._topology.patterns) and self._latest() != self._started

    def start(self) -> Topology:
        if not self._topology.patterns:
            return self._topology
        self._started = self._latest()
        return with_matches(self._topology, self._started)

    def refresh(self) -> bool:
        return self.has_changed

    def startable(self, parts: Sequence[TopicPart]) -> Sequence[TopicPart]:
        return [] if self.has_changed else parts

    def check_commit(self) -> None:
        if self.has_changed and not set(self._started) <= {None, *self._latest()}:
            raise CommitRefusedError("a topic that matched a pattern was deleted")

    def close(self) -> None:
        """It has no thread."""

    def _latest(self) -> Matches:
        known = self._cluster.matches.get(self._topology.app, ())
        names = [name for name in self._cluster.topics if pattern_of(self._topology, name)]
        changes = {one.topic: (one.topic_id, 0) for one in known if one is not None}
        for name, found in self._view.describe_topics(names).items():
            changes[name] = found.topic_id, found.partition_count
        latest = self._cluster.matches[self._topology.app] = with_changes(known, changes)
        return latest


class MemoryVersions:
    """See `VersionStore`."""

    def __init__(self, cluster: MemoryCluster, app: str) -> None:
        self.versions = Versions()
        self._cluster = cluster
        self._app = app

    def refresh(self) -> Versions:
        self.versions = self._cluster.versions.get(self._app, self.versions)
        return self.versions

    def poll(self) -> Versions:
        return self.refresh()

    def append(self, entry: Versions) -> bool:
        self._cluster.versions[self._app] = self.refresh().take(entry)
        return self.refresh() == entry

    def close(self) -> None:
        """It has no connection."""
