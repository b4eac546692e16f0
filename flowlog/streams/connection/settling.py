"""For `app.caught_up`: whether the tasks' event time has gone as far as it will without new input.

A task's time waits for a partition without newer records until that has been silent for `wait`.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping
from typing import Final

from flowlog.streams.ports import Admin, TopicPart
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.analysis.delays import is_awaited
from flowlog.streams.topology.topology import Topology

from .following import Offsets

MARGIN_S: Final = 2.0
"""What a task needs after `wait`, to find that a partition is still silent and to commit."""


def timed_topics(topology: Topology) -> set[str]:
    """The topics whose readers have a step that waits for time."""
    sources = (source for part in topology.sub_topologies for source in part.sources)
    return {source.topic.name for source in sources if is_awaited(source.node)}


class Settling:
    """A check whether the tasks that read some topics have brought event time up to their input.

    It is created once they have committed the offsets `passed`.
    """

    def __init__(
        self, admin: Admin, topology: Topology, topics: Collection[str], passed: Offsets
    ) -> None:
        self._admin = admin
        self._topology = topology
        self._passed = {(part.topic, part.number): end for part, end in passed.items()}
        wait_ms = topology.time_rules.wait_ms
        wait_s = TIMING.wait_s if wait_ms is None else wait_ms / 1000
        self._end_s = time.monotonic() + wait_s + MARGIN_S
        self.extra_s = wait_s + MARGIN_S if wait_ms is None else 0.0
        """The time that does not count against the caller's timeout: the app's `wait`, if it is the default."""
        timed = timed_topics(topology).intersection(topics)
        positions = admin.positions(topology.app) if timed else {}
        self.goals_ms = {
            part: max(position.seen_ms, position.stream_time_ms)
            for part, position in positions.items()
            if part[0] in timed
            and max(position.seen_ms, position.stream_time_ms) > position.settled_ms
        }
        """For the tasks whose time is behind some of their input, the time of that input."""

    def missing(self) -> str:
        """What a task still waits for. A partition that has new records may never fall silent."""
        positions = self._admin.positions(self._topology.app)
        for part, goal_ms in self.goals_ms.items():
            if (task := positions.get(part)) is None or task.settled_ms >= goal_ms:
                continue
            if task.stream_time_ms >= goal_ms:
                return f"the calls of {min(task.calls)}"
            has_new_records = False
            for (topic, number), position in self._inputs_of(part, positions):
                if position.offset > self._passed.get((topic, number), 0):
                    has_new_records = True
                elif position.member and not (position.is_idle or topic in position.silent):
                    return (
                        f"{topic}-{number} to be silent for the app's wait, so that time moves on"
                    )
            if task.is_settling and not (has_new_records and time.monotonic() > self._end_s):
                return f"time in {part[0]}-{part[1]} to pass the silent partitions"
        return ""

    def _inputs_of(
        self, part: TopicPart, positions: Mapping[TopicPart, TaskPosition]
    ) -> Iterator[tuple[TopicPart, TaskPosition]]:
        """The partitions of the app's input that the time of this partition's task depends on."""
        topology = self._topology
        own = topology.sub_topology_of(part[0])
        upstream = set(own.topics)
        left = list(own.topics)
        while left:
            read = {topic for writer in topology.writers_of(left.pop()) for topic in writer.topics}
            left += read - upstream
            upstream |= read
        streams = {source.topic.name for source in own.sources if source.moves_time}
        for (topic, number), position in positions.items():
            is_input = (topic in streams and number == part[1]) or upstream.intersection(
                position.sent
            )
            if is_input and not topology.writers_of(topic):
                yield (topic, number), position
