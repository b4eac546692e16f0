"""How current a worker's view of its input is.

An empty buffer does not prove that a task has no input. More may wait in the client behind a slow
step or another task's backlog. Around a rebalance, and just after the whole process was frozen, the
client delivers nothing at all.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from math import inf

from .input_progress import AllInputs
from .plan import TaskName
from .timing import TIMING

SeenEnds = Callable[[Collection[tuple[str, int]]], Mapping[tuple[str, int], int]]
"""The end offsets that the client saw in its last fetches."""


class Polls:
    """Follows the polls of one worker."""

    def __init__(self, seen_ends: SeenEnds, now_s: float) -> None:
        self.last_s = now_s
        """The last poll that could deliver messages."""
        self._last_full_s = now_s
        """The last such poll without a backlog."""
        self._last_awake_s = now_s
        """Like `last_s`, for the tasks that no rebalance has paused."""
        self._seen_ends = seen_ends
        self._fetches_again_s = self._thawed_s = -inf
        self._called_s = now_s
        self._paused: Collection[TaskName] = ()

    def note_poll(self, now_s: float, *, is_behind: bool) -> None:
        """The worker has polled; `is_behind`: it may have left messages in the client."""
        before_s, self._called_s = self._called_s, now_s
        as_of_s = now_s
        if now_s - before_s > TIMING.gap_s:  # If it was a slow step, the next may come at once.
            as_of_s, self._thawed_s = before_s, now_s + TIMING.thaw_s
        elif now_s < self._thawed_s:
            return
        self._last_awake_s = as_of_s
        if as_of_s >= self._fetches_again_s:
            self.last_s = as_of_s
            if not is_behind:
                self._last_full_s = as_of_s

    def note_rebalance(self, running: Collection[TaskName], now_s: float) -> None:
        """The client pauses all partitions, so the running tasks only seem to have no input."""
        if running:
            self._fetches_again_s, self._paused = now_s + TIMING.rebalance_pause_s, set(running)

    def fetched_s(self, task: TaskName) -> float:
        """When the client last could fetch the task's partitions."""
        return self.last_s if task in self._paused else self._last_awake_s

    def polled_s(self, task: TaskName, inputs: AllInputs) -> float:
        """When the task last got all its input."""
        if self._last_full_s < self.last_s and inputs.is_idle:
            ends = self.ends(task, [topic for topic, one in inputs.items() if one.is_fetched])
            if any(inputs[topic].fetched_offset < end for topic, end in ends.items()):
                return self._last_full_s
        return self.last_s

    def ends(self, task: TaskName, topics: Collection[str]) -> dict[str, int]:
        """The end offsets of those of these topics that the client has fetched."""
        ends = self._seen_ends([(topic, task.partition) for topic in topics])
        return {topic: end for (topic, _), end in ends.items()}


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
        return now_s - self.reached_s < TIMING.recent_s
