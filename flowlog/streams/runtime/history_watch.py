"""Tells a worker's tasks when they have had all records of a source with `history=True`.

The source notes the end of its topic in the connector log. A task behind a repartition topic waits
until the commits of all its writers say that the history has passed, and then reads what they sent.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from functools import cache, partial
from math import inf
from typing import Final

from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.streams.control.connector_log import ConnectorLog, HistoryEnded
from flowlog.streams.ports import TopicPart
from flowlog.streams.runtime.tasks.task import Task
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.history import history_inputs, history_topics

from .links import Links

log: Final = logging.getLogger("flowlog.streams.tasks")

CHECK_S: Final = 0.25


class HistoryWatch:
    """Used by the task thread only."""

    def __init__(self, links: Links) -> None:
        self._links = links
        self._events = ConnectorLog(links.quick_admin, links.app)
        self._has_histories = bool(history_topics(links.topics.topology))
        self._next_check_s = -inf

    def follow(self, tasks: Collection[Task]) -> None:
        """Called after each turn of the tasks."""
        if not self._has_histories or not (held := [t for t in tasks if t.history.is_holding]):
            return
        if (now_s := self._links.clock.monotonic_s()) >= self._next_check_s:
            self._next_check_s = now_s + CHECK_S
            try:
                self._find_ends(held)
            except ClientError as error:
                if not is_transient(error):
                    raise
                log.warning("%s: cannot follow a history: %s", self._links.app, error, extra=RARELY)
        for task in held:
            if task.calls.is_waiting or task.backfills.holds_input:
                continue
            for name, ends in list(task.history.ends.items()):
                if ends is not None and all(
                    task.progress.processed_offset(t) >= ends[t] for t in ends
                ):
                    log.info("%s: task %s has had the history of %s", task.app, task.id, name)
                    del task.history.ends[name]
                    task.history.passed[name] = task.progress.needs_commit = True
                    task.pipeline.hold_times(task.held_times())

    def _find_ends(self, tasks: Sequence[Task]) -> None:
        links, events = self._links, self._events.read()
        positions = cache(partial(links.quick_admin.positions, links.app))
        for task in tasks:
            hold = task.history
            for name, topics in hold.inputs.items():
                ended = events.find(HistoryEnded, name, links.topics.ids.get(name, ""))
                if hold.passed[name] or not ended or hold.ends.setdefault(name) is not None:
                    continue
                if all(one == name or self._is_written(name, one, positions()) for one in topics):
                    parts = [Partition(topic, task.partition) for topic in topics]
                    ends = {p.topic: end for p, end in links.quick_admin.end_offsets(parts).items()}
                    if name in ends:
                        ends[name] = min(ends[name], ended[0].ends.get(task.partition, 0))
                    hold.ends[name] = ends

    def _is_written(
        self, name: str, topic: str, positions: Mapping[TopicPart, TaskPosition]
    ) -> bool:
        """Whether all that a history leads to is in a repartition topic.

        A writer keeps its windows open until each of its histories has passed.
        """
        topology, counts = self._links.topics.topology, self._links.topics.counts
        done = {
            part
            for part, one in positions.items()
            if name in one.histories and all(one.histories.values()) and one.has_filled(topic)
        }
        return all(
            any((source, number) in done for source in writer.topics)
            for writer in topology.writers_of(topic)
            if name in history_inputs(topology, writer)
            for number in range(writer.task_count(counts))
        )
