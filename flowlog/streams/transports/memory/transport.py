"""A worker's way to a cluster in memory."""

from __future__ import annotations

import threading

from flowlog.client.settings import ClientSettings
from flowlog.streams.ports import Output, Work
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.memory.calls import SteppedCalls
from flowlog.streams.topology.topology import Topology

from .admin import MemoryMatches, MemoryTopics, MemoryVersions, MemoryView, create_topics
from .cluster import MemoryCluster
from .machine import Machine, SteppedWork
from .output import MemoryOutput
from .readers import MemoryInput


class MemoryTransport:
    """See `Transport`. One for each life of a worker's process."""

    def __init__(self, cluster: MemoryCluster, settings: ClientSettings | None = None) -> None:
        self.settings = settings or ClientSettings()
        self.clock = cluster.clock
        self.machine = Machine(cluster.clock)
        self._cluster = cluster
        self._bytes_max: dict[str, int] = {}

    def start(self, name: str, work: Work) -> SteppedWork:
        return self.machine.start(work)

    def open_calls(self) -> CallPool:
        return SteppedCalls(self.machine)

    def open_view(self, *, is_quick: bool = False) -> MemoryView:
        return MemoryView(self._cluster, self.machine)

    def open_versions(self, app: str) -> MemoryVersions:
        return MemoryVersions(self._cluster, app)

    def open_matches(self, topology: Topology) -> MemoryMatches:
        return MemoryMatches(MemoryView(self._cluster, self.machine), self._cluster, topology)

    def prepare_topics(self, topology: Topology, *, partitions: int | None) -> MemoryTopics:
        create_topics(self._cluster, topology, partitions or 1)
        for topic in topology.external_topics:
            if "max.message.bytes" in topic.config:
                self._bytes_max[topic.name] = int(topic.config["max.message.bytes"])
        return MemoryTopics(MemoryView(self._cluster, self.machine), self._cluster, topology)

    def open_output(self, app: str, *, is_transactional: bool, stop: threading.Event) -> Output:
        return MemoryOutput(
            self._cluster, self.machine, self._bytes_max, is_transactional=is_transactional
        )

    def open_input(self, topology: Topology, stop: threading.Event) -> MemoryInput:
        return MemoryInput(self._cluster, self.machine, self.settings, topology, stop)
