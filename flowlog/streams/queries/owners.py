"""Query routing: finds the worker that owns each task (partition), from the offset commit metadata.

A worker that hangs or is cut off does not learn that it has lost its tasks. So it answers queries only
for `LEASE_S` after a commit of its own, or after it has seen that nobody else has committed the task.
"""

from __future__ import annotations

import threading
import time
from math import inf
from typing import Final

from flowlog.errors import FlowlogError
from flowlog.streams.ports import Admin
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.graph.names import routed_topic
from flowlog.streams.topology.topology import TaskId, Topology

REFRESH_INTERVAL_S: Final = 0.2
LEASE_S: Final = 2.0


class Owners:
    """A thread-safe cache of task owners, refreshed on a miss and when the lease ends."""

    def __init__(self, admin: Admin, group: str, topology: Topology) -> None:
        self.problem = ""
        """The error from the last refresh, if it failed."""
        self.placement_number = 0
        """As of the last refresh; it grows when the app is repartitioned."""
        self.known_s = -inf
        """When the last refresh that has succeeded began."""
        self._admin = admin
        self._group = group
        self._topology = topology
        self._lock = threading.Lock()
        self._positions: dict[TaskId, TaskPosition] = {}
        self._refreshed_s = self._committed_s = -inf

    @property
    def bootstrap(self) -> str:
        """The address of the cluster."""
        return self._admin.settings.bootstrap

    def get(self, task_id: TaskId) -> str | None:
        """The owner's cached HOST:PORT; "" if it serves no queries, None if unknown."""
        position = self._positions.get(task_id)
        return None if position is None else position.owner

    def has_moved(self, task_id: TaskId) -> bool:
        """Refresh, and return whether the task has another owner than the cached one."""
        cached = self.get(task_id)
        self.refresh()
        return self.get(task_id) != cached

    def addresses(self) -> set[str]:
        """All workers that are known."""
        return {position.owner for position in self._positions.values()} - {""}

    def renew_lease(self, started_s: float) -> None:
        """The group has accepted a commit of this worker, so its tasks were its own at this time."""
        self._committed_s = started_s

    def is_own(
        self, task_id: TaskId, member: str, commit_number: int, *, may_ask: bool = True
    ) -> bool | None:
        """Whether a task that runs here is still this member's; None if that is not known.

        `commit_number`: of the last commit that the task knows of.
        """
        now_s = time.monotonic()
        if now_s - self._committed_s < LEASE_S:
            return True
        if may_ask and now_s - self.known_s >= LEASE_S:
            self.refresh()
        if now_s - self.known_s >= LEASE_S:
            return None
        last = self._positions.get(task_id)
        return last is None or last.member == member or last.commit_number <= commit_number

    def refresh(self) -> None:
        """Refresh from the cluster, at most a few times a second."""
        with self._lock:
            started_s = time.monotonic()
            if started_s - self._refreshed_s < REFRESH_INTERVAL_S:
                return
            try:
                self._positions = self._find()
                self.known_s = started_s
                self.problem = ""
            except FlowlogError as error:
                self.problem = str(error)
            self._refreshed_s = time.monotonic()

    def _find(self) -> dict[TaskId, TaskPosition]:
        """Fetch each task's latest commit.

        A client's topology is not placed, so it takes a routed topic for its input.
        """
        positions = self._admin.positions(self._group)
        numbers = {
            topic: sub.number for sub in self._topology.sub_topologies for topic in sub.topics
        }
        for topic in list(numbers):
            route = routed_topic(self._group, topic)
            if route not in numbers and (route, 0) in positions:
                numbers[route] = numbers.pop(topic)
        latest: dict[TaskId, TaskPosition] = {}
        for (topic, partition), position in positions.items():
            if topic in numbers:
                task_id = TaskId(numbers[topic], partition)
                known = latest.get(task_id, position)
                if position.commit_number >= known.commit_number:
                    latest[task_id] = position
        self.placement_number = max((position.placement for position in latest.values()), default=0)
        return latest
