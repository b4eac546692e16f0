"""How current each task's view of its input is.

An empty buffer does not prove that a task has no input. More may wait in the client behind a slow
step or another task's backlog. Around a rebalance, and just after the whole process was frozen, the
client delivers nothing at all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import Final

from flowlog.streams.runtime.ports import TopicPart
from flowlog.streams.topology.stream_time import RECENT_S
from flowlog.streams.topology.topology import TaskId

from .task import Task

REBALANCE_PAUSE_S: Final = 1.5  # librdkafka may take a second to resume the partitions that stay
GAP_S: Final = 1.0
"""After such a gap between two polls the process may have been frozen, and its client with it."""
THAW_S: Final = 0.5
"""The time that the client then gets to fetch again."""

SeenEnds = Callable[[Collection[TopicPart]], Mapping[TopicPart, int]]
"""The end offsets that the client saw in its last fetches."""


class Recency:
    """Tracks whether a task keeps up with topics that are written continuously.

    Such a task never reaches the end of its topics, but it does reach their recent end offsets.
    """

    def __init__(self) -> None:
        self._ends: Mapping[str, int] = {}
        self._sampled_s = -inf
        self.reached_s = -inf
        """The task has processed all that was in its topics at this time."""

    def poll(self, read_to: Mapping[str, int], ends: Mapping[str, int], as_of_s: float) -> None:
        """Called periodically; `ends`: the end offsets of topics not yet fully read."""
        if all(read_to.get(topic, 0) >= self._ends.get(topic, 0) for topic in ends):
            self.reached_s, self._sampled_s, self._ends = self._sampled_s, as_of_s, ends

    def is_recent(self, now_s: float) -> bool:
        """Whether the task keeps up."""
        return now_s - self.reached_s < RECENT_S


class Freshness:
    """Follows the polls of one worker. Times are in seconds, on the monotonic clock."""

    def __init__(self, seen_ends: SeenEnds, now_s: float) -> None:
        self._seen_ends = seen_ends
        self._fetches_again_s = self._thawed_s = -inf
        self._called_s = now_s
        self._last_poll_s = self._last_full_poll_s = now_s
        """The last poll that could deliver messages, and the last such poll without a backlog."""
        self._last_awake_s = now_s
        """Like `_last_poll_s`, for the tasks that no rebalance has paused."""
        self._paused: Collection[TaskId] = ()
        self._recency: dict[TaskId, Recency] = {}

    def note_poll(self, now_s: float, *, is_behind: bool) -> None:
        """The worker has polled; `is_behind`: it may have left messages in the client."""
        before_s, self._called_s = self._called_s, now_s
        as_of_s = now_s
        if now_s - before_s > GAP_S:  # If the gap was a slow step, the next may come at once.
            as_of_s, self._thawed_s = before_s, now_s + THAW_S
        elif now_s < self._thawed_s:
            return
        self._last_awake_s = as_of_s
        if as_of_s >= self._fetches_again_s:
            self._last_poll_s = as_of_s
            if not is_behind:
                self._last_full_poll_s = as_of_s

    def note_rebalance(self, running: Collection[TaskId], now_s: float) -> None:
        """The client pauses all partitions, so the running tasks only seem to have no input."""
        if running:
            self._fetches_again_s, self._paused = now_s + REBALANCE_PAUSE_S, set(running)

    def note_new_tasks(self) -> None:
        """Every task has to show again that it keeps up."""
        self._recency.clear()

    def polled_s(self, task: Task) -> float:
        """When the task last got all its input."""
        if self._last_full_poll_s < self._last_poll_s and task.inputs.is_idle:
            ends = self._ends(task, task.topics)
            if any(task.fetched_offset(topic) < end for topic, end in ends.items()):
                return self._last_full_poll_s
        return self._last_poll_s

    def fetched_s(self, task: Task) -> float:
        """When the client last could fetch the task's partitions."""
        return self._last_poll_s if task.id in self._paused else self._last_awake_s

    def is_recent(self, task: Task, now_s: float) -> bool:
        """Called periodically; see `Recency`."""
        topics = task.inputs.unfinished()
        ends = self._ends(task, topics)
        if len(ends) < len(topics):
            return False  # nothing was fetched yet
        recency = self._recency.setdefault(task.id, Recency())
        recency.poll(
            {topic: task.processed_offset(topic) for topic in ends}, ends, self._last_poll_s
        )
        return recency.is_recent(now_s)

    def processed_s(self, task: Task) -> float:
        """The task has processed all input from before this time; -inf if unknown."""
        if task.inputs.is_idle:
            return self.polled_s(task)
        return self._recency.get(task.id, Recency()).reached_s

    def _ends(self, task: Task, topics: Collection[str]) -> dict[str, int]:
        fetched = [topic for topic in topics if task.inputs[topic].is_fetched]
        ends = self._seen_ends([(topic, task.partition) for topic in fetched])
        return {topic: end for (topic, _), end in ends.items()}
