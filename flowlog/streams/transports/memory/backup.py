"""Snapshots of a cluster in memory, to simulate a restored backup or a power cut."""

from __future__ import annotations

from copy import deepcopy

from .cluster import MemoryCluster
from .group import Group


class MemoryBackup:
    """A copy of an in-memory cluster's topics and offsets at one moment.

    Transactions that were open then are aborted.
    """

    def __init__(self, cluster: MemoryCluster) -> None:
        self._topics = {name: [log.copy() for log in logs] for name, logs in cluster.topics.items()}
        self._topic_ids = dict(cluster.topic_ids)
        self._settings = deepcopy(cluster.settings)
        self._groups = {
            name: (group.is_incremental, dict(group.offsets), group.held)
            for name, group in cluster.groups.items()
        }

    def restore(self, cluster: MemoryCluster) -> None:
        """Restore the backup into a cluster whose clients have stopped.

        The cluster gets a new id, and the topics keep theirs.
        """
        cluster.id = cluster.new_id("cluster")
        cluster.producers = {}
        cluster.groups = {}
        self._put_back(cluster)

    def lose_later_writes(self, cluster: MemoryCluster) -> None:
        """Simulate a power cut: the cluster keeps its id, and goes back to this data.

        Its clients may be running.
        """
        for transactional_id in cluster.producers:
            cluster.fence(transactional_id)
        for group in cluster.groups.values():
            group.offsets = {}
        cluster.away_s = cluster.clock.now_s
        self._put_back(cluster)

    def _put_back(self, cluster: MemoryCluster) -> None:
        cluster.topics = {name: [log.copy() for log in logs] for name, logs in self._topics.items()}
        cluster.topic_ids = dict(self._topic_ids)
        cluster.settings = deepcopy(self._settings)
        for name, (is_incremental, offsets, held) in self._groups.items():
            new = Group(cluster.clock.monotonic_s, is_incremental=is_incremental)
            group = cluster.groups.setdefault(name, new)
            group.offsets = dict(offsets)
            group.held = held
