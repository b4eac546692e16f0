"""Limits how often a step with `rate=` calls its user function.

Each worker spaces the calls evenly, at its fraction of the app's rate.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from math import inf
from typing import Final

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import TaskId, Topology

CATCH_UP_S: Final = 0.02
"""A sleep may end late. The next calls make up for that much."""


class RateLimit:
    """A rate limiter that spaces the attempts of one step in one worker.

    Used on the pool's loop.
    """

    def __init__(
        self,
        rate_per_s: Callable[[], float],
        now_s: Callable[[], float],
        sleep: Callable[[float], Awaitable[None]],
    ) -> None:
        self._rate_per_s = rate_per_s
        self._now_s = now_s
        self._sleep = sleep
        self._last_s = -inf
        self._queue = asyncio.Lock()

    async def wait(self) -> None:
        """Return when the next attempt may start."""
        async with self._queue:
            now_s = self._now_s()
            due_s = self._last_s + 1 / self._rate_per_s()
            if due_s > now_s:
                await self._sleep(due_s - now_s)
                now_s = self._now_s()
            self._last_s = due_s if now_s - due_s <= CATCH_UP_S else now_s


def share_of(
    topology: Topology, partition_counts: Mapping[str, int], running: Collection[TaskId], step: Node
) -> float:
    """The part of a step's tasks that runs in this worker. `running` may change meanwhile."""
    counts = {
        sub.number: sub.task_count(partition_counts)
        for sub in topology.sub_topologies
        if any(stage.node is step for stage in sub.stages)
    }
    own_count = sum(task.sub_topology in counts for task in list(running))
    return max(1, own_count) / max(1, sum(counts.values()))
