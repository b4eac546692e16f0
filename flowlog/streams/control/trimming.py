"""Deletes consumed records from repartition topics, which would otherwise keep them forever."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final

from flowlog.client.cluster import Cluster
from flowlog.client.errors import TOPIC_NOT_FOUND, ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.client.topics import request_deletion
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.topology.topology import Topology

log: Final = logging.getLogger("flowlog.streams.topics")

INTERVAL_S: Final = 30.0


class Trimmer:
    """Sends DeleteRecords periodically; a refusal is logged, and does not stop the app."""

    def __init__(self, cluster: Cluster, topology: Topology) -> None:
        self._cluster = cluster
        self._topics = {
            source.topic.name
            for sub_topology in topology.sub_topologies
            for source in sub_topology.sources
            if source.is_repartition
        }
        self._next_s = time.monotonic() + INTERVAL_S
        self._refused: set[str] = set()

    def maybe_trim(self, tasks: Sequence[Task]) -> None:
        """Send the request if it is due, without waiting for the response."""
        if not self._topics or time.monotonic() < self._next_s:
            return
        self._next_s = time.monotonic() + INTERVAL_S
        before = {
            Partition(topic, task.partition): offset
            for task in tasks
            for topic, offset in task.committed_offsets.items()
            if topic in self._topics and offset > 0
        }
        if before:
            for part, future in request_deletion(self._cluster, before).items():
                future.add_done_callback(partial(self._note_result, part.topic))

    def _note_result(self, topic: str, future: Future[Any]) -> None:
        error = future.exception()
        if not isinstance(error, ClientError) or topic in self._refused:
            return
        if not is_transient(error) and error.code != TOPIC_NOT_FOUND:
            self._refused.add(topic)
            log.warning(
                "%s. The topic grows without a limit until the cluster allows DeleteRecords on it",
                error,
            )
