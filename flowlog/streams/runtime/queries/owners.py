"""Which worker owns each task, according to the offset commit metadata."""

from __future__ import annotations

import threading
import time
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.errors import FlowlogError
from flowlog.streams.runtime.kafka.positions import TaskPosition, committed_positions
from flowlog.streams.topology.topology import TaskId, Topology

REFRESH_INTERVAL_S: Final = 0.2


class Owners:
    """A thread-safe cache of task owners, refreshed from committed offsets on a miss."""

    def __init__(self, cluster: Cluster, group: str, topology: Topology) -> None:
        self.problem = ""
        """The error from the last refresh, if it failed."""
        self._cluster = cluster
        self._group = group
        self._topology = topology
        self._lock = threading.Lock()
        self._owners: dict[TaskId, str] = {}
        self._refreshed_s = -REFRESH_INTERVAL_S

    def get(self, task_id: TaskId) -> str | None:
        """The owner's cached HOST:PORT; "" if it serves no queries, None if unknown."""
        return self._owners.get(task_id)

    def addresses(self) -> set[str]:
        """All workers that are known."""
        return set(self._owners.values()) - {""}

    def refresh(self) -> None:
        """Refresh from the cluster, at most a few times a second."""
        with self._lock:
            if time.monotonic() - self._refreshed_s < REFRESH_INTERVAL_S:
                return
            try:
                self._owners = self._find()
                self.problem = ""
            except FlowlogError as error:
                self.problem = str(error)
            self._refreshed_s = time.monotonic()

    def _find(self) -> dict[TaskId, str]:
        sources = set(self._topology.source_topics())
        latest: dict[TaskId, TaskPosition] = {}
        for (topic, partition), position in committed_positions(self._cluster, self._group).items():
            if topic in sources:
                task_id = TaskId(self._topology.sub_topology_of(topic).number, partition)
                known = latest.get(task_id, position)
                if position.commit_number >= known.commit_number:
                    latest[task_id] = position
        return {task_id: position.owner for task_id, position in latest.items()}
