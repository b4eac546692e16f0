"""Table queries from a program that is no worker itself, such as a notebook that started workers."""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import cached_property

from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError
from flowlog.client.topics import topic_ids
from flowlog.errors import ConfigError
from flowlog.streams.control.logs.stored_views import with_stored_plans
from flowlog.streams.state.store import Store
from flowlog.streams.topology.graph.names import routed_topic
from flowlog.streams.topology.topology import SubTopology, TaskId, Topology
from flowlog.streams.transports.direct.transport import admin_of

from .local import GlobalTables, QueriedTask
from .owners import Owners


class QueryClient:
    """A stand-in for a worker in query routing.

    It has no tasks or stores, so every query is forwarded.
    """

    own_address = ""

    def __init__(self, cluster: Cluster, topology: Topology) -> None:
        """The app's topics must already exist."""
        self.access = cluster.settings.http
        self._cluster = cluster
        self._code = topology
        self._counts: dict[int, Mapping[int, int]] = {}
        """By the number of the app's placement, how many tasks each sub-topology has."""
        self._topic_ids: Mapping[str, str] = {}
        self._ids_known_s: float | None = None

    @cached_property
    def topology(self) -> Topology:
        """With the plans that the views have at the first query. A reset may have changed them before."""
        return with_stored_plans(admin_of(self._cluster), self._code)

    @cached_property
    def owners(self) -> Owners:
        return Owners(admin_of(self._cluster), self._code.app, self.topology)

    @property
    def global_rows(self) -> GlobalTables:
        raise ConfigError(
            "global tables are only available in workers",
            hint="query them in a step, or read their topics",
        )

    def running(self) -> Mapping[TaskId, QueriedTask]:
        return {}

    def member_id(self) -> str:
        return ""

    def query_refusal_reason(self) -> str | None:
        return None

    def standby_of(self, table: str, partition: int) -> tuple[Store, int] | None:
        return None

    def known_owner_of(self, task_id: TaskId) -> str | None:
        return self.owners.get(task_id)

    def partition_count(self, sub_topology: SubTopology) -> int:
        if (number := self.owners.placement_number) not in self._counts:
            counts = self._fetch_counts()
            parts = self.topology.sub_topologies
            self._counts[number] = {part.number: part.task_count(counts) for part in parts}
        return self._counts[number][sub_topology.number]

    def topic_id(self, topic: str) -> str:
        """The ids are fetched again after the owners, because a reset replaces some topics."""
        if (known_s := self.owners.known_s) != self._ids_known_s:
            try:
                self._topic_ids = topic_ids(self._cluster, self.topology.source_topics())
            except ClientError:  # During a reset, topics are missing. The next refresh asks again.
                if self._ids_known_s is None:
                    raise
            self._ids_known_s = known_s
        return self._topic_ids.get(topic, "")

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def _fetch_counts(self) -> Mapping[str, int]:
        """By input, the partition count of the state behind it."""
        listed = self._cluster.metadata().topics
        counts = {}
        for topic in self.topology.source_topics():
            route = routed_topic(self.topology.app, topic)
            counts[topic] = len(self._cluster.partitions_of(route if route in listed else topic))
        return counts
