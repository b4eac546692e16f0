"""A worker's way to a Kafka cluster, through librdkafka."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Sequence
from typing import Any

from flowlog.base.clock import SystemClock
from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.compaction import CompactionWatch
from flowlog.streams.control.definition_log import read_definitions, record_definition
from flowlog.streams.control.matches import MatchWatch
from flowlog.streams.control.starting import check_start
from flowlog.streams.control.topics import TopicWatch, prepare_topics
from flowlog.streams.control.trimming import Trimmer
from flowlog.streams.control.version_log import VersionLog
from flowlog.streams.ports import GroupInput, Output, TopicPart, Work
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.topology.definition import Definition, define
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.threads import WorkThread

from .admin import KafkaView
from .group_protocol import prepare_group
from .group_reader import GroupReader
from .sender import KafkaSender, TransactionalSender


class KafkaTransport:
    """See `Transport`. It connects on first use."""

    def __init__(self, settings: ClientSettings) -> None:
        self.settings = settings
        self.clock = SystemClock()
        self.cluster = Cluster(settings)

    def start(self, name: str, work: Work) -> WorkThread:
        return WorkThread(name, work)

    def open_calls(self) -> CallPool:
        return CallPool(self.clock)

    def open_view(self, *, is_quick: bool = False) -> KafkaView:
        return KafkaView(self.cluster.quick() if is_quick else self.cluster)

    def open_versions(self, app: str) -> VersionLog:
        return VersionLog(self.cluster, app)

    def open_matches(self, topology: Topology) -> MatchWatch:
        return MatchWatch(self.cluster, topology)

    def prepare_topics(self, topology: Topology, *, partitions: int | None) -> KafkaTopics:
        inventory = check_start(self.cluster, topology)
        counts = prepare_topics(self.cluster, topology, partitions=partitions)
        topology = dataclasses.replace(topology, sorted_before=inventory.sorted_topics)
        return KafkaTopics(self.cluster, topology, counts, inventory.definitions)

    def open_output(self, app: str, *, is_transactional: bool, stop: threading.Event) -> Output:
        if is_transactional:
            return TransactionalSender(self.settings, app, is_stopping=stop.is_set)
        return KafkaSender(self.settings)

    def open_input(self, topology: Topology, stop: threading.Event) -> GroupInput:
        return GroupReader(self.cluster, prepare_group(self.cluster, topology), topology, stop)


class KafkaTopics(TopicWatch):
    """See `AppTopics`."""

    def __init__(
        self,
        cluster: Cluster,
        topology: Topology,
        counts: dict[str, int],
        logged: Sequence[Definition],
    ) -> None:
        super().__init__(cluster, topology, counts)
        self.topology = topology
        self.counts = counts
        self.cluster_id: str = cluster.metadata().cluster_id or ""
        self._compaction = CompactionWatch(cluster.quick(), topology)
        self._trimmer = Trimmer(cluster, topology)
        definition = define(topology, self.ids)
        record_definition(cluster, topology.app, definition, logged)
        self.definition_id = definition.id
        self._definitions: dict[str, Definition | None] = {
            one.id: one for one in (*logged, definition)
        }

    def find_definition(self, definition_id: str) -> Definition | None:
        if definition_id not in self._definitions:  # A worker with other code has started since.
            logged = read_definitions(self._cluster, self.topology.app)
            self._definitions |= {definition_id: None} | {one.id: one for one in logged}
        return self._definitions[definition_id]

    def check_gap(self, part: TopicPart, offset: int, messages: Sequence[Any]) -> None:
        self._compaction.check(*part, offset, messages)

    def maybe_trim(self, tasks: Sequence[Any]) -> None:
        self._trimmer.maybe_trim(tasks)
