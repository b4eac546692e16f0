"""Warns of a partition whose records all have the same event time, while the app's other input moves on.

Such a partition is not silent, so windows wait for it. Its producer's clock may be stuck, or its
timestamps may be coarse, such as days. flowlog cannot tell which, so it only names the key.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from concurrent.futures import Future
from functools import partial
from math import inf
from typing import Final

from flowlog.client.errors import ClientError
from flowlog.streams.ports import TopicPart
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.waits import STUCK_CURE
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.time_units import time_text

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.tasks")

_STUCK: Final = (
    "%s: windows and timers wait for %s. It has had records for %d s, but its time stays at %s; the"
    " last one has %s. %s"
)


class StuckClocks:
    """The check for stuck clocks in a worker's tasks. It warns once for each partition and time."""

    def __init__(self, context: SessionContext) -> None:
        self._context = context
        self._next_check_s = -inf
        self._asking: Future[Mapping[TopicPart, TaskPosition]] | None = None
        self._warned_ms: dict[str, int] = {}

    def check(self, tasks: Collection[Task], now_s: float) -> None:
        """Look at the tasks now and then. The app's commits say whether other input is ahead."""
        if self._asking is not None and self._asking.done():
            asked = self._asking
            self._asking = None
            try:
                self._warn(tasks, asked.result())
            except ClientError as error:
                log.debug("cannot read the app's commits: %s", error)
        if self._asking is None and now_s >= self._next_check_s:
            self._next_check_s = now_s + TIMING.patience_s
            if any(self._unreported(task) for task in tasks):
                admin = self._context.quick_admin
                self._asking = admin.in_background(partial(admin.positions, self._context.app))

    def _unreported(self, task: Task) -> list[str]:
        stuck = task.progress.stuck_times()
        return [name for name in stuck if self._warned_ms.get(name) != stuck[name].time_ms]

    def _warn(self, tasks: Collection[Task], positions: Mapping[TopicPart, TaskPosition]) -> None:
        topology = self._context.topics.topology
        for task in tasks:
            own = task.sub_topology
            readers = (topology.sub_topology_of(written.topic.name) for written in own.writes)
            topics = {topic for reader in readers for topic in reader.topics}
            waiting = [
                position
                for part, position in positions.items()
                if part[0] in topics or part in task.parts
            ]
            for name in self._unreported(task):
                stuck = task.progress.stuck_times()[name]
                # A task has seen later input only if its time waits.
                if any(position.seen_ms > stuck.time_ms for position in waiting):
                    self._warned_ms[name] = stuck.time_ms
                    duration_s = stuck.last_s - stuck.since_s
                    time = time_text(stuck.time_ms)
                    log.warning(
                        _STUCK, task.app, name, duration_s, time, stuck.key_text, STUCK_CURE
                    )
