"""A new worker copies the tables of the tasks that it will get, and only then joins its group.

Their owners go on meanwhile, so a move pauses a task for a moment and not for its restore. The
worker predicts the assignment. A task that it did not expect is restored as ever.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from math import inf
from typing import Final

from flowlog.base.text_values import plural
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.runtime.restoring.next_tasks import NextTasks
from flowlog.streams.runtime.restoring.standbys import Standbys
from flowlog.streams.topology.topology import TaskId

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.worker")

WARM_UP_RECORDS: Final = 50_000
"""Fewer are restored in a moment."""
WARM_UP_MAX_S: Final = 600.0
PREDICT_S: Final = 1.0
HANDOVER_S: Final = 30.0
"""The copies are kept for so long after joining. By then the tasks have come."""


class WarmUp:
    """The phase before a worker joins its group, which lasts until the tables are copied.

    Used by the task thread only.
    """

    def __init__(
        self,
        context: SessionContext,
        next_tasks: NextTasks,
        standbys: Standbys,
        join: Callable[[], None],
        least_records: int,
    ) -> None:
        """Joins at once if there is little to copy, or nobody to go on meanwhile."""
        self.is_copying = False
        self._context = context
        self._next_tasks = next_tasks
        self._standbys = standbys
        self._join = join
        self._end_s = inf
        self._predict_s = 0.0
        tasks = self._predict()
        if not tasks or self._record_count(tasks) <= least_records:
            join()
            return
        log.info("%s: copying the tables of %s first", context.app, plural(len(tasks), "task"))
        self._end_s = context.clock.monotonic_s() + WARM_UP_MAX_S
        self.is_copying = True
        standbys.expect(tasks)

    def step(self) -> None:
        """Join the group once the copies are ready. Called in each pass."""
        now_s = self._context.clock.monotonic_s()
        standbys = self._standbys
        if not self.is_copying:
            if now_s >= self._end_s:
                self._end_s = inf
                standbys.expect(())
        elif now_s >= self._predict_s or standbys.has_expected:
            self._predict_s = now_s + PREDICT_S
            standbys.expect(self._predict())
            if now_s >= self._end_s:
                log.warning("%s: joining before its tables are copied", self._context.app)
            if standbys.has_expected or standbys.has_failed or now_s >= self._end_s:
                self.is_copying = False
                self._end_s = now_s + HANDOVER_S
                self._join()

    def _predict(self) -> set[TaskId]:
        """The tasks with stores that the worker would take from others; none if it cannot tell."""
        context = self._context
        parts = context.topics.topology.sub_topologies
        member_id = context.input.next_member_id
        if not (member_id and any(part.stores for part in parts)):
            return set()
        try:
            others = context.quick_admin.members(context.app)
        except ClientError as error:
            log.debug("cannot describe the group: %s", error)
            return set()
        tasks = self._next_tasks.on_joining(others, member_id) if others else ()
        return {task for task in tasks if parts[task.sub_topology].stores}

    def _record_count(self, tasks: Collection[TaskId]) -> int:
        """An upper bound of the records in these tasks' changelogs."""
        topology = self._context.topics.topology
        changelogs = [
            Partition(topology.changelog_of(node), task.partition)
            for task in sorted(tasks)
            for node in topology.sub_topologies[task.sub_topology].stores
        ]
        return sum(self._context.admin.end_offsets(changelogs).values())
