"""Rolling upgrades: decides whether a worker's tasks may combine their progress reports.

A *joint watermark* stands for several writers; see `progress/joint_watermarks`.

A worker of 0.2.0 hears only one writer of a joint watermark, and would wait for the others. So each task
sends its own watermarks while such a worker has made the last commit of any task with repartition topics.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from math import inf
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.runtime.tasks.task import Task

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.tasks")

CHECK_S: Final = 5.0


class WatermarkReaders:
    """A check whether all workers can read joint watermarks.

    Used by the task thread only.
    """

    def __init__(self, context: SessionContext) -> None:
        self._context = context
        topology = context.topics.topology
        self._parts = [
            part
            for part in topology.sub_topologies
            if part.writes or any(source.is_repartition for source in part.sources)
        ]
        self._are_current = False
        self._next_check_s = -inf

    @property
    def take_joint_watermarks(self) -> bool:
        """Whether tasks may send joint watermarks.

        Not at a rebuild's switch, which waits until no task repeats a watermark.
        """
        return self._are_current and not self._context.guard.drain_request

    def maybe_check(self, tasks: Collection[Task], now_s: float) -> None:
        """Check the other workers if that is due. Called periodically with the running tasks."""
        if now_s < self._next_check_s or not any(task.progress.watermarks.sent for task in tasks):
            return
        self._next_check_s = now_s + CHECK_S
        try:
            are_current = self._runs_all(tasks) or self._have_current_commits()
        except ClientError as error:
            log.debug("cannot read the group's committed offsets: %s", error)
            return
        if self._are_current and not are_current:
            for task in tasks:
                task.progress.needs_commit |= task.progress.watermarks.repeat()
        self._are_current = are_current

    def _runs_all(self, tasks: Collection[Task]) -> bool:
        counts = self._context.topics.counts
        numbers = {part.number for part in self._parts}
        own_count = sum(task.id.sub_topology in numbers for task in tasks)
        return own_count == sum(part.task_count(counts) for part in self._parts)

    def _have_current_commits(self) -> bool:
        topics = {topic for part in self._parts for topic in part.topics}
        positions = self._context.quick_admin.positions(self._context.app)
        return all(
            position.reads_joint_watermarks
            for (topic, _), position in positions.items()
            if topic in topics
        )
